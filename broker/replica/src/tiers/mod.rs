//! Encodes, names and caches the objects that hold tiered messages. `docs/internals/tiering.md` describes the design.

pub mod cache;
pub mod name;
pub mod object;

/// The messages that a leader has found due and has yet to upload. Only the next object of each topic is counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pub bytes: u64,
    /// When the oldest of them became due, in milliseconds since the Unix epoch.
    pub due_since_ms: Option<i64>,
}
