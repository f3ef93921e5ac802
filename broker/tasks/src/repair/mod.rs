//! Detects corruption in the log and the state store, and repairs it from other replicas.

pub mod recovery;
pub(crate) mod scrub;
pub mod state_pages;
pub mod state_repair;
