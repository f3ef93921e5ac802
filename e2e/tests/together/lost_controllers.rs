//! The controllers lose their volumes, or are restored from an older copy. They make nothing worse, say what to do, and
//! are rebuilt from the nodes' metadata.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::admin::{all, ask, at, get, is_problem, three, topics};
use flotilla_e2e::certificates::Certificates;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::succeeds_with_progress;
use flotilla_e2e::http::Http;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::moves::move_elsewhere;
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::{storage, time_bound, verify, wait};
use serde_json::{Value, json};

const TOPIC: &str = "lost-controllers";
const QUEUES: u32 = 3;
/// Acknowledgements seen between two steps.
const ACKS: u64 = 50;
const WITHIN: Duration = Duration::from_secs(45);

fn launch_controllers(cluster: &mut Cluster) -> Result<()> {
    cluster.controllers_mut().iter_mut().try_for_each(|one| one.launch())
}

fn wipe_controllers(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_controllers()?;
    cluster.controllers().iter().try_for_each(|one| one.wipe())
}

/// Starts the controllers with empty volumes, `restore.nodes` naming the node at `source`, and `lost` as lost nodes.
fn start_rebuild(cluster: &mut Cluster, source: usize, lost: &[&str]) -> Result<()> {
    wipe_controllers(cluster)?;
    let nodes = json!([at(cluster.nodes()[source].ports.peer)]);
    for controller in cluster.controllers_mut() {
        controller.add_environment([
            ("FLOTILLA_RESTORE_NODES", nodes.to_string()),
            ("FLOTILLA_RESTORE_LOST_NODES", json!(lost).to_string()),
        ]);
    }
    launch_controllers(cluster)
}

/// Waits until every controller votes, and every running node has the metadata of the leader.
fn await_rebuilt(cluster: &mut Cluster) -> Result<()> {
    cluster.await_whole()?;
    wait::until("all controllers vote", WITHIN, || {
        let seen = cluster.controllers_seen_at(0)?;
        ensure!(seen.iter().all(|one| one.alive && one.votes), "{seen:?}");
        Ok(Some(()))
    })
}

/// Waits until a process is not ready, for a reason that contains all of `parts`.
fn await_not_ready(http: &Http, parts: &[&str]) -> Result<()> {
    wait::until("a process says why it is not ready", WITHIN, || {
        let answer = http.request("GET", "/readyz", None)?;
        let says_why = parts.iter().all(|part| answer.text.contains(part));
        ensure!(answer.status == 503 && says_why, "{answer:?}");
        Ok(Some(()))
    })
}

fn await_blocked(cluster: &Cluster, cause: &str) -> Result<()> {
    let mut controllers = cluster.controllers().iter();
    let advice = [cause, "`restore.nodes`", "`restore.fromNodes=true`"];
    controllers.try_for_each(|one| await_not_ready(&one.http(), &advice))
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(status.success(), "copy {}: {status}", from.display());
    Ok(())
}

/// Stops the controllers, and copies their volumes.
fn copy_controllers(cluster: &mut Cluster) -> Result<Vec<PathBuf>> {
    cluster.kill_controllers()?;
    let copies = cluster.controllers().iter().map(|one| {
        let copy = one.data().with_extension("copy");
        copy_directory(one.data(), &copy).map(|()| copy)
    });
    copies.collect()
}

fn send_to_all(cluster: &Cluster, topic: &str) -> Result<()> {
    let mut client = cluster.client(0)?;
    (0..QUEUES).try_for_each(|queue| client.send(topic, queue, "message").map(drop))
}

/// Returns the number of messages in each queue.
fn counts(cluster: &Cluster, topic: &str) -> Result<Vec<usize>> {
    let dump = cluster.client(0)?.dump(topic, QUEUES)?;
    Ok(dump.0.values().map(|queue| queue.messages.len()).collect())
}

/// Moves queue 0 to another Raft group.
fn move_queue(cluster: &Cluster, topic: &str) -> Result<()> {
    move_elsewhere(&cluster.http(0), topic, 0, WITHIN).map(drop)
}

fn cluster_id(http: &Http) -> Result<Value> {
    Ok(http.get_ok("/v1/cluster")?["id"].clone())
}

#[test]
fn controllers_are_rebuilt_from_the_newest_copy_while_an_official_client_sends() -> Result<()> {
    let mut cluster = three();
    let java = Java::build("5.3.3")?;
    let (http, id) = (cluster.http(0), cluster_id(&cluster.http(0))?);
    http.create_topic(TOPIC, QUEUES)?;
    let run = LoadRun::start(&cluster, &java, TOPIC, QUEUES, &[])?;
    run.load.await_more_acks(ACKS, WITHIN)?;

    cluster.kill(2)?;
    cluster.leaders()?;
    http.create_topic("late", QUEUES)?;
    send_to_all(&cluster, "late")?;
    http.put_ok("/v1/users/late", &json!({ "password": "a-late-password" }))?;
    let old_volumes = copy_controllers(&mut cluster)?;

    start_rebuild(&mut cluster, 0, &[])?;
    let waiting = ["the metadata of n3", "`restore.lost_nodes`", "`restore.lostNodes`"];
    await_not_ready(&cluster.controllers()[0].http(), &waiting)?;
    run.load.await_more_acks(ACKS, WITHIN)?;
    cluster.launch(2)?;
    await_rebuilt(&mut cluster)?;
    for http in all(&cluster) {
        assert_eq!(cluster_id(&http)?, id);
        assert_eq!(get(&http, "/v1/topics/late")["queues"], QUEUES);
        get(&http, "/v1/users/late");
    }
    assert_eq!(counts(&cluster, "late")?, [1, 1, 1]);
    move_queue(&cluster, TOPIC)?;
    run.load.await_more_acks(ACKS, WITHIN)?;

    // An old volume is refused. Wiped, its controller joins although `restore.nodes` is still set.
    let first = &mut cluster.controllers_mut()[0];
    first.kill()?;
    first.wipe()?;
    copy_directory(&old_volumes[0], first.data())?;
    first.launch()?;
    wait::until("the old controller exits", WITHIN, || first.bury())?;
    let log = first.logged()?;
    ensure!(
        log.lines().last().is_some_and(|last| last.contains("is banned")),
        "{log}"
    );
    first.wipe()?;
    first.launch()?;
    await_rebuilt(&mut cluster)?;
    http.create_topic("after", QUEUES)?;
    send_to_all(&cluster, "after")?;

    let report = verify::history(&run.finish(&cluster)?);
    assert!(
        report.acked as u64 >= 3 * ACKS && report.received >= report.acked,
        "{report}"
    );
    Ok(())
}

#[test]
fn empty_controllers_wait_for_their_rebuild_with_tls_and_authentication() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let variables = Certificates::new(directory.path())?.environment("enforcing");
    let peers_only = variables.into_iter().filter(|(name, _)| name.contains("PEER"));
    let mut cluster = Shape::of(3).auth().start_with_environment(peers_only.collect())?;
    let (http, id) = (cluster.http(0), cluster_id(&cluster.http(0))?);
    http.create_topic(TOPIC, QUEUES)?;
    http.put_ok("/v1/users/ann", &json!({ "password": "anns-password", "super": true }))?;

    wipe_controllers(&mut cluster)?;
    launch_controllers(&mut cluster)?;
    await_blocked(&cluster, "belong to an existing cluster")?;
    let bootstrapped = cluster.controllers()[0].data().join("controller").exists();
    time_bound!(!bootstrapped, "the nodes called too late");
    http.await_metric("flotilla_controllers_reachable", WITHIN, |value| value == 0.0)?;
    let problems = http.get_ok("/v1/cluster")?["problems"].to_string();
    ensure!(problems.contains("quorum lost: the controllers"), "{problems}");

    // A node is lost as well, and returns with an empty volume.
    cluster.kill(2)?;
    cluster.wipe(2)?;
    start_rebuild(&mut cluster, 1, &["n3"])?;
    cluster.launch(2)?;
    await_rebuilt(&mut cluster)?;
    for controller in cluster.controllers() {
        let log = controller.logged()?;
        let rebuilt = log.rsplit("serve: starting").next().unwrap_or_default();
        ensure!(!rebuilt.contains("belong to an existing cluster"), "{rebuilt}");
    }
    let as_ann = cluster.controllers()[2].http().signed_in("ann", "anns-password");
    assert_eq!(cluster_id(&as_ann)?, id);
    assert_eq!(get(&as_ann, &format!("/v1/topics/{TOPIC}"))["queues"], QUEUES);
    http.await_metric("flotilla_controllers_reachable", WITHIN, |value| value == 1.0)
}

#[test]
fn nodes_survive_empty_controllers_and_rebuild_completes_metadata_from_raft_groups() -> Result<()> {
    let mut cluster = three();
    let id = cluster_id(&cluster.http(0))?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    cluster.await_copies_on_disk()?;
    let old_copy = fs::read(cluster.nodes()[0].data().join("metadata.json"))?;
    send_to_all(&cluster, TOPIC)?;
    move_queue(&cluster, TOPIC)?;
    send_to_all(&cluster, TOPIC)?;
    cluster.http(0).create_topic("late", QUEUES)?;
    send_to_all(&cluster, "late")?;
    let owners = |cluster: &Cluster| [TOPIC, "late"].map(|topic| cluster.http(0).owners(topic).ok());
    let before = owners(&cluster);

    // As if all nodes had crashed before they saved the last changes.
    cluster.kill_all()?;
    for node in cluster.nodes() {
        fs::write(node.data().join("metadata.json"), &old_copy)?;
    }
    wipe_controllers(&mut cluster)?;
    launch_controllers(&mut cluster)?;
    cluster.await_ready()?;
    assert_ne!(cluster_id(&cluster.controllers()[0].http())?, id);
    (0..3).try_for_each(|node| cluster.launch(node))?;
    (0..3).try_for_each(|node| cluster.await_node(node))?;
    await_blocked(&cluster, "belong to an existing cluster")?;
    cluster.controllers()[0]
        .http()
        .await_metric("flotilla_controller_blocked", WITHIN, |value| value == 1.0)?;

    start_rebuild(&mut cluster, 2, &[])?;
    await_rebuilt(&mut cluster)?;
    assert_eq!(cluster_id(&cluster.controllers()[0].http())?, id);
    ensure!(
        before.iter().all(Option::is_some) && owners(&cluster) == before,
        "{before:?}"
    );
    for (topic, messages) in [(TOPIC, 3), ("late", 2)] {
        move_queue(&cluster, topic)?;
        send_to_all(&cluster, topic)?;
        assert_eq!(counts(&cluster, topic)?, [messages; 3], "{topic}");
    }
    Ok(())
}

#[test]
fn stale_restored_controllers_change_nothing_even_when_their_log_passes_the_nodes() -> Result<()> {
    let mut cluster = three();
    let http = cluster.http(0);
    let backup = copy_controllers(&mut cluster)?;
    launch_controllers(&mut cluster)?;
    cluster.await_whole()?;
    http.create_topic(TOPIC, QUEUES)?;
    send_to_all(&cluster, TOPIC)?;
    cluster.await_copies_on_disk()?;
    let (known, epoch) = (topics(&http), get(&http, "/v1/cluster")["epoch"].as_u64());
    let restore = |cluster: &mut Cluster| {
        wipe_controllers(cluster)?;
        for (controller, copy) in cluster.controllers().iter().zip(&backup) {
            copy_directory(copy, controller.data())?;
        }
        launch_controllers(cluster)
    };
    let check_refusals = |cluster: &Cluster| -> Result<()> {
        await_blocked(cluster, "the metadata went backwards")?;
        for http in [cluster.http(0), cluster.controllers()[0].http()] {
            let answer = ask(&http, "PUT", "/v1/topics/refused", "");
            ensure!(is_problem(&answer, 503, true), "{answer:?}");
        }
        for http in all(cluster) {
            ensure!(http.get_ok("/v1/cluster")?["epoch"].as_u64() == epoch);
        }
        let (_, errors) = succeeds_with_progress(&format!("{} cluster", cluster.admin_command(0)), "");
        ensure!(errors.contains("went backwards"), "{errors}");
        ensure!(http.request("GET", "/", None)?.text.contains("went backwards"));
        send_to_all(cluster, TOPIC)
    };
    restore(&mut cluster)?;
    check_refusals(&cluster)?;

    // While no node can object, the restored controllers make more changes than they lost.
    cluster.kill_all()?;
    restore(&mut cluster)?;
    cluster.await_ready()?;
    let controller = cluster.controllers()[0].http();
    let mut users = 0..;
    wait::until("the controllers pass the nodes' epoch", WITHIN, || {
        let path = format!("/v1/users/u{}", users.next().context("user number")?);
        let (status, answer) = controller.put(&path, &json!({ "password": "some-password" }))?;
        ensure!(status == 201, "{answer}");
        Ok((controller.metrics()?.sum("flotilla_metadata_epoch") as u64 > epoch.context("epoch")?).then_some(()))
    })?;
    (0..3).try_for_each(|node| cluster.launch(node))?;
    (0..3).try_for_each(|node| cluster.await_node(node))?;
    check_refusals(&cluster)?;

    start_rebuild(&mut cluster, 0, &[])?;
    await_rebuilt(&mut cluster)?;
    assert_eq!(topics(&http), known);
    assert_eq!(counts(&cluster, TOPIC)?, [3, 3, 3]);
    Ok(())
}

#[test]
fn lost_controller_quorum_is_reported_and_resolved_by_a_rebuild() -> Result<()> {
    let mut cluster = three();
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    for controller in &mut cluster.controllers_mut()[..2] {
        controller.kill()?;
    }
    for controller in &mut cluster.controllers_mut()[..2] {
        controller.wipe()?;
        controller.launch()?;
    }
    await_blocked(&cluster, "quorum lost")?;
    // The survivor says so also after a restart, when it cannot apply its log.
    cluster.controllers_mut()[2].kill()?;
    cluster.controllers_mut()[2].launch()?;
    await_blocked(&cluster, "quorum lost")?;
    start_rebuild(&mut cluster, 0, &[])?;
    await_rebuilt(&mut cluster)?;
    move_queue(&cluster, TOPIC)
}

#[test]
fn raft_group_quorum_loss_is_reported_everywhere_and_blocks_member_removal() -> Result<()> {
    let mut cluster = three();
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let views = [cluster.http(0), cluster.controllers()[0].http()];
    let check = |cluster: &Cluster, remedy: &str| -> Result<()> {
        await_not_ready(&views[0], &["quorum lost", remedy])?;
        for http in &views {
            http.await_metric("flotilla_raft_groups_quorum_lost", WITHIN, |value| value == 3.0)?;
            wait::until("the status shows the loss", WITHIN, || {
                let status = http.get_ok("/v1/cluster")?;
                let group = &status["groups"][0];
                let members = group["members"].as_array().context("members")?.iter();
                let alive: Vec<&Value> = members
                    .filter(|one| one["alive"] == true)
                    .map(|one| &one["node"])
                    .collect();
                ensure!(group["quorum_lost"] == true && alive == [&json!("n1")], "{group}");
                ensure!(status["problems"].to_string().contains(remedy), "{status}");
                Ok(Some(()))
            })?;
            let answer = ask(http, "DELETE", "/v1/groups/g1/members/n2", "");
            ensure!(
                is_problem(&answer, 409, true) && answer.text.contains(remedy),
                "{answer:?}"
            );
        }
        let page = views[0].request("GET", "/", None)?.text;
        ensure!(
            page.contains("Quorum lost") && page.contains("flotilla cluster recover"),
            "{page}"
        );
        let command = format!("{} groups", cluster.admin_command(0));
        let (_, errors) = succeeds_with_progress(&command, "");
        ensure!(errors.contains("flotilla cluster recover"), "{errors}");
        Ok(())
    };
    (1..3).try_for_each(|node| cluster.kill(node))?;
    check(&cluster, "`flotilla cluster recover --lost-nodes n")?;
    cluster.wipe(1)?;
    cluster.launch(1)?;
    check(&cluster, "`flotilla cluster recover --lost-nodes n3`")?;
    cluster.wipe(2)?;
    cluster.launch(2)?;
    check(&cluster, "have no data; run `flotilla cluster recover`")?;
    // A new replica may follow the leader that has lost its quorum.
    wait::until("a replaced node shows the loss", WITHIN, || {
        let groups = cluster.http(1).get_ok("/v1/groups")?;
        let mut items = groups["items"].as_array().context("items")?.iter();
        let all_lost = items.all(|group| group["quorum_lost"] == true && group["leader"].is_null());
        ensure!(all_lost, "{groups}");
        Ok(Some(()))
    })
}

#[test]
fn node_with_an_empty_replica_lists_the_members_of_a_leaderless_raft_group() -> Result<()> {
    let mut cluster = three();
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.wipe(1)?;
    // n3 runs but cannot open its replica, so the quorum is not known to be lost.
    let unusable = cluster.replica_directory(2, "g1").join("state");
    fs::remove_dir_all(&unusable)?;
    fs::write(&unusable, "not a directory")?;
    (1..3).try_for_each(|node| cluster.launch(node))?;
    wait::until("n2 responds from its empty replica", WITHIN, || {
        let term = cluster.http(1).metrics()?.get("flotilla_raft_term", &[("group", "g1")]);
        ensure!(term == Some(0.0), "the term of the replica is {term:?}");
        let group = cluster.http(1).get_ok("/v1/groups/g1")?;
        let members = group["members"].as_array().context("members")?;
        let is_undecided = group["leader"].is_null() && group["quorum_lost"] == false;
        ensure!(is_undecided && members.len() == 3, "{group}");
        Ok(Some(()))
    })
}

#[test]
fn leftover_restore_settings_do_not_repeat_the_restore_while_nodes_run() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let variables = storage::directory_environment(directory.path());
    let original = Shape::of(1).start_with_environment(variables.clone())?;
    let point = RestorePoint::take(&original.http(0))?;
    drop(original);
    let mut cluster = point.restore(Shape::of(1).controllers(3), variables)?;
    wipe_controllers(&mut cluster)?;
    // The first controller decides. It starts last, once the node has called another one.
    for controller in &mut cluster.controllers_mut()[1..] {
        controller.launch()?;
    }
    await_not_ready(
        &cluster.controllers()[1].http(),
        &["nodes of an existing cluster are calling"],
    )?;
    cluster.controllers_mut()[0].launch()?;
    await_blocked(&cluster, "belong to an existing cluster")
}
