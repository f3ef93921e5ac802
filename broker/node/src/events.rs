//! Notifies the rest of the node after a log entry has been applied and is visible.
//!
//! These callbacks run on the apply path, so they only wake tasks or record values, and never block.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flotilla_api::message::peek_properties;
use flotilla_api::{names, properties};
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::connection_table::ConnectionTable;
use flotilla_connected_clients::light::LightSessions;
use flotilla_connected_clients::long_poll::ParkedPulls;
use flotilla_connected_clients::pop_waits::PopWaits;
use flotilla_connected_clients::traffic::TrafficStats;
use flotilla_controller::features::Feature;
use flotilla_leader_requests::members::membership;
use flotilla_process::fail_point;
use flotilla_raft_store::frames::Frames;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::entry_reader;
use flotilla_replica::load_meter::LoadMeter;
use flotilla_state::effects::{IndexBatch, IndexedName};
use flotilla_store::machine::Events;
use prometheus::Histogram;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::{error, info};

/// Connects the state machine to long polls, client connections, load metering and logging.
#[derive(Debug)]
pub struct NodeEvents {
    /// The Raft group's number and name.
    pub(super) group: (u16, String),
    pub(super) broker: Weak<Broker>,
    pub(super) parked: Arc<ParkedPulls>,
    pub(super) pop_waits: Arc<PopWaits>,
    pub(super) light_sessions: Arc<LightSessions>,
    pub(super) connections: Arc<ConnectionTable>,
    pub(super) load: Arc<LoadMeter>,
    pub(super) waiting: Arc<watch::Sender<()>>,
    pub(super) counters: Arc<TrafficStats>,
    /// The last two terms in which this replica was the leader, newest first. It counts the entries of those terms.
    pub(super) led_terms: [AtomicU64; 2],
    pub(super) apply_seconds: Histogram,
    /// Runtime for calls to other nodes, whose connections must not stay on the Raft thread.
    pub(super) runtime: Handle,
}

impl NodeEvents {
    fn count_messages(&self, batches: &[IndexBatch], frames: &Frames, now: Instant) {
        let mut messages = Vec::with_capacity(frames.len());
        for batch in batches {
            messages.clear();
            let dead_letters_of = batch.topic.strip_prefix(names::DLQ_PREFIX);
            let frames = batch
                .messages
                .iter()
                .filter_map(|(slot, _)| frames.slice(usize::from(*slot)));
            for message in frames.filter_map(entry_reader::message) {
                let stored = peek_properties(message).unwrap_or_default();
                messages.push((crate::message_type::of(stored), message.len()));
                if let Some(consumer_group) = dead_letters_of {
                    let origin = properties::get(stored, properties::DLQ_ORIGIN_TOPIC).unwrap_or(&batch.topic);
                    self.counters.record_dead_letter(consumer_group, origin, now);
                }
            }
            self.counters.record_incoming(&batch.topic, &messages, now);
        }
    }
}

impl Events for NodeEvents {
    fn allows(&self, feature: Feature) -> bool {
        self.broker
            .upgrade()
            .is_some_and(|broker| broker.directory.allows(feature))
    }

    /// Hides the replica from requests until the replica manager closes it.
    fn contradiction(&self, found: &io::Error) {
        error!(group = self.group.1, %found, "invariant violation; replica stops serving requests");
        if let Some(broker) = self.broker.upgrade() {
            broker.metrics.invariant_violations.inc();
            broker.replicas.remove(self.group.0);
        }
    }

    fn index_searched(&self) {
        if let Some(broker) = self.broker.upgrade() {
            broker.metrics.apply_index_searches.inc();
        }
    }

    fn keys_evicted_early(&self, keys: u64) {
        if let Some(broker) = self.broker.upgrade() {
            broker.metrics.unique_keys_evicted_early.inc_by(keys);
        }
    }

    fn applied(&self, took: Duration) {
        self.apply_seconds.observe(took.as_secs_f64());
    }

    fn appended(&self, topic: &str, queue: u32, max_offset: i64) {
        self.parked.appended(topic, queue, max_offset);
        self.pop_waits.notify(topic);
    }

    fn stored(&self, log_id: LogId, batches: &[IndexBatch], frames: &Frames) {
        let now = Instant::now();
        self.load.record_batches(batches, now);
        // Not the current leader: during a change of leaders, two nodes or none may consider themselves that.
        if self
            .led_terms
            .iter()
            .any(|term| term.load(Ordering::Relaxed) == log_id.term)
        {
            self.count_messages(batches, frames, now);
        }
    }

    fn moved(&self, topic: &str, queue: u32) {
        self.load.reset_queue(topic, queue, Instant::now());
        self.parked.moved(topic, queue);
        self.pop_waits.notify(topic);
        self.light_sessions.recheck(self.group.0, topic, None);
    }

    fn light_queues_changed(&self, stored: &[IndexedName], consumers: &[(String, String)]) {
        if self.light_sessions.is_in_use() && !fail_point::is_set(fail_point::LIGHT_WAKE_UPS_LOST) {
            self.light_sessions.notify(self.group.0, stored, consumers);
        }
    }

    fn pop_ready(&self, topic: &str) {
        self.pop_waits.notify(topic);
    }

    fn waiting_changed(&self) {
        self.waiting.send_replace(());
    }

    fn offset_reset(&self, topic: &str, queue: u32) {
        self.parked.moved(topic, queue);
    }

    fn membership_changed(&self, consumer_group: &str) {
        let Some(broker) = self.broker.upgrade() else { return };
        let settings = broker.directory.subscription_group(consumer_group);
        if settings.is_some_and(|settings| !settings.notify_membership_changes) {
            return;
        }
        membership::notify_consumers(&self.connections, consumer_group);
        // Only the leader notifies the nodes that have no replica.
        if broker.leaderships.led(self.group.0).is_some() {
            let _there = self.runtime.enter();
            membership::notify_other_nodes(&broker, self.group.0, consumer_group.to_owned());
        }
    }

    fn digest(&self, nonce: u64, log_id: LogId, value: u64) {
        info!(group = self.group.1, nonce, %log_id, value = format!("{value:016x}"), "digest point");
    }

    fn leadership(&self, term: u64, leader: bool) {
        self.waiting.send_replace(());
        if leader {
            let previous = self.led_terms[0].swap(term, Ordering::Relaxed);
            self.led_terms[1].store(previous, Ordering::Relaxed);
            self.load.begin(Instant::now());
            info!(group = self.group.1, term, "became leader");
        } else {
            self.load.end();
            self.light_sessions.end_group(self.group.0);
            info!(group = self.group.1, term, "lost leadership");
        }
    }
}
