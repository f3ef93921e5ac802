//! Requests from nodes reach clients on whichever node they are connected to: replies, even to a requester that has
//! switched nodes, and consumer queries. Also covers consumer groups whose members disagree, or whose offsets are reset
//! while they consume.

use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::language;
use flotilla_e2e::client::{Client, pull_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds_with_progress;
use flotilla_e2e::requests::{consumer_data, heartbeat_request};
use flotilla_e2e::{time_bound, wait};
use serde_json::json;

const SOON: Duration = Duration::from_secs(15);
/// A node looks for a requester for the last time a little later than this.
const LOOKED_FOR: Duration = Duration::from_millis(1_900);
const GROUP: &str = "readers";
const TOPIC: &str = "called";

fn connect(cluster: &Cluster, node: usize) -> Client {
    cluster.client(node).expect("connect")
}

fn heartbeat(client: &str, expression: Option<&str>) -> RemotingCommand {
    let consumers = Vec::from_iter(expression.map(|expression| consumer_data(GROUP, TOPIC, expression)));
    heartbeat_request(client, &consumers, &[json!({"groupName": "requesters"})])
}

fn alive(client: &mut Client, heartbeat: RemotingCommand) {
    assert_eq!(client.call(heartbeat).expect("heartbeat").code, 0);
}

/// Returns what `flotilla consumer-group describe` prints beside its tables.
fn notes(cluster: &Cluster) -> String {
    let node = &cluster.nodes()[0];
    let http = format!("{}:{}", node.host.address, node.ports.http);
    succeeds_with_progress(&format!("consumer-group describe {GROUP} --http {http}"), "").1
}

fn group_pull(offset: i64, timeout: Duration) -> RemotingCommand {
    let mut pull = pull_request(TOPIC, 0, offset, timeout);
    pull.fields.set("consumerGroup", GROUP);
    pull
}

fn reply_to(client: &str, body: &str) -> RemotingCommand {
    let properties = format!("REPLY_TO_CLIENT\u{1}{client}\u{2}CORRELATION_ID\u{1}c-1\u{2}MSG_TYPE\u{1}reply\u{2}");
    RemotingCommand::request(request::SEND_REPLY_MESSAGE_V2)
        .with_field("a", "repliers")
        .with_field("b", "e2e_REPLY_TOPIC")
        .with_field("c", "TBW102")
        .with_field("d", "4")
        .with_field("e", "0")
        .with_field("f", "0")
        .with_field("g", "1700000000000")
        .with_field("h", "0")
        .with_field("i", properties)
        .with_body(body.to_owned())
}

/// Takes a reply and says that it came.
fn take_reply(requester: &mut Client) -> Result<String> {
    let push = requester.asked(request::PUSH_REPLY_MESSAGE_TO_CLIENT)?;
    requester.reply(&RemotingCommand::response(&push, 0))?;
    assert!(
        push.fields
            .get("properties")
            .is_some_and(|properties| properties.contains("c-1"))
    );
    Ok(String::from_utf8(push.body.to_vec())?)
}

/// A requester gets a reply, changes its node, and gets another. False if it came back too late to expect the second.
fn replies_follow(cluster: &Cluster, client: &str) -> bool {
    // The requester is at one node, the replier at another.
    let (mut requester, mut replier) = (connect(cluster, 0), connect(cluster, 1));
    alive(&mut requester, heartbeat(client, None));
    replier.ask(reply_to(client, "first")).expect("reply");
    assert_eq!(take_reply(&mut requester).expect("the reply"), "first");

    // It goes away, a reply comes, and then it is at a third node.
    drop(requester);
    let mut replier = connect(cluster, 1);
    let begun = Instant::now();
    replier.ask(reply_to(client, "second")).expect("reply");
    std::thread::sleep(Duration::from_millis(300));
    let mut requester = connect(cluster, 2);
    alive(&mut requester, heartbeat(client, None));
    if begun.elapsed() >= LOOKED_FOR {
        return false;
    }
    assert_eq!(take_reply(&mut requester).expect("the reply"), "second");
    time_bound!(begun.elapsed() < SOON / 2, "{:?}", begun.elapsed());
    true
}

#[test]
fn requests_reach_clients_connected_to_any_node() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, 1).expect("topic");

    // A new requester each time, so that none gets a reply that was left over.
    let in_time = (1..=3).any(|number| replies_follow(&cluster, &format!("requester@{number}")));
    time_bound!(in_time, "three requesters took {LOOKED_FOR:?} or more to come back");

    // Nobody and nothing to reply to.
    let mut replier = connect(&cluster, 1);
    let lost = replier.call(reply_to("nobody@1", "third")).expect("an answer");
    let remark = lost.remark.unwrap_or_default();
    assert_eq!(
        (lost.code, remark.contains("channel of <nobody@1> not found")),
        (1, true),
        "{remark}"
    );
    let mut without = reply_to("x", "fourth");
    without.fields.set("i", "CORRELATION_ID\u{1}c-1\u{2}");
    assert_eq!(replier.call(without).expect("an answer").code, 1);

    // A consumer is asked through another node, answers in its own words, or not at all.
    let mut consumer = connect(&cluster, 2);
    alive(&mut consumer, heartbeat("consumer@1", Some("*")));
    let ask = |client: &str| {
        RemotingCommand::request(request::GET_CONSUMER_RUNNING_INFO)
            .with_field("consumerGroup", GROUP)
            .with_field("clientId", client)
            .with_field("jstackEnable", "true")
    };
    let mut tool = connect(&cluster, 0);
    tool.ask(ask("consumer@1")).expect("ask");
    let asked = consumer
        .asked(request::GET_CONSUMER_RUNNING_INFO)
        .expect("the question");
    assert_eq!(asked.fields.get("jstackEnable"), Some("true"));
    let told = RemotingCommand::response(&asked, 7)
        .with_remark("as it is")
        .with_body(&b"{{}:1}"[..]);
    consumer.reply(&told).expect("answer");
    let answer = tool.call(ask("nobody@1")).expect("an answer");
    assert_eq!(answer.code, 1, "the one before was left out");
    let mut tool = connect(&cluster, 0);
    tool.ask(ask("consumer@1")).expect("ask");
    drop(consumer);
    let answer = tool.call(ask("nobody@1")).expect("an answer");
    assert!(answer.remark.unwrap_or_default().contains("not online"));
}

#[test]
fn subscription_mismatch_is_reported_and_offset_reset_overrides_stale_commits() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1).expect("topic");
    let (mut one, mut other) = (connect(&cluster, 0), connect(&cluster, 1));
    alive(&mut one, heartbeat("one@1", Some("a")));
    let path = format!("/v1/consumer-groups/{GROUP}");
    let differs = || http.get(&path).expect("group").1["subscriptions_differ"].clone();
    assert_eq!(differs(), json!(false));
    alive(&mut other, heartbeat("other@1", Some("b")));
    assert_eq!(differs(), json!(true));
    // Reported for rocketmq-spring as apache/rocketmq-spring#556.
    let printed = notes(&cluster);
    assert!(
        printed.contains("the members have different subscriptions"),
        "{printed}"
    );
    alive(&mut other, heartbeat("other@1", Some("a")));
    assert_eq!(differs(), json!(false));
    assert_eq!(notes(&cluster), "");

    for number in 0..10 {
        one.send(TOPIC, 0, &format!("message {number}")).expect("send");
    }
    one.set_consumer_offset(GROUP, TOPIC, 0, 8).expect("offset");
    let queue = http.get(&path).expect("group").1["queues"][0].clone();
    assert_eq!(queue["lag"], 2);
    let lag_ms = queue["lag_ms"].as_i64();
    assert!(lag_ms >= Some(0), "{queue}");
    time_bound!(lag_ms < Some(60_000), "{queue}");

    // A consumer waits at the end; the reset wakes it and sends it back, and what it still says is left out.
    let wait_at = |offset| group_pull(offset, SOON);
    let mut waits = connect(&cluster, 2);
    let waiting = waits.ask(wait_at(10)).expect("pull");
    let reset = |wanted| http.post(&format!("{path}/reset"), &wanted).expect("reset");
    let (status, told) = reset(json!({"topic": TOPIC, "queue": 0, "offset": 3}));
    assert_eq!((status, &told["items"][0]["offset"]), (200, &json!(3)), "{told}");
    let begun = Instant::now();
    let sent_back = waits.answer(waiting).expect("an answer");
    time_bound!(begun.elapsed() < SOON / 2, "it need not wait for a message");
    assert_eq!(
        (sent_back.code, sent_back.fields.get("nextBeginOffset")),
        (21, Some("3"))
    );
    one.set_consumer_offset(GROUP, TOPIC, 0, 10).expect("left out");
    assert_eq!(one.consumer_offset(GROUP, TOPIC, 0).expect("offset"), Some(3));
    let there = waits.call(wait_at(3)).expect("an answer");
    assert_eq!(there.code, 0, "it reads on from there");
    one.set_consumer_offset(GROUP, TOPIC, 0, 5).expect("offset");
    wait::until("its offsets count again", SOON, || {
        Ok((one.consumer_offset(GROUP, TOPIC, 0)? == Some(5)).then_some(()))
    })
    .expect("stored");
    // One that is at the target already is told, too: it may hold messages from before that.
    let waiting = waits.ask(wait_at(10)).expect("pull");
    let (status, told) = reset(json!({"topic": TOPIC, "queue": 0, "offset": 10}));
    assert_eq!(status, 200, "{told}");
    let sent_there = waits.answer(waiting).expect("an answer");
    assert_eq!(
        (sent_there.code, sent_there.fields.get("nextBeginOffset")),
        (21, Some("10"))
    );
    one.set_consumer_offset(GROUP, TOPIC, 0, 6).expect("left out");
    assert_eq!(one.consumer_offset(GROUP, TOPIC, 0).expect("offset"), Some(10));
    for wrong in [
        json!({"topic": TOPIC}),
        json!({"topic": TOPIC, "offset": 3}),
        json!({"topic": TOPIC, "queue": 0, "offset": 3, "timestamp": 0}),
        json!({"topic": TOPIC, "timestamp": -7}),
    ] {
        let (status, told) = reset(wrong.clone());
        assert_eq!(status, 400, "{wrong}: {told}");
    }
    let (status, told) = reset(json!({"topic": "nowhere", "timestamp": 0}));
    assert_eq!(status, 404, "{told}");
}

/// Reported for the C++ client as apache/rocketmq-client-cpp#481.
#[test]
fn a_reset_redirects_each_broadcasting_cpp_consumer_that_pulls_and_tells_the_others() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1)?;
    let mut sender = cluster.client(0)?;
    (0..5).try_for_each(|_| sender.send(TOPIC, 0, "m").map(drop))?;
    let join = |node, client_id, language| -> Result<Client> {
        let mut consumer = consumer_data(GROUP, TOPIC, "*");
        consumer["messageModel"] = json!("BROADCASTING");
        let mut heartbeat = heartbeat_request(client_id, &[consumer], &[]);
        heartbeat.language = language;
        let mut client = cluster.client(node)?;
        client.call_ok(heartbeat)?;
        Ok(client)
    };
    let mut stuck = join(1, "stuck", language::CPP)?;
    let mut java = join(1, "java", language::JAVA)?;
    // A client also sends heartbeats to nodes from which it does not pull.
    let mut spare = join(0, "far", language::CPP)?;
    let mut pullers = [join(0, "near", language::CPP)?, join(2, "far", language::CPP)?];
    let mut waiting = Vec::new();
    for client in pullers.iter_mut().chain([&mut java]) {
        client.call_ok(group_pull(0, Duration::ZERO))?;
        waiting.push(client.ask(group_pull(5, SOON))?);
    }
    let printed = notes(&cluster);
    assert!(printed.contains("the group broadcasts"), "{printed}");

    let target = json!({"topic": TOPIC, "queue": 0, "offset": 2});
    http.post_ok(&format!("/v1/consumer-groups/{GROUP}/reset"), &target)?;
    let begun = Instant::now();
    for (client, waiting) in pullers.iter_mut().zip(waiting) {
        let mut answer = client.answer(waiting)?;
        time_bound!(begun.elapsed() < SOON / 2, "it need not wait for a message");
        if answer.fields.get("nextBeginOffset") == Some("5") {
            answer = client.call(group_pull(5, Duration::ZERO))?;
        }
        assert_eq!((answer.code, answer.fields.get("nextBeginOffset")), (21, Some("2")));
        client.call_ok(group_pull(2, Duration::ZERO))?;
    }
    for client in [&mut stuck, &mut java] {
        client.asked(request::RESET_CONSUMER_CLIENT_OFFSET)?;
        client.call_ok(group_pull(4, Duration::ZERO))?;
    }
    // Requests to a client arrive in order, so a reset would precede this reply.
    let asked = sender.ask(reply_to("far", "last"))?;
    let first = spare.next_request()?;
    assert_eq!(first.code, request::PUSH_REPLY_MESSAGE_TO_CLIENT);
    spare.reply(&RemotingCommand::response(&first, 0))?;
    sender.answer(asked)?;
    spare.call_ok(group_pull(4, Duration::ZERO))?;
    Ok(())
}

/// Reported for rocketmq-spring as apache/rocketmq-spring#99.
#[test]
fn a_shared_client_id_is_reported_only_if_its_connections_belong_to_different_processes() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let mut connections = Vec::new();
    for node in [1, 1, 2] {
        let mut client = cluster.client(node)?;
        client.call_ok(heartbeat("host@app", Some("*")))?;
        connections.push(client);
    }
    let mut describe = |start_times: [u64; 3]| -> Result<String> {
        for client in &mut connections {
            client.call(group_pull(0, Duration::ZERO))?;
            client.ask(group_pull(0, SOON))?;
        }
        std::thread::scope(|scope| {
            let answers = connections.iter_mut().zip(start_times).map(|(client, time)| {
                scope.spawn(move || {
                    let asked = client.asked(request::GET_CONSUMER_RUNNING_INFO)?;
                    let report = json!({"properties": {"PROP_CONSUMER_START_TIMESTAMP": time.to_string()}});
                    client.reply(&RemotingCommand::response(&asked, 0).with_body(report.to_string()))
                })
            });
            let answers = Vec::from_iter(answers);
            let printed = notes(&cluster);
            answers
                .into_iter()
                .try_for_each(|answer| answer.join().expect("no panic"))?;
            Ok(printed)
        })
    };
    assert_eq!(describe([7, 7, 7])?, "", "one process with three connections");
    for start_times in [[7, 8, 7], [7, 7, 8]] {
        // An answer that a stall delays does not count.
        wait::until("the id is reported", SOON, || {
            let is_reported = describe(start_times)?.contains("several processes have the client id \"host@app\"");
            Ok(is_reported.then_some(()))
        })?;
    }
    Ok(())
}
