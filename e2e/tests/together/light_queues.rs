//! Light queues: names cost no memory, official lite consumers get every message in order through faults, an exclusive
//! name has one owner, and LMQs keep every acknowledged message.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::{ask, get, is_problem, send};
use flotilla_e2e::client::{SUCCESS, commit_request, expect, is_transient, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::address;
use flotilla_e2e::light_queues::{self, bind, check_order, dispatch_request, lite_request, read_lmq, received};
use flotilla_e2e::moves::move_elsewhere;
use flotilla_e2e::resources::{Usage, mib};
use flotilla_e2e::{command, progress, retry, timing, wait};
use serde_json::json;

const TOPIC: &str = "chat";
/// Above the 30 s after which a client repeats its set of names.
const LIMIT: Duration = Duration::from_secs(120);
const ONE_NODE: Shape = Shape::of(1).steady_leaders();

/// Sends a request for each number, many at a time.
fn call_each(cluster: &Cluster, count: usize, request: impl Fn(usize) -> RemotingCommand) -> Result<()> {
    const AT_ONCE: usize = 500;
    let mut client = cluster.client(0)?;
    for first in (0..count).step_by(AT_ONCE) {
        let call = || client.call_together((first..count.min(first + AT_ONCE)).map(&request).collect());
        let answers = retry::while_transient(call, |answers| answers.iter().any(is_transient))?;
        answers.iter().try_for_each(|answer| expect(answer, &[SUCCESS]))?;
    }
    Ok(())
}

fn device(number: usize) -> String {
    format!("device-{number:07}")
}

/// Starts a node, and sends `messages` messages to `names` light queues in turn.
fn filled(messages: usize, names: usize) -> Result<Cluster> {
    let cluster = ONE_NODE.start()?;
    light_queues::create(&cluster.http(0), TOPIC, 1)?;
    call_each(&cluster, messages, |number| {
        let mut request = lite_request(TOPIC, &device(number % names), "x");
        request.fields.set("queueId", 0_i64);
        request
    })?;
    Ok(cluster)
}

fn resident(cluster: &Cluster) -> Result<u64> {
    Usage::of(cluster, "n1")?.resident_bytes()
}

/// A restart empties the caches and write buffers, which grow with any load.
fn resident_after_restart(cluster: &mut Cluster) -> Result<u64> {
    cluster.restart(0)?;
    resident(cluster)
}

#[test]
fn light_queue_names_use_no_memory_and_consumer_offsets_use_little() -> Result<()> {
    let names = if timing::enforced() { 2_000_000 } else { 200_000 };
    let one = resident(&filled(names, 1)?)?;
    let mut cluster = filled(names, names)?;
    let many = resident(&cluster)?;
    progress::line(format!("{names} names: {}, one name: {}", mib(many), mib(one)));
    ensure!(many <= one + (64 << 20), "{} and {}", mib(many), mib(one));
    let found = get(
        &cluster.http(0),
        &format!("/v1/topics/chat/light-queues/{}", device(77)),
    );
    ensure!(found["messages"].as_u64() >= Some(1), "{found}");

    let (before, offsets) = (resident_after_restart(&mut cluster)?, names / 2);
    call_each(&cluster, offsets, |number| {
        commit_request("phones", TOPIC, 0, 1).with_field("lightQueue", device(number))
    })?;
    let each = resident_after_restart(&mut cluster)?.saturating_sub(before) / offsets as u64;
    progress::line(format!("a consumer offset in a light queue takes {each} bytes"));
    ensure!(each <= 200, "{each} bytes");
    Ok(())
}

fn java(cluster: &Cluster) -> Result<GrpcClient> {
    let home = cluster.folder().join("java");
    Program::install(Language::Java)?.start_for_failover(&home, &address(cluster, 0), None)
}

/// Starts a consumer task, and waits until it has subscribed.
fn subscribe(client: &GrpcClient, verb: &str, task: &str, group: &str, names: &str) -> Result<()> {
    let timeout = long_timeout();
    client.tell(&format!(
        "{verb} as={task} topic={TOPIC} group={group} lite={names} {timeout}"
    ))?;
    let subscribed = client.await_told(task, "ready", 1, LIMIT);
    subscribed.map_err(|error| error.context(client.told(task, "refused").concat()))
}

/// Returns the bodies that a task has sent, in order.
fn sent(client: &GrpcClient, task: &str) -> Vec<String> {
    let lines = client.told(task, "sent ");
    let bodies = lines.iter().filter_map(|line| line.split(' ').next());
    bodies.map(str::to_owned).collect()
}

fn got(client: &GrpcClient, task: &str) -> Vec<String> {
    client.got(task).into_iter().map(|got| got.body).collect()
}

/// Waits until a consumer has all that a producer sent, in order.
fn await_in_order(client: &GrpcClient, consumer: &str, producer: &str) -> Result<()> {
    let acknowledged = sent(client, producer);
    ensure!(!acknowledged.is_empty(), "{:?}", client.told(producer, "refused"));
    wait::until(&format!("{consumer} has the messages of {producer}"), LIMIT, || {
        check_order(producer, &acknowledged, &got(client, consumer)).map(Some)
    })
}

#[test]
fn java_lite_consumers_get_all_messages_in_order_despite_kill_move_and_lost_wakeups() -> Result<()> {
    const NAMES: [&str; 3] = ["ann", "bob", "eve"];
    const CONSUMERS: [&str; 3] = ["pushed", "simple", "wildcard"];
    let mut cluster = Shape::of(3).controllers(1).start()?;
    light_queues::create(&cluster.http(0), TOPIC, 3)?;
    bind(&cluster, "pushed", TOPIC, &[])?;
    bind(&cluster, "simple", TOPIC, &[])?;
    bind(&cluster, "wildcard", TOPIC, &[("lite.sub.wildcard", "true")])?;
    let (client, timeout) = (java(&cluster)?, long_timeout());
    subscribe(&client, "lite", "pushed", "pushed", &NAMES.join(","))?;
    subscribe(&client, "lite-simple", "simple", "simple", &NAMES.join(","))?;
    subscribe(&client, "lite", "wildcard", "wildcard", "ann")?;
    for name in NAMES {
        client.tell(&format!(
            "send as={name} topic={TOPIC} lite={name} count=100000 pause=200 {timeout}"
        ))?;
    }
    let await_more = || {
        let more = |name: &&str| client.await_told(name, "sent", sent(&client, name).len() + 5, LIMIT);
        NAMES.iter().try_for_each(more)
    };
    await_more()?;
    let queue = get(&cluster.http(0), "/v1/topics/chat/light-queues/ann")["queue"].as_u64();
    let queue = u32::try_from(queue.expect("a queue number"))?;
    let target = move_elsewhere(&cluster.http(0), TOPIC, queue, LIMIT)?;
    await_more()?;
    let victim = cluster.leader_but_first(target)?;
    cluster.kill(victim)?;
    await_more()?;
    cluster.launch(victim)?;
    cluster.await_whole()?;
    for name in NAMES {
        client.tell(&format!("stop as={name}"))?;
        client.await_told(name, "stopped", 1, LIMIT)?;
        for consumer in CONSUMERS {
            await_in_order(&client, consumer, name)?;
        }
    }

    cluster.arm("light-wake-ups-lost")?;
    client.tell(&format!("send as=late topic={TOPIC} lite=bob {timeout}"))?;
    client.await_told("late", "done", 1, LIMIT)?;
    CONSUMERS
        .iter()
        .try_for_each(|consumer| await_in_order(&client, consumer, "late"))?;
    cluster.await_alike(LIMIT)
}

#[test]
fn an_exclusive_name_stays_with_the_client_that_took_it_over() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let http = cluster.http(0);
    light_queues::create(&http, TOPIC, 2)?;
    bind(&cluster, "phones", TOPIC, &[("lite.sub.model", "Exclusive")])?;
    let client = java(&cluster)?;
    let post = |name: &str, body: &str| drop(send(&http, TOPIC, json!({ "light_queue": name, "body": body })));
    subscribe(&client, "lite", "old", "phones", "ann,bob")?;
    post("ann", "before");
    client.await_told("old", "got before", 1, LIMIT)?;
    subscribe(&client, "lite", "new", "phones", "ann")?;
    post("ann", "after");
    client.await_told("new", "got after", 1, LIMIT)?;
    // Without wake-ups, only the next whole set of a client delivers its message.
    cluster.arm("light-wake-ups-lost")?;
    post("bob", "kept");
    client.await_told("old", "got kept", 1, LIMIT)?;
    post("ann", "later");
    client.await_told("new", "got later", 1, LIMIT)?;
    let old = got(&client, "old");
    ensure!(old.iter().all(|body| body == "before" || body == "kept"), "{old:?}");
    Ok(())
}

/// Returns `count` LMQs that at least three Raft groups store. A message sent to `topic` shows where each one is.
fn lmqs_in_three_raft_groups(cluster: &Cluster, topic: &str, count: usize) -> Result<Vec<String>> {
    let all: Vec<String> = (0..32).map(|number| format!("%LMQ%car{number}")).collect();
    let probe = dispatch_request(topic, &all.join(","), "probe");
    cluster.client(0)?.call_ok(probe)?;
    let http = cluster.http(0);
    let listed = get(&http, "/v1/topics/rmq_sys_lmq/light-queues");
    let (owners, mut seen, mut names) = (http.owners("rmq_sys_lmq")?, BTreeSet::new(), Vec::new());
    for one in listed["items"].as_array().expect("a list") {
        let is_first = seen.insert(&owners[one["queue"].as_u64().expect("a number") as usize]);
        let name = one["name"].as_str().expect("a name").to_owned();
        names.insert(if is_first { 0 } else { names.len() }, name);
    }
    ensure!(seen.len() >= 3 && names.len() == all.len(), "{seen:?} own {listed}");
    names.truncate(count);
    Ok(names)
}

#[test]
fn every_lmq_has_every_acknowledged_message_although_leaders_are_killed() -> Result<()> {
    let mut cluster = Shape::of(3).controllers(1).start()?;
    cluster.http(0).create_topic("events", 1)?;
    let names = lmqs_in_three_raft_groups(&cluster, "events", 10)?;
    let (list, mut acknowledged) = (names.join(","), Vec::new());
    for victim in 0..3 {
        let mut client = cluster.client((victim + 1) % 3)?;
        for number in 0..30 {
            if number == 10 {
                // The kill falls into this send.
                let pending = client.ask(dispatch_request("events", &list, &format!("during-{victim}")))?;
                cluster.kill(victim)?;
                let is_stored = client.answer(pending)?.code == SUCCESS;
                acknowledged.extend(is_stored.then(|| format!("during-{victim}")));
            }
            let body = format!("{victim}-{number}");
            let answer = client.call(dispatch_request("events", &list, &body))?;
            ensure!(answer.code == SUCCESS || is_transient(&answer), "{answer:?}");
            acknowledged.extend((answer.code == SUCCESS).then_some(body));
        }
        cluster.launch(victim)?;
        cluster.await_whole()?;
    }
    ensure!(!acknowledged.is_empty(), "no send succeeded");
    for (name, node) in names.iter().zip((0..3).cycle()) {
        check_order(
            name,
            &acknowledged,
            &read_lmq(&mut cluster.client(node)?, name, "events")?,
        )?;
    }
    cluster.await_alike(LIMIT)
}

#[test]
fn http_and_the_command_line_send_receive_and_list_by_name() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let (http, admin, server) = (cluster.http(0), cluster.admin_command(0), cluster.remoting(0));
    command::succeeds(&format!("{admin} topics chat --put --type lite --queues 4"), "");
    for (name, body) in [("ann", "a1"), ("anna", "other"), ("bob", "b1"), ("ann", "a2")] {
        let produce = format!("produce --server {server} --topic chat --light-queue {name} --body {body}");
        command::succeeds(&produce, "");
    }
    let receive = |name: &str| {
        let wanted = json!({ "group": "phones", "light_queue": name, "max": 1, "invisible": "10m" });
        received(&http.post_retrying("/v1/topics/chat/receive", &wanted)?.1)
    };
    let (bodies, handles) = receive("ann")?;
    assert_eq!(bodies, ["a1"]);
    assert!(receive("ann")?.0.is_empty(), "the name waits for the acknowledgement");
    assert_eq!(receive("bob")?.0, ["b1"]);
    assert_eq!(
        http.post_retrying("/v1/topics/chat/acks", &handles)?.1["acknowledged"],
        1
    );
    let ann = get(&http, "/v1/topics/chat/light-queues/ann");
    assert!(ann["messages"] == 2 && ann["consumer_groups"][0]["lag"] == 1, "{ann}");
    let options = "--topic chat --group phones --light-queue ann --count 1 --format body";
    assert_eq!(
        command::succeeds(&format!("consume --server {server} {options}"), "").trim(),
        "a2"
    );
    assert!(receive("ann")?.0.is_empty(), "both share the consumer offset");

    let page = get(&http, "/v1/topics/chat/light-queues?prefix=an&max=1");
    assert!(page["items"][0]["name"] == "ann" && page["truncated"] == true, "{page}");
    let rest = command::succeeds(&format!("{admin} light-queues chat --prefix an --after ann"), "");
    assert!(rest.contains("anna") && !rest.contains("bob"), "{rest}");
    let console = ask(&http, "GET", "/console/topics/chat/light-queues?prefix=ann", "");
    assert!(console.status == 200 && console.text.contains("phones"), "{console:?}");
    Ok(())
}

#[test]
fn invalid_names_and_changes_are_rejected() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    light_queues::create(&http, TOPIC, 2)?;
    http.create_topic("plain", 1)?;
    for (status, method, path, body) in [
        (400, "POST", "chat/messages", r#"{"body":"x"}"#),
        (400, "POST", "chat/messages", r#"{"body":"x","light_queue":"a/b"}"#),
        (400, "POST", "plain/messages", r#"{"body":"x","light_queue":"a"}"#),
        (409, "PUT", "chat", r#"{"queues":3}"#),
        (409, "PUT", "chat", r#"{"type":"normal"}"#),
        (409, "PUT", "plain", r#"{"type":"lite"}"#),
    ] {
        let answer = ask(&http, method, &format!("/v1/topics/{path}"), body);
        assert!(is_problem(&answer, status, true), "{method} {path} {body}: {answer:?}");
    }
    assert_eq!(http.get("/v1/topics/chat/light-queues/nobody")?.0, 404);
    let many: Vec<String> = (0..33).map(|number| format!("%LMQ%{number}")).collect();
    http.put_ok("/v1/topics/%25LMQ%25taken", &json!({ "queues": 1 }))?;
    for list in ["a", "%LMQ%a/b", "%LMQ%taken", many.join(",").as_str()] {
        let answer = client.call_idempotent(dispatch_request("plain", list, "x"))?;
        expect(&answer, &[response::MESSAGE_ILLEGAL])?;
    }
    assert_eq!(client.max_offset("plain", 0)?, 0);
    let answer = client.call_idempotent(send_request("rmq_sys_lmq", 0, "x"))?;
    expect(&answer, &[response::TOPIC_NOT_EXIST])?;
    Ok(())
}
