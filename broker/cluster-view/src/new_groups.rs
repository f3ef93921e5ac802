//! Queues the consumer groups whose records [`super::consumer_groups`] is to create.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Maximum queued groups. Further ones are left to their next heartbeat.
const WAITING_MAX: usize = 4_096;

/// A consumer group whose records are missing.
#[derive(Debug)]
pub(super) struct NewGroup {
    pub(super) group: String,
    pub(super) with_retry_topic: bool,
}

/// Queues new consumer groups for creation.
#[derive(Debug)]
pub struct GroupCreator {
    pub(super) appeared: mpsc::Sender<NewGroup>,
    pub(super) failed_at: Mutex<Option<Instant>>,
}

/// The receiving end of [`GroupCreator`].
#[derive(Debug)]
pub struct NewGroupReceiver(pub(super) mpsc::Receiver<NewGroup>);

impl GroupCreator {
    /// Creates both ends.
    pub fn new() -> (Self, NewGroupReceiver) {
        let (appeared, receiver) = mpsc::channel(WAITING_MAX);
        let groups = Self {
            appeared,
            failed_at: Mutex::default(),
        };
        (groups, NewGroupReceiver(receiver))
    }
}
