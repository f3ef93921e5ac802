//! The `flotilla` binary: its commands, the controller process and the standalone cluster.
//!
//! The node and its layers are the crates in the neighbouring directories; `ARCHITECTURE.md` lists them. They are
//! internal. Programs that embed Flotilla use the names that this crate exports.

mod cli;
mod controller;
#[cfg(test)]
mod formats_page_test;
#[cfg(test)]
mod manual_test;
#[cfg(test)]
mod module_cycles_test;
mod standalone;
#[cfg(test)]
mod typed_requests_test;
#[cfg(test)]
mod vocabulary_test;

pub use cli::Cli;
pub use controller::{ControllerListeners, ControllerProcess, Options};
pub use flotilla_bucket::storage;
pub use flotilla_cluster_view::topic_changes::{lacking, settings_of};
pub use flotilla_config as config;
pub use flotilla_node::{Listeners, Node};
pub use flotilla_process::clock::wall_ms;
pub use flotilla_process::open_files;
pub use flotilla_state as state;
pub use flotilla_store::machine::{Events, Machine, MachineSettings};
