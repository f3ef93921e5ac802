//! Tests the pod lifecycle under an official Java client: a node returns at a new address while its DNS name is stale
//! or missing, all pods return in a different order, and some are deleted gracefully. All processes run from the
//! container image.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client_view::{ClientView, KindView};
use flotilla_e2e::java::Java;
use flotilla_e2e::pods::{Pods, QUEUE_NAME};
use flotilla_e2e::progress;
use flotilla_e2e::settings::sized;
use flotilla_e2e::time_bound;

const TOPIC: &str = "pods";
const VERSION: &str = "5.3.3";
/// How long names lead to where a pod was.
const NAMES_LATE: Duration = Duration::from_secs(5);
/// Clients look at routes every 30 s.
const GET_ON: Duration = Duration::from_secs(90);

/// How long a pod that is told to stop is watched going on.
const WAITS: Duration = Duration::from_secs(15);
/// Without names, too.
const ELECTED_WITHIN: Duration = Duration::from_secs(10);

fn start() -> Result<(Pods, ClientView)> {
    let java = Java::build(VERSION)?;
    let pods = Pods::start()?;
    pods.http(0).create_topic(TOPIC, 12)?;
    let properties = [
        ("namesrv", pods.name_server()),
        ("topic", TOPIC.to_owned()),
        ("queue.name", QUEUE_NAME.to_owned()),
        // These tests wait for long, and sends are most of what they cost.
        ("pause.ms", sized(40, 10).to_string()),
    ];
    let mut view = ClientView::start(&java, pods.folder(), &properties)?;
    view.await_success(GET_ON)?;
    view.mark()?;
    Ok((pods, view))
}

/// Replaces a node's pod, updates its name at once, and waits until the cluster is healthy.
fn bring_back(pods: &mut Pods, number: usize) -> Result<()> {
    pods.replace(number)?;
    pods.announce(number);
    pods.await_whole()
}

/// Waits until sends succeed again; prints and returns what the clients noticed.
fn await_recovery(what: &str, view: &mut ClientView) -> Result<Vec<KindView>> {
    view.await_success(GET_ON)?;
    let seen = view.report()?;
    for kind in &seen {
        let KindView {
            kind,
            failed,
            pause,
            error,
        } = kind;
        progress::line(format!(
            "{what}: {kind} {failed} failed, longest pause {pause:?} {error}"
        ));
    }
    println!("figure: R12 changes of pods under an official client: 1");
    Ok(seen)
}

#[test]
fn lost_pod_rejoins_at_a_new_address() -> Result<()> {
    let (mut pods, mut view) = start()?;
    pods.lose(1)?;
    pods.replace(1)?;
    // Its name leads to where it was. What is under test, not a wait for anything.
    std::thread::sleep(NAMES_LATE);
    pods.announce(1);
    pods.await_whole()?;
    await_recovery("a pod vanished", &mut view)?;
    let all = view.await_all(GET_ON)?;
    ensure!(all > 0, "nothing was acknowledged");
    Ok(())
}

/// While the first pod leaves, clients learn the addresses of the others, and keep them until their next route refresh.
#[test]
fn clients_recover_from_pod_loss_right_after_another_pod_shuts_down() -> Result<()> {
    let (mut pods, mut view) = start()?;
    pods.delete(0)?;
    bring_back(&mut pods, 0)?;
    view.mark()?;
    // The only home node while the first one leaves.
    pods.lose(2)?;
    bring_back(&mut pods, 2)?;
    await_recovery("a pod vanished after another had left", &mut view)?;
    view.await_all(GET_ON)?;
    Ok(())
}

#[test]
fn all_pods_restart_in_a_different_order() -> Result<()> {
    let (mut pods, mut view) = start()?;
    for number in 0..3 {
        pods.lose(number)?;
        pods.lose_controller(number)?;
        pods.forget_name(number);
    }
    for number in [2, 0, 1] {
        pods.replace(number)?;
    }
    for number in [1, 2, 0] {
        pods.replace_controller(number)?;
    }
    std::thread::sleep(NAMES_LATE);
    for number in 0..3 {
        pods.announce(number);
    }
    pods.await_whole()?;
    await_recovery("all pods were lost", &mut view)?;
    view.await_all(GET_ON)?;
    Ok(())
}

/// Kubernetes takes pods away without a look at the pods that are away already, and names may be gone just then.
#[test]
fn graceful_pod_deletion_fails_no_send_and_preserves_quorum() -> Result<()> {
    let (mut pods, mut view) = start()?;
    pods.delete(0)?;
    bring_back(&mut pods, 0)?;
    let seen = await_recovery("a pod was deleted", &mut view)?;
    let failed: Vec<&KindView> = seen.iter().filter(|kind| kind.failed > 0).collect();
    time_bound!(failed.is_empty(), "{failed:?}");

    pods.lose(0)?;
    pods.lose_controller(0)?;
    pods.tell_to_stop(2)?;
    // So long that a node that does not wait is gone.
    std::thread::sleep(WAITS);
    let ended = pods.ended(2)?;
    ensure!(ended == [None, None], "the second of three went: {ended:?}");
    pods.await_leaders_without(1, 0, ELECTED_WITHIN)?;
    view.await_success(GET_ON)?;
    pods.replace(0)?;
    pods.replace_controller(0)?;
    pods.announce(0);
    pods.await_end(2)?;
    pods.replace(2)?;
    pods.replace_controller(2)?;
    pods.announce(2);
    pods.await_whole()?;
    view.await_success(GET_ON)?;
    view.await_all(GET_ON)?;

    pods.silence_names();
    pods.lose(1)?;
    pods.await_leaders_without(0, 1, ELECTED_WITHIN)
}
