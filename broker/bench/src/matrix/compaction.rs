//! Rows K1 and K2: the cost of sends to a compacted topic, and how memory and lookups grow with its keys.

use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::BytesMut;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_api::{batch, properties};

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::stream::connect_remoting;
use crate::{Body, SendArgs, cpu, send};

const COMPACTED: &str = "compacted";
const QUEUES: u32 = 8;
const FEW_KEYS: u64 = 100_000;
const MANY_KEYS: u64 = 10 * FEW_KEYS;
const BATCH_MESSAGES: u64 = 500;
const LOOKUPS: u64 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Row K1: the nodes' CPU time per keyed send to a compacted topic, relative to a plain topic, in alternating runs. The
/// lag is longer than the row, so this is the cost of a send, without the later pass.
pub(super) fn sends(cluster: &LocalCluster, seconds: f64, runs: usize) -> anyhow::Result<Vec<MatrixRow>> {
    cluster.create_compacted(COMPACTED, QUEUES, "1d")?;
    let cpu_us = |topic: &str| -> anyhow::Result<f64> {
        let report = send(&SendArgs {
            keys: true,
            ..traffic::send_to(cluster, topic, QUEUES, seconds)
        })?;
        (report.cpu.servers_us_per_message).context("the nodes' CPU time is unknown")
    };
    let mut ratios = Vec::new();
    for _ in 0..runs.max(1) {
        let (plain, compacted) = (cpu_us("plain")?, cpu_us(COMPACTED)?);
        eprintln!("  {plain:.2} us per message to the plain topic, {compacted:.2} us to the compacted one");
        ratios.push(compacted / plain);
    }
    Ok(vec![MatrixRow::new("K1", "of plain", Goal::AtMost(1.1), ratios)])
}

/// Row K2: the median time of a key lookup with a million keys, relative to a tenth of them. K2m is the same for the
/// memory of the largest node. Both clusters store a million messages, so that their caches are equally full.
pub(super) fn growth(few: &LocalCluster, many: &LocalCluster, runs: usize) -> anyhow::Result<Vec<MatrixRow>> {
    let mut mib = Vec::new();
    for (cluster, keys) in [(few, FEW_KEYS), (many, MANY_KEYS)] {
        cluster.create_compacted(COMPACTED, 1, "1s")?;
        write(cluster, keys)?;
        cluster.wait_until_compacted()?;
        let used = cluster.pids().into_iter().filter_map(cpu::seconds_of);
        let (us, leader): (Vec<f64>, _) = (used.map(|s| s * 1e6 / MANY_KEYS as f64).collect(), cluster.leader()?);
        eprintln!(
            "  with {keys} keys, the nodes used {us:.1?} us of CPU time per message; the leader is node {leader}"
        );
        mib.push(cluster.largest_mib());
    }
    eprintln!("  the largest nodes have {mib:?} MiB");
    let mut ratios = Vec::new();
    for run in 0..runs.max(1) as u64 {
        let (few_ms, many_ms) = (lookup_ms(few, FEW_KEYS, run)?, lookup_ms(many, MANY_KEYS, run)?);
        eprintln!("  a lookup takes {few_ms:.3} ms among {FEW_KEYS} keys, {many_ms:.3} ms among {MANY_KEYS}");
        ratios.push(many_ms / few_ms);
    }
    Ok(vec![
        MatrixRow::new("K2", "of a tenth", Goal::AtMost(2.0), ratios),
        MatrixRow::new("K2m", "of a tenth", Goal::AtMost(1.1), vec![mib[1] / mib[0]]),
    ])
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

/// Sends [`MANY_KEYS`] messages of 128 bytes, with `keys` different keys in turn.
fn write(cluster: &LocalCluster, keys: u64) -> anyhow::Result<()> {
    let mut client = connect_remoting(cluster.remoting(cluster.leader()?).parse()?, TIMEOUT)?;
    for first in (0..MANY_KEYS).step_by(BATCH_MESSAGES as usize) {
        let (mut records, mut body) = (BytesMut::new(), [0; 128]);
        for number in first..first + BATCH_MESSAGES {
            let encoded = properties::encode([(properties::KEYS, key(number % keys))]);
            Body::Random.fill(&mut body);
            batch::append(&mut records, 0, &body, &encoded)?;
        }
        let mut command = RemotingCommand::request(request::SEND_BATCH_MESSAGE).with_body(records.freeze());
        SendMessageHeader {
            producer_group: "flotilla_bench",
            topic: COMPACTED,
            batch: Some(true),
            ..SendMessageHeader::default()
        }
        .encode(&mut command.fields, true);
        client.call_checked(command, TIMEOUT)?;
    }
    Ok(())
}

/// Returns the median time of lookups that are spread over all keys.
fn lookup_ms(cluster: &LocalCluster, keys: u64, run: u64) -> anyhow::Result<f64> {
    let (leader, mut times) = (cluster.leader()?, Vec::new());
    for number in run * LOOKUPS..(run + 1) * LOOKUPS {
        let (key, start) = (key(number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys), Instant::now());
        cluster.look_up(leader, COMPACTED, &key)?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times[times.len() / 2].as_secs_f64() * 1e3)
}
