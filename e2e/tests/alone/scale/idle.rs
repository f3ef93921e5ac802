//! What a node stores costs it no CPU time while no client sends requests.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::commit_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::resources::{Usage, mib};
use flotilla_e2e::settings::{is_full, sized};
use flotilla_e2e::{compaction, light_queues, progress, time_bound, wait};
use serde_json::json;

use super::{ensure_within_memory, start_limited};
use crate::alone;

const TOPIC: &str = "stored";
/// One for each Raft group.
const QUEUES: u32 = 3;
const CORE_PERCENT_MAX: f64 = 2.0;
const SETTLED_WITHIN: Duration = Duration::from_secs(1_800);

fn usage_of_nodes(cluster: &Cluster) -> Result<Vec<Usage>> {
    cluster
        .nodes()
        .iter()
        .map(|node| Usage::of(cluster, &node.name))
        .collect()
}

/// Waits until RocksDB has merged the tables that earlier writes left. That work ends, but competes for the processors.
pub(super) fn await_merged(cluster: &Cluster) -> Result<()> {
    let nodes = usage_of_nodes(cluster)?;
    let merging = || -> Result<Duration> { nodes.iter().map(|node| node.thread_cpu_time("rocksdb")).sum() };
    wait::until("RocksDB has merged its tables", SETTLED_WITHIN, || {
        let before = merging()?;
        sleep(Duration::from_secs(sized(1, 10)));
        Ok((merging()? == before).then_some(()))
    })
}

/// Prints the CPU time that each node uses without requests. `make scale` checks the goal.
fn report_idle(cluster: &Cluster, what: &str) -> Result<()> {
    measure_idle(cluster, what).map(|check_goal| check_goal())
}

/// Like [`report_idle`], but returns the check, so that a missed goal does not hide a test's other figures.
pub(super) fn measure_idle(cluster: &Cluster, what: &str) -> Result<impl FnOnce() + use<>> {
    await_merged(cluster)?;
    let nodes = usage_of_nodes(cluster)?;
    let counters = || -> Result<Vec<(Duration, u64)>> {
        let of_node = |node: &Usage| Ok((node.cpu_time()?, node.read_bytes()?));
        nodes.iter().map(of_node).collect()
    };
    let (begun, before) = (Instant::now(), counters()?);
    sleep(Duration::from_secs(sized(1, 60)));
    let (after, elapsed) = (counters()?, begun.elapsed());
    let (mut percent, mut read_bytes) = (0.0_f64, 0);
    for (before, after) in before.iter().zip(after) {
        percent = percent.max(100.0 * (after.0 - before.0).div_duration_f64(elapsed));
        read_bytes = read_bytes.max(after.1 - before.1);
    }
    let line = format!(
        "idle with {what}: up to {percent:.2}% of a core and {} read in {} s, goal under {CORE_PERCENT_MAX}%",
        mib(read_bytes),
        elapsed.as_secs()
    );
    progress::line(format!("scale: {line}"));
    ensure_within_memory(cluster)?;
    Ok(move || {
        if is_full() {
            time_bound!(percent < CORE_PERCENT_MAX, "{line}");
        }
    })
}

/// Sends the requests with the numbers below `count`, through all nodes.
fn load(cluster: &Cluster, count: usize, request: impl Fn(usize) -> RemotingCommand + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let (nodes, request) = (cluster.len(), &request);
        let producer = |node| {
            let client = cluster.client(node);
            scope.spawn(move || client?.call_all_ok((node..count).step_by(nodes).map(request)))
        };
        let producers: Vec<_> = (0..nodes).map(producer).collect();
        let mut outcomes = producers.into_iter().map(|producer| producer.join().expect("no panic"));
        outcomes.try_for_each(|outcome| outcome)
    })
}

/// The baseline of the other cases. It is mostly Raft heartbeats, whose cost depends on how fast the machine wakes a thread.
#[test]
fn an_empty_cluster_costs_little_cpu_time() -> Result<()> {
    let _alone = alone();
    report_idle(&start_limited(&[])?, "no data")
}

#[test]
fn compacted_keys_cost_no_cpu_time() -> Result<()> {
    let _alone = alone();
    let (cluster, keys) = (start_limited(&[])?, sized(3_000, 10_000_000));
    compaction::create(&cluster.http(0), TOPIC, QUEUES)?;
    load(&cluster, keys, |number| {
        compaction::write_request(TOPIC, &format!("key-{number}"), Some("value"))
    })?;
    wait::until("all keys are compacted", SETTLED_WITHIN, || {
        let pending = |node| {
            Ok(cluster
                .http(node)
                .metrics()?
                .sum("flotilla_compaction_pending_messages"))
        };
        let pending: Result<f64> = (0..cluster.len()).map(pending).sum();
        sleep(Duration::from_secs(1));
        Ok((pending? == 0.0).then_some(()))
    })?;
    report_idle(&cluster, &format!("{keys} compacted keys"))?;
    for key in [0, keys - 1].map(|number| format!("key-{number}")) {
        let response = cluster.http(0).get(&compaction::key_path(TOPIC, &key))?;
        compaction::check_value(&key, Some("value"), response)?;
    }
    Ok(())
}

#[test]
fn light_queues_cost_no_cpu_time() -> Result<()> {
    let _alone = alone();
    let (cluster, names) = (start_limited(&[])?, sized(3_000, 1_000_000));
    light_queues::create(&cluster.http(0), TOPIC, QUEUES)?;
    light_queues::bind(&cluster, "devices", TOPIC, &[])?;
    load(&cluster, names, |number| {
        light_queues::lite_request(TOPIC, &format!("device-{number}"), "state")
    })?;
    report_idle(&cluster, &format!("{names} light queues"))?;
    let delivered = light_queues::receive_until(&cluster.http(0), TOPIC, "devices", "device-7", "state")?;
    ensure!(delivered == ["state"], "{delivered:?}");
    Ok(())
}

#[test]
fn consumer_groups_cost_no_cpu_time() -> Result<()> {
    let _alone = alone();
    let (cluster, groups) = (start_limited(&[])?, sized(50, 5_000));
    let name = |number| format!("readers-{number}");
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    load(&cluster, groups, |number| {
        consumer_group_request(&name(number), json!({}))
    })?;
    for queue in 0..QUEUES {
        for body in ["consumed", "waiting"] {
            cluster.client(0)?.send(TOPIC, queue, body)?;
        }
        load(&cluster, groups, |number| {
            commit_request(&name(number), TOPIC, queue, 1)
        })?;
    }
    report_idle(&cluster, &format!("{groups} consumer groups"))?;
    let offset = cluster.client(0)?.consumer_offset(&name(groups - 1), TOPIC, 0)?;
    ensure!(offset == Some(1), "{offset:?}");
    Ok(())
}
