//! Tests the `flotilla` commands: their output, exit codes and effects on a cluster.

use std::process::Command;

use flotilla_e2e::admin::{GROUP, SOON, all, at, found, get, one, owner, send, steady_three};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::{fails, idle, succeeds, succeeds_with_progress};
use flotilla_e2e::{moves, process, wait};
use serde_json::{Value, json};

/// The metrics of the node that leads queue 0 show how far the consumer group is from its end, and those of no other, so
/// that the figures of all nodes add up.
fn await_lag(cluster: &Cluster, group: &str, topic: &str, lag: f64) {
    let labels = [("consumer_group", group), ("topic", topic), ("queue", "0")];
    let mut expected = vec![None; cluster.len()];
    expected[owner(cluster, topic, 0).1] = Some(lag);
    let mut shown = Vec::new();
    wait::until("one node shows the lag", SOON, || {
        shown.clear();
        for http in all(cluster) {
            shown.push(http.metrics()?.get("flotilla_consumer_lag", &labels));
        }
        Ok((shown == expected).then_some(()))
    })
    .unwrap_or_else(|error| panic!("lag {expected:?}: {error:#}: {shown:?}"));
}

#[test]
fn cli_produces_and_consumes_messages() {
    let cluster = steady_three();
    cluster.http(0).create_topic("shell", 1).expect("topic");
    let ports = cluster.nodes()[(owner(&cluster, "shell", 0).1 + 1) % 3].ports;
    let (server, names) = (at(ports.remoting), at(ports.name_server));
    let produce = |arguments: &str, input: &str| {
        let out = succeeds(&format!("produce --server {server} --topic shell {arguments}"), input);
        let places = out
            .lines()
            .map(|line| line.split_once(' ').expect("id and place").1.to_owned());
        places.collect::<Vec<_>>()
    };
    // A message that does not come is missing in what was printed.
    let consume = |arguments: &str| {
        let all = format!(
            "consume --server {names} --topic shell --from first {} {arguments}",
            idle(10)
        );
        succeeds(&all, "")
    };
    let place = |offset: i32| format!("queue 0 offset {offset}");
    let lines = produce("--lines", "one\ntwo\nthree\nfour\nfive\n");
    assert_eq!(lines, (0..5).map(place).collect::<Vec<_>>());
    assert_eq!(consume("--group readers --format body --count 3"), "one\ntwo\nthree\n");
    await_lag(&cluster, "readers", "shell", 2.0);
    assert_eq!(consume("--group readers --format body --count 2"), "four\nfive\n");
    await_lag(&cluster, "readers", "shell", 0.0);
    let tagged = produce("--body six --count 2 --tag red --key k --property a=b", "");
    assert_eq!(tagged, [place(5), place(6)]);
    assert_eq!(produce("--body - --queue 0", "seven\nlines"), [place(7)]);
    let red = consume("--group red --tags red||green --format json --count 2");
    for (line, offset) in red.lines().zip(5..) {
        let message: Value = serde_json::from_str(line).expect("JSON");
        let named = ["TAGS", "KEYS", "a"].map(|name| message["properties"][name].clone());
        assert_eq!(json!([message["offset"], message["body"]]), json!([offset, "six"]));
        assert_eq!(named, ["red", "k", "b"]);
    }
    assert_eq!(red.lines().count(), 2, "{red}");
    // The same hash.
    assert_eq!(produce("--body eight --tag Aa", ""), [place(8)]);
    assert_eq!(produce("--body nine --tag BB", ""), [place(9)]);
    assert_eq!(consume("--group exact --tags BB --format body --count 1"), "nine\n");
    let unread = consume("--group all --count 8");
    assert!(unread.starts_with("queue 0 offset 0 tag - one\n"), "{unread}");
    assert!(
        unread.ends_with("offset 6 tag red six\nqueue 0 offset 7 tag - seven\nlines\n"),
        "{unread}"
    );
    let to = format!("produce --server {server} --topic");
    fails(&format!("{to} unknown --body x"), 1, &["topic[unknown] not exist"]);
    fails(&format!("{to} shell"), 1, &["--body"]);
    fails(&format!("{to} shell --body="), 1, &["body length is zero"]);
    fails(
        &format!("{to} shell --body x --property KEYS=k"),
        1,
        &["KEYS is reserved"],
    );
    fails(
        "produce --server 127.0.0.1:1 --topic shell --body x",
        1,
        &["127.0.0.1:1"],
    );
    fails("consume --topic shell", 2, &["--group"]);
}

#[test]
fn admin_cli_inspects_and_modifies_a_cluster() {
    let cluster = steady_three();
    let leader = cluster.leader(GROUP).expect("leader");
    let next = &cluster.nodes()[(leader + 1) % 3];
    let admin = cluster.admin_command((leader + 1) % 3);
    // Rows without their heading, in words.
    let rows = |arguments: &str| {
        let text = succeeds(&format!("{admin} {arguments}"), "");
        let rows = text
            .lines()
            .skip(1)
            .map(|row| row.split_whitespace().collect::<Vec<_>>());
        rows.map(|row| row.join(" ")).collect::<Vec<_>>()
    };
    let read = |arguments: &str| -> Value {
        serde_json::from_str(&succeeds(&format!("{admin} -o json {arguments}"), "")).expect("JSON")
    };
    let http = cluster.http(leader);
    let put = rows("topics shell --put --queues 2 --retention 1h");
    let places = [0, 1].map(|queue| owner(&cluster, "shell", queue));
    let groups = places.iter().map(|(group, _)| group.as_str());
    let topic = [format!(
        "shell 2 normal 1h {} - -",
        groups.collect::<Vec<_>>().join(",")
    )];
    assert_eq!(put, topic);
    assert_eq!(rows("topics"), topic);
    assert_eq!(read("topics shell"), get(&http, "/v1/topics/shell"));
    let sent = send(&http, "shell", json!({ "body": "hello", "keys": ["k"], "queue": 1 }));
    let queues = places.iter().zip(0..).map(|((group, leader), queue)| {
        let name = &cluster.nodes()[*leader].name;
        // Queue 1 has a message.
        format!("{queue} {group} {name} 0 {queue}")
    });
    let shown = rows("queues shell").into_iter().map(|row| {
        let columns: Vec<&str> = row.split(' ').collect();
        let numbers: Vec<f64> = columns[5..]
            .iter()
            .map(|cell| cell.parse().expect("a number"))
            .collect();
        assert!(
            matches!(numbers[..], [_, _, 0.0]),
            "two rates and the local offset: {row}"
        );
        columns[..5].join(" ")
    });
    assert_eq!(shown.collect::<Vec<_>>(), queues.collect::<Vec<_>>());
    let message = found(&http, "topic=shell&queue=1&offset=0");
    let id = sent["message_id"].as_str().expect("id");
    assert_eq!(read(&format!("messages --id {id}")), message);
    assert_eq!(read("messages --topic shell --queue 1 --offset 0"), message);
    assert_eq!(read("messages --topic shell --key k"), json!({ "items": [message] }));
    wait::until("every node is alive and ready", SOON, || {
        let nodes = rows("cluster");
        Ok((nodes.iter().filter(|row| row.contains(" true true ")).count() == 3).then_some(()))
    })
    .expect("rows of the nodes");
    // A new cluster uses all that its controllers know: there is nothing to finish.
    for upgrade in [read("upgrade"), read("upgrade --finish")] {
        assert_eq!(upgrade["upgrade"], Value::Null, "{upgrade}");
        let processes = upgrade["processes"].as_array().expect("processes");
        assert!(processes.len() > 3, "{upgrade}");
        for process in processes {
            assert_eq!(process["version"], env!("CARGO_PKG_VERSION"), "{process}");
            assert_eq!(
                process["feature_levels"]["newest"], upgrade["feature_level"],
                "{process}"
            );
        }
    }
    let members = rows(&format!("groups {GROUP}"));
    assert_eq!(
        members.iter().filter(|row| row.contains(" follower true ")).count(),
        2,
        "{members:?}"
    );
    for group in cluster.groups().expect("groups") {
        assert_eq!(read(&format!("digest {group}"))["equal"], true);
    }
    rows(&format!("transfer-leader {}", next.name));
    assert_eq!(read(&format!("groups {GROUP}"))["leader"], json!(next.name));
    assert_eq!(succeeds(&format!("{admin} topics shell --delete"), ""), "");
    fails(&format!("{admin} queues shell"), 1, &["404", "shell"]);
    fails(&format!("{admin} topics shell --delete"), 1, &["404", "refused"]);
    fails(&format!("{admin} transfer-leader n9"), 1, &["404", "n9", "refused"]);
    fails(&format!("{admin} topics --queues 2"), 2, &["--put"]);
    fails("admin --http 127.0.0.1:1 topics", 1, &["127.0.0.1:1"]);
}

#[test]
fn topic_command_preserves_unspecified_settings() {
    let cluster = one();
    let http = cluster.http(0);
    let admin = cluster.admin_command(0);
    let settings = json!({ "retention": { "time": "1h", "bytes": 1_000_000 }, "limits": { "messages": 5 } });
    let (_, mut expected) = http.put_retrying("/v1/topics/t", &settings).expect("topic");
    succeeds(&format!("{admin} topics t --put --retention 40d"), "");
    expected["retention"] = json!({ "time": "40d", "bytes": 1_000_000 });
    assert_eq!(get(&http, "/v1/topics/t"), expected);
}

#[test]
fn options_that_would_be_ignored_are_refused() {
    let cluster = one();
    let http = cluster.http(0);
    http.create_topic("t", 1).expect("topic");
    let admin = cluster.admin_command(0);
    for (arguments, code, says) in [
        ("topics t --delete --retention 1h", 2, "--retention"),
        ("topics t --delete --queues 1", 2, "--queues"),
        ("topics t --delete --groups g1", 2, "--groups"),
        ("topics t --delete --type fifo", 2, "--type"),
        ("users ann --delete --super true", 2, "--super"),
        ("users --renew-secrets --delete", 2, "--delete"),
        ("users ann --put", 1, "nothing to set"),
        ("members g1 --remove n1 --replaces n2", 2, "--replaces"),
        ("messages --topic t --key k --queue 0", 2, "--queue"),
        ("messages --topic t --id A --key k", 2, "--key"),
        ("scale mistyped 1", 1, "no node is named mistyped-0"),
    ] {
        fails(&format!("{admin} {arguments}"), code, &[says]);
    }
    get(&http, "/v1/topics/t");
}

#[test]
fn health_command_fails_for_an_unreachable_cluster() {
    let mut cluster = one();
    let whole = format!("{} whole", cluster.admin_command(0));
    succeeds_with_progress(&format!("{whole} --wait 2m"), "");
    cluster.kill(0).expect("kill");
    fails(&whole, 1, &["/v1/cluster failed"]);
}

#[test]
fn waiting_for_moves_prints_their_outcome() {
    let cluster = one();
    moves::topic_in(&cluster.http(0), "t", 2, "g2").expect("topic");
    let admin = format!("{} -o json", cluster.admin_command(0));
    for command in ["rebalance --wait", "drain g1 --wait"] {
        let (out, _) = succeeds_with_progress(&format!("{admin} {command}"), "");
        let shown: Value = serde_json::from_str(&out).expect("JSON");
        let mut moves = shown["moves"].as_array().expect("moves").iter();
        let moved = moves.find(|one| one["topic"] == "t").expect("a queue moved");
        assert_eq!(moved["state"], "done", "{command}: {out}");
    }
}

#[test]
fn closed_stdout_pipe_is_not_an_error() {
    let cluster = one();
    let http = at(cluster.nodes()[0].ports.http);
    for format in ["json", "table"] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(process::program().expect("the program"));
        command.args(["admin", "--http", http.as_str(), "cluster", "-o", format]);
        let output = command.stdout(writer).output().expect("the program ends");
        assert!(output.status.success(), "{output:?}");
    }
}

/// The way past a lost tiered object needs this. Reported for Pulsar as apache/pulsar#8615.
#[test]
fn reset_of_one_queue_leaves_the_others() -> anyhow::Result<()> {
    let cluster = Cluster::start(1)?;
    cluster.http(0).create_topic("events", 2)?;
    let mut client = cluster.client(0)?;
    client.fill("events", 2, "readers", 5, "event")?;
    let other = client.consumer_offset("readers", "events", 0)?;
    let at = format!("--http 127.0.0.1:{}", cluster.nodes()[0].ports.http);
    let reset = format!("consumer-group reset-offsets readers --topic events --queue 1 --offset 1 {at}");
    succeeds(&reset, "");
    assert_eq!(client.consumer_offset("readers", "events", 1)?, Some(1));
    assert_eq!(client.consumer_offset("readers", "events", 0)?, other);
    Ok(())
}
