//! Detects corruption in the log and the state store, and repairs it from other replicas. Makes room for refills.

mod obsolete_copy;
pub mod recovery;
pub mod refill_room;
pub(crate) mod scrub;
pub mod state_pages;
pub mod state_repair;
