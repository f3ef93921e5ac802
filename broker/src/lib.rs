//! The processes of a Flotilla cluster: nodes, controllers and the command line.
//!
//! The crate has six layers. A layer imports only the layers before it, and no modules import each other in a cycle
//! (`layers_test.rs`). The replicated state machine and its RocksDB store are the crates [`flotilla_state`] and
//! [`flotilla_store`].
//!
//! | layer | modules, in import order |
//! |---|---|
//! | `base` | `process` (clock, memory, metrics, data directory), `config`, `storage` (the bucket), `backup` (its objects), `tls`, `peer` (RPC between processes), `error` |
//! | `cluster` | `replica`, `clients` (connections, long polls), `access` (authentication, permissions), `context` (metadata, leaders) |
//! | `service` | `leader` (served by a Raft group's leader), `forward`, `members` (clients of other nodes), `handlers` (served by any node) |
//! | `tasks` | background tasks: `backup`, `queue_moves`, `recovery`, `waiting`, `retention`, `repair`, `leadership`, `pacing` |
//! | `frontend` | `remoting`, `grpc`, `http` (admin API, metrics, console) |
//! | `app` | `node`, `controller`, `standalone`, `cli` |

mod app;
mod base;
mod cluster;
mod deprecated;
#[cfg(test)]
mod formats_page_test;
mod frontend;
#[cfg(test)]
mod layers_test;
#[cfg(test)]
mod manual_test;
mod service;
mod tasks;
#[cfg(test)]
mod vocabulary_test;

pub use app::cli::Cli;
pub use app::controller::{ControllerListeners, ControllerProcess, Options};
pub use app::node::{Listeners, Node};
pub use base::config;
pub use base::process::clock::wall_ms;
pub use base::process::open_files;
pub use base::storage;
pub use cluster::context::topic_changes::{lacking, settings_of};
pub use flotilla_state as state;
pub use flotilla_store::machine::{Events, Machine, MachineSettings};
