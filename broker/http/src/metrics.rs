//! Serves `/metrics`: the registered counters, and gauges that are sampled at scrape time.

mod backlog;
mod exposition;
mod families;
mod queue_lag;
mod rocketmq;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flotilla_api::http::Rate;
use flotilla_cluster_view::pulled_queues::QueueKey;
use flotilla_cluster_view::{Broker, lags, quorums, sites};
use flotilla_controller::balance;
use flotilla_controller::health::WarningKind;
use flotilla_controller::{coordinator_slots, features};
use flotilla_process::clock::ClockVerdict;
use flotilla_raft_store::group::GroupStatus;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;
use flotilla_tasks::cluster_health;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{IntGauge, IntGaugeVec, Opts, TextEncoder};

pub use self::backlog::BACKLOGS_MAX;
use self::backlog::Backlogs;
pub use self::exposition::Family;
pub use self::families::FAMILIES;
use self::queue_lag::QueueLags;
use super::leader_handlers::load;
use super::problem::Problem;
use super::storage;

/// Returns all metrics of this process in the Prometheus text format.
pub(super) async fn collect(broker: Arc<Broker>) -> Result<String, Problem> {
    let pull_offsets = flotilla_leader_requests::members::sharing::pull_offsets(&broker).await;
    let light = flotilla_leader_requests::leader::light::lag::of_led(&broker).await;
    // On a blocking thread, because it visits every queue of every consumer group.
    let rendered = flotilla_raft_store::blocking::spawn(move || render(&broker, &pull_offsets, &light)).await;
    rendered.map_err(|error| Problem::unavailable(format!("failed to collect metrics: {error}")))?
}

/// Renders all metrics in the Prometheus text format. `pull_offsets` tells how far consumers have pulled.
pub fn render(
    broker: &Broker,
    pull_offsets: &HashMap<QueueKey, i64>,
    light: &lags::LightLags,
) -> Result<String, Problem> {
    let metrics = &broker.metrics;
    metrics
        .connections
        .set(integer(broker.clients.connections.len() as u64));
    metrics.parked_pulls.set(integer(
        (broker.clients.parked.parked() + broker.clients.pop_waits.waiting()) as u64,
    ));
    let subscriptions = broker.clients.light_sessions.subscriptions();
    metrics.light_subscriptions.set(integer(subscriptions as u64));
    storage::sample_state(broker);
    let mut families = metrics.registry.gather();
    families.extend(cluster(broker));
    families.extend(raft(broker));
    families.extend(budgets(broker));
    // A node reports only the queues that it leads, so that the series can be summed over the cluster.
    let led = broker.replicas.leading();
    let metadata = broker.metadata.snapshot();
    let (mut queue_lags, mut backlogs) = (QueueLags::default(), Backlogs::new(broker, pull_offsets));
    for name in metadata.subscription_groups.keys() {
        let queues = lags::of_led(broker, &led, name, light);
        backlogs.add(name, &queues);
        queue_lags.add(name, queues);
    }
    backlogs.look_up_ages();
    backlogs.omitted += light.values().filter(|counted| counted.is_none()).count();
    // The encoder rejects a family that has no series yet.
    families.retain(|family| !family.get_metric().is_empty());
    let mut text = String::new();
    let encoded = TextEncoder::new().encode_utf8(&families, &mut text);
    encoded.map_err(|error| Problem::unavailable(format!("failed to encode metrics: {error}")))?;
    queue_lags.render(&mut text);
    if !broker.is_controller {
        rocketmq::render(broker, &metadata, &backlogs, &mut text);
    }
    Ok(text)
}

/// Reports the memory budgets that reject requests when they are used.
fn budgets(broker: &Broker) -> Vec<MetricFamily> {
    let waiting = broker.replicas.waiting_usage();
    let budgets = [
        ("long_polls", broker.clients.long_polls.usage()),
        ("waiting_messages", (waiting.messages, waiting.limit)),
        ("half_messages", (waiting.undecided, waiting.undecided_limit())),
    ];
    let family = |name: &str, help: &str, value: fn((usize, usize)) -> usize| {
        let gauges = IntGaugeVec::new(Opts::new(name, help), &["budget"]).ok()?;
        for (budget, usage) in budgets {
            gauges.with_label_values(&[budget]).set(integer(value(usage) as u64));
        }
        Some(gauges.collect())
    };
    let used = family(
        "flotilla_budget_used",
        "items that count against a memory budget",
        |usage| usage.0,
    );
    let limit = family("flotilla_budget_limit", "items that a memory budget allows", |usage| {
        usage.1
    });
    used.into_iter().chain(limit).flatten().collect()
}

fn integer(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// The name, help text and sampling function of a per-replica gauge.
type ReplicaGauge = (&'static str, &'static str, fn(&Replica, &GroupStatus) -> u64);

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

fn rate(replica: &Replica) -> Rate {
    load::to_api_rate(load::of_group(replica).unwrap_or_default())
}

/// Also reported for replicas that are not open, which have no other metrics.
const CLOSED: &str = "flotilla_raft_closed";

const REPLICA_GAUGES: &[ReplicaGauge] = &[
    (
        "flotilla_waiting_messages",
        "delayed and half messages that are not in a queue yet",
        |replica, _| replica.state.waiting_count().0 as u64,
    ),
    (
        "flotilla_waiting_on_disk",
        "delayed messages that wait on disk and take no memory",
        |replica, _| replica.state.with(|state| state.waiting.paged.messages()),
    ),
    (
        "flotilla_waiting_undecided",
        "half messages that their producer has not committed or rolled back",
        |replica, _| replica.state.waiting_count().1 as u64,
    ),
    (
        "flotilla_refill_bytes",
        "size of the snapshot that this replica is fetching; 0 without one",
        |replica, _| replica.group.refill_progress().1,
    ),
    (
        "flotilla_refill_remaining_bytes",
        "bytes of that snapshot that remain to be fetched",
        |replica, _| replica.group.refill_progress().0,
    ),
    (
        "flotilla_refill_lacking_bytes",
        "free disk space that this replica lacks to catch up; 0 if it does not wait for space",
        |replica, _| replica.refill_lacking_bytes.load(Ordering::Relaxed),
    ),
    (
        "flotilla_unique_keys",
        "keys that are retained to deduplicate sends",
        |replica, _| replica.state.unique_key_usage().0 as u64,
    ),
    ("flotilla_raft_term", "current term of the Raft group", |_, status| {
        status.term
    }),
    (
        "flotilla_raft_is_leader",
        "1 while this replica is the leader",
        |_, status| u64::from(status.is_leader),
    ),
    (
        "flotilla_raft_has_leader",
        "1 while this replica knows a leader",
        |_, status| u64::from(status.leader.is_some()),
    ),
    (
        "flotilla_raft_is_level",
        "1 while this replica is caught up with the others, apart from the most recent entries",
        |replica, _| u64::from(replica.is_caught_up()),
    ),
    (CLOSED, "1 if this replica has stopped itself", |_, status| {
        u64::from(status.closed.is_some())
    }),
    (
        "flotilla_raft_last_index",
        "last log index in the local log",
        |_, status| index(status.last),
    ),
    (
        "flotilla_raft_flushed_index",
        "last log index fsynced locally",
        |_, status| index(status.flushed),
    ),
    (
        "flotilla_raft_committed_index",
        "last log index known to be committed",
        |_, status| index(status.committed),
    ),
    ("flotilla_raft_applied_index", "last log index applied", |_, status| {
        index(status.applied)
    }),
    (
        "flotilla_commitlog_bytes",
        "size of the log files on disk",
        |_, status| status.log_bytes,
    ),
    (
        "flotilla_commitlog_zeroed_bytes",
        "zeros written ahead of the end of the log since the replica was opened",
        |replica, _| replica.group.log_zeroed_bytes(),
    ),
    (
        "flotilla_archive_bytes",
        "bytes of messages archived from reclaimed log files",
        |replica, _| replica.state.archive_bytes(),
    ),
    (
        "flotilla_tiered_bytes",
        "bytes of the Raft group's messages that are stored only in the bucket",
        |replica, _| replica.state.with(|state| state.topics.tiered_bytes()),
    ),
    (
        "flotilla_tiered_topics_incomplete",
        "topics for which the leader has found an object missing from the bucket, or archived there",
        |replica, _| replica.bucket_findings.lock().incomplete.as_ref().map_or(0, Vec::len) as u64,
    ),
    (
        "flotilla_tiered_orphaned_objects",
        "objects that no queue refers to since a recovery, and that stay for their topic's retention time",
        |replica, _| replica.bucket_findings.lock().orphans.len() as u64,
    ),
    (
        "flotilla_tiering_lag_seconds",
        "time since the oldest message that the leader has yet to upload passed its topic's local retention",
        |replica, _| {
            let due_since_ms = replica.tiering_backlog.lock().due_since_ms;
            due_since_ms.map_or(0, |since| {
                (replica.clock.now_ms() - since).max(0).unsigned_abs() / 1_000
            })
        },
    ),
    (
        "flotilla_compaction_pending_messages",
        "messages of compacted topics that compaction has not passed yet, including those younger than the lag",
        |replica, _| {
            let segments = replica.state.compacted_segments();
            segments.iter().map(|segment| segment.pending.unsigned_abs()).sum()
        },
    ),
    (
        "flotilla_commitlog_damaged_records",
        "corrupt log records detected since the replica was opened",
        |replica, _| replica.group.damage().0,
    ),
    (
        "flotilla_commitlog_mended_records",
        "corrupt log records repaired from another replica",
        |replica, _| replica.group.damage().1,
    ),
    (
        "flotilla_commitlog_min_offset",
        "first retained log offset",
        |_, status| status.log_offsets.0,
    ),
    (
        "flotilla_commitlog_max_offset",
        "one past the last log offset",
        |_, status| status.log_offsets.1,
    ),
    (
        "flotilla_group_topics",
        "topics with queues in the Raft group",
        |replica, _| {
            let names = replica.state.topic_names();
            names.iter().filter(|name| *name != coordinator_slots::TOPIC).count() as u64
        },
    ),
    (
        "flotilla_group_messages_in_per_second",
        "incoming message rate of the Raft group, averaged over the last minutes; 0 on followers",
        |replica, _| rate(replica).messages,
    ),
    (
        "flotilla_group_bytes_in_per_second",
        "incoming rate of stored bytes of the Raft group, averaged over the last minutes; 0 on followers",
        |replica, _| rate(replica).bytes,
    ),
];

fn raft(broker: &Broker) -> Vec<MetricFamily> {
    let replicas: Vec<_> = broker
        .replicas
        .all()
        .into_iter()
        .map(|replica| (replica.group.status(), replica))
        .collect();
    let closed = broker.replicas.closed();
    let families = REPLICA_GAUGES.iter().filter_map(|(name, help, sample)| {
        let gauges = IntGaugeVec::new(Opts::new(*name, *help), &["group"]).ok()?;
        for (status, replica) in &replicas {
            gauges
                .with_label_values(&[replica.name.as_str()])
                .set(integer(sample(replica, status)));
        }
        if *name == CLOSED {
            for number in closed.keys() {
                gauges.with_label_values(&[broker.directory.group_name(*number)]).set(1);
            }
        }
        Some(gauges.collect())
    });
    families.flatten().collect()
}

fn cluster(broker: &Broker) -> Vec<MetricFamily> {
    let (topics, groups, nodes) = broker
        .metadata
        .read(|metadata| (metadata.user_topic_count(), metadata.groups.len(), metadata.nodes.len()));
    let level = broker.metadata.read(|metadata| metadata.cluster.feature_level);
    let leading = broker.directory.groups().into_iter();
    let leading = leading.filter(|(number, _)| broker.leaderships.of(*number).leader.is_some());
    let live = broker.metadata.read(|metadata| {
        let nodes = metadata.nodes.keys();
        nodes.filter(|node| broker.peers.is_live(node)).count()
    });
    let metadata = broker.metadata.snapshot();
    let sites = sites::of(broker, &metadata);
    let badly_spread = metadata.groups.values().filter_map(|group| sites.shared_site(group));
    let warnings = cluster_health::warnings(broker);
    let warned = |kind: WarningKind| warnings.iter().filter(|warning| warning.kind == kind).count() as u64;
    let mut samples = vec![
        ("flotilla_topics", "number of topics", topics as u64),
        ("flotilla_groups", "number of Raft groups", groups as u64),
        (
            "flotilla_groups_with_leader",
            "Raft groups that have a leader, as seen by this process",
            leading.count() as u64,
        ),
        (
            "flotilla_raft_groups_badly_spread",
            "Raft groups with two replicas on one machine, or in one zone while another zone has none",
            badly_spread.count() as u64,
        ),
        (
            "flotilla_raft_groups_quorum_lost",
            "Raft groups with too few reachable replicas with data to elect a leader, as seen by this process",
            quorums::all_lost(broker).len() as u64,
        ),
        (
            "flotilla_raft_groups_under_replicated",
            "Raft groups with fewer voting replicas than the policy, as seen by this process",
            warned(WarningKind::TooFewReplicas),
        ),
        (
            "flotilla_nodes_over_disk_limit",
            "reachable nodes whose disk is over its limit",
            warned(WarningKind::DiskOverLimit),
        ),
        (
            "flotilla_operations_stalled",
            "copies, moves, drains and recoveries that have not advanced for a minute, or that lack disk space or a node",
            warned(WarningKind::NoProgress),
        ),
        (
            "flotilla_replica_imbalance",
            "the most replicas on a node minus the fewest, in the zone where that is largest",
            balance::imbalance(&metadata) as u64,
        ),
        ("flotilla_nodes", "number of nodes", nodes as u64),
        (
            "flotilla_nodes_living",
            "nodes that are reachable from this process",
            live as u64,
        ),
        (
            "flotilla_metadata_epoch",
            "epoch of this process's copy of the metadata",
            broker.metadata.epoch(),
        ),
        (
            "flotilla_raft_groups_recovering",
            "Raft groups that serve no clients because their recovery or restore is not done",
            metadata.recovering_groups().count() as u64,
        ),
        ("flotilla_feature_level", "feature level of the cluster", level.into()),
        (
            "flotilla_feature_level_newest",
            "highest feature level that this process supports",
            features::NEWEST.into(),
        ),
        (
            "flotilla_replicas_stopped",
            "local replicas that stay closed because a newer release wrote to them or their state violates an invariant",
            broker.replicas.stopped().len() as u64,
        ),
        (
            "flotilla_restore_unfinished",
            "1 while retention is suspended because a restore was not finished",
            u64::from(broker.directory.suspends_retention()),
        ),
        (
            "flotilla_disk_full",
            "1 while messages are rejected because the disk is full",
            u64::from(broker.condition.is_disk_full()),
        ),
        (
            "flotilla_clock_wrong",
            "1 while the clock of this machine is far from those of most nodes, or has just jumped",
            u64::from(matches!(broker.clock.verdict(), ClockVerdict::Wrong(_))),
        ),
        (
            "flotilla_clock_tells_age",
            "0 while expired messages are retained because the clock cannot be verified",
            u64::from(broker.clock.allows_expiry()),
        ),
    ];
    if let Ok(disk) = rustix::fs::statvfs(&broker.settings.data) {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        samples.extend([
            (
                "flotilla_disk_size_bytes",
                "size of the data disk",
                bytes(disk.f_blocks),
            ),
            (
                "flotilla_disk_free_bytes",
                "free bytes on the data disk",
                bytes(disk.f_bavail),
            ),
        ]);
    }
    let gauges = samples.into_iter().filter_map(|(name, help, value)| {
        let gauge = IntGauge::new(name, help).ok()?;
        gauge.set(integer(value));
        Some(gauge.collect())
    });
    gauges.flatten().collect()
}
