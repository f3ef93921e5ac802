//! Defines the `[policy]` table of a node's settings.

use serde::{Deserialize, Serialize};

use super::delay_levels::DelayLevels;

/// What a leader does when its disk is nearly full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnDiskPressure {
    /// Rejects new messages until space is free.
    #[default]
    Refuse,
    /// Deletes the oldest messages before they expire, and accepts new ones while 64 MiB are free.
    Delete,
}

/// Automatic behaviour and limits.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// How long messages are retained.
    pub retention_hours: u64,
    /// Maximum bytes of log and archive per Raft group; 0: no limit.
    pub retention_bytes: u64,
    /// Disk usage in percent, including other programs' data, above which `on_disk_pressure` applies.
    pub disk_used_percent_max: u64,
    /// What a leader does when disk usage exceeds that limit.
    pub on_disk_pressure: OnDiskPressure,
    /// Maximum size of a message body. A value above 4 MiB is lowered to 4 MiB, with a warning.
    pub message_bytes_max: usize,
    /// The longest delay that a producer may request, over any protocol. The default is ten years.
    pub delay_seconds_max: u64,
    /// Delayed messages are in memory for this long before they are due. Until then they wait on disk.
    pub delay_memory_seconds: u64,
    /// The delays of the levels from 1 on, as in RocketMQ's `messageDelayLevel`. Remoting consumers retry from level 3 up.
    pub delay_levels: DelayLevels,
    /// How often producers are asked about an undecided transaction, up to 255. Then it waits for an operator.
    pub transaction_checks_max: u8,
    /// The interval between these checks.
    pub transaction_check_seconds: u64,
    /// Unacknowledged messages that a gRPC or POP consumer group has in memory per queue, up to 8,192. Beyond that, those
    /// that have waited longest, such as retries, move to disk.
    pub pop_memory_messages: usize,
    /// Maximum number of client connections.
    pub connections_max: usize,
    /// Maximum number of long-polling pulls and pops. The node lowers it to what a quarter of its memory holds.
    pub parked_pulls_max: usize,
    /// The rate at which a new or rebuilt replica is copied, in bytes per second.
    pub refill_bytes_per_second: u64,
    /// Treat a client that names no zone as being in the zone of the node that it asks for a route. Set it if the
    /// cluster's address leads clients to a node in their own zone.
    pub clients_in_zone: bool,
    /// Whether a node whose processors are busy may delay concurrent sends by up to 4 ms, so that they share log entries.
    pub pacing: bool,
    /// How long a stopping node keeps serving after it is removed from routes. Clients refresh their routes every 30 s.
    pub leave_seconds: u64,
    /// How many nodes withdraw from routes ahead of their turn in a rolling restart from the highest number down; 0: none.
    pub leave_ahead: usize,
    /// How long a node delays its shutdown while a Raft group needs it for a quorum; 0: it stops immediately.
    pub stop_wait_seconds: u64,
    /// Raft heartbeat interval.
    pub heartbeat_ms: u64,
    /// Minimum election timeout.
    pub election_min_ms: u64,
    /// Maximum election timeout.
    pub election_max_ms: u64,
}

impl Policy {
    /// The highest `delay_seconds_max`: fifty years.
    pub const DELAY_SECONDS_LIMIT: u64 = 18_263 * 24 * 3_600;
    /// The highest `pop_memory_messages`. Pops use the rest of a queue's limit while messages move to disk.
    pub const POP_MEMORY_MESSAGES_LIMIT: usize = 8_192;

    /// Returns the longest delay in milliseconds.
    pub fn delay_ms_max(&self) -> i64 {
        self.delay_seconds_max.min(Self::DELAY_SECONDS_LIMIT) as i64 * 1_000
    }

    /// Returns for how many milliseconds a delayed message is in memory.
    pub fn delay_memory_ms(&self) -> i64 {
        self.delay_memory_seconds.min(Self::DELAY_SECONDS_LIMIT) as i64 * 1_000
    }

    /// Returns the interval between the checks of a transaction in milliseconds.
    pub fn transaction_check_ms(&self) -> i64 {
        self.transaction_check_seconds.min(Self::DELAY_SECONDS_LIMIT) as i64 * 1_000
    }

    /// Returns the retention time in milliseconds.
    pub fn retention_ms(&self) -> u64 {
        self.retention_hours.saturating_mul(3_600_000)
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            retention_hours: 72,
            retention_bytes: 0,
            disk_used_percent_max: 95,
            on_disk_pressure: OnDiskPressure::Refuse,
            message_bytes_max: 4 << 20,
            delay_seconds_max: 3_653 * 24 * 3_600,
            delay_memory_seconds: 120,
            delay_levels: DelayLevels::default(),
            transaction_checks_max: 15,
            transaction_check_seconds: 30,
            pop_memory_messages: Self::POP_MEMORY_MESSAGES_LIMIT,
            connections_max: 16_384,
            parked_pulls_max: 100_000,
            refill_bytes_per_second: 200 << 20,
            clients_in_zone: false,
            pacing: true,
            leave_seconds: 35,
            leave_ahead: 0,
            stop_wait_seconds: 0,
            heartbeat_ms: 60,
            election_min_ms: 250,
            election_max_ms: 450,
        }
    }
}
