//! Row Q2: many consumer groups commit their offsets.

use std::time::{Duration, Instant};

use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{QueryConsumerOffsetHeader, UpdateConsumerOffsetHeader};

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::cpu::CpuTimes;
use crate::local::wait::poll;
use crate::stream::{RemotingClient, connect_remoting};
use crate::target::BenchTarget;

const TOPIC: &str = "progress";
const GROUPS: u32 = 10_000;
/// The default of the official clients.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Number of commit bursts per second.
const BURSTS_PER_SECOND: u32 = 100;
const QUEUE: i32 = 0;
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the last committed offset may take to become visible.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between offset queries.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Measures the total CPU usage of the nodes while 10,000 consumer groups each send a one-way offset commit every five
/// seconds, as official clients do.
pub(super) fn commits(cluster: &LocalCluster, seconds: f64) -> anyhow::Result<Vec<MatrixRow>> {
    traffic::fill(cluster, TOPIC, 128, 8)?;
    let target = BenchTarget::discover(&cluster.target(TOPIC, 0))?;
    let mut callers = Vec::new();
    for address in &target.addresses {
        callers.push(connect_remoting(*address, TIMEOUT)?);
    }
    // Every group commits before the measurement starts, because the first commit creates the group.
    let mut sent = 0_u32;
    let mut commit = |count: u32, callers: &mut [RemotingClient]| -> anyhow::Result<()> {
        for _ in 0..count {
            let (group, round) = (sent % GROUPS, sent / GROUPS + 1);
            let index = sent as usize % callers.len();
            callers[index].send(commit_request(group, i64::from(round)))?;
            sent += 1;
        }
        Ok(())
    };
    let per_burst = GROUPS / (COMMIT_INTERVAL.as_secs() as u32 * BURSTS_PER_SECOND);
    let mut run = |seconds: f64| -> anyhow::Result<()> {
        let start = Instant::now();
        let mut bursts = 0_u32;
        while start.elapsed().as_secs_f64() < seconds {
            commit(per_burst, &mut callers)?;
            bursts += 1;
            let due = start + Duration::from_secs(1) / BURSTS_PER_SECOND * bursts;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(())
    };
    run(2.0 * COMMIT_INTERVAL.as_secs_f64())?;
    let pids = cluster.pids();
    let (before, start) = (CpuTimes::read(&pids), Instant::now());
    run(seconds.max(COMMIT_INTERVAL.as_secs_f64()))?;
    let used = CpuTimes::read(&pids).since(&before).servers_total() / start.elapsed().as_secs_f64();
    let (last, round) = ((sent - 1) % GROUPS, i64::from((sent - 1) / GROUPS + 1));
    await_offset(&target, last, round)?;
    Ok(vec![MatrixRow::new(
        "Q2",
        "% of a core",
        Goal::AtMost(10.0),
        vec![used * 100.0],
    )])
}

pub(super) fn group_name(group: u32) -> String {
    format!("flotilla_bench_group_{group}")
}

fn commit_request(group: u32, offset: i64) -> RemotingCommand {
    let mut command = RemotingCommand::request(request::UPDATE_CONSUMER_OFFSET);
    let header = UpdateConsumerOffsetHeader {
        consumer_group: &group_name(group),
        topic: TOPIC,
        queue: QUEUE,
        commit_offset: offset,
    };
    header.encode(&mut command.fields);
    command.mark_one_way()
}

/// Waits until the last committed offset is visible, since one-way commits have no response.
fn await_offset(target: &BenchTarget, group: u32, offset: i64) -> anyhow::Result<()> {
    let mut caller = connect_remoting(target.addresses[0], TIMEOUT)?;
    let query = || {
        let mut command = RemotingCommand::request(request::QUERY_CONSUMER_OFFSET);
        let header = QueryConsumerOffsetHeader {
            consumer_group: &group_name(group),
            topic: TOPIC,
            queue: QUEUE,
            set_zero_if_not_found: None,
        };
        header.encode(&mut command.fields);
        let response = caller.call(command, TIMEOUT)?;
        Ok(response.fields.i64("offset"))
    };
    let seen = poll(VISIBLE_TIMEOUT, POLL_INTERVAL, query, |seen| *seen == Some(offset))?;
    anyhow::ensure!(
        seen == Some(offset),
        "committed offset {offset}, but the broker returns {seen:?}"
    );
    Ok(())
}
