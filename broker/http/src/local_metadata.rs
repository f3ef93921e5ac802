//! Provides helpers for reading and awaiting this process's copy of the metadata.

use std::sync::Arc;

use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::state::Command;
use flotilla_transport::peer::controllers::ControllerError;

use super::problem::Problem;
use super::response::ReadResult;

/// Runs a read that reflects every acknowledged change, or marks its result as stale.
pub async fn read_fresh<T>(
    broker: &Arc<Broker>,
    read: impl Future<Output = Result<ReadResult<T>, Problem>>,
) -> Result<ReadResult<T>, Problem> {
    // The local copy is authoritative only once it has reached the controllers' epoch.
    let confirmed = topic_changes::catch_up(broker).await;
    let ReadResult { value, stale } = read.await?;
    let stale = stale || !confirmed;
    Ok(ReadResult { value, stale })
}

/// Returns the epoch of the local metadata.
pub fn epoch(broker: &Broker) -> u64 {
    broker.metadata.epoch()
}

/// Returns the number of the Raft group called `name`.
pub fn group_number(broker: &Broker, name: &str) -> Result<u16, Problem> {
    let number = broker.metadata.read(|metadata| metadata.group_number(name));
    number.ok_or_else(|| Problem::missing("Raft group", name))
}

/// Proposes a command to the controllers and waits until the local metadata has it. Returns the epoch of the change.
pub async fn change_metadata(broker: &Broker, command: Command) -> Result<u64, ControllerError> {
    let epoch = broker.controllers.propose(command).await?.epoch();
    wait_for_epoch(broker, epoch).await?;
    Ok(epoch)
}

/// Waits until the local metadata reaches `epoch`.
pub async fn wait_for_epoch(broker: &Broker, epoch: u64) -> Result<(), ControllerError> {
    match topic_changes::wait_for_epoch(broker, epoch).await {
        true => Ok(()),
        false => Err(ControllerError::Unknown(format!(
            "timed out waiting for metadata epoch {epoch}"
        ))),
    }
}
