//! Controllers are added, removed and replaced under sends, and killed meanwhile. No configuration of a running process
//! changes, so every process has to find the current members by itself.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::admin::{ask, at, get, is_problem};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::traffic::Traffic;
use flotilla_e2e::{history, process, released, wait};
use serde_json::json;

const TOPIC: &str = "members";
const QUEUES: u32 = 2;
const SOON: Duration = Duration::from_secs(30);

fn start(controllers: usize) -> (Cluster, Traffic) {
    let shape = Shape::of(1).replicas(1).controllers(controllers);
    let cluster = shape.start().expect("the cluster starts");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    let traffic = Traffic::paced(&cluster, TOPIC, QUEUES, |_| Duration::from_millis(20));
    (cluster, traffic)
}

fn finish(cluster: &Cluster, traffic: Traffic) {
    traffic.await_all_lanes(1, SOON, Instant::now()).expect("sends work");
    let report = history::check(&traffic.finish(cluster).expect("the history"));
    assert!(report.violations.is_empty(), "{report}");
}

fn admin(cluster: &Cluster, arguments: &str) -> String {
    format!("admin --http {} {arguments}", at(cluster.nodes()[0].ports.http))
}

fn launch(cluster: &mut Cluster, places: &[usize]) {
    for place in places {
        cluster.controllers_mut()[*place].launch().expect("start");
    }
}

fn kill(cluster: &mut Cluster, places: &[usize]) {
    for place in places {
        cluster.controllers_mut()[*place].kill().expect("kill");
    }
}

fn address(cluster: &Cluster, place: usize) -> String {
    at(cluster.controllers()[place].ports.controller)
}

/// Waits until exactly these controllers are listed, and all respond, vote and know each other.
fn await_voters(cluster: &Cluster, names: &[&str]) {
    wait::until(&format!("the voters {names:?}"), SOON, || {
        let seen = cluster.controllers_seen_at(0)?;
        let is_settled = seen.iter().all(|one| one.alive && one.votes) && seen.iter().any(|one| one.leads);
        ensure!(is_settled && seen.iter().map(|one| &one.name).eq(names), "{seen:?}");
        let warnings = cluster.http(0).get_ok("/v1/cluster")?["warnings"].to_string();
        ensure!(!warnings.contains("controllers_changing"), "{warnings}");
        Ok(Some(()))
    })
    .expect("the controllers settle");
}

/// Proves that the controllers have a quorum, and that the node reaches it.
fn change_metadata(cluster: &Cluster, topic: &str) {
    wait::until(topic, SOON, || cluster.http(0).create_topic(topic, 1).map(Some)).expect("a new topic");
}

/// Waits until a controller is not ready, for this reason.
fn await_reason(cluster: &Cluster, place: usize, reason: &str) {
    wait::until(reason, SOON, || {
        let answer = cluster.controllers()[place].http().request("GET", "/readyz", None)?;
        ensure!(answer.status == 503 && answer.text.contains(reason), "{answer:?}");
        Ok(Some(()))
    })
    .expect("the controller says what it waits for");
}

/// Waits until a removed controller has exited.
fn await_exit(cluster: &mut Cluster, place: usize) -> Result<()> {
    let controller = &mut cluster.controllers_mut()[place];
    wait::until("the exit of a removed controller", SOON, || controller.bury())?;
    ensure!(controller.logged()?.contains("was removed from the cluster"));
    Ok(())
}

/// Requests a removal. It is repeated, because a stall can make a controller look down.
fn begin_removal(cluster: &Cluster, name: &str) {
    wait::until(&format!("the removal of {name}"), SOON, || {
        let path = format!("/v1/controllers/{name}");
        let answer = cluster.http(0).request("DELETE", &path, None)?;
        ensure!([200, 202].contains(&answer.status), "{answer:?}");
        Ok(Some(()))
    })
    .expect("the removal begins");
}

fn remove(cluster: &Cluster, name: &str) {
    begin_removal(cluster, name);
    wait::until(&format!("{name} has left"), SOON, || {
        let listed = cluster.http(0).get_ok("/v1/controllers")?;
        let removed = listed["removed"].as_array();
        Ok(removed.is_some_and(|all| all.contains(&json!(name))).then_some(()))
    })
    .expect("the removal ends");
}

#[test]
fn one_controller_grows_to_three_and_five_and_shrinks_back() {
    let (mut cluster, traffic) = start(1);
    let id = get(&cluster.http(0), "/v1/cluster")["id"].clone();
    // The new controllers are a majority of their `peers`, and the only one with data is down.
    kill(&mut cluster, &[0]);
    cluster.add_controllers(2).expect("configure");
    launch(&mut cluster, &[1, 2]);
    for place in [1, 2] {
        await_reason(&cluster, place, "waiting for cluster bootstrap");
    }
    launch(&mut cluster, &[0]);
    await_voters(&cluster, &["c1", "c2", "c3"]);

    // Only c1 is in its own configuration, and in that of the node.
    cluster.await_copies_on_disk().expect("copies on disk");
    kill(&mut cluster, &[0]);
    change_metadata(&cluster, "without-c1");
    kill(&mut cluster, &[1, 2]);
    launch(&mut cluster, &[0, 1]);
    change_metadata(&cluster, "with-c1-and-c2");

    // c3 misses the growth to five, and the leader is killed during it.
    cluster.add_controllers(2).expect("configure");
    launch(&mut cluster, &[3, 4]);
    wait::until("a fourth controller", SOON, || {
        Ok((cluster.controllers_seen_at(0)?.len() > 3).then_some(()))
    })
    .expect("it joins");
    let leader = cluster.leading_controller().expect("a leader");
    kill(&mut cluster, &[leader]);
    launch(&mut cluster, &[leader, 2]);
    await_voters(&cluster, &["c1", "c2", "c3", "c4", "c5"]);
    kill(&mut cluster, &[0, 1]);
    change_metadata(&cluster, "with-three-of-five");
    launch(&mut cluster, &[0, 1]);
    await_voters(&cluster, &["c1", "c2", "c3", "c4", "c5"]);

    // The leader is killed while c1 leaves.
    let leader = cluster.leading_controller().expect("a leader");
    begin_removal(&cluster, "c1");
    // If it is c1, it may have exited already.
    let _ = cluster.controllers_mut()[leader].kill();
    launch(&mut cluster, &[leader]);
    await_voters(&cluster, &["c2", "c3", "c4", "c5"]);
    // Each leader in turn removes itself.
    let mut left = vec!["c2", "c3", "c4", "c5"];
    while left.len() > 1 {
        let leader = cluster.leading_controller().expect("a leader");
        let name = cluster.controllers()[leader].name.clone();
        remove(&cluster, &name);
        await_exit(&mut cluster, leader).expect("it stops");
        left.retain(|other| *other != name);
        await_voters(&cluster, &left);
    }
    let last = admin(&cluster, &format!("controllers {} --remove", left[0]));
    fails(&last, 1, &["409", "the last controller"]);
    assert_eq!(get(&cluster.http(0), "/v1/cluster")["id"], id);
    finish(&cluster, traffic);

    cluster.await_copies_on_disk().expect("copies on disk");
    cluster.kill(0).expect("kill the node");
    cluster.launch(0).expect("start it with only c1 in its configuration");
    change_metadata(&cluster, "with-the-last-one");
}

#[test]
fn removal_keeps_the_quorum_and_lasts_until_the_controller_is_admitted() {
    let (mut cluster, traffic) = start(3);
    let missing = ask(&cluster.http(0), "DELETE", "/v1/controllers/c9", "");
    assert!(is_problem(&missing, 404, true), "{missing:?}");
    kill(&mut cluster, &[2]);
    change_metadata(&cluster, "without-c3");
    let refused = admin(&cluster, "controllers c2 --remove");
    fails(&refused, 1, &["409", "no quorum", "c3"]);
    let (shown, _) = succeeds_with_progress(&admin(&cluster, "controllers c3 --remove --wait"), "");
    assert!(shown.ends_with("REMOVED\nc3\n"), "{shown}");
    await_voters(&cluster, &["c1", "c2"]);
    succeeds_with_progress(&admin(&cluster, "health --wait 2m"), "");

    // It missed its removal. Neither its old volume nor an empty one brings it back.
    launch(&mut cluster, &[2]);
    await_exit(&mut cluster, 2).expect("it stops");
    launch(&mut cluster, &[2]);
    await_reason(&cluster, 2, "flotilla controller admit c3");
    await_voters(&cluster, &["c1", "c2"]);
    succeeds(&admin(&cluster, "controllers c3 --admit"), "");
    await_voters(&cluster, &["c1", "c2", "c3"]);
    assert!(cluster.controllers_seen_at(0).expect("controllers")[2].replica > 3);
    let earlier = cluster.controllers()[2].data().join("controller.replica-3");
    wait::until("the old replica is deleted", SOON, || {
        Ok((!earlier.exists()).then_some(()))
    })
    .expect("deleted");
    remove(&cluster, "c3");
    await_exit(&mut cluster, 2).expect("it stops");
    cluster.controllers()[2].wipe().expect("wipe");
    launch(&mut cluster, &[2]);
    await_reason(&cluster, 2, "flotilla controller admit c3");
    await_voters(&cluster, &["c1", "c2"]);
    finish(&cluster, traffic);
}

#[test]
fn learners_that_never_catch_up_block_nothing_and_can_be_removed() {
    let (mut cluster, traffic) = start(1);
    cluster.add_controllers(3).expect("configure");
    // c2 and c3 announce the port of c4's name server, which is not a controller port.
    let (first, wrong) = (address(&cluster, 0), at(cluster.controllers()[3].ports.name_server));
    for place in [1, 2] {
        let peers = format!("c1={first},c{}={wrong}", place + 1);
        cluster.controllers_mut()[place].add_environment([("FLOTILLA_PEERS", peers)]);
    }
    launch(&mut cluster, &[1, 2]);
    let metrics = cluster.controllers()[0].http();
    let changing = "flotilla_controllers_changing";
    metrics
        .await_metric(changing, SOON, |count| count == 2.0)
        .expect("two learners");
    change_metadata(&cluster, "with-learners");
    assert_eq!(get(&cluster.http(0), "/v1/cluster")["problems"], json!([]));
    fails(&admin(&cluster, "controllers c1 --remove"), 1, &["409", "the last"]);
    remove(&cluster, "c2");
    launch(&mut cluster, &[3]);
    let voters = "flotilla_controller_voters";
    metrics
        .await_metric(voters, SOON, |count| count == 2.0)
        .expect("c4 votes");
    remove(&cluster, "c3");
    await_voters(&cluster, &["c1", "c4"]);
    metrics
        .await_metric(changing, SOON, |count| count == 0.0)
        .expect("settled");
    finish(&cluster, traffic);
}

#[test]
fn controller_is_replaced_at_another_address_and_an_outdated_one_serves_no_second_cluster() {
    let (mut cluster, traffic) = start(1);
    cluster.add_controllers(2).expect("configure");
    launch(&mut cluster, &[1, 2]);
    await_voters(&cluster, &["c1", "c2", "c3"]);

    // The configuration of c3 keeps the old address of c2.
    kill(&mut cluster, &[1]);
    cluster.add_controllers(1).expect("configure");
    let moved = address(&cluster, 3);
    let peers = format!("c2={moved},c3={}", address(&cluster, 2));
    cluster.controllers_mut()[3].add_environment([("FLOTILLA_NODE", "c2".to_owned()), ("FLOTILLA_PEERS", peers)]);
    launch(&mut cluster, &[3]);
    await_voters(&cluster, &["c1", "c2", "c3"]);
    kill(&mut cluster, &[0]);
    change_metadata(&cluster, "with-the-new-c2");
    assert_eq!(get(&cluster.http(0), "/v1/controllers")["items"][1]["address"], moved);
    finish(&cluster, traffic);

    // c1 loses its disk while its `peers` still say that it is alone, and no node is there to object.
    cluster.kill(0).expect("kill the node");
    cluster.controllers()[0].wipe().expect("wipe");
    launch(&mut cluster, &[0]);
    await_reason(&cluster, 0, "add its controllers to `peers`");
}

#[test]
fn a_controller_that_has_missed_the_new_ones_is_reported() -> Result<()> {
    const CHANGING: &str = "flotilla_controllers_changing";
    let mut cluster = Shape::of(1).replicas(1).controllers(3).start()?;
    await_voters(&cluster, &["c1", "c2", "c3"]);
    kill(&mut cluster, &[2]);
    cluster.add_controllers(2)?;
    launch(&mut cluster, &[3, 4]);
    for place in [0, 1, 3, 4] {
        let http = cluster.controllers()[place].http();
        http.await_metric("flotilla_controller_voters", SOON, |count| count == 5.0)?;
    }
    wait::until("the node knows five controllers", SOON, || {
        Ok((cluster.controllers_seen_at(0)?.len() == 5).then_some(()))
    })?;

    // One follower remains. Together with c3 it has no quorum, so nobody sends c3 the entries that it lacks.
    let leader = cluster.leading_controller()?;
    let (follower, mut stopped) = (usize::from(leader == 0), vec![0, 1, 3, 4]);
    stopped.retain(|place| ![leader, follower].contains(place));
    stopped.push(leader);
    kill(&mut cluster, &stopped);
    let metrics = cluster.controllers()[follower].http();
    metrics.await_metric("flotilla_controller_knows_leader", SOON, |knows| knows == 0.0)?;
    launch(&mut cluster, &[2]);
    let message = "c3 does not know all the controllers yet.";
    cluster.http(0).await_warning("controllers_changing", message, SOON)?;
    metrics.await_metric(CHANGING, SOON, |count| count == 1.0)?;

    launch(&mut cluster, &stopped);
    await_voters(&cluster, &["c1", "c2", "c3", "c4", "c5"]);
    metrics.await_metric(CHANGING, SOON, |count| count == 0.0)
}

#[test]
fn removal_waits_for_the_end_of_an_upgrade() {
    let Some(old) = released::binary(released::PREVIOUS).expect("the released binary") else {
        return;
    };
    let new = process::program().expect("the binary of this build");
    let shape = Shape::of(1).replicas(1).controllers(3);
    let mut cluster = shape.start_with(&old).expect("the cluster starts");
    cluster.kill(0).expect("kill");
    cluster.nodes_mut()[0].set_program(&new);
    cluster.launch(0).expect("start");
    for place in 0..3 {
        cluster.await_whole().expect("whole");
        let early = admin(&cluster, "controllers c3 --remove");
        fails(&early, 1, &["409", "finish the upgrade"]);
        kill(&mut cluster, &[place]);
        cluster.controllers_mut()[place].set_program(&new);
        launch(&mut cluster, &[place]);
    }
    wait::until("a finished upgrade", SOON, || {
        cluster
            .http(0)
            .post_ok("/v1/cluster/finish-upgrade", &json!({}))
            .map(Some)
    })
    .expect("finish");
    remove(&cluster, "c3");
    await_voters(&cluster, &["c1", "c2"]);
}

/// Reported for etcd as etcd-io/etcd#8298.
#[test]
fn controller_that_joined_with_a_wrong_port_votes_once_that_is_corrected() {
    let (mut cluster, traffic) = start(1);
    cluster.add_controllers(2).expect("configure");
    // Nothing listens on the port of c3.
    let peers = |own: usize| format!("c1={},c2={}", address(&cluster, 0), address(&cluster, own));
    let (wrong, right) = (peers(2), peers(1));
    cluster.controllers_mut()[1].add_environment([("FLOTILLA_PEERS", wrong)]);
    launch(&mut cluster, &[1]);
    await_reason(&cluster, 1, "c1 leads, but has not reached this controller");
    kill(&mut cluster, &[1]);
    cluster.controllers_mut()[1].add_environment([("FLOTILLA_PEERS", right)]);
    launch(&mut cluster, &[1]);
    await_voters(&cluster, &["c1", "c2"]);
    finish(&cluster, traffic);
}

/// Reported for etcd-druid as gardener/etcd-druid#361.
#[test]
fn controller_that_started_without_its_peers_is_reported_and_joins_when_emptied() -> Result<()> {
    let mut cluster = Shape::of(1).replicas(1).controllers(1).start()?;
    cluster.add_controllers(1)?;
    let (first, stray) = (address(&cluster, 0), address(&cluster, 1));
    cluster.controllers_mut()[1].add_environment([("FLOTILLA_PEERS", format!("c2={stray}"))]);
    launch(&mut cluster, &[1]);
    cluster.controllers_mut()[1].await_ready()?;
    cluster.nodes_mut()[0].add_environment([("FLOTILLA_CONTROLLERS", format!("{first},{stray}"))]);
    cluster.restart(0)?;

    wait::until("a warning", SOON, || {
        let warnings = cluster.http(0).get_ok("/v1/cluster")?["warnings"].to_string();
        ensure!(
            warnings.contains(&format!("{stray} belongs to another cluster")),
            "{warnings}"
        );
        Ok(Some(()))
    })?;
    await_reason(&cluster, 1, "start only this one with an empty data directory");
    kill(&mut cluster, &[1]);
    cluster.controllers()[1].wipe()?;
    cluster.controllers_mut()[1].add_environment([("FLOTILLA_PEERS", format!("c1={first},c2={stray}"))]);
    launch(&mut cluster, &[1]);
    await_voters(&cluster, &["c1", "c2"]);
    Ok(())
}
