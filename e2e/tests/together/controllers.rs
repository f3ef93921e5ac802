//! Controllers die, lose their disks and return. Clients are served throughout. Topic creation succeeds with a quorum
//! of controllers, and is clearly rejected without one.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::admin::{all, ask, at, get, is_problem, owner, three};
use flotilla_e2e::cluster::{Cluster, ControllerView, Shape};
use flotilla_e2e::command::{idle, succeeds};
use flotilla_e2e::history::Dump;
use flotilla_e2e::http::Http;
use flotilla_e2e::{progress, time_bound, wait};
use serde_json::Value;

const TOPIC: &str = "controllers";
const QUEUES: u32 = 6;
/// Topics can be made again after a majority of controllers is back, or another one leads.
const MADE_WITHIN: Duration = Duration::from_secs(15);
/// Another controller leads. The goal is a second or two; a machine busy with other tests gets more.
const LEADS_WITHIN: Duration = Duration::from_secs(15);
/// Another node leads a Raft group.
const FAILED_OVER: Duration = Duration::from_secs(15);
/// A controller with an empty disk is a full one again.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(30);

/// Sends one message to every queue through one node.
fn send(cluster: &Cluster, node: usize, body: &str) -> Result<()> {
    let mut client = cluster.client(node)?;
    (0..QUEUES).try_for_each(|queue| client.send(TOPIC, queue, body).map(drop))
}

fn dump(cluster: &Cluster, node: usize) -> Dump {
    let read = cluster.client(node).and_then(|mut client| client.dump(TOPIC, QUEUES));
    read.unwrap_or_else(|error| panic!("read at node {node}: {error:#}"))
}

/// Makes a topic at one node and finds it, with all its queues, at every other.
fn make_topic(cluster: &Cluster, node: usize, topic: &str) {
    let path = format!("/v1/topics/{topic}");
    wait::until(&format!("{topic} is made"), MADE_WITHIN, || {
        let answer = ask(&cluster.http(node), "PUT", &path, r#"{"queues":3}"#);
        // A try of unknown outcome may have made it.
        ensure!([200, 201].contains(&answer.status), "{answer:?}");
        Ok(Some(()))
    })
    .expect("a topic is made");
    for (place, node) in cluster.nodes().iter().enumerate().filter(|(_, node)| node.is_running()) {
        assert_eq!(get(&node.http(), &path)["queues"], 3, "{topic} at {}", node.name);
        for queue in 0..3 {
            let mut client = cluster.client(place).expect("connect");
            client
                .send(topic, queue, "first")
                .unwrap_or_else(|error| panic!("{topic} {queue} at {place}: {error:#}"));
        }
    }
}

/// Asks one node to make a topic, which it must refuse.
fn refuse_topic(cluster: &Cluster, node: usize, topic: &str) {
    let answer = ask(&cluster.http(node), "PUT", &format!("/v1/topics/{topic}"), "");
    assert!(is_problem(&answer, 503, true), "at node {node}: {answer:?}");
}

fn assert_no_topic(http: &Http, topic: &str) {
    let answer = ask(http, "GET", &format!("/v1/topics/{topic}"), "");
    assert!(is_problem(&answer, 404, false), "{answer:?}");
}

fn names(controllers: &[ControllerView]) -> Vec<&str> {
    controllers.iter().map(|controller| controller.name.as_str()).collect()
}

fn start() -> Cluster {
    let cluster = three();
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    send(&cluster, 0, "with controllers").expect("send");
    cluster
}

/// Nodes restart, one by one and all at once; then the leader of a queue dies.
fn restart_and_fail_over(cluster: &mut Cluster) {
    for node in 0..cluster.len() {
        match node {
            0 => cluster.terminate(node).expect("planned stop"),
            _ => cluster.kill(node).expect("kill"),
        }
        cluster.launch(node).expect("start again");
        cluster.await_whole().expect("whole without controllers");
        send(cluster, node, &format!("after n{} restarted", node + 1)).expect("send");
    }
    cluster.kill_all().expect("kill all nodes");
    for node in 0..cluster.len() {
        cluster.launch(node).expect("start again");
    }
    cluster.await_whole().expect("whole without controllers");
    send(cluster, 2, "after all nodes restarted").expect("send");
    let (group, victim) = owner(cluster, TOPIC, 0);
    cluster.kill(victim).expect("kill a leader");
    wait::until("another node leads", FAILED_OVER, || {
        send(cluster, (victim + 1) % 3, "after a leader was killed").map(Some)
    })
    .expect("send");
    assert_ne!(cluster.leader(&group).expect("leader"), victim);
    cluster.launch(victim).expect("start again");
    cluster.await_whole().expect("whole without controllers");
}

#[test]
fn controller_outage_blocks_only_topic_creation() {
    let mut cluster = start();
    cluster.await_copies_on_disk().expect("copies on disk");
    cluster.kill_controllers().expect("kill all controllers");
    restart_and_fail_over(&mut cluster);

    let (topic, groups) = (format!("/v1/topics/{TOPIC}"), "/v1/groups".to_owned());
    for http in all(&cluster) {
        for path in [&topic, &groups, &format!("{topic}/queues"), &"/v1/cluster".to_owned()] {
            let body = http.get_ok(path).expect("read");
            assert_eq!(body["stale"], true, "{path}: {body}");
        }
    }
    for node in 0..3 {
        refuse_topic(&cluster, node, "refused");
    }
    // A consumer group that nobody has heard of, at a node that was restarted, gets everything.
    let expected = dump(&cluster, 0);
    let bodies = expected
        .0
        .values()
        .flat_map(|queue| queue.messages.iter().map(|(_, body)| body.as_str()));
    let mut expected: Vec<&str> = bodies.collect();
    expected.sort_unstable();
    let server = at(cluster.nodes()[1].ports.name_server);
    let count = expected.len();
    let arguments = format!(
        "--topic {TOPIC} --group new --from first {} --format body --count {count}",
        idle(15)
    );
    let consumed = succeeds(&format!("consume --server {server} {arguments}"), "");
    let mut consumed: Vec<&str> = consumed.lines().collect();
    consumed.sort_unstable();
    assert_eq!(consumed, expected);
    let produced = succeeds(
        &format!("produce --server {server} --topic {TOPIC} --body x --queue 0"),
        "",
    );
    assert!(produced.contains("queue 0 offset"), "{produced}");

    // In another order than at first.
    for controller in [2, 0, 1] {
        cluster.controllers_mut()[controller]
            .launch()
            .expect("start a controller");
    }
    cluster.await_whole().expect("whole again");
    for node in 0..3 {
        make_topic(&cluster, node, &format!("made-at-{node}"));
    }
    for http in all(&cluster) {
        assert_no_topic(&http, "refused");
        assert_eq!(get(&http, &topic)["queues"], QUEUES);
    }
    let dumps = [0, 1, 2].map(|node| dump(&cluster, node));
    assert!(dumps[0] == dumps[1] && dumps[0] == dumps[2], "{dumps:?}");
}

#[test]
fn topic_creation_is_rejected_until_controller_quorum_returns() {
    let mut cluster = start();
    let leader = cluster.leading_controller().expect("a leading controller");
    for (round, survivor) in [leader, (leader + 1) % 3].into_iter().enumerate() {
        let lost = [(survivor + 1) % 3, (survivor + 2) % 3];
        for controller in lost {
            cluster.controllers_mut()[controller].kill().expect("kill");
        }
        // One that led when it lost the others may have taken the command into its log: then it must not say no.
        let topic = format!("lost-{round}");
        let answer = ask(&cluster.http(round), "PUT", &format!("/v1/topics/{topic}"), "");
        let outcome = answer.json().expect("a problem")["outcome"].clone();
        assert!(
            answer.status == 503 && (outcome == "refused" || outcome == "unknown" && survivor == leader),
            "{answer:?}"
        );
        // A second one later: nobody leads any more.
        refuse_topic(&cluster, round, &format!("refused-{round}"));
        send(&cluster, round, &format!("with one controller, round {round}")).expect("send");
        for controller in lost {
            cluster.controllers_mut()[controller].launch().expect("start again");
        }
        cluster.await_whole().expect("whole again");
        make_topic(&cluster, round, &format!("restored-{round}"));
        for http in all(&cluster) {
            assert_no_topic(&http, &format!("refused-{round}"));
            if outcome == "refused" {
                assert_no_topic(&http, &topic);
            }
        }
    }
}

/// Gives a controller an empty disk and waits until it is a full one again, under a new id.
fn wipe(cluster: &mut Cluster, controller: usize) {
    let before = cluster.controllers_seen_at(0).expect("controllers");
    let victim = &mut cluster.controllers_mut()[controller];
    victim.kill().expect("kill");
    victim.wipe().expect("wipe");
    victim.launch().expect("start with an empty disk");
    cluster.await_ready().expect("ready");
    wait::until("the empty controller has caught up", CAUGHT_UP_WITHIN, || {
        let now = cluster.controllers_seen_at(0)?;
        ensure!(names(&now) == names(&before), "{now:?}");
        let newest = now.iter().filter_map(|controller| controller.epoch).max();
        ensure!(
            now.iter().all(|seen| seen.alive && seen.votes && seen.epoch == newest),
            "{now:?}"
        );
        let renewed = now.iter().zip(&before).enumerate().all(|(place, (now, before))| {
            let is_new = before.replica != now.replica;
            is_new == (place == controller)
        });
        ensure!(renewed, "{now:?} after {before:?}");
        Ok(Some(()))
    })
    .expect("a controller with an empty disk is taken in");
}

#[test]
fn wiped_controller_rejoins_with_new_id_and_counts_toward_quorum() {
    let mut cluster = start();
    let id = get(&cluster.http(0), "/v1/cluster")["id"].clone();
    // The first is the one that founds clusters: it must not found a second one.
    for wiped in [0, 1, 2] {
        wipe(&mut cluster, wiped);
        make_topic(&cluster, 0, &format!("wiped-{wiped}"));
        // The wiped one and one other are all that is left.
        let other = (wiped + 1) % 3;
        cluster.controllers_mut()[other].kill().expect("kill another one");
        make_topic(&cluster, 1, &format!("wiped-{wiped}-and-another-killed"));
        cluster.controllers_mut()[other].launch().expect("start again");
        cluster.await_ready().expect("ready");
    }
    assert_eq!(get(&cluster.http(2), "/v1/cluster")["id"], id);
    let listed = get(&cluster.http(2), "/v1/topics");
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(7), "{listed}");
}

#[test]
fn killed_controller_leader_is_replaced_and_topic_creation_continues() {
    let mut cluster = start();
    let mut times = Vec::new();
    for round in 0..4 {
        let leader = cluster.leading_controller().expect("a leading controller");
        cluster.controllers_mut()[leader].kill().expect("kill");
        let begin = Instant::now();
        make_topic(&cluster, round % 3, &format!("round-{round}"));
        times.push(begin.elapsed());
        assert_ne!(cluster.leading_controller().expect("another one"), leader);
        cluster.controllers_mut()[leader].launch().expect("start again");
        cluster.await_ready().expect("ready");
    }
    times.sort();
    progress::line(format!("leading controller killed, topic made after {times:?}"));
    time_bound!(times.iter().all(|time| *time < LEADS_WITHIN), "{times:?}");
}

#[test]
fn paused_controller_leader_is_replaced_and_resumes_safely() {
    let cluster = start();
    let leader = cluster.leading_controller().expect("a leading controller");
    cluster.controllers()[leader].pause().expect("pause");
    let begin = Instant::now();
    make_topic(&cluster, 0, "while-silent");
    let time = begin.elapsed();
    cluster.controllers()[leader].resume().expect("resume");
    progress::line(format!("leading controller silent, topic made after {time:?}"));
    make_topic(&cluster, 1, "after-it-woke-up");
    let topics = |http: &Http| -> Value { get(http, "/v1/topics")["items"].clone() };
    let at_first = topics(&cluster.http(0));
    assert!(all(&cluster).iter().all(|http| topics(http) == at_first));
    wait::until("the controllers are level", CAUGHT_UP_WITHIN, || {
        let seen = cluster.controllers_seen_at(0)?;
        Ok(seen
            .iter()
            .all(|controller| controller.epoch == seen[0].epoch && controller.alive)
            .then_some(()))
    })
    .expect("the one that woke up caught up");
}

#[test]
fn wiped_sole_controller_is_not_ready_and_nodes_keep_their_cluster_id() {
    let mut cluster = Shape::of(3).controllers(1).start().expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    cluster.await_copies_on_disk().expect("copies on disk");
    send(&cluster, 0, "before").expect("send");
    let id = get(&cluster.http(0), "/v1/cluster")["id"].clone();
    let controller = &mut cluster.controllers_mut()[0];
    controller.kill().expect("kill");
    controller.wipe().expect("wipe");
    controller.launch().expect("start with an empty disk");
    let http = controller.http();
    wait::until("the controller names the way out", CAUGHT_UP_WITHIN, || {
        let answer = http.request("GET", "/readyz", None)?;
        ensure!(
            answer.status == 503 && answer.text.contains("restore.nodes"),
            "{answer:?}"
        );
        Ok(Some(()))
    })
    .expect("not ready");
    for node in 0..3 {
        let seen = cluster.http(node).get_ok("/v1/cluster").expect("cluster");
        assert_eq!((&seen["id"], &seen["stale"]), (&id, &Value::Bool(true)), "{seen}");
        refuse_topic(&cluster, node, "refused");
        send(&cluster, node, "after").expect("send");
    }
    let dump = dump(&cluster, 0);
    assert!(dump.0.values().all(|queue| queue.messages.len() == 4), "{dump:?}");
    assert!(!http.is_ready().expect("the controller answers"));
}

#[test]
fn controllers_that_are_all_down_are_not_reported_as_joining() -> Result<()> {
    let mut cluster = Cluster::start(1)?;
    cluster.kill_controllers()?;
    let status = wait::until("the lost quorum is reported", LEADS_WITHIN, || {
        let status = cluster.http(0).get_ok("/v1/cluster")?;
        let is_lost = status["problems"]
            .to_string()
            .contains("the controllers have no leader");
        Ok(is_lost.then_some(status))
    })?;
    ensure!(
        !status["warnings"].to_string().contains("controllers_changing"),
        "{status}"
    );
    ensure!(status["controllers"][0]["voter"] == true, "{status}");
    Ok(())
}
