//! The controllers give every Raft group the replicas that the policy requires, and a replica move can be cancelled at
//! every step without losing its source.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::admin::{ask, is_problem};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::{filler, wait};
use serde_json::{Value, json};

const TOPIC: &str = "kept";
const QUEUES: u32 = 6;
const LIMIT: Duration = Duration::from_secs(120);
/// While this is armed, a move stops after its target has replaced its source as a voter.
const REPORT_STALLS: &str = "members-report-stalls";

fn send(cluster: &Cluster, count: u32, bytes: usize) -> Result<()> {
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let mut client = cluster.client(0)?;
    for number in 0..count {
        client.send(TOPIC, number % QUEUES, &filler::text(number, bytes))?;
    }
    Ok(())
}

fn stored(cluster: &Cluster, node: usize) -> Result<usize> {
    let dump = cluster.await_dump(node, TOPIC, QUEUES, LIMIT)?;
    Ok(dump.0.values().map(|queue| queue.messages.len()).sum())
}

fn members(cluster: &Cluster, group: &str) -> Result<Vec<Value>> {
    let shown = cluster.http(0).get_ok(&format!("/v1/groups/{group}"))?;
    Ok(shown["members"].as_array().context("members")?.clone())
}

/// Waits until no replica of a Raft group joins or leaves. Returns the replica ids by node.
fn settled(cluster: &Cluster, group: &str) -> Result<BTreeMap<String, u64>> {
    wait::until(&format!("the members of {group} have settled"), LIMIT, || {
        let mut ids = BTreeMap::new();
        for member in members(cluster, group)? {
            let is_settled = member["role"] != "learner" && member["joining"] == false && member["leaving"] == false;
            ensure!(is_settled, "{member}");
            let node = member["node"].as_str().context("node")?;
            ids.insert(node.to_owned(), member["replica"].as_u64().context("replica")?);
        }
        // The nodes' lists come from the metadata, which follows a step after the Raft group.
        let nodes = cluster.http(0).get_ok("/v1/nodes")?;
        for node in nodes["items"].as_array().context("items")? {
            let mut replicas = node["replicas"].as_array().context("replicas")?.iter();
            let is_member = ids.contains_key(node["node"].as_str().context("node")?);
            ensure!(replicas.any(|replica| replica["group"] == group) == is_member, "{node}");
        }
        Ok(Some(ids))
    })
}

fn restart_controller(cluster: &mut Cluster, place: usize, replicas: usize) -> Result<()> {
    let controller = &mut cluster.controllers_mut()[place];
    controller.terminate()?;
    controller.add_environment([("FLOTILLA_POLICY_REPLICAS", replicas.to_string())]);
    controller.launch()?;
    controller.await_ready()
}

#[test]
fn a_trial_install_that_grows_to_three_replicas_survives_the_loss_of_its_first_volume() -> Result<()> {
    let mut cluster = Shape::of(1).zoned().start()?;
    cluster.add_node()?;
    cluster.leaders()?;
    send(&cluster, 60, 1_024)?;
    let (admin, http) = (cluster.admin_command(0), cluster.http(0));
    succeeds_with_progress(&format!("{admin} health --strict --wait 2m"), "");

    // Two nodes cannot hold three replicas.
    restart_controller(&mut cluster, 0, 3)?;
    let short = "g1 has 2 of 3 replicas: it needs another, but no running node is left for it.";
    wait::until("both Raft groups have two replicas", LIMIT, || {
        let shown = http.get_ok("/v1/cluster")?;
        ensure!(shown["problems"] == json!([]), "{shown}");
        let warnings = &shown["warnings"];
        ensure!(
            warnings[0]["kind"] == "too_few_replicas" && warnings[0]["message"] == short,
            "{warnings}"
        );
        Ok((warnings[1]["message"] == short.replace("g1", "g2")).then_some(()))
    })?;
    http.await_metric("flotilla_raft_groups_under_replicated", LIMIT, |groups| groups == 2.0)?;
    let (_, warned) = succeeds_with_progress(&format!("{admin} health --wait 2m"), "");
    assert!(warned.contains(short), "{warned}");
    fails(&format!("{admin} health --strict"), 1, &[short]);

    cluster.add_node()?;
    cluster.expect_replicas(3);
    succeeds_with_progress(&format!("{admin} health --strict --wait 2m"), "");
    assert_eq!(cluster.groups()?.len(), 3);
    for group in cluster.groups()? {
        assert_eq!(settled(&cluster, &group)?.len(), 3, "{group}");
    }
    let (groups, nodes) = (
        succeeds(&format!("{admin} groups"), ""),
        succeeds(&format!("{admin} nodes"), ""),
    );
    assert_eq!(groups.matches("a,b,c").count(), 3, "{groups}");
    assert_eq!(nodes.matches("g1,g2,g3").count(), 3, "{nodes}");

    cluster.kill(0)?;
    cluster.wipe(0)?;
    assert_eq!(stored(&cluster, 1)?, 60);
    cluster.launch(0)?;
    cluster.await_node(0)?;
    succeeds_with_progress(&format!("{admin} health --strict --wait 2m"), "");
    cluster.await_alike(LIMIT)
}

#[test]
fn a_higher_policy_that_the_leading_controller_lacks_is_reported() -> Result<()> {
    const PENDING: &str = "flotilla_controller_replica_policy_pending";
    let mut cluster = Shape::of(1).replicas(1).controllers(3).start()?;
    let place = (cluster.leading_controller()? + 1) % 3;
    let follower = &cluster.controllers()[place];
    let (name, metrics, admin) = (follower.name.clone(), follower.http(), cluster.admin_command(0));

    restart_controller(&mut cluster, place, 2)?;
    metrics.await_metric(PENDING, LIMIT, |value| value == 1.0)?;
    let message = format!("{name} is configured with 2 replicas, but the leader applies 1.");
    cluster.http(0).await_warning("too_few_replicas", &message, LIMIT)?;
    fails(&format!("{admin} health --strict"), 1, &[&message]);

    restart_controller(&mut cluster, (place + 1) % 3, 2)?;
    restart_controller(&mut cluster, (place + 2) % 3, 2)?;
    metrics.await_metric(PENDING, LIMIT, |value| value == 0.0)
}

#[test]
fn evacuating_the_dead_target_of_a_balancing_move_cancels_it_and_keeps_its_source() -> Result<()> {
    let slowest = vec![("FLOTILLA_POLICY_REFILL_BYTES_PER_SECOND", (64 << 10).to_string())];
    let mut cluster = Shape::of(3)
        .controllers(1)
        .steady_leaders()
        .start_with_environment(slowest)?;
    // A copy of a third of this takes more than two minutes.
    send(&cluster, 480, 64 << 10)?;
    let before: BTreeMap<String, _> = (cluster.groups()?.into_iter())
        .map(|group| Ok((group.clone(), settled(&cluster, &group)?)))
        .collect::<Result<_>>()?;
    let target = cluster.add_node()?;
    let moving = wait::until("balancing copies a replica to n4", LIMIT, || {
        for group in before.keys() {
            let is_target = |member: &Value| member["node"] == "n4" && member["replaces"].is_string();
            if members(&cluster, group)?.iter().any(is_target) {
                return Ok(Some(group));
            }
        }
        Ok(None)
    })?;
    cluster.kill(target)?;

    let admin = cluster.admin_command(0);
    succeeds_with_progress(&format!("{admin} evacuate n4 --wait"), "");
    assert_eq!(settled(&cluster, moving)?, before[moving]);
    wait::until("n4 is removed", LIMIT, || {
        Ok((ask(&cluster.http(0), "DELETE", "/v1/nodes/n4", "").status == 200).then_some(()))
    })?;
    succeeds_with_progress(&format!("{admin} health --strict --wait 2m"), "");
    assert_eq!(stored(&cluster, 0)?, 480);
    Ok(())
}

/// Four nodes with one Raft group, which holds 60 messages. Returns the index of the node without a replica.
fn one_group(shape: Shape) -> Result<(Cluster, usize)> {
    let one = vec![("FLOTILLA_POLICY_GROUPS", "1".to_owned())];
    let mut cluster = shape.controllers(1).fixed_replicas().configure(one)?;
    cluster.controllers_mut()[0].launch()?;
    (0..3).try_for_each(|node| cluster.launch(node))?;
    (0..3).try_for_each(|node| cluster.await_node(node))?;
    send(&cluster, 60, 1_024)?;
    let spare = cluster.add_node()?;
    Ok((cluster, spare))
}

/// Moves the replica on `source` to `n4`, and waits until only the report to the controllers is missing.
fn move_until_report(cluster: &Cluster, source: &str) -> Result<()> {
    cluster.arm(REPORT_STALLS)?;
    let body = json!({ "node": "n4", "replaces": source });
    let (status, answer) = cluster.http(0).post_retrying("/v1/groups/g1/members", &body)?;
    ensure!(status == 202, "{answer}");
    wait::until("the source has lost its vote", LIMIT, || {
        let members = members(cluster, "g1")?;
        let votes = |member: &Value| member["node"] != source && member["role"] != "learner";
        Ok((members.len() == 3 && members.iter().all(votes)).then_some(()))
    })
}

#[test]
fn a_source_that_has_lost_its_vote_regains_it_when_its_move_is_cancelled() -> Result<()> {
    let (mut cluster, spare) = one_group(Shape::of(3))?;
    let (admin, before) = (cluster.admin_command(0), settled(&cluster, "g1")?);
    for (source, command) in [("n2", "members g1 --cancel"), ("n1", "members g1 --remove n4")] {
        move_until_report(&cluster, source)?;
        succeeds_with_progress(&format!("{admin} {command}"), "");
        cluster.disarm(REPORT_STALLS)?;
        assert_eq!(settled(&cluster, "g1")?, before, "{command}");
    }
    let answer = ask(&cluster.http(0), "POST", "/v1/groups/g1/cancel-move", "");
    assert!(is_problem(&answer, 409, true), "{answer:?}");

    move_until_report(&cluster, "n3")?;
    cluster.kill(spare)?;
    let remove = |cluster: &Cluster| ask(&cluster.http(0), "DELETE", "/v1/nodes/n4", "");
    wait::until("removing the node cancels the move", LIMIT, || {
        Ok(remove(&cluster).text.contains("are cancelled").then_some(()))
    })?;
    cluster.disarm(REPORT_STALLS)?;
    assert_eq!(settled(&cluster, "g1")?, before);
    assert_eq!(remove(&cluster).status, 200);
    assert_eq!(stored(&cluster, 2)?, 60);
    cluster.await_alike(LIMIT)
}

#[test]
fn a_move_to_a_lost_node_is_cancelled_and_a_removal_outlasts_the_controller() -> Result<()> {
    let (mut cluster, spare) = one_group(Shape::of(3).replace_after("10s"))?;
    let before = settled(&cluster, "g1")?;
    cluster.kill(spare)?;
    let body = json!({ "node": "n4", "replaces": "n2" });
    assert_eq!(cluster.http(0).post_retrying("/v1/groups/g1/members", &body)?.0, 202);
    assert_eq!(settled(&cluster, "g1")?, before);

    let admin = cluster.admin_command(0);
    succeeds_with_progress(&format!("{admin} members g1 --remove n3"), "");
    assert_eq!(settled(&cluster, "g1")?.len(), 2);
    cluster.controllers_mut()[0].terminate()?;
    cluster.controllers_mut()[0].launch()?;
    cluster.controllers_mut()[0].await_ready()?;
    // The controller looks for missing replicas twice per second.
    std::thread::sleep(Duration::from_secs(3));
    fails(
        &format!("{admin} health --strict"),
        1,
        &["g1 has 2 of 3 replicas: an operator has removed one."],
    );
    Ok(())
}
