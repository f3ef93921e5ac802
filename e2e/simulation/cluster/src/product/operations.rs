//! Runs routine operations through the HTTP API. Separate operators change topics and consumer groups, move queues, empty Raft
//! groups and nodes, and move replicas.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_api::remoting::codes::request::UPDATE_AND_CREATE_TOPIC;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{SUCCESS, expect};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::model::{EXPIRES_AFTER_MS, Kind, Outcome, Topic, Write};
use super::traffic::{self, POPPERS, PULLERS};
use super::world::{Site, World};
use super::{Feature, failing};
use crate::clients::now;
use crate::http::items;

/// The settings that the model follows, as JSON pointers into a request and into a topic's description.
const SETTINGS: [&str; 7] = [
    "/queues",
    "/type",
    "/unique_keys",
    "/compaction/lag",
    "/retention/time",
    "/retention/bytes",
    "/retention/local",
];
const KINDS: [(Feature, Kind); 5] = [
    (Feature::Fifo, Kind::Fifo),
    (Feature::Compacted, Kind::Compacted),
    (Feature::Lite, Kind::Lite),
    (Feature::Priority, Kind::Priority),
    (Feature::Expiring, Kind::Expiring),
];
const TOPICS_MAX: usize = 12;
const QUEUES_MAX: u32 = 5;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Creates one topic of each kind in the plan.
pub async fn create_topics(world: &World) {
    create(world, Kind::Plain, None).await;
    for (_, kind) in KINDS.into_iter().filter(|(feature, _)| world.plan.has(*feature)) {
        create(world, kind, None).await;
    }
}

/// Starts the operators on the current runtime.
pub fn start(world: &World) {
    use Feature::{
        Backup, CancelReplicaMove, Change, Create, DeliveryLimit, Drain, Evacuate, Grow, Move, MoveReplica, Recreate,
        Reset, Upgrade,
    };
    let settings = vec![Create, Change, Grow, Recreate, DeliveryLimit, Reset];
    for among in [
        settings,
        vec![Move],
        vec![Drain, Evacuate, Backup],
        vec![MoveReplica, CancelReplicaMove, Upgrade],
    ] {
        let world = world.clone();
        tokio::spawn(async move {
            loop {
                let is_busy = world.state.lock().is_busy;
                world.pause(if is_busy { 20..200 } else { 200..1_700 }).await;
                if let Some(operation) = world.plan.pick(&world.random, &among, 1)
                    && world.state.lock().sends
                    && operate(&world, operation).await.is_ok()
                {
                    world.reach(operation);
                }
            }
        });
    }
}

async fn operate(world: &World, operation: Feature) -> Result<()> {
    let (site, random) = (world.active(), &world.random);
    let number = || world.any_node();
    let pauses_placement = world.state.lock().pauses_placement;
    match operation {
        Feature::Evacuate | Feature::MoveReplica | Feature::CancelReplicaMove if pauses_placement => {
            bail!("the replicas stay where they are")
        }
        Feature::MoveReplica | Feature::CancelReplicaMove => {
            move_replica(world, site, operation == Feature::CancelReplicaMove)
                .await
                .map(drop)
        }
        // Rarely, so that other operations meet both feature levels.
        Feature::Upgrade if random.one_in(12) => finish_upgrade(world).await,
        Feature::Upgrade => bail!("the upgrade stays unfinished"),
        Feature::Move => move_queue(world, site).await,
        Feature::Drain => empty_for_a_while(world, site, &format!("/v1/groups/g{}", number()), "drain").await,
        Feature::Evacuate => empty_for_a_while(world, site, &format!("/v1/nodes/n{}", number()), "evacuate").await,
        Feature::Backup => back_up(world).await,
        Feature::DeliveryLimit => change_delivery_limit(world, site).await,
        Feature::Reset => {
            let _only_change = world.topic_changes.lock().await;
            failing::reset(world, world.active()).await
        }
        _ => {
            let _only_change = world.topic_changes.lock().await;
            change_topics(world, operation).await
        }
    }
}

/// Moves a queue to a random Raft group, mostly while a message waits for it. One queue is moved much more often than the others, so
/// that it returns to Raft groups that have had it.
async fn move_queue(world: &World, site: Site) -> Result<()> {
    let is_favorite = !world.random.one_in(3);
    let is_plain = |topic: &Topic| topic.kind == Kind::Plain && topic.exists_since.is_some();
    let index = match is_favorite {
        true => world.state.lock().topics.iter().position(is_plain),
        false => world.pick_topic(|topic| topic.kind != Kind::Derived),
    };
    let index = index.context("no topic")?;
    let (name, queues) = world.with_topic(index, |topic| (topic.name.clone(), topic.queues));
    let queue = if is_favorite {
        0
    } else {
        world.random.below(queues.into()) as u32
    };
    if world.plan.has_any(&[Feature::Delayed, Feature::LongDelay]) && !world.random.one_in(4) {
        traffic::send(
            world,
            site,
            &mut world.caller(site),
            (index, queue),
            Some(Feature::Delayed),
        )
        .await?;
    }
    let path = format!("/v1/topics/{name}/queues/{queue}/move");
    let target = json!({ "group": format!("g{}", world.any_node()) });
    world.admin(site, "POST", &path, &target).await.map(drop)
}

/// Moves a random replica to a random node, and returns that node.
pub async fn move_replica(world: &World, site: Site, cancels: bool) -> Result<u16> {
    let (path, node) = (format!("/v1/groups/g{}", world.any_node()), world.any_node());
    let group = world.admin(site, "GET", &path, &Value::Null).await?;
    let members: Vec<&Value> = items(&group["members"]).map(|member| &member["node"]).collect();
    ensure!(!members.is_empty(), "{group}");
    let change = json!({ "node": format!("n{node}"), "replaces": world.random.pick(&members) });
    world.admin(site, "POST", &format!("{path}/members"), &change).await?;
    if cancels {
        sleep(world.random.millis(0..300) / world.random.pick(&[1, 10])).await;
        world
            .admin(site, "POST", &format!("{path}/cancel-move"), &json!({}))
            .await?;
    }
    Ok(node)
}

pub async fn finish_upgrade(world: &World) -> Result<()> {
    let finished = world
        .admin(Site::Main, "POST", "/v1/cluster/finish-upgrade", &json!({}))
        .await;
    finished.map(|_| world.reach(Feature::Upgrade))
}

async fn empty_for_a_while(world: &World, site: Site, path: &str, action: &str) -> Result<()> {
    let (start, end) = (format!("{path}/{action}"), format!("{path}/reopen"));
    let started = world.admin(site, "POST", &start, &json!({})).await;
    // Simulated time. The operator sometimes reopens before the moves have ended.
    sleep(world.random.millis(0..2_000)).await;
    world.admin(site, "POST", &end, &json!({})).await?;
    started.map(drop)
}

/// Sets limits around the rate of the producers. Zero removes a limit.
async fn change_delivery_limit(world: &World, site: Site) -> Result<()> {
    let random = &world.random;
    let group = if random.one_in(2) { PULLERS } else { POPPERS };
    let limit = |min: u64| {
        if random.one_in(2) {
            0
        } else {
            min + random.below(20 * min)
        }
    };
    let settings = json!({ "limits": { "messages": limit(3), "bytes": limit(2_000) } });
    let path = format!("/v1/consumer-groups/{group}");
    world.admin(site, "PUT", &path, &settings).await.map(drop)
}

/// Takes a restore point of the main site.
pub async fn back_up(world: &World) -> Result<()> {
    let requested = now();
    let point = world.admin(Site::Main, "POST", "/v1/backups", &json!({})).await?;
    let id = point["id"].as_str().context("a restore point without an id")?;
    world.state.lock().restore_point = Some((id.to_owned(), requested));
    Ok(())
}

async fn change_topics(world: &World, operation: Feature) -> Result<()> {
    let has_standby = world.state.lock().standby.is_some();
    let index = world.pick_topic(|topic| match topic.kind {
        Kind::Derived => false,
        // A restore may have removed a queue that the standby site has. Adding it again makes the link diverge.
        _ if operation == Feature::Grow && has_standby && topic.has_pending_change() => false,
        Kind::Compacted | Kind::Lite => operation != Feature::Grow,
        Kind::Plain | Kind::Fifo | Kind::Priority | Kind::Expiring => {
            operation != Feature::Grow || topic.queues < QUEUES_MAX
        }
    });
    let index = index.context("no topic")?;
    let topic = world.with_topic(index, |topic| topic.clone());
    let has_capacity = world.state.lock().topics.len() < TOPICS_MAX;
    match operation {
        Feature::Create if has_capacity => create(world, topic.kind, None).await,
        Feature::Recreate if has_capacity => recreate(world, index).await,
        Feature::Grow => {
            put(world, index, &json!({ "queues": topic.queues + 1 })).await?;
            world.with_topic(index, |topic| topic.queues += 1);
        }
        Feature::Change => put(world, index, &change_of(world, &topic)).await?,
        _ => bail!("there are enough topics"),
    }
    Ok(())
}

/// Returns a request that changes one setting, and none that may delete messages.
fn change_of(world: &World, topic: &Topic) -> Value {
    let number = 1 + world.random.below(50);
    match (topic.kind, world.random.below(3)) {
        (_, 0) => json!({ "unique_keys": number }),
        (Kind::Compacted, _) => json!({ "compaction": { "lag": format!("{}s", 1 + number % 2) } }),
        (Kind::Expiring, _) | (_, 1) => retention(topic, json!({ "bytes": number << 30 })),
        _ => retention(topic, json!({ "time": format!("{}m", 100_001 + 60 * number) })),
    }
}

fn retention(topic: &Topic, mut retention: Value) -> Value {
    if topic.is_tiered {
        retention["local"] = "1s".into();
    }
    json!({ "retention": retention })
}

async fn create(world: &World, kind: Kind, predecessor: Option<Topic>) {
    let index = world.state.lock().topics.len();
    let name = format!("{kind:?}-{index}").to_lowercase();
    let mut topic = Topic::new(name, kind, 1 + world.random.below(2) as u32);
    if let Some(mut predecessor) = predecessor {
        // A send that had no response before the deletion may reach the new topic.
        predecessor.messages.retain(|write| write.outcome == Outcome::Unknown);
        (topic.name, topic.messages) = (predecessor.name, predecessor.messages);
    }
    let is_tiered = world.plan.has(Feature::Tiered) && (kind == Kind::Plain || world.random.one_in(2));
    topic.is_tiered = is_tiered && kind != Kind::Compacted;
    // A link must not fall behind by more than the time of the tombstones.
    let has_link = world.plan.has_any(&[Feature::Failover, Feature::Migration]);
    let mut settings = match kind {
        Kind::Compacted => json!({ "compaction": { "lag": "1s", "tombstones": if has_link { "1h" } else { "1s" } } }),
        Kind::Expiring => retention(&topic, json!({ "time": format!("{}s", EXPIRES_AFTER_MS / 1_000) })),
        _ => retention(&topic, json!({ "time": "365d" })),
    };
    settings["queues"] = topic.queues.into();
    settings["unique_keys"] = 0.into();
    settings["type"] = match kind {
        Kind::Fifo => "fifo".into(),
        Kind::Lite => "lite".into(),
        Kind::Priority => "unspecified".into(),
        _ => "normal".into(),
    };
    world.state.lock().topics.push(topic);
    while put(world, index, &settings).await.is_err() {
        sleep(RETRY_BACKOFF).await;
    }
    while kind == Kind::Priority && set_priority_type(world, index).await.is_err() {
        sleep(RETRY_BACKOFF).await;
    }
    world.with_topic(index, |topic| topic.exists_since = Some(now()));
    let features = KINDS.iter().filter(|(_, of)| *of == kind).map(|(feature, _)| *feature);
    world.state.lock().reached.extend(features);
}

/// Only `mqadmin` can set this type.
async fn set_priority_type(world: &World, index: usize) -> Result<()> {
    let (name, queues) = world.with_topic(index, |topic| (topic.name.clone(), topic.queues));
    let update = RemotingCommand::request(UPDATE_AND_CREATE_TOPIC)
        .with_field("topic", name)
        .with_field("readQueueNums", queues)
        .with_field("writeQueueNums", queues)
        .with_field("perm", "6")
        .with_field("attributes", "+message.type=PRIORITY");
    expect(&world.caller(world.active()).call(update).await?, &[SUCCESS])
}

async fn recreate(world: &World, index: usize) {
    let topic = world.with_topic(index, |topic| {
        topic.exists_since = None;
        topic.clone()
    });
    let (path, standby) = (format!("/v1/topics/{}", topic.name), world.state.lock().standby);
    // A request whose outcome is unknown could still reach the next topic of this name.
    let mut is_reusable = !topic.has_pending_change() && !topic.has_pending_commit();
    // A link copies a topic anew only after its copy is deleted too.
    for site in [world.active()].into_iter().chain(standby) {
        loop {
            let (outcome, response) = world.request(site, "DELETE", &path, &Value::Null).await;
            world
                .trace
                .add("operator", format!("DELETE {path} at {site:?}: {outcome:?}"));
            is_reusable &= outcome != Outcome::Unknown;
            if matches!(outcome, Outcome::Acknowledged(_)) || response["status"] == 404 {
                break;
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
    create(world, topic.kind, is_reusable.then_some(topic)).await;
}

/// Sends settings to the active site, and records what they mean by the manual.
async fn put(world: &World, index: usize, settings: &Value) -> Result<()> {
    let mut places = Vec::new();
    let name = world.with_topic(index, |topic| {
        for pointer in SETTINGS {
            // A `retention` without `bytes` or `local` removes them. Any other setting stays unless it is given.
            let is_removed =
                settings["retention"].is_object() && ["/retention/bytes", "/retention/local"].contains(&pointer);
            if let Some(value) = settings.pointer(pointer).cloned().or(is_removed.then_some(Value::Null)) {
                let writes = topic.settings.entry(pointer).or_default();
                places.push((pointer, writes.len()));
                writes.push(Write::pending(value, now()));
            }
        }
        topic.name.clone()
    });
    let path = format!("/v1/topics/{name}");
    let (outcome, response) = world.request(world.active(), "PUT", &path, settings).await;
    let line = format!("PUT {path} {settings}: {outcome:?} {}", response["detail"]);
    world.trace.add("operator", &line);
    world.with_topic(index, |topic| {
        for (pointer, place) in places {
            topic.settings.entry(pointer).or_default()[place].outcome = outcome;
        }
    });
    ensure!(matches!(outcome, Outcome::Acknowledged(_)), line);
    Ok(())
}
