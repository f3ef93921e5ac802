//! Recovers Raft groups that have lost their quorum. `n1` is the survivor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message_id, properties};
use flotilla_e2e::client::{Client, expect, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds_with_progress};
use flotilla_e2e::compaction::{self, KeyModel, Replay, key, key_path, write_request};
use flotilla_e2e::history::{self, History, Outcome};
use flotilla_e2e::java::Java;
use flotilla_e2e::light_queues::{self, lite_request, received};
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::storage::{self, S3Server, tiering};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{moves, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const PATH: &str = "/v1/cluster/recover";
const GAP: i64 = 1_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Kills nodes, and starts them again with empty disks.
pub(super) fn replace_disks(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.kill(*node))?;
    for node in nodes {
        cluster.wipe(*node)?;
        cluster.launch(*node)?;
    }
    Ok(())
}

/// Waits until the plan has this many Raft groups, and returns it.
fn plan(cluster: &Cluster, lost_nodes: &[&str], groups: usize) -> Result<Value> {
    wait::until("the plan is complete", TIMEOUT, || {
        let (status, plan) = cluster.http(0).post(PATH, &json!({ "lost_nodes": lost_nodes }))?;
        let planned = plan["groups"].as_array().map(Vec::len);
        ensure!(status == 200 && planned == Some(groups), "{status} {plan}");
        assert_eq!(plan["state"], "planned");
        Ok(Some(plan))
    })
}

/// Runs `flotilla admin recover --accept-data-loss` on the survivor.
fn recover(cluster: &Cluster, options: &str) {
    let command = format!("{} recover --accept-data-loss {options}", cluster.admin_command(0));
    let (table, _) = succeeds_with_progress(command.trim_end(), "");
    assert!(table.ends_with("done\n"), "{table}");
}

/// Waits until every Raft group has three voters with equal digests.
fn await_regrown(cluster: &mut Cluster) -> Result<()> {
    wait::until("three voters in every Raft group", TIMEOUT, || {
        let groups = cluster.http(0).get_ok("/v1/groups")?;
        for group in groups["items"].as_array().context("items")? {
            let members = group["members"].as_array().context("members")?.iter();
            let voters = members.filter(|member| member["role"] == "leader" || member["role"] == "follower");
            ensure!(voters.count() == 3, "{group}");
        }
        Ok(Some(()))
    })?;
    cluster.await_whole()?;
    cluster.await_alike(TIMEOUT)
}

/// Waits until a node can send to a queue, and returns the message's offset.
fn send_once_possible(cluster: &Cluster, node: usize, topic: &str, queue: u32, body: &str) -> Result<i64> {
    wait::until("the queue has a leader", TIMEOUT, || {
        cluster.client(node)?.max_offset(topic, queue).map(Some)
    })?;
    cluster.client(node)?.send(topic, queue, body)
}

fn offsets(client: &mut Client, topic: &str, queues: u32) -> Result<Vec<Vec<i64>>> {
    let queues = client.dump(topic, queues)?.0.into_values();
    let offsets = queues.map(|queue| queue.messages.iter().map(|(offset, _)| *offset).collect());
    Ok(offsets.collect())
}

#[test]
fn a_running_java_consumer_gets_every_new_message_after_two_disks_are_lost() -> Result<()> {
    const QUEUES: u32 = 6;
    let java = Java::build("5.3.3")?;
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let home = tempfile::tempdir_in(cluster.folder())?.keep();
    let file = home.join("history.jsonl");
    let settings = [
        ("namesrv", cluster.name_servers()),
        ("topic", TOPIC.to_owned()),
        ("group", GROUP.to_owned()),
        ("ordered", "1".to_owned()),
        ("plain", "1".to_owned()),
        ("pause.micros", "10000".to_owned()),
    ];
    let mut load = java.load(&home, &file, &settings)?;
    load.await_more_acks(200, TIMEOUT)?;
    let survives = cluster.client(0)?.dump(TOPIC, QUEUES)?;
    cluster.await_alike(TIMEOUT)?;

    // A paused node still receives what its leaders send. It gets nothing from those that are elected in its place.
    cluster.transfer_leadership("g1", 0, TIMEOUT)?;
    cluster.pause(0)?;
    let mut ends = BTreeMap::new();
    for number in 0..100 {
        let (queue, body) = (number % QUEUES, format!("late/{number}"));
        let sent = wait::until("a send succeeds", TIMEOUT, || {
            cluster.client(1)?.send(TOPIC, queue, &body).map(Some)
        });
        ends.insert(queue, sent?);
    }
    let await_consumed = |cluster: &Cluster, ends: &BTreeMap<u32, i64>| {
        wait::until("the consumer has passed these offsets", TIMEOUT, || {
            let mut client = cluster.client(1)?;
            for (queue, last) in ends {
                let consumed = client.consumer_offset(GROUP, TOPIC, *queue)?;
                ensure!(consumed > Some(*last), "queue {queue}: {consumed:?}, last {last}");
            }
            Ok(Some(()))
        })
    };
    await_consumed(&cluster, &ends)?;
    replace_disks(&mut cluster, &[1, 2])?;
    cluster.resume(0)?;

    for group in plan(&cluster, &[], 3)?["groups"].as_array().context("groups")? {
        assert!(
            group["survivor"] == "n1" && group["queues"].as_u64() >= Some(2),
            "{group}"
        );
        assert!(group["last_index"].as_u64() > Some(0) && group["last_store_time"].is_i64());
    }
    recover(&cluster, "");
    load.await_more_acks(200, TIMEOUT)?;
    await_regrown(&mut cluster)?;
    load.stop_sending(TIMEOUT)?;
    for queue in 0..QUEUES {
        ends.insert(queue, cluster.client(2)?.send(TOPIC, queue, &format!("last/{queue}"))?);
    }
    await_consumed(&cluster, &ends)?;
    load.exit(TIMEOUT)?;

    let mut seen = History::default();
    history::load::read(&file, &mut seen)?;
    let mut stored: BTreeMap<(u32, i64), String> = BTreeMap::new();
    for (queue, dump) in cluster.client(2)?.dump(TOPIC, QUEUES)?.0 {
        assert!(dump.messages.starts_with(&survives.0[&queue].messages), "queue {queue}");
        stored.extend(
            dump.messages
                .into_iter()
                .map(|(offset, value)| ((queue, offset), value)),
        );
    }
    let (mut received, mut lost) = (BTreeSet::new(), 0);
    for receive in &seen.receives {
        let place = (receive.place.queue, receive.place.offset);
        match stored.get(&place) {
            Some(value) => assert_eq!(*value, receive.value, "{place:?} was used twice"),
            None => lost += 1,
        }
        received.insert(place);
    }
    assert!(lost > 0, "the consumer was never ahead of the survivor");
    for place in stored.keys().filter(|(_, offset)| *offset >= GAP) {
        assert!(received.contains(place), "{place:?} was not received");
    }
    for send in &seen.sends {
        if let Outcome::Stored(place) = send.outcome
            && place.offset >= GAP
        {
            assert_eq!(stored.get(&(place.queue, place.offset)), Some(&send.value));
        }
    }
    Ok(())
}

pub(super) fn with_unique_key(mut send: RemotingCommand, key: &str) -> RemotingCommand {
    let mut encoded = send.fields.get("properties").unwrap_or_default().to_owned();
    properties::append(&mut encoded, properties::UNIQUE_KEY, key);
    send.fields.set("properties", encoded);
    send
}

/// Returns the position in the response to a send.
pub(super) fn position(sent: &RemotingCommand) -> Result<i64> {
    let (_, position) = message_id::decode(sent.fields.get("msgId").context("no id")?).context("invalid id")?;
    Ok(position)
}

/// Builds the request that makes a dead letter of the message with this position and unique key.
pub(super) fn send_back_at(group: &str, position: i64, key: &str) -> RemotingCommand {
    RemotingCommand::request(request::CONSUMER_SEND_MSG_BACK)
        .with_field("offset", position)
        .with_field("group", group)
        .with_field("delayLevel", "-1")
        .with_field("originMsgId", key)
}

/// Sends 40 messages with unique keys to a topic's only queue, and returns each response and key by position.
fn send_keyed(
    client: &mut Client,
    send: &RemotingCommand,
    series: u8,
) -> Result<BTreeMap<i64, (RemotingCommand, String)>> {
    let sent = (0..40).map(|number| {
        let key = format!("7F00000100002A9F18B4AAC2{series:04X}{number:04X}");
        let sent = client.call_idempotent(with_unique_key(send.clone(), &key))?;
        Ok((position(&sent)?, (sent, key)))
    });
    sent.collect()
}

#[test]
fn lost_nodes_cannot_rejoin_and_stale_positions_match_no_other_message() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    moves::topic_in(&cluster.http(0), TOPIC, 1, "g2")?;
    moves::topic_in(&cluster.http(0), "payments", 1, "g3")?;
    cluster.client(0)?.set_consumer_offset(GROUP, TOPIC, 0, 0)?;
    cluster.client(0)?.send(TOPIC, 0, "kept")?;
    cluster.await_alike(TIMEOUT)?;
    let accept = |lost_nodes: &[&str]| json!({ "lost_nodes": lost_nodes, "accept_data_loss": true });
    let (status, nothing) = cluster.http(0).post(PATH, &accept(&[]))?;
    assert_eq!((status, &nothing["groups"]), (200, &json!([])));

    cluster.kill(0)?;
    send_once_possible(&cluster, 1, TOPIC, 0, "lost")?;
    send_once_possible(&cluster, 1, "payments", 0, "lost")?;
    let admin = cluster.admin_command(1);
    fails(&format!("{admin} recover"), 1, &["do not respond", "n1"]);
    let (plain, half) = (send_request(TOPIC, 0, "m"), half_request("payments", 0, "m", "payers"));
    let lost_plain = send_keyed(&mut cluster.client(1)?, &plain, 1)?;
    let lost_halves = send_keyed(&mut cluster.client(1)?, &half, 1)?;
    cluster.kill_all()?;
    cluster.launch(0)?;
    let planned = plan(&cluster, &["n2", "n3"], 3)?;
    assert_eq!(planned["lost_nodes"], json!(["n2", "n3"]));
    // The restarted survivor has the message only in its log, because it cannot know that it is committed.
    assert!(planned["groups"][1]["last_store_time"].is_i64(), "{planned}");
    for (body, code, says) in [
        (accept(&["n1", "n2", "n3"]), 409, "n1 responds"),
        (accept(&["n2"]), 409, "do not respond: n3"),
        (accept(&["n2", "n3", "n9"]), 404, "n9"),
        (json!({ "offset_gap": 0 }), 400, "offset_gap"),
    ] {
        let (status, problem) = cluster.http(0).post(PATH, &body)?;
        assert!(
            status == code && problem.to_string().contains(says),
            "{status} {problem}"
        );
    }
    assert_eq!(cluster.http(0).get_ok(PATH)?["groups"], json!([]));
    recover(&cluster, "--lost-nodes n2,n3");

    let mut client = cluster.client(0)?;
    let reused = |lost: &BTreeMap<i64, _>, new: BTreeMap<i64, _>| {
        let mut positions = new.into_keys();
        positions
            .find(|position| lost.contains_key(position))
            .context("no position was reused")
    };
    let position = reused(&lost_plain, send_keyed(&mut client, &plain, 2)?)?;
    let send_back = send_back_at(GROUP, position, &lost_plain[&position].1);
    expect(&client.call_idempotent(send_back)?, &[response::SYSTEM_ERROR])?;
    assert_eq!(client.max_offset(&format!("%DLQ%{GROUP}"), 0)?, 0);
    let (sent, key) = &lost_halves[&reused(&lost_halves, send_keyed(&mut client, &half, 2)?)?];
    let mut commit = Half::sent(sent)?.end("payers", true, false);
    commit.fields.set("msgId", key.clone());
    expect(&client.call_idempotent(commit)?, &[response::SYSTEM_ERROR])?;
    assert_eq!(client.max_offset("payments", 0)?, GAP);

    // Without controllers, only the handshake with n1 can tell n3 of its ban.
    for (node, has_controllers) in [(1, true), (2, false)] {
        if !has_controllers {
            cluster.kill_controllers()?;
        }
        cluster.launch(node)?;
        let old = &mut cluster.nodes_mut()[node];
        let status = wait::until("the old volume is refused", TIMEOUT, || old.ended())?;
        let log = old.logged()?;
        assert!(!status.success() && log.contains("is banned"), "{status}: {log}");
        old.bury()?;
        old.wipe()?;
    }
    cluster.launch_all()?;
    await_regrown(&mut cluster)?;
    assert_eq!(
        offsets(&mut cluster.client(2)?, TOPIC, 1)?,
        [Vec::from_iter([0].into_iter().chain(GAP + 1..=GAP + 40))]
    );
    Ok(())
}

#[test]
fn missed_moves_are_repeated_and_crashes_add_the_gap_once() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    moves::topic_in(&cluster.http(0), TOPIC, 3, "g1")?;
    cluster.client(0)?.fill(TOPIC, 3, GROUP, 2, "kept")?;
    cluster.await_alike(TIMEOUT)?;

    // The survivor misses a move, a move there and back, and a new topic.
    cluster.kill(0)?;
    let http = cluster.http(1);
    for (queue, targets) in [(0, vec!["g2"]), (1, vec!["g2", "g1"])] {
        for target in targets {
            send_once_possible(&cluster, 1, TOPIC, queue, "lost")?;
            moves::complete(&http, TOPIC, queue, target, TIMEOUT)?;
        }
    }
    http.create_topic("late", 1)?;
    cluster.client(1)?.send("late", 0, "lost")?;
    // The third queue is sealed when the quorum is lost.
    cluster.arm("sealed")?;
    // The node that takes the request may be the one that crashes.
    let _ = http.post(&format!("/v1/topics/{TOPIC}/queues/2/move"), &json!({ "group": "g3" }));
    cluster.await_death("sealed", TIMEOUT)?;
    cluster.kill_all()?;
    cluster.wipe(1)?;
    cluster.wipe(2)?;
    (0..3).try_for_each(|node| cluster.launch(node))?;

    plan(&cluster, &[], 3)?;
    let controller = cluster.controllers()[0].http();
    for point in ["recovery-forced", "recovery-reconciled", "recovery-skipped"] {
        cluster.arm(point)?;
        if cluster.is_running(0) {
            let (status, started) = controller.post(PATH, &json!({ "accept_data_loss": true }))?;
            assert_eq!((status, &started["state"]), (200, &json!("running")), "{started}");
        } else {
            cluster.launch(0)?;
        }
        assert_eq!(cluster.await_death(point, TIMEOUT)?, ["n1"]);
    }
    assert!(controller.metrics()?.sum("flotilla_raft_groups_recovering") > 0.0);
    cluster.kill_everything()?;
    cluster.launch_all()?;
    wait::until("the recovery is done", TIMEOUT, || {
        Ok((controller.get_ok(PATH)?["state"] == "done").then_some(()))
    })?;
    await_regrown(&mut cluster)?;
    moves::await_none(&http, TIMEOUT)?;

    let mut client = cluster.client(1)?;
    for queue in 0..3 {
        client.send(TOPIC, queue, "new")?;
        assert!(
            client
                .consumer_offset(GROUP, TOPIC, queue)?
                .is_some_and(|offset| offset <= 1)
        );
    }
    let expected = [[0, 1, GAP + 3], [0, 1, GAP + 4], [0, 1, GAP + 2]];
    assert_eq!(offsets(&mut client, TOPIC, 3)?, expected);
    assert_eq!(client.send("late", 0, "new")?, GAP);
    assert_eq!(http.owners(TOPIC)?, ["g2", "g1", "g1"]);
    moves::complete(&http, TOPIC, 2, "g3", TIMEOUT)?;
    assert_eq!(client.send(TOPIC, 2, "moved")?, GAP + 3);
    Ok(())
}

#[test]
fn a_raft_group_without_a_survivor_starts_empty_and_the_others_are_untouched() -> Result<()> {
    let mut cluster = Shape::of(3).replicas(1).start()?;
    let http = cluster.http(0);
    let leaders = cluster.leaders()?;
    let led_by = |node: usize| {
        leaders
            .iter()
            .find(|(_, leader)| **leader == node)
            .context("no Raft group")
    };
    let (kept, lost) = (led_by(0)?.0, led_by(1)?.0);
    moves::topic_in(&http, TOPIC, 3, kept)?;
    let mut client = cluster.client(0)?;
    // Queue 0 moves into the Raft group that is lost, queue 1 passes through it, and queue 2 stays away.
    for (queue, targets) in [(0, vec![lost]), (1, vec![lost, kept]), (2, vec![])] {
        client.send(TOPIC, queue, "first")?;
        client.set_consumer_offset(GROUP, TOPIC, queue, 1)?;
        for target in targets {
            moves::complete(&http, TOPIC, queue, target, TIMEOUT)?;
            client.send(TOPIC, queue, target)?;
        }
    }
    replace_disks(&mut cluster, &[1])?;

    let planned = plan(&cluster, &[], 1)?;
    let group = &planned["groups"][0];
    assert_eq!((&group["group"], &group["survivor"]), (&json!(lost), &Value::Null));
    recover(&cluster, "--offset-gap 500");
    cluster.await_whole()?;
    for queue in 0..3 {
        client.send(TOPIC, queue, "new")?;
    }
    assert_eq!(
        offsets(&mut client, TOPIC, 3)?,
        [vec![0, 501], vec![0, 2, 3], vec![0, 1]]
    );
    let consumed: Result<Vec<_>> = (0..3)
        .map(|queue| client.consumer_offset(GROUP, TOPIC, queue))
        .collect();
    assert_eq!(consumed?, [Some(0), Some(1), Some(1)]);
    Ok(())
}

#[test]
fn a_second_recovery_without_a_survivor_uses_no_offset_or_outbox_number_again() -> Result<()> {
    let mut cluster = Shape::of(3).replicas(1).start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let leaders = cluster.leaders()?;
    let led_by = |node| leaders.iter().find(|(_, leader)| **leader == node);
    let (kept, lost) = (
        led_by(0).context("no Raft group")?.0,
        led_by(1).context("no Raft group")?.0,
    );
    // Queue 0 passes through the lost Raft group, and queue 1 stays there.
    moves::topic_in(&http, TOPIC, 2, kept)?;
    moves::complete(&http, TOPIC, 1, lost, TIMEOUT)?;
    for round in 1..=2 {
        let node = cluster.leader(lost)?;
        replace_disks(&mut cluster, &[node])?;
        plan(&cluster, &[], 1)?;
        recover(&cluster, "--offset-gap 500");
        cluster.await_whole()?;
        assert_eq!(send_once_possible(&cluster, 0, TOPIC, 1, "new")?, 500 * round);

        moves::complete(&http, TOPIC, 0, lost, TIMEOUT)?;
        let delay = properties::encode([(properties::TIMER_DELAY_MS, "3000")]);
        for _ in 0..5 {
            client.call_ok(send_request(TOPIC, 0, "delayed").with_field("properties", delay.clone()))?;
        }
        moves::complete(&http, TOPIC, 0, kept, TIMEOUT)?;
        wait::until("the delayed messages arrive", TIMEOUT, || {
            let end = client.max_offset(TOPIC, 0)?;
            ensure!(end == 5 * round, "the queue ends at {end}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

const COMPACTED: &str = "prices";
const TIERED: &str = "history";
const LITE: &str = "chat";

#[test]
fn a_compacted_queue_continues_above_the_offset_at_which_it_arrived() -> Result<()> {
    let mut cluster = Shape::of(3).replicas(1).start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let mut others = cluster.leaders()?.into_iter().filter(|(_, node)| *node != 0);
    let ((source, _), (lost, node)) = others.next().zip(others.next()).context("two Raft groups")?;
    let mut settings = compaction::settings(1);
    for groups in [json!([source]), json!([])] {
        settings["groups"] = groups;
        http.put_ok(&format!("/v1/topics/{COMPACTED}"), &settings)?;
    }
    for number in 0..20 {
        client.call_ok(write_request(COMPACTED, &key(number), Some("value")))?;
    }
    moves::complete(&http, COMPACTED, 0, &lost, TIMEOUT)?;
    wait::until("the source has removed its segment", TIMEOUT, || {
        let group = http.get_ok(&format!("/v1/groups/{source}"))?;
        ensure!(group["kept_segments"] == 0, "{group}");
        Ok(Some(()))
    })?;

    replace_disks(&mut cluster, &[node])?;
    plan(&cluster, &[], 1)?;
    recover(&cluster, "--offset-gap 5");
    cluster.await_whole()?;
    client.call_ok(write_request(COMPACTED, "new", Some("value")))?;
    assert_eq!(client.max_offset(COMPACTED, 0)?, 20 + 5 + 1);
    compaction::await_compacted(&http, COMPACTED, 1)?;
    let replay = Replay::read(COMPACTED, 1, |pull| client.call(pull))?;
    assert_eq!(replay.values.keys().collect::<Vec<_>>(), ["new"]);
    Ok(())
}

#[test]
fn tiered_objects_stay_and_are_reported_after_a_recovery_without_a_survivor() -> Result<()> {
    let s3 = S3Server::start()?;
    let mut cluster = Shape::of(2)
        .replicas(1)
        .start_with_environment(tiering::environment(s3.environment()))?;
    let (http, leaders) = (cluster.http(0), cluster.leaders()?);
    let lost: Vec<&String> = leaders.keys().filter(|group| leaders[*group] == 1).collect();
    moves::topic_in(&http, TIERED, 1, lost[0])?;
    cluster.client(0)?.send(TIERED, 0, "only in the bucket")?;
    tiering::enable(&http, TIERED)?;
    tiering::await_tiered(&http, TIERED)?;
    let objects = tiering::objects(&s3.directory());
    assert_eq!(objects.len(), 1);

    replace_disks(&mut cluster, &[1])?;
    plan(&cluster, &[], lost.len())?;
    recover(&cluster, "");
    wait::until("the sweep reports the object", TIMEOUT, || {
        let orphans = cluster.http(1).metrics()?.sum("flotilla_tiered_orphaned_objects");
        Ok((orphans == 1.0).then_some(()))
    })?;
    assert_eq!(tiering::objects(&s3.directory()), objects);
    Ok(())
}

/// What a compacted, a tiered and a lite topic should hold.
#[derive(Default)]
struct Written {
    keys: KeyModel,
    /// The tiered topic's offsets and bodies. The light queue `ann` has the same bodies.
    messages: Vec<(i64, String)>,
}

/// Receives and acknowledges the messages of the light queue `ann`, which must be exactly these.
fn expect_light(cluster: &Cluster, group: &str, expected: &[(i64, String)]) -> Result<()> {
    let (http, mut bodies) = (cluster.http(0), Vec::new());
    let wanted = json!({ "group": group, "light_queue": "ann", "invisible": "10m" });
    wait::until("the light queue is received", TIMEOUT, || {
        let (more, handles) = received(&http.post_retrying(&format!("/v1/topics/{LITE}/receive"), &wanted)?.1)?;
        if !more.is_empty() {
            let (_, acks) = http.post_retrying(&format!("/v1/topics/{LITE}/acks"), &handles)?;
            assert_eq!(acks["acknowledged"], more.len());
        }
        bodies.extend(more);
        Ok((bodies.len() >= expected.len()).then_some(()))
    })?;
    ensure!(
        bodies.iter().eq(expected.iter().map(|(_, body)| body)),
        "{group}: {bodies:?}"
    );
    Ok(())
}

impl Written {
    /// Writes to each topic, and waits until that is compacted, tiered and received by `GROUP`.
    fn add(&mut self, cluster: &Cluster, round: usize) -> Result<()> {
        let (http, mut client, first) = (cluster.http(0), cluster.client(0)?, self.messages.len());
        for number in 0..10 {
            // Each round replaces or deletes half of the keys of the previous one.
            let (key, body) = (key(5 * round + number), format!("{round}/{number}"));
            let value = (number != 0).then_some(body.as_str());
            let answer = client.call_idempotent(write_request(COMPACTED, &key, value))?;
            self.keys.record(&key, value, &answer)?;
            for name in ["ann", "bob"] {
                expect(&client.call(lite_request(LITE, name, &body))?, &[response::SUCCESS])?;
            }
            self.messages.push((client.send(TIERED, 0, &body)?, body));
        }
        // The last message is a value, so no tombstone stays.
        compaction::await_compacted(&http, COMPACTED, self.keys.values_max() - 1)?;
        tiering::await_tiered(&http, TIERED)?;
        expect_light(cluster, GROUP, &self.messages[first..])
    }

    /// Reads each topic from its start. `reader` is a new consumer group.
    fn check(&self, cluster: &Cluster, reader: &str) -> Result<()> {
        for node in 0..cluster.len() {
            let mut client = cluster.client(node)?;
            assert_eq!(client.dump(TIERED, 1)?.0[&0].messages, self.messages);
            let replay = Replay::read(COMPACTED, 1, |pull| client.call_idempotent(pull))?;
            self.keys.check_replay(&replay)?;
        }
        for key in self.keys.keys() {
            let found = cluster.http(0).get(&key_path(COMPACTED, &key))?;
            self.keys.check_lookup(&key, found)?;
        }
        expect_light(cluster, reader, &self.messages)
    }
}

#[test]
fn compacted_tiered_and_lite_topics_continue_after_a_restore_and_a_recovery() -> Result<()> {
    let (s3, shape) = (S3Server::start()?, Shape::of(3).controllers(1));
    let variables = storage::with(
        tiering::environment(s3.environment()),
        &[("FLOTILLA_BACKUP_ENABLED", "true")],
    );
    let original = shape.start_with_environment(variables.clone())?;
    let (http, mut written) = (original.http(0), Written::default());
    compaction::create(&http, COMPACTED, 1)?;
    light_queues::create(&http, LITE, 1)?;
    http.create_topic(TIERED, 1)?;
    tiering::enable(&http, TIERED)?;
    written.add(&original, 0)?;
    let point = RestorePoint::take(&http)?;
    drop(original);

    let mut cluster = point.restore(shape, variables)?;
    await_regrown(&mut cluster)?;
    written.check(&cluster, "after-restore")?;
    succeeds_with_progress(&format!("{} restore --finish", cluster.admin_command(0)), "");
    written.add(&cluster, 1)?;
    cluster.await_alike(TIMEOUT)?;

    replace_disks(&mut cluster, &[1, 2])?;
    plan(&cluster, &[], 3)?;
    recover(&cluster, "");
    await_regrown(&mut cluster)?;
    written.check(&cluster, "after-recovery")?;
    written.add(&cluster, 2)?;
    assert_eq!(
        (written.messages[10].0, written.messages[20].0),
        (GAP + 10, 2 * GAP + 20)
    );
    // A move copies the keys across both gaps.
    moves::move_elsewhere(&cluster.http(0), COMPACTED, 0, TIMEOUT)?;
    compaction::await_compacted(&cluster.http(0), COMPACTED, written.keys.values_max())?;
    cluster.await_alike(TIMEOUT)?;
    written.check(&cluster, "at-the-end")
}
