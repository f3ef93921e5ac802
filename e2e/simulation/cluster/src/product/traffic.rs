//! Sends every kind of message to the active site, and consumes it by pull and by POP.

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_api::remoting::codes::response::PULL_OFFSET_MOVED;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, names, properties};
use flotilla_e2e::client::{
    SUCCESS, commit_request, expect, number, pull_request, send_back_request, send_request, with_offset,
};
use flotilla_e2e::compaction::write_request;
use flotilla_e2e::light_queues::{lite_request, received};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{filler, history};
use serde_json::{Value, json};

use super::history::{Stored, label_of};
use super::model::{CLOCKS_APART_MS, Kind, LMQ, Message, Outcome, Topic, Write};
use super::reading::messages_of;
use super::world::{Site, World};
use super::{Feature, failing};
use crate::caller::Caller;
use crate::clients::{committed, now};

const LONG_BODY_BYTES_MAX: usize = 6_000;
pub const PULLERS: &str = "pullers";
pub const POPPERS: &str = "poppers";
/// Acknowledges nothing, so that its messages become dead letters.
pub const FAILERS: &str = "failers";
/// The longest that a message takes to reach its queue once it is due, with the time for its relay.
const QUEUED_WITHIN_MS: u64 = 4_000;
const DELAY_MS_MAX: u64 = 2_000;
const LONG_DELAY_MS_MAX: u64 = 50_000;
const SPECIAL: [Feature; 4] = [
    Feature::Delayed,
    Feature::LongDelay,
    Feature::Transactional,
    Feature::Lmq,
];
const PRODUCERS: &str = "producers";
const LIGHT_QUEUES: u64 = 2;
const KEYS: u64 = 12;
const INVISIBLE_MS: u64 = 8_000;
/// The indexes of the derived topics in the model.
pub const LMQ_INDEX: usize = 0;
const DEAD_LETTERS_INDEX: usize = 1;
const RETRIES_INDEX: usize = 2;

/// Starts the clients of the plan on the current runtime.
pub fn start(world: &World) {
    let derived = [LMQ.to_owned(), names::dlq_topic(FAILERS), names::retry_topic(PULLERS)];
    let derived = derived.map(|name| Topic::new(name, Kind::Derived, 1));
    world.state.lock().topics.extend(derived);
    for role in [
        None,
        None,
        Some(Feature::Pull),
        Some(Feature::Pop),
        Some(Feature::DeadLetters),
        Some(Feature::Failing),
    ] {
        if role.is_none_or(|feature| world.plan.has(feature)) {
            tokio::spawn(run(world.clone(), role));
        }
    }
}

/// Runs a consumer, or without a `role` a producer.
async fn run(world: World, role: Option<Feature>) {
    let mut connection: Option<(Site, Caller)> = None;
    loop {
        world.pause(20..220).await;
        let Some(index) = world.pick_topic(|topic| topic.kind != Kind::Derived) else {
            continue;
        };
        let site = world.active();
        let kept = connection.take().filter(|(of, _)| *of == site);
        let mut caller = kept.map_or_else(|| world.caller(site), |(_, caller)| caller);
        let outcome = match role {
            None if world.state.lock().sends => {
                let queue = world.random.below(world.with_topic(index, |topic| topic.queues).into());
                let special = world.plan.pick(&world.random, &SPECIAL, 8);
                send(&world, site, &mut caller, (index, queue as u32), special).await
            }
            Some(Feature::Pull) => pull(&world, site, &mut caller, index).await,
            Some(Feature::Pop) => pop(&world, site, index).await,
            Some(Feature::Failing) => failing::consume(&world, &mut caller, index).await,
            Some(_) if world.state.lock().fails_messages => fail(&world, site, index).await,
            _ => Ok(()),
        };
        // After an error the client tries another node.
        connection = outcome.ok().map(|()| (site, caller));
    }
}

/// Sends a message to a topic, and to its queue if the kind of topic lets a producer choose. It is of the `special` kind if the topic allows that.
pub async fn send(
    world: &World,
    site: Site,
    caller: &mut Caller,
    (index, queue): (usize, u32),
    special: Option<Feature>,
) -> Result<()> {
    let (name, kind) = world.with_topic(index, |topic| (topic.name.clone(), topic.kind));
    let (random, queue) = (&world.random, i64::from(queue));
    let mut message = new_message(world);
    let body = message.body.clone();
    let special = special.filter(|special| match kind {
        Kind::Plain | Kind::Expiring => true,
        Kind::Lite => matches!(special, Feature::Delayed | Feature::LongDelay),
        Kind::Fifo | Kind::Compacted | Kind::Priority | Kind::Derived => false,
    });
    let mut request = match kind {
        Kind::Compacted => {
            // Some keys are written only once, because a later value would hide their loss.
            let keys = if random.one_in(2) { KEYS } else { u64::MAX };
            let key = message.key.insert(format!("key-{}", random.below(keys)));
            message.is_tombstone = random.one_in(5);
            write_request(&name, key, (!message.is_tombstone).then_some("")).with_body(body)
        }
        Kind::Lite => lite_request(&name, &light_queue(world), &body),
        Kind::Priority => with_property(send_request(&name, queue, body), properties::PRIORITY, random.below(4)),
        Kind::Fifo => with_property(
            send_request(&name, -1, body),
            properties::SHARDING_KEY,
            random.below(KEYS),
        ),
        _ if special == Some(Feature::Transactional) => half_request(&name, queue, body, PRODUCERS),
        _ => send_request(&name, queue, body),
    };
    let mut targets = vec![index];
    match special {
        Some(feature @ (Feature::Delayed | Feature::LongDelay)) => {
            let delay_max = if feature == Feature::Delayed {
                DELAY_MS_MAX
            } else {
                LONG_DELAY_MS_MAX
            };
            let delay = 100 + random.below(delay_max - 100);
            request = with_property(request, properties::TIMER_DELAY_MS, delay);
            message.due = (now() + delay).saturating_sub(world.plan.clocks_apart_ms());
            message.queued_by = now() + delay + QUEUED_WITHIN_MS + world.plan.clocks_apart_ms();
        }
        Some(Feature::Transactional) => message.queued_by = now() + QUEUED_WITHIN_MS,
        Some(Feature::Lmq) => {
            request = with_property(request, properties::INNER_MULTI_DISPATCH, LMQ);
            targets.push(LMQ_INDEX);
        }
        _ => {}
    }
    let write = Write::pending(message, now());
    let record = |topic: &mut Topic| {
        topic.messages.push(write.clone());
        topic.messages.len() - 1
    };
    let places: Vec<usize> = targets.iter().map(|target| world.with_topic(*target, record)).collect();
    let response = caller.call(request).await?;
    let outcome = match flotilla_e2e::traffic::outcome(0, Ok(response.clone())).0 {
        history::Outcome::Failed => Outcome::Refused,
        _ if response.code != SUCCESS => Outcome::Unknown,
        _ if special == Some(Feature::Transactional) => end_transaction(world, caller, &response).await?,
        _ => Outcome::Acknowledged(now()),
    };
    let (body, remark) = (
        label_of(&write.value.body),
        response.remark.as_deref().unwrap_or_default(),
    );
    let line = format!("{body} {special:?} to {name}: {outcome:?} {remark}");
    world.trace.add("producer", line);
    if special.is_none() && response.code == SUCCESS {
        let queue = u32::try_from(number(&response, "queueId")?)?;
        world.with_topic(index, |topic| topic.messages[places[0]].value.queue = Some(queue));
        let (offset, body) = (number(&response, "queueOffset")?, write.value.body.clone());
        if ensure_exists(world, index).is_ok() {
            world.observe(site, index, &[Stored { queue, offset, body }]);
        }
    }
    for (target, place) in targets.into_iter().zip(places) {
        world.with_topic(target, |topic| {
            let recorded = &mut topic.messages[place];
            recorded.outcome = outcome;
            // Its wait may have begun only now.
            if recorded.value.queued_by > 0 {
                recorded.value.queued_by += now() - write.begin;
            }
        });
    }
    expect(&response, &[SUCCESS])?;
    special.into_iter().for_each(|feature| world.reach(feature));
    Ok(())
}

fn new_message(world: &World) -> Message {
    let mut state = world.state.lock();
    state.bodies += 1;
    // The delimiters let a search in an object find exactly this body.
    let label = format!("<message {}>", state.bodies);
    // Some bodies fill blocks of the log, raw or compressed. Their sizes are spread around that of a block.
    let bytes = state.bodies as usize * 997 % LONG_BODY_BYTES_MAX;
    let body = match state.bodies % 16 {
        0 => filler::padded(&label, bytes),
        8 => label + &".".repeat(bytes),
        _ => label,
    };
    Message::new(body)
}

fn light_queue(world: &World) -> String {
    format!("room{}", world.random.below(LIGHT_QUEUES))
}

pub fn with_property(mut request: RemotingCommand, name: &str, value: impl ToString) -> RemotingCommand {
    let mut all = request.fields.get("properties").unwrap_or_default().to_owned();
    properties::append(&mut all, name, &value.to_string());
    request.fields.set("properties", all);
    request
}

async fn end_transaction(world: &World, caller: &mut Caller, sent: &RemotingCommand) -> Result<Outcome> {
    if world.random.one_in(4) {
        caller.call(Half::sent(sent)?.end(PRODUCERS, false, false)).await?;
        return Ok(Outcome::Refused);
    }
    let commit = Half::sent(sent)?.end(PRODUCERS, true, false);
    expect(&caller.call(commit).await?, &[SUCCESS])?;
    Ok(Outcome::Acknowledged(now()))
}

/// Pulls each queue from the committed offset to its end, as a consumer does that has just started.
async fn pull(world: &World, site: Site, caller: &mut Caller, index: usize) -> Result<()> {
    let name = world.with_topic(index, |topic| topic.name.clone());
    for queue in 0..world.with_topic(index, |topic| topic.queues + u32::from(topic.has_pending_change())) {
        let mut offset = committed(caller, PULLERS, &name, queue).await?.unwrap_or(0);
        ensure_exists(world, index)?;
        world.report(world.with_topic(index, |topic| topic.check_offset(queue, offset)));
        let mut carries_offset = false;
        loop {
            let mut request = pull_request(&name, queue.into(), offset, Duration::ZERO);
            if carries_offset {
                request = with_offset(request, offset);
            }
            request.fields.set("consumerGroup", PULLERS);
            let response = caller.call(request).await?;
            ensure_exists(world, index)?;
            let (messages, next) = (messages_of(&response, queue)?, number(&response, "nextBeginOffset")?);
            world.observe(site, index, &messages);
            if !messages.is_empty() {
                world.reach(Feature::Pull);
            }
            world.with_topic(index, |topic| {
                let bodies = messages.into_iter().map(|stored| stored.body);
                topic.delivered.entry(PULLERS).or_default().extend(bodies)
            });
            if next == offset && response.code != PULL_OFFSET_MOVED {
                break;
            }
            world
                .trace
                .add("puller", format!("{name} queue {queue} from {offset} to {next}"));
            if world.plan.has(Feature::Retries) && world.state.lock().sends && world.random.one_in(4) {
                send_back(world, caller, &response).await?;
                ensure_exists(world, index)?;
            }
            let write = Write::pending(next, now());
            let place = world.with_topic(index, |topic| {
                let commits = topic.commits.entry(queue).or_default();
                commits.push(write);
                commits.len() - 1
            });
            // As a push consumer does. Such an offset is never acknowledged.
            carries_offset = response.code == SUCCESS && world.random.one_in(3);
            if carries_offset {
                offset = next;
                continue;
            }
            let stored = caller.call(commit_request(PULLERS, &name, queue, next)).await?;
            // A remark says that the commit was ignored.
            if stored.code == SUCCESS && stored.remark.is_none() && site == world.active() {
                let outcome = Outcome::Acknowledged(now());
                world.with_topic(index, |topic| {
                    topic.commits.entry(queue).or_default()[place].outcome = outcome
                });
            }
            if response.code != SUCCESS {
                break;
            }
            offset = next;
        }
    }
    Ok(())
}

/// Asks for a retry of the first message of a pull, after one second.
async fn send_back(world: &World, caller: &mut Caller, pulled: &RemotingCommand) -> Result<()> {
    let Some(first) = message::records(&pulled.body).next().transpose()? else {
        return Ok(());
    };
    let (body, begin) = (str::from_utf8(first.body)?.to_owned(), now());
    let response = caller.call(send_back_request(PULLERS, &first, 1)).await?;
    world.trace.add(
        "puller",
        format!("sends {} back: {:?}", label_of(&body), response.remark),
    );
    expect(&response, &[SUCCESS])?;
    let (mut value, outcome) = (Message::new(body), Outcome::Acknowledged(now()));
    value.queued_by = now() + QUEUED_WITHIN_MS;
    world.with_topic(RETRIES_INDEX, |topic| {
        topic.messages.push(Write { value, begin, outcome })
    });
    world.reach(Feature::Retries);
    Ok(())
}

/// "Stop consumers before you delete their topic": the response may be from the next topic of this name.
fn ensure_exists(world: &World, index: usize) -> Result<()> {
    let since = world.with_topic(index, |topic| topic.exists_since);
    since.map(drop).context("the topic is deleted")
}

async fn receive(world: &World, site: Site, index: usize, mut wanted: Value) -> (String, Value) {
    let (name, kind) = world.with_topic(index, |topic| (topic.name.clone(), topic.kind));
    if kind == Kind::Lite {
        wanted["light_queue"] = light_queue(world).into();
    }
    let path = format!("/v1/topics/{name}/receive");
    (name, world.request(site, "POST", &path, &wanted).await.1)
}

async fn pop(world: &World, site: Site, index: usize) -> Result<()> {
    let begin = now();
    let wanted = json!({ "group": POPPERS, "max": 32, "invisible": format!("{INVISIBLE_MS}ms") });
    let (name, response) = receive(world, site, index, wanted).await;
    ensure_exists(world, index)?;
    let (bodies, handles) = received(&response)?;
    let mut acks = Vec::new();
    for (body, number) in bodies.into_iter().zip(0..) {
        let offset = response["items"][number]["offset"].as_i64().context("no offset")?;
        world.report(world.with_topic(index, |topic| {
            topic.check_received(&body, now())?;
            topic.pop(POPPERS, offset, &body, begin)
        }));
        acks.push((POPPERS, offset, body));
    }
    if acks.is_empty() {
        return Ok(());
    }
    let path = format!("/v1/topics/{name}/acks");
    let (outcome, _) = world.request(site, "POST", &path, &handles).await;
    // A later acknowledgement succeeds without effect if the message has become visible again.
    if now() + CLOCKS_APART_MS < begin + INVISIBLE_MS && site == world.active() {
        let writes = acks.into_iter().map(|value| Write { value, begin, outcome });
        world.with_topic(index, |topic| topic.acks.extend(writes));
        world.reach(Feature::Pop);
    }
    Ok(())
}

/// Lets a message time out, and records the dead letters that have appeared.
async fn fail(world: &World, site: Site, index: usize) -> Result<()> {
    receive(world, site, index, json!({ "group": FAILERS, "invisible": "1s" })).await;
    let path = format!("/v1/consumer-groups/{FAILERS}/dead-letters?max=20");
    let (outcome, response) = world.request(site, "GET", &path, &Value::Null).await;
    for body in received(&response)?.0 {
        world.reach(Feature::DeadLetters);
        world.with_topic(DEAD_LETTERS_INDEX, |topic| {
            if topic.messages.iter().all(|known| known.value.body != body) {
                let (value, begin) = (Message::new(body), now());
                topic.messages.push(Write { value, begin, outcome });
            }
        });
    }
    Ok(())
}
