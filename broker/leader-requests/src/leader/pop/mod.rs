//! Serves POP at the leader of a Raft group. In-flight messages are replicated with the queue (`broker/state/src/pop.rs`). The
//! leader selects messages ([`choose`]), commits the selection and only then responds.

pub mod ack;
mod candidates;
pub mod change;
mod choose;
mod dead_letter;
pub(crate) mod deliver;
pub mod light;
pub mod notification;
mod paging;
pub(crate) mod peek;
pub mod queue_growth;
mod read;
mod selection;
mod snapshot;
mod start;

pub use dead_letter::{dead_letter_now, store_dead_letter};
