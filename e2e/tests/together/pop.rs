//! Messages popped through any node are invisible while in flight, redelivered when their invisibility time expires,
//! and gone once acknowledged.

mod failover;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flotilla_api::limits::POP_SUSPEND_MILLIS_MAX;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::pop::{ANY_QUEUE, PopAsk, Popped, Popper, ack_request};
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::samples::median;
use flotilla_e2e::{time_bound, timing, wait};
use serde_json::json;

const SOON: Duration = Duration::from_secs(10);
/// Longer than what is done while messages are hidden, on a busy machine.
const HIDDEN: Duration = Duration::from_secs(12);

/// The poll time for a message that should arrive within `seconds`. Outside `make soak` it is the longest that nodes allow.
fn long_poll(seconds: u64) -> Duration {
    timing::timeout(Duration::from_secs(seconds)).min(Duration::from_millis(POP_SUSPEND_MILLIS_MAX.unsigned_abs()))
}

fn popper(cluster: &Cluster, node: usize) -> Popper {
    Popper::over(cluster.client(node).expect("connect"))
}

/// Sends so many messages to the queues in turn; what they say.
fn send(cluster: &Cluster, topic: &str, queues: u32, messages: usize) -> BTreeSet<String> {
    let mut client = cluster.client(0).expect("connect");
    let bodies = (0..messages).map(|number| {
        let body = format!("{topic} {number}");
        let queue = u32::try_from(number).expect("small") % queues;
        client.send(topic, queue, &body).expect("send");
        body
    });
    bodies.collect()
}

/// Pops through the nodes that run, one after the other, until there is nothing at any of them.
fn pop_all(cluster: &Cluster, ask: &PopAsk) -> Vec<Popped> {
    pop_all_timed(cluster, ask).0
}

/// The same, and how long each pop took.
fn pop_all_timed(cluster: &Cluster, ask: &PopAsk) -> (Vec<Popped>, Vec<Duration>) {
    let running = cluster.running().into_iter();
    let mut poppers: Vec<Popper> = running.map(|node| popper(cluster, node)).collect();
    let (mut all, mut times, mut empty) = (Vec::new(), Vec::new(), 0);
    for turn in 0.. {
        let count = poppers.len();
        let begun = Instant::now();
        let messages = poppers[turn % count].pop(ask).expect("pop");
        times.push(begun.elapsed());
        empty = if messages.is_empty() { empty + 1 } else { 0 };
        all.extend(messages);
        if empty == count {
            break;
        }
    }
    (all, times)
}

fn bodies(messages: &[Popped]) -> BTreeSet<String> {
    let bodies: BTreeSet<String> = messages.iter().map(|message| message.body.clone()).collect();
    assert_eq!(bodies.len(), messages.len(), "no message twice");
    bodies
}

#[test]
fn popped_messages_are_hidden_redelivered_and_acknowledged_through_any_node() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    (0..cluster.len()).for_each(|node| acknowledged_together(&cluster, node));
    concurrent_pops_share_a_backlog(&cluster);
    passes_a_filter(&cluster);
    dies(&cluster);
    refuses(&cluster);
    assigns(&cluster);
    // These mostly wait for messages to come back, each in a topic of its own.
    std::thread::scope(|scope| {
        scope.spawn(|| comes_back(&cluster));
        scope.spawn(|| in_order(&cluster));
        scope.spawn(|| over_http(&cluster));
        waits(&cluster);
    });
    made_again(&cluster);
}

/// A handle of a deleted topic acknowledges nothing in the next one of its name, also over a new connection.
fn made_again(cluster: &Cluster) {
    let (topic, http) = ("made-again", cluster.http(0));
    let has_message = || {
        let question = RemotingCommand::request(request::NOTIFICATION)
            .with_field("consumerGroup", "G")
            .with_field("topic", topic)
            .with_field("queueId", ANY_QUEUE);
        let answer = popper(cluster, 1).call(question).expect("notification");
        answer.fields.get("hasMsg").expect("hasMsg") == "true"
    };
    let one_in_flight = || {
        http.create_topic(topic, 1).expect("topic");
        assert!(!has_message(), "the topic is empty");
        send(cluster, topic, 1, 1);
        wait::until("the message is told of", SOON, || Ok(has_message().then_some(()))).expect("notification");
        pop_all(cluster, &PopAsk::new(topic, "G")).pop().expect("a message")
    };
    let former = one_in_flight();
    http.delete_topic(topic).expect("delete");
    let present = one_in_flight();
    let offset_after = |message: &Popped| {
        popper(cluster, 2).ack(message).expect("ack");
        let mut client = cluster.client(2).expect("connect");
        client.consumer_offset("G", topic, 0).expect("offset")
    };
    assert_ne!(offset_after(&former), Some(1), "the message is still in flight");
    assert_eq!(offset_after(&present), Some(1));
}

fn comes_back(cluster: &Cluster) {
    let topic = "comes-back";
    cluster.http(0).create_topic(topic, 4).expect("topic");
    let sent = send(cluster, topic, 4, 80);
    let ask = PopAsk {
        invisible: HIDDEN,
        ..PopAsk::new(topic, "G")
    };
    let (first, times) = pop_all_timed(cluster, &ask);
    let handed_out = Instant::now();
    // Without the slowest one, which a stall may have hit.
    let took = times.iter().sum::<Duration>() - *times.iter().max().expect("a pop");
    time_bound!(took < Duration::from_secs(4), "{times:?}");
    assert_eq!(bodies(&first), sent, "each once");
    assert!(first.iter().all(|message| message.reconsume_times == 0));
    for (number, message) in first.iter().enumerate().filter(|(number, _)| number % 2 == 0) {
        popper(cluster, number % 3).ack(message).expect("ack");
    }
    std::thread::sleep((HIDDEN + Duration::from_secs(1)).saturating_sub(handed_out.elapsed()));
    let again = pop_all(cluster, &ask);
    let left: Vec<Popped> = first.iter().skip(1).step_by(2).cloned().collect();
    assert_eq!(bodies(&again), bodies(&left), "what was not acknowledged");
    for message in &again {
        assert_eq!(message.reconsume_times, 1);
        popper(cluster, 0).ack(message).expect("ack");
    }
    for queue in 0..4 {
        let offset = cluster.client(1).expect("connect").consumer_offset("G", topic, queue);
        assert_eq!(offset.expect("offset"), Some(20), "all of queue {queue}");
    }
    assert!(pop_all(cluster, &PopAsk::new(topic, "G")).is_empty());
}

/// Acknowledgements that come in one read count each for itself, also beside one that is refused.
fn acknowledged_together(cluster: &Cluster, node: usize) {
    let topic = format!("together-{node}");
    cluster.http(0).create_topic(&topic, 3).expect("topic");
    send(cluster, &topic, 3, 24);
    let popped = pop_all(cluster, &PopAsk::new(&topic, "G"));
    let left_out = |message: &&Popped| (message.queue, message.offset) == (2, 5);
    let acks = popped.iter().filter(|message| !left_out(message));
    let mut acks: Vec<_> = acks.map(|message| ack_request(message, &message.handle)).collect();
    let beside = popped.iter().find(|message| message.queue == 1).expect("a message");
    let (of_the_pop, _) = beside.handle.rsplit_once(' ').expect("a handle ends with the offset");
    acks.push(ack_request(beside, &format!("{of_the_pop} 8")).with_field("offset", 8));
    acks.push(ack_request(beside, &beside.handle).with_field("moreOffsets", "1,x"));

    let mut client = cluster.client(node).expect("connect");
    let answers = client.call_together(acks).expect("answers");
    let codes: Vec<i32> = answers.iter().map(|answer| answer.code).collect();
    assert_eq!(codes[..23], [response::SUCCESS; 23]);
    assert_eq!(codes[23..], [response::NO_MESSAGE, response::INVALID_PARAMETER]);
    let offsets = [0, 1, 2].map(|queue| client.consumer_offset("G", &topic, queue).expect("offset"));
    assert_eq!(offsets, [Some(8), Some(8), Some(5)]);

    // As a node passes them on.
    let done = popped.iter().find(|message| message.queue == 2 && !left_out(message));
    let done = done.expect("a message");
    let answer = client.call(ack_request(done, &done.handle).with_field("moreOffsets", "6,5"));
    assert_eq!(answer.expect("an answer").code, response::SUCCESS);
    assert_eq!(client.consumer_offset("G", &topic, 2).expect("offset"), Some(8));
}

/// Pops of one queue that are in flight together get different messages, and leave none out.
fn concurrent_pops_share_a_backlog(cluster: &Cluster) {
    let topic = "backlog";
    cluster.http(0).create_topic(topic, 1).expect("topic");
    let sent = send(cluster, topic, 1, 200);
    let ask = PopAsk {
        max: 4,
        invisible: Duration::from_secs(3_600),
        ..PopAsk::new(topic, "Concurrent")
    };
    let mut popped: Vec<Popped> = std::thread::scope(|scope| {
        let consumers: Vec<_> = (0..12).map(|_| scope.spawn(|| pop_all(cluster, &ask))).collect();
        let consumers = consumers.into_iter();
        consumers
            .flat_map(|consumer| consumer.join().expect("consumer"))
            .collect()
    });
    // A pop that competes with others for too long returns empty.
    popped.extend(pop_all(cluster, &ask));
    assert_eq!(bodies(&popped), sent);
}

/// A pop that waits is answered when a message comes, or comes back, and not before.
fn waits(cluster: &Cluster) {
    let topic = "waits";
    cluster.http(0).create_topic(topic, 3).expect("topic");
    for node in 0..3 {
        let (comes, comes_again): (Vec<_>, Vec<_>) = (0..3).map(|_| wait_twice(cluster, topic, node)).unzip();
        time_bound!(median(&comes) < Duration::from_secs(4), "{comes:?}");
        time_bound!(median(&comes_again) < Duration::from_secs(5), "{comes_again:?}");
        let short = PopAsk {
            poll: Duration::from_millis(600),
            ..PopAsk::new(topic, "G")
        };
        let (mut waiting, begun) = (popper(cluster, node), Instant::now());
        assert!(waiting.pop(&short).expect("pop").is_empty());
        assert!(begun.elapsed() >= Duration::from_millis(590), "{:?}", begun.elapsed());
    }
}

/// How long a pop waited for a message that is sent late, and how long the next one waited for it to come back.
fn wait_twice(cluster: &Cluster, topic: &str, node: usize) -> (Duration, Duration) {
    // What this one gets stays hidden until it is acknowledged.
    let for_long = PopAsk {
        poll: long_poll(8),
        ..PopAsk::new(topic, "G")
    };
    let briefly = PopAsk {
        invisible: Duration::from_millis(1_500),
        ..for_long.clone()
    };
    let (mut waiting, begun) = (popper(cluster, node), Instant::now());
    let waiting = std::thread::spawn(move || (waiting.pop(&briefly), waiting));
    // The pop has to wait at the node before its message is sent.
    std::thread::sleep(Duration::from_millis(700));
    let not_yet_popped = Instant::now();
    let mut sender = cluster.client(0).expect("connect");
    sender.send(topic, 1, "late").expect("send");
    let (popped, mut waiting) = waiting.join().expect("ends");
    let comes = begun.elapsed();
    assert_eq!(popped.expect("pop").len(), 1);
    let begun = Instant::now();
    let again = waiting.pop(&for_long).expect("pop");
    let (comes_again, invisible) = (begun.elapsed(), not_yet_popped.elapsed());
    assert_eq!((again.len(), again[0].reconsume_times), (1, 1));
    assert!(invisible >= Duration::from_millis(1_400), "{invisible:?}");
    waiting.ack(&again[0]).expect("ack");
    (comes, comes_again)
}

/// What a filter leaves out counts as acknowledged.
fn passes_a_filter(cluster: &Cluster) {
    let topic = "filtered";
    cluster.http(0).create_topic(topic, 1).expect("topic");
    let mut client = cluster.client(0).expect("connect");
    for number in 0..50 {
        let tag = if number % 10 == 0 { "A" } else { "B" };
        let properties = format!("TAGS\u{1}{tag}\u{2}");
        let request = send_request(topic, 0, format!("{number}")).with_field("properties", properties);
        assert_eq!(client.call(request).expect("send").code, response::SUCCESS);
    }
    let ask = PopAsk {
        tags: "A".to_owned(),
        max: 2,
        ..PopAsk::new(topic, "G")
    };
    let messages = pop_all(cluster, &ask);
    let expected = ["0", "10", "20", "30", "40"].map(str::to_owned);
    assert_eq!(bodies(&messages), expected.into());
    for message in &messages {
        popper(cluster, 1).ack(message).expect("ack");
    }
    assert_eq!(client.consumer_offset("G", topic, 0).expect("offset"), Some(50));
}

/// In order, one batch of a queue at a time; the same attempt gets the same.
fn in_order(cluster: &Cluster) {
    let topic = "in-order";
    cluster.http(0).create_topic(topic, 1).expect("topic");
    send(cluster, topic, 1, 6);
    let ask = |attempt: &str| PopAsk {
        max: 4,
        invisible: HIDDEN,
        attempt: Some(attempt.to_owned()),
        ..PopAsk::new(topic, "G")
    };
    let offsets = |messages: &[Popped]| messages.iter().map(|message| message.offset).collect::<Vec<_>>();
    let mut one = popper(cluster, 0);
    let first = one.pop(&ask("a")).expect("pop");
    assert_eq!(offsets(&first), [0, 1, 2, 3]);
    assert!(first[0].handle.contains(" 999 "), "{}", first[0].handle);
    assert!(popper(cluster, 1).pop(&ask("b")).expect("pop").is_empty(), "blocked");
    let same = popper(cluster, 2).pop(&ask("a")).expect("pop");
    assert_eq!(offsets(&same), [0, 1, 2, 3], "the same attempt");
    let tries = |messages: &[Popped]| {
        messages
            .iter()
            .map(|message| message.reconsume_times)
            .collect::<Vec<_>>()
    };
    assert_eq!(tries(&same), [0; 4], "is no other try");
    for message in [&same[0], &same[2]] {
        one.ack(message).expect("ack");
    }
    assert!(one.pop(&ask("b")).expect("pop").is_empty(), "blocked still");
    std::thread::sleep(HIDDEN + Duration::from_millis(500));
    let rest = one.pop(&ask("c")).expect("pop");
    assert_eq!(
        offsets(&rest),
        [1, 2, 3, 4],
        "over: from the first that is not acknowledged on"
    );
    assert_eq!(tries(&rest), [1, 0, 0, 0], "only the first is charged an attempt");
    for message in &rest {
        one.ack(message).expect("ack");
    }
    let last = one.pop(&ask("d")).expect("pop");
    assert_eq!(offsets(&last), [5]);
}

/// A message that comes back too often goes to the dead-letter topic.
fn dies(cluster: &Cluster) {
    let topic = "dies";
    cluster.http(0).create_topic(topic, 1).expect("topic");
    let mut popper = popper(cluster, 1);
    let put = consumer_group_request("mortal", json!({ "retryMaxTimes": 2, "retryQueueNums": 1 }));
    assert_eq!(popper.call(put).expect("call").code, response::SUCCESS);
    send(cluster, topic, 1, 1);
    let ask = PopAsk {
        poll: Duration::from_secs(2),
        invisible: Duration::from_millis(300),
        ..PopAsk::new(topic, "mortal")
    };
    let patient = PopAsk {
        poll: long_poll(8),
        ..ask.clone()
    };
    for times in 0..3 {
        let messages = popper.pop(&patient).expect("pop");
        assert_eq!((messages.len(), messages[0].reconsume_times), (1, times));
    }
    let dead = wait::until("a dead letter", SOON, || {
        assert!(popper.pop(&ask)?.is_empty(), "no fourth time");
        let mut client = cluster.client(0)?;
        Ok(client.pull("%DLQ%mortal", 0, 0).ok().filter(|dead| !dead.is_empty()))
    });
    assert_eq!(dead.expect("a dead letter"), [(0, "dies 0".to_owned())]);
    wait::until("the message is dealt with", SOON, || {
        let offset = cluster.client(0)?.consumer_offset("mortal", topic, 0)?;
        Ok((offset == Some(1)).then_some(()))
    })
    .expect("acknowledged");
}

/// Whatever a client makes up, it is told what is wrong, and the next one is served.
fn refuses(cluster: &Cluster) {
    let topic = "refuses";
    cluster.http(0).create_topic(topic, 2).expect("topic");
    send(cluster, topic, 1, 1);
    let mut popper = popper(cluster, 2);
    let message = popper.pop(&PopAsk::new(topic, "G")).expect("pop").remove(0);
    let mut code = |request: RemotingCommand| popper.call(request).expect("an answer").code;
    let forged = [
        "",
        "forged",
        "0 0 0 0 0 b 1 0",
        "0 x 60000 0 0 b 0 0",
        "0 1 60000 0 1 b 0 0",
        "0 1 60000 0 0 b 0 7",
    ];
    for handle in forged {
        assert_eq!(
            code(ack_request(&message, handle)),
            response::INVALID_PARAMETER,
            "{handle:?}"
        );
    }
    let ack = ack_request(&message, "0 1 60000 0 0 b 0 9");
    assert_eq!(
        code(ack.with_field("offset", 9)),
        response::NO_MESSAGE,
        "no such message"
    );
    let ack = ack_request(&message, "0 1 60000 0 0 b 9 0");
    assert_eq!(
        code(ack.with_field("queueId", 9)),
        response::MESSAGE_ILLEGAL,
        "no such queue"
    );
    let ack = ack_request(&message, &message.handle).with_field("topic", "nowhere");
    assert_eq!(code(ack), response::TOPIC_NOT_EXIST);
    let ask = PopAsk::new(topic, "G");
    for (field, value, expected) in [
        ("maxMsgNums", "33", response::INVALID_PARAMETER),
        ("maxMsgNums", "-1", response::INVALID_PARAMETER),
        ("invisibleTime", "-1", response::INVALID_PARAMETER),
        ("queueId", "2", response::INVALID_PARAMETER),
        ("queueId", "-7", response::INVALID_PARAMETER),
        ("topic", "nowhere", response::TOPIC_NOT_EXIST),
        ("exp", "||", response::SUBSCRIPTION_PARSE_FAILED),
        ("bornTime", "1000", response::POLLING_TIMEOUT),
    ] {
        assert_eq!(
            code(ask.request().with_field(field, value)),
            expected,
            "{field} {value}"
        );
    }
    let batch = |body: &str| RemotingCommand::request(request::BATCH_ACK_MESSAGE).with_body(body.to_owned());
    assert_eq!(code(batch(r#"{"acks":[]}"#)), response::NO_MESSAGE);
    assert_eq!(code(batch("no json")), response::SYSTEM_ERROR);
    let forged = r#"{"acks":[{"c":"G","t":"refuses","q":0,"b":"%%"}]}"#;
    assert_eq!(code(batch(forged)), response::INVALID_PARAMETER);
    // Another handle than the newest, but none from before the topic was made.
    let popped = message.handle.split(' ').nth(1).expect("a pop time");
    let later = popped.parse::<i64>().expect("a number") + 1;
    let both = format!(
        r#"{{"acks":[{{"c":"G","t":"{topic}","q":0,"r":"0","so":0,"pt":{later},"it":1,"b":"AQ=="}}],"brokerName":"b"}}"#
    );
    assert_eq!(code(batch(&both)), response::SUCCESS);
    let mut message = message;
    let changed = popper.change(&mut message, Duration::from_secs(5)).expect("an answer");
    assert_eq!(changed.code, response::SYSTEM_ERROR, "it is acknowledged");
    let offset = cluster.client(0).expect("connect").consumer_offset("G", topic, 0);
    assert_eq!(offset.expect("offset"), Some(1));
}

/// A consumer group's mode is known everywhere, and outlives its other settings.
fn assigns(cluster: &Cluster) {
    let topic = "assigns";
    cluster.http(0).create_topic(topic, 3).expect("topic");
    popper(cluster, 0).set_mode(topic, "poppers", "POP").expect("set");
    let put = consumer_group_request("poppers", json!({ "retryMaxTimes": 2 }));
    assert_eq!(popper(cluster, 1).call(put).expect("call").code, response::SUCCESS);
    for node in 0..3 {
        let mut popper = popper(cluster, node);
        let mut assigned = |topic: &str, group: &str, model: &str| {
            let asked = json!({
                "clientId": "c", "consumerGroup": group, "messageModel": model, "strategyName": "AVG", "topic": topic,
            });
            let request = RemotingCommand::request(request::QUERY_ASSIGNMENT).with_body(asked.to_string());
            let answer = popper.call(request).expect("call");
            assert_eq!(answer.code, response::SUCCESS);
            serde_json::from_slice::<serde_json::Value>(&answer.body).expect("JSON")
        };
        let list = assigned(topic, "poppers", "CLUSTERING");
        let only = &list["messageQueueAssignments"][0];
        assert_eq!(
            (&only["mode"], &only["messageQueue"]["queueId"]),
            (&json!("POP"), &json!(ANY_QUEUE))
        );
        let all = assigned(topic, "poppers", "BROADCASTING");
        assert_eq!(all["messageQueueAssignments"].as_array().map(Vec::len), Some(3));
        let nobody = assigned(topic, "pullers", "CLUSTERING");
        assert_eq!(nobody, json!({}), "no member: keep what you have");
    }
    let all = popper(cluster, 2).call(RemotingCommand::request(request::GET_ALL_MESSAGE_REQUEST_MODE));
    let all: serde_json::Value = serde_json::from_slice(&all.expect("call").body).expect("JSON");
    assert_eq!(all["messageRequestModeMap"][topic]["poppers"]["mode"], "POP");
}

/// The same over HTTP, with handles of its own.
fn over_http(cluster: &Cluster) {
    let topic = "over-http";
    cluster.http(0).create_topic(topic, 2).expect("topic");
    let sent = send(cluster, topic, 2, 5);
    let receive = format!("/v1/topics/{topic}/receive");
    let acks = format!("/v1/topics/{topic}/acks");
    let received = |node: usize, asked: serde_json::Value| {
        let answer = cluster.http(node).post_ok(&receive, &asked).expect("messages");
        answer["items"].as_array().cloned().expect("items")
    };
    let invisible = format!("{}s", HIDDEN.as_secs());
    let wait = |seconds| format!("{}s", long_poll(seconds).as_secs());
    let mut first = Vec::new();
    while first.len() < 5 {
        let some = received(
            first.len() % 3,
            json!({ "group": "H", "max": 2, "invisible": invisible, "wait": wait(2) }),
        );
        assert!((1..=2).contains(&some.len()), "{some:?}");
        first.extend(some);
    }
    let offsets = first
        .iter()
        .map(|message| (message["queue"].as_u64(), message["offset"].as_i64()));
    assert_eq!(offsets.collect::<BTreeSet<_>>().len(), sent.len(), "each once");
    assert!(first.iter().all(|message| message["attempts"] == 1));
    let handles: Vec<_> = first.iter().map(|message| message["handle"].clone()).collect();
    let acknowledge = |handles: serde_json::Value| {
        let asked = json!({ "handles": handles });
        cluster.http(1).post_retrying(&acks, &asked).expect("an answer")
    };
    for wrong in [
        json!([]),
        json!(["forged"]),
        json!([handles[0], "AQ"]),
        json!(["x".repeat(10_000)]),
    ] {
        let (status, problem) = acknowledge(wrong);
        assert_eq!((status, &problem["outcome"]), (400, &json!("refused")), "{problem}");
    }
    let elsewhere = cluster
        .http(1)
        .post("/v1/topics/refuses/acks", &json!({ "handles": [handles[0]] }));
    assert_eq!(elsewhere.expect("an answer").0, 400, "of another topic");
    let (status, answer) = acknowledge(json!(handles[..3]));
    assert_eq!((status, &answer), (200, &json!({ "acknowledged": 3 })));
    // The wait that follows begins shortly before they are due.
    std::thread::sleep(HIDDEN.saturating_sub(Duration::from_secs(4)));
    let mut again = Vec::new();
    while again.len() < 2 {
        let some = received(2, json!({ "group": "H", "max": 32, "wait": wait(10) }));
        assert!(!some.is_empty(), "two come back");
        again.extend(some);
    }
    assert!(again.iter().all(|message| message["attempts"] == 2), "{again:?}");
    assert!(received(0, json!({ "group": "H" })).is_empty());
    let tags = ["Aa", "BB", "Aa"];
    for tag in tags {
        let new = json!({ "body": tag, "tag": tag, "queue": 0 });
        let sent = cluster.http(0).post(&format!("/v1/topics/{topic}/messages"), &new);
        assert_eq!(sent.expect("an answer").0, 200);
    }
    let wanted = received(1, json!({ "group": "exact", "tags": "BB", "max": 32, "wait": wait(5) }));
    assert_eq!(
        wanted.iter().map(|message| &message["tag"]).collect::<Vec<_>>(),
        ["BB"],
        "not those of its hash"
    );
    for (asked, expected) in [
        (json!({}), 400),
        (json!({ "group": "a b" }), 400),
        (json!({ "group": "H", "max": 0 }), 400),
        (json!({ "group": "H", "max": 33 }), 400),
        (json!({ "group": "H", "wait": "soon" }), 400),
        (json!({ "group": "H", "invisible": "0s" }), 400),
        (json!({ "group": "H", "tags": "||" }), 400),
    ] {
        let (status, problem) = cluster.http(0).post(&receive, &asked).expect("an answer");
        assert_eq!(status, expected, "{asked}: {problem}");
    }
    let (status, _) = cluster
        .http(0)
        .post("/v1/topics/nowhere/receive", &json!({ "group": "H" }))
        .expect("an answer");
    assert_eq!(status, 404);
}
