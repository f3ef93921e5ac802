//! The delivery limit of a consumer group: its rate under official Java clients on three nodes, and its edge cases.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::BytesMut;
use flotilla_api::batch;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_e2e::admin::{ask, is_problem, one};
use flotilla_e2e::client::expect;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::address;
use flotilla_e2e::java::{Java, Load, VERSIONS};
use flotilla_e2e::pop::{PopAsk, Popped, Popper};
use flotilla_e2e::pop_consumers::PopConsumers;
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::{filler, progress, time_bound, timing, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const GROUP: &str = "limited";
const GROUP_PATH: &str = "/v1/consumer-groups/limited";
/// The consumer group of `Client::pull`.
const PULL_GROUP: &str = "e2e-reader";
/// Two for each member.
const QUEUES: u32 = 6;
/// Messages per second.
const LIMIT: u32 = 500;
/// Seconds of the limit that may be delivered early: one at the start, one after the failover, and the nodes' unspent credit.
const BURST_SECONDS: f64 = 3.0;
const BATCH_MESSAGES: u32 = 200;
const TIMEOUT: Duration = Duration::from_secs(60);

fn set_limits(cluster: &Cluster, group: &str, limits: Value) -> Result<()> {
    let path = format!("/v1/consumer-groups/{group}");
    cluster.http(0).put_ok(&path, &json!({ "limits": limits })).map(drop)
}

/// Appends at least `messages` messages with distinct bodies to each of these queues.
fn send_backlog(cluster: &Cluster, queues: Range<u32>, messages: u32) -> Result<()> {
    let mut client = cluster.client(0)?;
    for round in 0..messages.div_ceil(BATCH_MESSAGES) {
        for queue in queues.clone() {
            let mut records = BytesMut::new();
            for number in 0..BATCH_MESSAGES {
                let body = format!("backlog-{queue}-{round}-{number}");
                batch::append(&mut records, 0, body.as_bytes(), "")?;
            }
            let mut send = RemotingCommand::request(request::SEND_BATCH_MESSAGE).with_body(records.freeze());
            let header = SendMessageHeader {
                producer_group: "e2e",
                topic: TOPIC,
                queue: i32::try_from(queue)?,
                batch: Some(true),
                ..SendMessageHeader::default()
            };
            header.encode(&mut send.fields, true);
            client.call_ok(send)?;
        }
    }
    Ok(())
}

/// A pulling push consumer, a popping one and a gRPC one, all in [`GROUP`].
struct Members {
    push: Load,
    /// The file in which the push consumer records its messages.
    push_history: PathBuf,
    pop: PopConsumers,
    grpc: GrpcClient,
}

impl Members {
    fn start(cluster: &Cluster) -> Result<Self> {
        let home = |name: &str| cluster.folder().join(name);
        let grpc = Program::install(Language::Java)?.start(&home("grpc"), &address(cluster, 0), None)?;
        grpc.tell(&format!("push as=grpc topic={TOPIC} group={GROUP} {}", long_timeout()))?;
        let properties = [
            ("namesrv", cluster.name_servers()),
            ("topic", TOPIC.to_owned()),
            ("group", GROUP.to_owned()),
            ("members", "1".to_owned()),
            ("invisible.ms", "10000".to_owned()),
            // The load program runs without producers.
            ("ordered", "0".to_owned()),
            ("plain", "0".to_owned()),
        ];
        let java = Java::build(VERSIONS[1])?;
        let pop = PopConsumers::start(&java, &home("pop"), &properties)?;
        grpc.await_told("grpc", "ready", 1, TIMEOUT)?;
        // The push consumer starts last, so that its first share of the queues is final.
        wait::until("two members have joined", TIMEOUT, || {
            let group = cluster.http(0).get_ok(GROUP_PATH)?;
            Ok(group["members"][1].is_object().then_some(()))
        })?;
        let push_history = home("push").join("history.jsonl");
        let push = java.load(&home("push"), &push_history, &properties)?;
        Ok(Self {
            push,
            push_history,
            pop,
            grpc,
        })
    }

    /// Returns the deliveries to the push, the POP and the gRPC consumer.
    fn counts(&self) -> [usize; 3] {
        [
            self.push.state().received as usize,
            self.pop.got().len(),
            self.grpc.told("grpc", "got ").len(),
        ]
    }

    fn total(&self) -> usize {
        self.counts().iter().sum()
    }

    /// Sends until every member has received a message. Returns the number of sends.
    fn warm_up(&self, cluster: &Cluster) -> Result<usize> {
        let (mut client, mut sent) = (cluster.client(0)?, 0);
        wait::until("every member consumes", TIMEOUT, || {
            for queue in 0..QUEUES {
                sent += 1;
                client.send(TOPIC, queue, "warm-up")?;
            }
            let counts = self.counts();
            ensure!(!counts.contains(&0), "{counts:?}");
            Ok(Some(()))
        })?;
        Ok(sent)
    }

    fn await_more(&self, messages: u32) -> Result<()> {
        let wanted = self.total() + messages as usize;
        wait::until("deliveries go on", TIMEOUT, || {
            Ok((self.total() >= wanted).then_some(()))
        })
    }

    /// Returns the deliveries of the backlog that were not the first of their message.
    fn redeliveries(&self) -> Result<usize> {
        let history = fs::read_to_string(&self.push_history)?;
        // The last line may be incomplete.
        let lines = history
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut bodies: Vec<String> = lines
            .filter_map(|line| line["value"].as_str().map(str::to_owned))
            .collect();
        bodies.extend(self.pop.got().into_iter().map(|got| got.body));
        bodies.extend(self.grpc.got("grpc").into_iter().map(|got| got.body));
        bodies.retain(|body| body.starts_with("backlog"));
        Ok(bodies.len() - bodies.iter().collect::<BTreeSet<_>>().len())
    }
}

/// Measures the rate of the members since a backlog appeared.
struct Meter<'a> {
    members: &'a Members,
    /// The length of one measurement.
    window: Duration,
    begin: Instant,
    /// Messages that were sent before `begin`.
    sent_before: usize,
}

impl Meter<'_> {
    /// Measures for one window, and runs `halfway` in its middle.
    fn measure(&self, what: &str, halfway: impl FnOnce() -> Result<()>) -> Result<()> {
        let (before, begin) = (self.members.counts(), Instant::now());
        sleep(self.window / 2);
        halfway()?;
        sleep(self.window.saturating_sub(begin.elapsed()));
        let (after, seconds) = (self.members.counts(), begin.elapsed().as_secs_f64());
        let [push, pop, grpc] = [0, 1, 2].map(|member| (after[member] - before[member]) as f64 / seconds);
        let rate = push + pop + grpc;
        progress::line(format!(
            "{what}: {rate:.0} messages a second over {seconds:.0} s (push {push:.0}, POP {pop:.0}, gRPC {grpc:.0})"
        ));
        // A stalled client reports its messages late, so only the total since the start has a ceiling in every run.
        let delivered = after.iter().sum::<usize>().saturating_sub(self.sent_before);
        let ceiling = f64::from(LIMIT) * (self.begin.elapsed().as_secs_f64() + BURST_SECONDS);
        ensure!(
            delivered as f64 <= ceiling,
            "{what}: {delivered} messages so far, at most {ceiling:.0} are allowed"
        );
        // One burst is more than a tenth of the short window.
        if timing::enforced() {
            time_bound!((450.0..=550.0).contains(&rate), "{what}: {rate:.0} messages a second");
        }
        Ok(())
    }
}

#[test]
fn push_pop_and_grpc_consumers_share_the_limit() -> Result<()> {
    let seconds: u32 = if timing::enforced() { 60 } else { 3 };
    // One queue outlasts one window, and a member's two queues outlast two.
    let backlog = (seconds + 8) * LIMIT * 6 / 5;
    let mut cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    Popper::over(cluster.client(0)?).set_mode(TOPIC, GROUP, "POP")?;
    set_limits(&cluster, GROUP, json!({ "messages": LIMIT }))?;
    let members = Members::start(&cluster)?;
    let sent_before = members.warm_up(&cluster)?;
    let meter = Meter {
        members: &members,
        window: Duration::from_secs(seconds.into()),
        begin: Instant::now(),
        sent_before,
    };

    send_backlog(&cluster, 0..1, backlog)?;
    // The first window begins after the burst.
    members.await_more(LIMIT)?;
    meter.measure("a backlog in one queue", || {
        let begin = Instant::now();
        cluster.client(1)?.dump(TOPIC, 1)?;
        let rate = f64::from(backlog) / begin.elapsed().as_secs_f64();
        progress::line(format!("another group: {rate:.0} messages a second"));
        time_bound!(rate > f64::from(2 * LIMIT), "another group got {rate:.0} a second");
        Ok(())
    })?;

    let before = members.counts();
    send_backlog(&cluster, 1..QUEUES, backlog)?;
    wait::until("every member gets a share", TIMEOUT, || {
        let counts = members.counts();
        ensure!((0..3).all(|member| counts[member] > before[member]), "{counts:?}");
        Ok(Some(()))
    })?;
    meter.measure("a backlog in all queues", || Ok(()))?;
    // A failover may lose responses and acknowledgements, with or without a limit.
    let redeliveries = members.redeliveries()?;
    time_bound!(redeliveries == 0, "{redeliveries} messages were delivered again");

    let leader = cluster.leader_but_first(&cluster.owner(TOPIC, 0)?)?;
    meter.measure("through a failover", || cluster.kill(leader))?;
    members.await_more(LIMIT)?;
    let dead_letters = wait::until("the dead letters are listed", TIMEOUT, || {
        cluster.http(0).get_ok(&format!("{GROUP_PATH}/dead-letters")).map(Some)
    })?;
    ensure!(dead_letters["items"] == json!([]), "{dead_letters}");
    Ok(())
}

/// Starts a node whose only queue holds a message of `bytes` bytes, and then a short one.
fn large_then_small(bytes: usize) -> Result<Cluster> {
    let cluster = one();
    cluster.http(0).create_topic(TOPIC, 1)?;
    let mut client = cluster.client(0)?;
    client.send(TOPIC, 0, &filler::padded("large", bytes))?;
    client.send(TOPIC, 0, "small")?;
    Ok(cluster)
}

/// Pops until a message arrives, which must be the only one of its response.
fn pop_one(popper: &mut Popper, pop: &PopAsk) -> Result<Popped> {
    let mut popped = wait::until("a message is popped", TIMEOUT, || {
        Ok(Some(popper.pop(pop)?).filter(|popped| !popped.is_empty()))
    })?;
    ensure!(popped.len() == 1, "{} messages were popped", popped.len());
    Ok(popped.remove(0))
}

#[test]
fn message_above_byte_limit_is_delivered_and_next_waits_until_limit_is_removed() -> Result<()> {
    // The first message uses up the limit for more than a day.
    let cluster = large_then_small(100_000)?;
    for group in [GROUP, PULL_GROUP] {
        set_limits(&cluster, group, json!({ "bytes": 1 }))?;
    }
    let (mut client, mut popper) = (cluster.client(0)?, Popper::over(cluster.client(0)?));
    let pop = PopAsk::new(TOPIC, GROUP);
    let pulled = wait::until("a message is pulled", TIMEOUT, || {
        Ok(Some(client.pull(TOPIC, 0, 0)?).filter(|pulled| !pulled.is_empty()))
    })?;
    ensure!(pulled.len() == 1 && pulled[0].1.len() == 100_000);
    let large = pop_one(&mut popper, &pop)?;
    ensure!(large.body.len() == 100_000);
    popper.ack(&large)?;

    ensure!(client.pull(TOPIC, 0, 1)?.is_empty(), "a pull exceeded the limit");
    ensure!(popper.pop(&pop)?.is_empty(), "a pop exceeded the limit");
    let unlimited = popper.pop(&PopAsk::new(TOPIC, "unlimited"))?;
    ensure!(unlimited.len() == 2, "another group got {} messages", unlimited.len());

    for group in [GROUP, PULL_GROUP] {
        set_limits(&cluster, group, json!({}))?;
    }
    ensure!(client.pull(TOPIC, 0, 1)? == [(1, "small".to_owned())]);
    let small = pop_one(&mut popper, &pop)?;
    ensure!(small.body == "small" && small.reconsume_times == 0, "{small:?}");
    Ok(())
}

#[test]
fn the_invisible_time_starts_at_the_delivery() -> Result<()> {
    // The first message costs four seconds, of which one is the burst.
    let cluster = large_then_small(4_000)?;
    set_limits(&cluster, GROUP, json!({ "bytes": 1_000 }))?;
    let mut popper = Popper::over(cluster.client(0)?);
    let first = pop_one(&mut popper, &PopAsk::new(TOPIC, GROUP))?;
    popper.ack(&first)?;
    let pop = PopAsk {
        invisible: Duration::from_secs(2),
        poll: Duration::from_secs(8),
        ..PopAsk::new(TOPIC, GROUP)
    };
    let second = pop_one(&mut popper, &pop)?;
    ensure!(second.body == "small" && second.reconsume_times == 0, "{second:?}");
    let pop_time = |popped: &Popped| -> Result<i64> {
        let field = popped.handle.split(' ').nth(1).context("no pop time")?;
        Ok(field.parse()?)
    };
    let waited_ms = pop_time(&second)? - pop_time(&first)?;
    ensure!(waited_ms >= 2_500, "the invisible time began after {waited_ms} ms");

    set_limits(&cluster, GROUP, json!({}))?;
    let again = popper.pop(&PopAsk::new(TOPIC, GROUP))?;
    time_bound!(again.is_empty(), "the message is visible already: {again:?}");
    Ok(())
}

/// Replaces the settings of the consumer group, as `mqadmin updateSubGroup` does.
fn update_group(cluster: &Cluster, attributes: Value) -> Result<RemotingCommand> {
    let update = consumer_group_request(GROUP, json!({ "retryMaxTimes": 3, "attributes": attributes }));
    cluster.client(0)?.call_idempotent(update)
}

#[test]
fn admin_tool_changes_only_the_specified_limits() -> Result<()> {
    let cluster = one();
    set_limits(&cluster, GROUP, json!({ "messages": 500, "bytes": 9_000 }))?;
    for (attributes, limits) in [
        (json!({}), json!({ "messages": 500, "bytes": 9_000 })),
        (
            json!({ "+limit.messages": "7" }),
            json!({ "messages": 7, "bytes": 9_000 }),
        ),
        (json!({ "-limit.bytes": "" }), json!({ "messages": 7 })),
    ] {
        expect(&update_group(&cluster, attributes)?, &[response::SUCCESS])?;
        let group = cluster.http(0).get_ok(GROUP_PATH)?;
        ensure!(group["limits"] == limits && group["max_retries"] == 3, "{group}");
    }
    Ok(())
}

#[test]
fn an_invalid_limit_is_refused_with_its_reason() -> Result<()> {
    let cluster = one();
    set_limits(&cluster, GROUP, json!({ "messages": 500 }))?;
    for (limits, says) in [
        (json!({ "messages": -1 }), "-1"),
        (json!({ "messages": 0.5 }), "0.5"),
        (json!({ "bytes": "1MB" }), "1MB"),
        (json!({ "bytes": u64::MAX }), "limits: must be at most"),
        (json!({ "client_messages": 5 }), "client_messages"),
    ] {
        let body = json!({ "limits": limits }).to_string();
        let response = ask(&cluster.http(0), "PUT", GROUP_PATH, &body);
        ensure!(
            is_problem(&response, 400, true) && response.text.contains(says),
            "{body}: {response:?}"
        );
    }
    for value in ["-1", "1MB", ""] {
        let refused = update_group(&cluster, json!({ "+limit.bytes": value }))?;
        expect(&refused, &[response::INVALID_PARAMETER])?;
        let remark = refused.remark.unwrap_or_default();
        ensure!(remark.contains("limit.bytes must be a whole number"), "{remark}");
    }
    let group = cluster.http(0).get_ok(GROUP_PATH)?;
    ensure!(group["limits"] == json!({ "messages": 500 }), "{group}");
    Ok(())
}
