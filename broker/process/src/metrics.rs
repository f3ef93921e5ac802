//! Defines the Prometheus metrics of a node.
//!
//! Each node has its own registry, so that several nodes in one process keep separate metrics. Counters and histograms
//! are updated where the events occur. Values owned by other components (Raft status, consumer lag) are read when
//! `/metrics` is scraped; see `broker/http/src/metrics.rs`. Label cardinality is bounded: request codes, purposes and
//! outcomes are closed sets, and consumer lag has its own limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_controller::protocol::EndingCertificate;
use parking_lot::Mutex;
use prometheus::{
    Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

use super::log_queue;
use super::task_health::TaskHealth;

/// The metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    /// The registry that holds all metrics.
    pub registry: Registry,
    /// Messages stored for producers connected to this node.
    pub messages_in: IntCounter,
    /// Sent messages that were deduplicated by their unique key. Included in `messages_in`.
    pub repeated_keys: IntCounter,
    /// Body bytes of `messages_in`.
    pub message_bytes_in: IntCounter,
    /// Messages delivered to consumers by this node.
    pub messages_out: IntCounter,
    /// Stored bytes of `messages_out`.
    pub message_bytes_out: IntCounter,
    /// Remoting requests by code.
    pub requests: IntCounterVec,
    /// Remoting responses by code.
    pub responses: IntCounterVec,
    /// gRPC calls by method.
    pub grpc_requests: IntCounterVec,
    /// gRPC responses by code.
    pub grpc_responses: IntCounterVec,
    /// Requests that this node forwarded to a leader.
    pub forwarded: IntCounter,
    /// Requests that other nodes forwarded to this node.
    pub forwarded_in: IntCounter,
    /// Bundles of acknowledgements, by whether they were complete or timed out.
    pub ack_bundles: IntCounterVec,
    /// Open client connections.
    pub connections: IntGauge,
    /// Connections rejected at the connection limit.
    pub connections_refused: IntCounter,
    /// Plaintext connections on ports where TLS is optional, by port.
    pub plain_connections: IntCounterVec,
    /// Long polls waiting for a message.
    pub parked_pulls: IntGauge,
    /// The minimum interval between full entries of sends, while consumers are starved.
    pub send_throttle_seconds: Gauge,
    /// Subscribed light queues at this node's leaders.
    pub light_subscriptions: IntGauge,
    /// Time from decoding a send to its response.
    pub send_seconds: Histogram,
    /// Time from decoding a pull that found messages to its response.
    pub pull_seconds: Histogram,
    /// Time that pulls and pops waited for a delivery limit.
    pub delivery_wait_seconds: Histogram,
    /// Time to fsync a log file.
    pub flush_seconds: Histogram,
    /// Bytes of old log entries that were read within the read budget.
    pub uncached_read_bytes: IntCounter,
    /// Time that such reads waited for the budget.
    pub uncached_read_wait_seconds: Histogram,
    /// Time to apply an entry.
    pub apply_seconds: Histogram,
    /// Always 0. Kept for the dashboards of release 0.3.0.
    pub pacing_turn_seconds: Gauge,
    /// Time from forwarding a request to its response.
    pub forward_seconds: Histogram,
    /// Forwarded requests that were retried because the leader was unknown or failed.
    pub forward_retries: IntCounter,
    /// Time from a waiting message's due time until it is stored in its queue.
    pub waiting_late_seconds: Histogram,
    /// Messages that arrived at a link's source after their queue was promoted, by link.
    pub link_late_messages: IntCounterVec,
    /// Consumer groups that are active here and have members at a link's source, by link.
    pub link_groups_on_both_sides: IntGaugeVec,
    /// Bytes sent to other nodes, by purpose of the connection.
    pub transfer_bytes: IntCounterVec,
    /// Queue moves, by outcome.
    pub queue_moves: IntCounterVec,
    /// Duration of queue moves.
    pub queue_move_seconds: Histogram,
    /// Time during which a moving queue accepted no writes.
    pub writer_pause_seconds: Histogram,
    /// Failed steps in the compaction of queues.
    pub compaction_errors: IntCounter,
    /// Searches of the queue index while an entry was applied.
    pub apply_index_searches: IntCounter,
    /// Deduplication keys that were evicted before their queue's window was full.
    pub unique_keys_evicted_early: IntCounter,
    /// Bytes of logs and state stores read by the scrub.
    pub scrubbed_bytes: IntCounter,
    /// Corrupt logs rebuilt before their replica was opened.
    pub logs_rebuilt: IntCounter,
    /// Corrupt state stores replaced by a repaired copy.
    pub states_repaired: IntCounter,
    /// Corrupt replicas that were re-created.
    pub replicas_renewed: IntCounter,
    /// Invariant violations in the state of a replica.
    pub invariant_violations: IntCounter,
    /// Peer connections rejected during the handshake, by reason.
    pub peers_refused: IntCounterVec,
    /// Audit records missing from the audit log or its topic.
    pub audit_lost: IntCounter,
    /// Attempts at requests to the bucket, by operation and result.
    pub storage_requests: IntCounterVec,
    /// The state of the bucket, as the leading controller last recorded it.
    pub storage_state: IntGaugeVec,
    /// Bytes of log that this node has yet to upload.
    pub storage_pending_bytes: IntGauge,
    /// Age of the newest restore point.
    pub backup_age_seconds: Gauge,
    /// Time for which the cut of a restore point held back a Raft group's proposals.
    pub backup_pause_seconds: Histogram,
    /// By link.
    pub link_up: IntGaugeVec,
    pub link_lag_seconds: IntGaugeVec,
    pub link_diverged: IntGaugeVec,
    pub link_skipped_messages: IntCounterVec,
    /// The rounds and failures of background tasks.
    pub tasks: Arc<TaskHealth>,
    certificate_expiry: IntGaugeVec,
    ending_certificates: Mutex<BTreeMap<&'static str, EndingCertificate>>,
}

impl Metrics {
    /// Creates a registry and registers all metrics.
    pub fn new() -> Self {
        let registry = Registry::new();
        register(&registry, Ok(log_queue::DROPPED.clone()));
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help));
        let float_gauge = |name: &str, help: &str| register(&registry, Gauge::new(name, help));
        let counters_by = |name: &str, help: &str, labels: &[&str]| {
            register(&registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let counters = |name: &str, help: &str, label: &str| counters_by(name, help, &[label]);
        let gauges = |name: &str, help: &str, label: &str| {
            register(&registry, IntGaugeVec::new(Opts::new(name, help), &[label]))
        };
        let seconds = |name: &str, help: &str| {
            let buckets = exponential_buckets(0.000_031_25, 2.0, 19).expect("positive start and factor");
            register(
                &registry,
                Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)),
            )
        };
        let metrics = Self {
            messages_in: counter(
                "flotilla_messages_in_total",
                "messages stored for producers connected to this node",
            ),
            repeated_keys: counter(
                "flotilla_repeated_keys_total",
                "sent messages that were deduplicated by their unique key",
            ),
            message_bytes_in: counter(
                "flotilla_message_bytes_in_total",
                "body bytes of messages stored for producers connected to this node",
            ),
            messages_out: counter("flotilla_messages_out_total", "messages delivered to consumers"),
            message_bytes_out: counter(
                "flotilla_message_bytes_out_total",
                "stored bytes of messages delivered to consumers",
            ),
            requests: counters("flotilla_requests_total", "remoting requests received", "code"),
            responses: counters("flotilla_responses_total", "remoting responses sent", "code"),
            grpc_requests: counters("flotilla_grpc_requests_total", "gRPC calls received", "method"),
            grpc_responses: counters("flotilla_grpc_responses_total", "gRPC responses sent", "code"),
            forwarded: counter(
                "flotilla_forwarded_total",
                "requests forwarded to a leader on another node",
            ),
            forwarded_in: counter("flotilla_forwarded_in_total", "requests forwarded to this node"),
            ack_bundles: counters(
                "flotilla_ack_bundles_total",
                "bundles of acknowledgements of one pop, which were complete or timed out waiting for the rest",
                "outcome",
            ),
            connections: gauge("flotilla_connections", "open client connections"),
            connections_refused: counter(
                "flotilla_connections_refused_total",
                "client connections rejected at the connection limit",
            ),
            plain_connections: counters(
                "flotilla_plain_connections_total",
                "plaintext connections accepted on ports where TLS is optional",
                "port",
            ),
            send_throttle_seconds: float_gauge(
                "flotilla_send_throttle_seconds",
                "minimum interval between full log entries of sends, set while they starve consumers; 0 means no limit",
            ),
            parked_pulls: gauge(
                "flotilla_parked_pulls",
                "long polls (pulls and pops) waiting for a message",
            ),
            light_subscriptions: gauge(
                "flotilla_light_subscriptions",
                "subscriptions of clients to light queues in the Raft groups that this node leads",
            ),
            send_seconds: seconds("flotilla_send_seconds", "time from decoding a send to its response"),
            pull_seconds: seconds("flotilla_pull_seconds", "time from decoding a pull to its response"),
            delivery_wait_seconds: seconds(
                "flotilla_delivery_wait_seconds",
                "time that a pull or pop waited for the delivery limit of its consumer group",
            ),
            flush_seconds: seconds("flotilla_flush_seconds", "time to fsync a log file"),
            uncached_read_bytes: counter(
                "flotilla_uncached_read_bytes_total",
                "bytes of old log entries that were read under the limit of log.uncached_read_bytes",
            ),
            uncached_read_wait_seconds: seconds(
                "flotilla_uncached_read_wait_seconds",
                "time that a read of old log entries waited because of log.uncached_read_bytes",
            ),
            apply_seconds: seconds("flotilla_apply_seconds", "time to apply a log entry"),
            pacing_turn_seconds: float_gauge(
                "flotilla_pacing_turn_seconds",
                "deprecated and always 0, because leaders no longer propose at fixed intervals",
            ),
            forward_seconds: seconds(
                "flotilla_forward_seconds",
                "time from forwarding a request to its response",
            ),
            forward_retries: counter(
                "flotilla_forward_retries_total",
                "forwarded requests retried because the leader was unknown or failed",
            ),
            waiting_late_seconds: seconds(
                "flotilla_waiting_late_seconds",
                "time from a waiting message's due time until it is stored in its queue",
            ),
            queue_moves: counters(
                "flotilla_queue_moves_total",
                "completed and aborted queue moves out of Raft groups led by this node",
                "outcome",
            ),
            queue_move_seconds: seconds(
                "flotilla_queue_move_seconds",
                "time from the start of a queue move to its end",
            ),
            writer_pause_seconds: seconds(
                "flotilla_queue_move_writer_pause_seconds",
                "time from sealing a queue's segment to opening the next one",
            ),
            link_late_messages: counters(
                "flotilla_link_late_messages_total",
                "messages copied from a link's source after their queue was promoted",
                "link",
            ),
            link_groups_on_both_sides: gauges(
                "flotilla_link_groups_on_both_sides",
                "consumer groups that are active here and have members at a link's source",
                "link",
            ),
            transfer_bytes: counters(
                "flotilla_group_transfer_bytes_total",
                "bytes sent to other nodes",
                "purpose",
            ),
            compaction_errors: counter(
                "flotilla_compaction_errors_total",
                "failed steps in the compaction of queues led by this node",
            ),
            apply_index_searches: counter(
                "flotilla_apply_index_searches_total",
                "searches of the queue index while an entry was applied; each may stop its Raft group for a disk read",
            ),
            unique_keys_evicted_early: counter(
                "flotilla_unique_keys_evicted_early_total",
                "deduplication keys that were evicted for lack of memory before their queue's window was full",
            ),
            scrubbed_bytes: counter(
                "flotilla_scrubbed_bytes_total",
                "bytes read by the scrub to detect corruption",
            ),
            logs_rebuilt: counter(
                "flotilla_logs_rebuilt_total",
                "corrupt logs rebuilt with records from other replicas",
            ),
            states_repaired: counter(
                "flotilla_states_repaired_total",
                "corrupt state stores repaired with records from other replicas",
            ),
            replicas_renewed: counter(
                "flotilla_replicas_renewed_total",
                "replicas re-created after file corruption or an invariant violation, or to make room for their refill",
            ),
            invariant_violations: counter(
                "flotilla_state_contradictions_total",
                "times a replica on this node stopped because of an invariant violation",
            ),
            peers_refused: counters(
                "flotilla_peers_refused_total",
                "peer connections rejected during the handshake",
                "reason",
            ),
            audit_lost: counter(
                "flotilla_audit_lost_total",
                "audit records missing from the audit log or its topic because they could not be written in time",
            ),
            storage_state: gauges(
                "flotilla_storage_state",
                "1 for the state of the bucket that the leading controller last recorded: ok, unreachable or conflict",
                "state",
            ),
            storage_pending_bytes: gauge(
                "flotilla_storage_pending_bytes",
                "bytes of log that are not backed up yet, and of the next objects of tiered topics, in the Raft groups that this node leads",
            ),
            storage_requests: counters_by(
                "flotilla_storage_requests_total",
                "requests to the bucket, including retries; the result is ok, missing, unreachable, denied or rejected",
                &["operation", "result"],
            ),
            backup_age_seconds: float_gauge(
                "flotilla_backup_age_seconds",
                "age of the newest restore point, or the time without one since backup was enabled; 0 if it is disabled",
            ),
            backup_pause_seconds: seconds(
                "flotilla_backup_pause_seconds",
                "time for which a restore point held back the sends of a Raft group led by this node",
            ),
            tasks: TaskHealth::new(
                counters_by(
                    "flotilla_task_rounds_total",
                    "rounds of a background task; the result is ok or failed",
                    &["task", "result"],
                ),
                gauges(
                    "flotilla_task_failing",
                    "instances of a background task, at most one per replica, that have been failing for 30 s",
                    "task",
                ),
            ),
            link_up: gauges(
                "flotilla_link_up",
                "0 if this node fails to read from the source of a link or to store what it read, otherwise 1",
                "link",
            ),
            link_lag_seconds: gauges(
                "flotilla_link_lag_seconds",
                "longest time for which a mirrored queue that this node leads is behind its source",
                "link",
            ),
            link_diverged: gauges(
                "flotilla_link_diverged",
                "mirrored queues led by this node whose source no longer has what was copied",
                "link",
            ),
            link_skipped_messages: counters(
                "flotilla_link_skipped_messages_total",
                "messages that the source of a link removed before they were copied",
                "link",
            ),
            certificate_expiry: gauges(
                "flotilla_certificate_end_timestamp_seconds",
                "earliest expiry in the client-facing or the peer certificate chain, or expiry of the CA that issued the latter, in seconds since the Unix epoch",
                "of",
            ),
            ending_certificates: Mutex::default(),
            registry,
        };
        // Export the series from the start, so that zero is distinguishable from absent.
        metrics.segment_bytes();
        metrics
    }
}

/// See [`Metrics::member_gauges`].
#[derive(Debug)]
pub struct MemberGauges {
    pub voters: IntGauge,
    pub changing: IntGauge,
    pub is_policy_pending: IntGauge,
}

impl Metrics {
    /// Registers the gauge that shows whether the controllers have a leader. Only a controller calls this, once.
    pub fn controller_gauge(&self) -> IntGauge {
        let gauge = IntGauge::new(
            "flotilla_controller_knows_leader",
            "1 if this controller knows the current controller leader",
        );
        register(&self.registry, gauge)
    }

    /// Registers the gauges that compare a controller with the others. Only a controller calls this, once.
    pub fn member_gauges(&self) -> MemberGauges {
        let gauge = |name: &str, help: &str| register(&self.registry, IntGauge::new(name, help));
        MemberGauges {
            voters: gauge(
                "flotilla_controller_voters",
                "controllers that vote, as seen by this controller",
            ),
            changing: gauge(
                "flotilla_controllers_changing",
                "controllers that are being removed, are not voters yet or do not know all the others, as seen by this controller",
            ),
            is_policy_pending: gauge(
                "flotilla_controller_replica_policy_pending",
                "1 while this controller is configured with more replicas than the leading controller applies",
            ),
        }
    }

    /// Registers the gauge that shows whether nodes object to the controllers' metadata. Only a controller calls this, once.
    pub fn blocked_gauge(&self) -> IntGauge {
        let gauge = IntGauge::new(
            "flotilla_controller_blocked",
            "1 while this controller changes nothing, because its metadata went backwards or is not that of the nodes",
        );
        register(&self.registry, gauge)
    }

    /// Registers the gauge that shows whether a node gets metadata from a controller. Only a node calls this, once.
    pub fn following_gauge(&self) -> IntGauge {
        let gauge = IntGauge::new(
            "flotilla_controllers_reachable",
            "0 while no controller serves the metadata to this node",
        );
        register(&self.registry, gauge)
    }

    /// Records when a certificate expires, in seconds since the Unix epoch. `usage` is `clients`, `peers` or
    /// `authority`.
    pub fn set_certificate_expiry(&self, usage: &str, end: i64) {
        self.certificate_expiry.with_label_values(&[usage]).set(end);
    }

    /// Records whether the certificate of a usage is near or past its end. Returns true if that is a change.
    pub fn set_ending_certificate(&self, usage: &'static str, ending: Option<&EndingCertificate>) -> bool {
        let mut known = self.ending_certificates.lock();
        let previous = match ending {
            Some(ending) => known.insert(usage, ending.clone()),
            None => known.remove(usage),
        };
        previous.as_ref() != ending
    }

    /// Returns the certificates that have expired or soon will.
    pub fn ending_certificates(&self) -> Vec<EndingCertificate> {
        self.ending_certificates.lock().values().cloned().collect()
    }

    /// Returns the counter of message bytes that queue moves sent to other Raft groups.
    pub fn segment_bytes(&self) -> IntCounter {
        self.transfer_bytes.with_label_values(&["segment"])
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

fn register<C: prometheus::core::Collector + Clone + 'static>(registry: &Registry, made: prometheus::Result<C>) -> C {
    let collector = made.expect("metric names are valid");
    registry
        .register(Box::new(collector.clone()))
        .expect("metric names are unique");
    collector
}

/// Records `times` observations of the same duration.
pub fn observe_times(histogram: &Histogram, took: Duration, times: usize) {
    let seconds = took.as_secs_f64();
    if times == 1 {
        return histogram.observe(seconds);
    }
    // The local histogram is merged into the shared one on drop.
    let own = histogram.local();
    (0..times).for_each(|_| own.observe(seconds));
}
