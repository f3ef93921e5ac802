//! Millions of distant delayed messages cost neither memory nor restart time, and leave room for everything else.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::response::SUCCESS;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, properties};
use flotilla_e2e::client::{Client, expect, pull_request, send_back_request, send_request};
use flotilla_e2e::clock::now_ms;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::settings::sized;
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{filler, progress, wait};
use serde_json::json;

use super::idle::{await_merged, measure_idle};
use super::{report_all, resident_mib, restart_ms, start_limited};
use crate::alone;

const DISTANT: &str = "distant";
const SAMPLE: &str = "sample";
const QUEUES: u64 = 12;
/// Enough to fill the logs' tails in memory before the smaller size is measured. Otherwise those buffers count as growth.
const BODY_BYTES: usize = 100;
const DAY_MS: u64 = 86_400_000;
/// One message in this many is due during the run.
const SAMPLE_PERIOD: u64 = 1_000;
/// This node is killed and restarted. Producers use the others.
const KILLED: usize = 2;

fn delayed(topic: &str, queue: u64, number: u64, delay_ms: u64) -> RemotingCommand {
    let due_ms = now_ms() + delay_ms as i64;
    let due = properties::encode([(properties::TIMER_DELIVER_MS, due_ms.to_string())]);
    send_request(topic, queue as i64, filler::text(number, BODY_BYTES)).with_field("properties", due)
}

/// Sends the messages with these numbers. Distant ones are due within the week after next, in random order.
fn load(mut client: Client, numbers: impl Iterator<Item = u64>, sample_delay_ms: u64) -> Result<()> {
    let requests = numbers.flat_map(|number| {
        let delay_ms = 7 * DAY_MS + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % (7 * DAY_MS);
        let sample = number
            .is_multiple_of(SAMPLE_PERIOD)
            .then(|| delayed(SAMPLE, 0, number, sample_delay_ms));
        sample
            .into_iter()
            .chain([delayed(DISTANT, number / 2 % QUEUES, number, delay_ms)])
    });
    client.call_all_ok(requests)
}

fn on_disk(cluster: &Cluster, node: usize) -> Result<u64> {
    Ok(cluster.http(node).metrics()?.sum("flotilla_waiting_on_disk") as u64)
}

/// Returns the mean memory of the nodes that are not killed, while their number of stored messages is within `stored`.
/// One reading would mostly show how full the memtables happen to be, which take up to 64 MiB.
fn mean_mib(cluster: &Cluster, stored: Range<u64>) -> Result<f64> {
    let mut readings = Vec::new();
    wait::until("the messages are stored", Duration::from_secs(1_200), || {
        let count = on_disk(cluster, 0)?;
        if count >= stored.start {
            readings.extend([resident_mib(cluster, 0)?, resident_mib(cluster, 1)?]);
        }
        Ok((count >= stored.end).then_some(()))
    })?;
    Ok(readings.iter().sum::<f64>() / readings.len() as f64)
}

/// Sends through two nodes, and returns their memory during the `last` messages. The third node is killed a quarter
/// of the way, at both sizes: the others then lead its Raft group and keep more buffers, however many messages wait.
fn fill(cluster: &mut Cluster, numbers: Range<u64>, last: u64, sample_delay_ms: u64) -> Result<f64> {
    let clients = [cluster.client(0)?, cluster.client(1)?];
    let mib = std::thread::scope(|scope| {
        let halves = clients.into_iter().zip([0, 1]).map(|(client, skip)| {
            let numbers = numbers.clone().skip(skip).step_by(2);
            scope.spawn(move || load(client, numbers, sample_delay_ms))
        });
        let producers: Vec<_> = halves.collect();
        let quarter = numbers.start + (numbers.end - numbers.start) / 4;
        let is_time = || Ok((on_disk(cluster, 0)? >= quarter).then_some(()));
        wait::until("a quarter is stored", Duration::from_secs(600), is_time)?;
        cluster.kill(KILLED)?;
        cluster.launch(KILLED)?;
        let mib = mean_mib(cluster, numbers.end - last..numbers.end);
        producers
            .into_iter()
            .try_for_each(|producer| producer.join().expect("no panic"))?;
        mib
    })?;
    wait::until("every node has the messages", Duration::from_secs(600), || {
        let counts: Result<Vec<u64>> = (0..3).map(|node| on_disk(cluster, node)).collect();
        Ok(counts?.iter().all(|count| *count >= numbers.end).then_some(mib))
    })
}

/// Every sample arrives once and not early.
fn check_samples(cluster: &Cluster, messages: u64, sample_delay_ms: u64) -> Result<()> {
    let (mut client, mut seen) = (cluster.client(0)?, BTreeSet::new());
    let limit = Duration::from_millis(sample_delay_ms) + Duration::from_secs(60);
    wait::until("only the distant messages wait", limit, || {
        Ok((cluster.http(0).metrics()?.sum("flotilla_waiting_messages") as u64 == messages).then_some(()))
    })?;
    let (end, mut late_ms) = (client.max_offset(SAMPLE, 0)?, 0);
    ensure!(end as u64 == messages / SAMPLE_PERIOD, "{end} samples arrived");
    while (seen.len() as i64) < end {
        let pulled = client.call_idempotent(pull_request(SAMPLE, 0, seen.len() as i64, Duration::ZERO))?;
        expect(&pulled, &[SUCCESS])?;
        for sample in message::records(&pulled.body) {
            let sample = sample?;
            let due: i64 = properties::get(sample.properties, properties::TIMER_DELIVER_MS)
                .context("due")?
                .parse()?;
            ensure!(sample.store_timestamp >= due, "early: {sample:?}");
            ensure!(seen.insert(sample.body.to_vec()), "twice: {sample:?}");
            late_ms = late_ms.max(sample.store_timestamp - due);
        }
    }
    progress::line(format!("scale: {end} samples arrived once, at most {late_ms} ms late"));
    Ok(())
}

fn check_transaction_and_retry(cluster: &Cluster) -> Result<()> {
    cluster.http(0).create_topic("other", 1)?;
    cluster
        .http(0)
        .put_retrying("/v1/consumer-groups/readers", &json!({}))?;
    let mut client = cluster.client(0)?;
    let half = Half::sent(&client.call(half_request("other", 0, "half", "producers"))?)?;
    client.ask(half.end("producers", true, false))?;
    let mut first = |topic: &str| {
        wait::until(topic, Duration::from_secs(30), || {
            let pulled = client.call(pull_request(topic, 0, 0, Duration::ZERO))?;
            Ok((pulled.code == SUCCESS).then_some(pulled.body))
        })
    };
    let committed = first("other")?;
    let committed = message::records(&committed).next().context("no message")??;
    expect(
        &cluster.client(1)?.call(send_back_request("readers", &committed, 1))?,
        &[SUCCESS],
    )?;
    first("%RETRY%readers").map(drop)
}

#[test]
fn distant_delayed_messages_cost_neither_memory_nor_restart_time() -> Result<()> {
    let _alone = alone();
    let (few, memory_seconds) = sized((10_000, 1), (1_000_000, 120));
    // Longer than a message stays in memory, so that the samples go through the disk too.
    let sample_delay_ms = memory_seconds * 1_000 + 2_000;
    let mut cluster = start_limited(&[("FLOTILLA_POLICY_DELAY_MEMORY_SECONDS", memory_seconds.to_string())])?;
    cluster.http(0).create_topic(DISTANT, QUEUES as u32)?;
    cluster.http(0).create_topic(SAMPLE, 1)?;
    let mut figures = Vec::new();
    for numbers in [0..few, few..10 * few] {
        let loaded = fill(&mut cluster, numbers, few / 2, sample_delay_ms)?;
        // Otherwise the restart would share the processors with the compactions of all three nodes.
        await_merged(&cluster)?;
        let restart = restart_ms(&mut cluster, KILLED)?;
        figures.push([loaded, resident_mib(&cluster, KILLED)?, restart]);
    }
    check_samples(&cluster, 10 * few, sample_delay_ms)?;
    check_transaction_and_retry(&cluster)?;
    cluster.await_alike(Duration::from_secs(600))?;
    let check_idle_goal = measure_idle(&cluster, &format!("{} delayed messages", 10 * few))?;
    let what = [
        ("memory during the last sends", "MiB"),
        ("memory after a restart", "MiB"),
        ("restart", "ms"),
    ];
    let rows = what.into_iter().enumerate().map(|(index, (what, unit))| {
        let what = format!("{what}, with {few} and {} delayed messages", 10 * few);
        (what, unit, (figures[0][index], figures[1][index]))
    });
    report_all(rows, 1.2);
    check_idle_goal();
    Ok(())
}
