//! Official clients start while no controller runs, and keep working while nodes die and restart. The history holds,
//! and the records of their new consumer group are created once the controllers return.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::history::History;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::wait;
use flotilla_e2e::{progress, verify};

/// Also the consumer group.
const TOPIC: &str = "controllers-gone";
const QUEUES: u32 = 6;
/// Acknowledgements seen between two faults.
const ACKS: u64 = 200;
const ACKS_WITHIN: Duration = Duration::from_secs(45);

/// Every node dies or restarts in turn, again and again for `span`, once at least.
fn run(cluster: &mut Cluster, span: Duration) -> Result<History> {
    let java = Java::build("5.3.3")?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    cluster.await_copies_on_disk()?;
    cluster.kill_controllers()?;
    let run = LoadRun::start(cluster, &java, TOPIC, QUEUES, &[])?;
    let load = &run.load;
    load.await_more_acks(ACKS, ACKS_WITHIN).context("with all nodes")?;
    let received = || Ok((load.state().received > 0).then_some(()));
    wait::until("a consumer group that nobody knew receives", ACKS_WITHIN, received)?;
    let begun = Instant::now();
    for turn in 0.. {
        if turn >= cluster.len() && begun.elapsed() >= span {
            break;
        }
        let node = turn % cluster.len();
        if turn % 2 == 0 {
            cluster.kill(node)?;
        } else {
            cluster.terminate(node)?;
        }
        load.await_more_acks(ACKS, ACKS_WITHIN)
            .with_context(|| format!("while node {node} is down"))?;
        cluster.launch(node)?;
        cluster.await_whole()?;
        load.await_more_acks(ACKS, ACKS_WITHIN)
            .with_context(|| format!("with node {node} back"))?;
        progress::line(format!("{} restarted, {:?}", cluster.nodes()[node].name, load.state()));
    }
    cluster.launch_all()?;
    cluster.await_whole()?;
    load.await_more_acks(ACKS, ACKS_WITHIN)
        .context("with controllers again")?;
    wait::until("the consumer group is known", ACKS_WITHIN, || {
        Ok((!cluster.http(1).members(TOPIC)?.is_empty()).then_some(()))
    })?;
    run.finish(cluster)
}

fn without_controllers(span: Duration) {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let report = verify::history(&run(&mut cluster, span).expect("the run completes"));
    assert!(
        report.acked as u64 > 7 * ACKS && report.received >= report.acked,
        "{report}"
    );
}

#[test]
fn official_clients_start_and_keep_working_without_controllers() {
    without_controllers(Duration::ZERO);
}

#[test]
#[ignore = "ten minutes: make controllers-gone"]
fn official_clients_keep_working_without_controllers_for_ten_minutes() {
    without_controllers(Duration::from_secs(600));
}
