//! Holds the node-local state of connected clients: connections, long polls, memory budgets, rate limits and
//! statistics.

pub mod ack_bundles;
pub mod connection_table;
pub mod deferred_offsets;
pub mod delivery_credit;
pub mod filters;
pub mod incoming;
pub mod known_topics;
pub mod lanes;
pub mod light;
pub mod long_poll;
pub mod long_poll_budget;
pub mod notified_resets;
pub mod pending_commits;
pub mod pending_redirects;
pub mod pending_responses;
pub(crate) mod pop_target;
pub mod pop_turns;
pub mod pop_waits;
pub mod rate_window;
mod recent_resets;
pub(crate) mod refused_settings;
pub mod reset_turns;
pub mod response_budget;
pub mod resubscriptions;
pub(crate) mod round_robin;
pub mod runtime_stats;
pub mod send_limits;
pub mod send_throttle;
pub mod send_window;
pub mod totals;
pub mod traffic;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Instant;

use flotilla_config::Settings;
use flotilla_process::clock::wall_ms;
use flotilla_process::{memory, open_files};

/// Maximum requests in flight per connection. Long polls are counted separately.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 1_024;

#[derive(Debug)]
pub struct Clients {
    pub connections: Arc<connection_table::ConnectionTable>,
    /// Pulls waiting for a message.
    pub parked: Arc<long_poll::ParkedPulls>,
    /// Pops waiting for a message.
    pub pop_waits: Arc<pop_waits::PopWaits>,
    /// Acknowledgements that wait for the others of their pop.
    pub ack_bundles: ack_bundles::AckBundles,
    /// The subscribers to light queues at this node's leaders.
    pub light_sessions: Arc<light::LightSessions>,
    /// The light queues that this node's clients subscribe to.
    pub light_sets: light::ClientSets,
    /// One-way offset commits that are not stored yet.
    pub pending_commits: Arc<pending_commits::PendingCommits>,
    /// The consumer offsets of pulls that are not stored yet.
    pub deferred_offsets: deferred_offsets::DeferredOffsets,
    /// The consumers that are behind, for which bulk sends may be throttled.
    pub lagging_readers: send_throttle::LaggingReaders,
    /// Serializes pops from one queue.
    pub pop_turns: pop_turns::PopTurns,
    /// The Raft group that pops try first.
    pub pop_target: pop_target::PopTarget,
    pub filters: filters::CompiledFilters,
    /// Offset resets that this node has reported to consumers.
    pub notified_resets: notified_resets::NotifiedResets,
    pub recent_resets: recent_resets::RecentResets,
    pub reset_turns: reset_turns::ResetTurns,
    /// Why the settings of gRPC clients were refused.
    pub refused_settings: refused_settings::RefusedSettings,
    /// Selects queues for messages that name none.
    pub round_robin: round_robin::RoundRobin,
    /// Enforces the send rate limits of topics.
    pub send_limiter: send_limits::SendLimiter,
    /// Enforces the delivery limits of consumer groups.
    pub delivery_limiter: delivery_credit::DeliveryLimiter,
    /// Memory budget for long requests.
    pub request_budget: incoming::RequestBudget,
    /// Memory budget for responses that are being built or sent.
    pub response_budget: Arc<response_budget::ResponseBudget>,
    /// Recent message traffic by topic and consumer group.
    pub traffic: Arc<traffic::TrafficStats>,
    pub long_polls: Arc<long_poll_budget::LongPollBudget>,
    /// Request rates and latencies.
    pub runtime_stats: runtime_stats::RuntimeStats,
}

impl Clients {
    pub fn new(settings: &Settings) -> Self {
        let policy = &settings.policy;
        let connections_max = open_files::connections_max(policy.connections_max);
        let long_polls_max = memory::budgets().long_polls / long_poll_budget::LONG_POLL_BYTES;
        let long_polls = long_poll_budget::LongPollBudget::new(policy.parked_pulls_max.min(long_polls_max));
        Self {
            connections: Arc::new(connection_table::ConnectionTable::new(connections_max)),
            parked: Arc::new(long_poll::ParkedPulls::new(long_polls.clone())),
            pop_waits: Arc::new(pop_waits::PopWaits::new(long_polls.clone())),
            long_polls,
            ack_bundles: ack_bundles::AckBundles::default(),
            light_sessions: Arc::default(),
            light_sets: light::ClientSets::default(),
            pending_commits: Arc::default(),
            deferred_offsets: deferred_offsets::DeferredOffsets::default(),
            lagging_readers: send_throttle::LaggingReaders::default(),
            pop_turns: pop_turns::PopTurns::default(),
            pop_target: pop_target::PopTarget::default(),
            filters: filters::CompiledFilters::default(),
            notified_resets: notified_resets::NotifiedResets::default(),
            recent_resets: recent_resets::RecentResets::default(),
            reset_turns: reset_turns::ResetTurns::default(),
            refused_settings: refused_settings::RefusedSettings::default(),
            round_robin: round_robin::RoundRobin::default(),
            send_limiter: send_limits::SendLimiter::default(),
            delivery_limiter: delivery_credit::DeliveryLimiter::default(),
            request_budget: incoming::RequestBudget::new(memory::budgets().requests),
            response_budget: Arc::new(response_budget::ResponseBudget::new(memory::budgets().responses)),
            traffic: Arc::new(traffic::TrafficStats::new(Instant::now())),
            runtime_stats: runtime_stats::RuntimeStats::new(Instant::now(), wall_ms()),
        }
    }

    /// Returns whether any pull or pop is waiting for a message.
    pub fn has_waiting_consumers(&self) -> bool {
        self.parked.parked() + self.pop_waits.waiting() > 0
    }
}

/// Returns a key for tables that must not hold their clients' names.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// A dual-stack listener reports an IPv4 client as `::ffff:a.b.c.d`; this returns its IPv4 address.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Converts an address to the four-byte form that messages store. Of a true IPv6 peer, only the port is kept.
pub fn ipv4(address: SocketAddr) -> SocketAddrV4 {
    match address {
        SocketAddr::V4(address) => address,
        SocketAddr::V6(address) => {
            let ip = match address.ip().to_ipv4_mapped() {
                Some(ip) => ip,
                None if address.ip().is_loopback() => Ipv4Addr::LOCALHOST,
                None => Ipv4Addr::UNSPECIFIED,
            };
            SocketAddrV4::new(ip, address.port())
        }
    }
}
