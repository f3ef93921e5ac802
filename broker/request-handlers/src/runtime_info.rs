//! Handles GET_BROKER_RUNTIME_INFO. Reports every field that RocketMQ does, because some tools fail if one is missing.
//!
//! The values describe this node only, whichever broker name was used. There are no thread pool queues and no buffered
//! pages: those fields are 0, and the queue capacities show the in-flight request limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::remoting::bodies::KvTable;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_config::Settings;
use flotilla_connected_clients::REQUESTS_IN_FLIGHT_MAX;
use flotilla_connected_clients::runtime_stats::{RuntimeSnapshot, Totals};
use flotilla_errors::Failure;
use flotilla_process::clock::wall_ms;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;

/// Names of the send latency buckets.
const SEND_LATENCY_BUCKETS: [&str; 13] = [
    "[<=0ms]",
    "[0~10ms]",
    "[10~50ms]",
    "[50~100ms]",
    "[100~200ms]",
    "[200~500ms]",
    "[500ms~1s]",
    "[1~2s]",
    "[2~3s]",
    "[3~4s]",
    "[4~5s]",
    "[5~10s]",
    "[10s~]",
];
/// RocketMQ's thread pools.
const THREAD_POOLS: [&str; 5] = ["send", "pull", "litePull", "query", "ack"];

/// Returns this node's counters since startup.
pub fn totals(broker: &Broker) -> Totals {
    Totals {
        stored: broker.metrics.messages_in.get(),
        delivered: broker.metrics.messages_out.get(),
        found: broker.metrics.pull_seconds.get_sample_count(),
        missed: broker.clients.runtime_stats.missed_pulls(),
    }
}

pub fn report(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let totals = totals(broker);
    let mut table = Table::default();
    put_traffic(
        &broker.clients.runtime_stats.snapshot(totals, Instant::now()),
        totals,
        &mut table,
    );
    let bytes = broker.metrics.message_bytes_in.get();
    table.put("putMessageSizeTotal", bytes);
    table.put("putMessageAverageSize", bytes as f64 / totals.stored.max(1) as f64);
    let replicas = broker.replicas.all();
    table.put("earliestMessageTimeStamp", first_store_time(&replicas).unwrap_or(-1));
    put_logs(&replicas, &mut table);
    put_disk(&broker.settings, &mut table);
    for pool in THREAD_POOLS {
        table.put(&format!("{pool}ThreadPoolQueueSize"), 0);
        table.put(&format!("{pool}ThreadPoolQueueHeadWaitTimeMills"), 0);
        table.put(&format!("{pool}ThreadPoolQueueCapacity"), REQUESTS_IN_FLIGHT_MAX);
    }
    table.put("EndTransactionQueueSize", 0);
    table.put("EndTransactionThreadPoolQueueCapacity", REQUESTS_IN_FLIGHT_MAX);
    let waiting = broker
        .replicas
        .leading()
        .iter()
        .map(|replica| replica.state.waiting_count().0)
        .sum::<usize>();
    table.put("timerCongestNum", waiting);
    for name in ["timerEnqueueTps", "timerDequeueTps"] {
        table.put(name, "0.0");
    }
    let nothing = [
        "timerReadBehind",
        "timerOffsetBehind",
        "pageCacheLockTimeMills",
        "dispatchMaxBuffer",
    ];
    for name in nothing.into_iter().chain(["startAcceptSendRequestTimeStamp"]) {
        table.put(name, 0);
    }
    // RocketMQ reports the same value when it has no transient store pool.
    table.put("remainTransientStoreBufferNumbs", i32::MAX);
    table.put("brokerVersionDesc", "V5_3_3");
    table.put("brokerVersion", 479);
    table.put("brokerActive", true);
    let body = KvTable { table: table.0 };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// The reported fields, by name.
#[derive(Default)]
struct Table(BTreeMap<String, String>);

impl Table {
    fn put(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.to_owned(), value.to_string());
    }
}

fn put_traffic(traffic: &RuntimeSnapshot, totals: Totals, table: &mut Table) {
    let rates = |rate: fn(&[f64; 4]) -> f64| {
        traffic
            .rates
            .each_ref()
            .map(|rates| format!("{:.2}", rate(rates)))
            .join(" ")
    };
    let handed_out = rates(|rates| rates[1]);
    // The name was misspelt before 5.0.
    table.put("getTransferedTps", &handed_out);
    table.put("getTransferredTps", handed_out);
    table.put("putTps", rates(|rates| rates[0]));
    table.put("getFoundTps", rates(|rates| rates[2]));
    table.put("getMissTps", rates(|rates| rates[3]));
    table.put("getTotalTps", rates(|rates| rates[2] + rates[3]));

    table.put("msgPutTotalYesterdayMorning", traffic.yesterday_morning.stored);
    table.put("msgPutTotalTodayMorning", traffic.this_morning.stored);
    table.put("msgPutTotalTodayNow", totals.stored);
    table.put("msgGetTotalYesterdayMorning", traffic.yesterday_morning.delivered);
    table.put("msgGetTotalTodayMorning", traffic.this_morning.delivered);
    table.put("msgGetTotalTodayNow", totals.delivered);

    let classes = SEND_LATENCY_BUCKETS.iter().zip(traffic.send_buckets);
    let classes: Vec<String> = classes.map(|(name, count)| format!("{name}:{count}")).collect();
    table.put("putMessageDistributeTime", classes.join(" "));
    table.put("putLatency99", format!("{:.2}", traffic.send_ms[0]));
    table.put("putLatency999", format!("{:.2}", traffic.send_ms[1]));
    table.put("putMessageEntireTimeMax", traffic.longest_send_ms);
    table.put("getMessageEntireTimeMax", traffic.longest_read_ms);
    table.put("putMessageTimesTotal", totals.stored);
    table.put("putMessageFailedTimes", traffic.failed_sends);

    let since = i64::try_from(traffic.uptime.as_millis()).unwrap_or_default();
    table.put("bootTimestamp", wall_ms() - since);
    table.put("runtime", format_uptime(traffic.uptime));
}

fn format_uptime(time: Duration) -> String {
    let seconds = time.as_secs();
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    format!(
        "[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]",
        seconds % 60
    )
}

fn put_logs(replicas: &[Arc<Replica>], table: &mut Table) {
    let (mut start, mut end, mut unflushed, mut unapplied) = (0, 0, 0, 0);
    for replica in replicas {
        let status = replica.group.status();
        let (from, to) = status.log_offsets;
        start += from;
        end += to;
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let last = index(status.last);
        // An estimate from the average entry size.
        let entries = last.saturating_sub(replica.state.freed()).max(1);
        let bytes_of = |count: u64| (to - from) / entries * count;
        unflushed += bytes_of(last.saturating_sub(index(status.flushed)));
        unapplied += bytes_of(index(status.committed).saturating_sub(index(status.applied)));
    }
    table.put("commitLogMinOffset", start);
    table.put("commitLogMaxOffset", end);
    table.put("dispatchBehindBytes", unapplied);
    table.put("remainHowManyDataToFlush", format_bytes(unflushed));
    table.put("remainHowManyDataToCommit", format_bytes(0));
}

fn put_disk(settings: &Settings, table: &mut Table) {
    let directory = &settings.data;
    let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0);
    let (total, free) = space.map_or((0, 0), |space| {
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        (bytes(space.f_blocks), bytes(space.f_bavail))
    });
    let used = match total {
        0 => -1.0,
        total => 1.0 - free as f64 / total as f64,
    };
    for name in ["commitLogDiskRatio", "consumeQueueDiskRatio"] {
        table.put(name, format!("{used:.4}"));
    }
    table.put(
        &format!("commitLogDiskRatio_{}", directory.display()),
        format!("{used:.4}"),
    );
    let capacity = format!("Total : {}, Free : {}.", format_bytes(total), format_bytes(free));
    table.put("commitLogDirCapacity", capacity);
}

/// Formats a byte count as RocketMQ does; tools parse it.
fn format_bytes(bytes: u64) -> String {
    if bytes < 1_024 {
        return format!("{bytes} B");
    }
    let power = (bytes.ilog2() / 10).min(6);
    let unit = ["K", "M", "G", "T", "P", "E"][power as usize - 1];
    format!("{:.1} {unit}iB", bytes as f64 / 1_024_f64.powi(power as i32))
}

/// Returns the store time of the oldest message on this node.
fn first_store_time(replicas: &[Arc<Replica>]) -> Option<i64> {
    let of_replica = |replica: &Arc<Replica>| {
        replica.state.with(|state| {
            let queues = state.topics.iter().flat_map(|topic| topic.queues());
            let kept = queues.filter(|(_, queue)| queue.min_offset < queue.max_offset);
            kept.map(|(_, queue)| queue.min_store_time).min()
        })
    };
    replicas.iter().filter_map(of_replica).min()
}

#[cfg(test)]
mod tests {
    use flotilla_connected_clients::runtime_stats::RuntimeStats;

    use super::*;

    #[test]
    fn bytes_are_formatted_for_admin_tools() {
        let texts = [0, 1_023, 1_024, 1_536, 5 << 30, u64::MAX].map(format_bytes);
        assert_eq!(texts, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 GiB", "16.0 EiB"]);
    }

    #[test]
    fn uptime_and_send_latency_are_formatted_for_admin_tools() {
        let text = format_uptime(Duration::from_secs(2 * 86_400 + 3 * 3_600 + 4 * 60 + 5));
        assert_eq!(text, "[ 2 days, 3 hours, 4 minutes, 5 seconds ]");
        let now = Instant::now();
        let pace = RuntimeStats::new(now, 0);
        pace.record_sends(Duration::from_millis(20), true, 1);
        let mut table = Table::default();
        put_traffic(&pace.snapshot(Totals::default(), now), Totals::default(), &mut table);
        assert!(table.0["putMessageDistributeTime"].starts_with("[<=0ms]:0 [0~10ms]:0 [10~50ms]:1 "));
        assert_eq!(table.0["putTps"], "0.00 0.00 0.00");
    }
}
