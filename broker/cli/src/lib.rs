//! The commands of `flotilla` that are clients of a cluster or of its bucket.

mod admin;
mod admin_client;
mod backups;
mod columns;
mod connect;
mod consume;
mod consumer_groups;
mod controllers;
mod dead_letters;
mod declared;
mod health;
mod keys;
mod light_queues;
mod links;
mod moves;
mod nodes;
mod outcome;
mod produce;
mod recover;
mod response;
mod restore;
mod scale;
pub mod stdout;
mod storage;
mod table;
#[cfg(test)]
mod test_server;
mod topics;
mod upgrade;
mod users;
mod waiting;

pub use admin::AdminArgs;
pub use backups::BackupsArgs;
pub use consume::ConsumeArgs;
/// For the fuzz target.
#[doc(hidden)]
pub use declared::file::read as read_apply_file;
pub use produce::ProduceArgs;

/// Runs a client command on a single-threaded runtime.
fn run_client<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}
