//! The commands of `flotilla` that are clients of a cluster or of its bucket.

mod acls;
mod admin;
mod admin_client;
mod backups;
mod cluster;
mod columns;
mod connect;
mod consume;
mod consumer_groups;
mod controllers;
mod dead_letters;
mod declared;
mod doctor;
mod health;
mod keys;
mod light_queues;
mod links;
mod messages;
mod moves;
mod nodes;
mod nouns;
mod outcome;
mod produce;
mod queues;
mod raft_groups;
mod recover;
mod resource;
mod response;
mod restore;
mod scale;
mod session;
pub mod stdout;
mod storage;
mod table;
#[cfg(test)]
mod test_server;
mod topics;
mod upgrade;
mod users;

pub use admin::AdminArgs;
pub use backups::{BackupScanArgs, BackupVerb};
pub use consume::ConsumeArgs;
pub use controllers::ControllerVerb;
/// For the fuzz target.
#[doc(hidden)]
pub use declared::file::read as read_apply_file;
pub use doctor::DoctorArgs;
pub use nodes::NodeVerb;
pub use nouns::Noun;
pub use produce::ProduceArgs;
pub use session::{CONNECTION_HEADING, Connected, example};

/// Runs a client command on a single-threaded runtime.
fn run_client<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}
