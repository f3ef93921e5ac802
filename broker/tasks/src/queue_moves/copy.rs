//! Sends a queue's state to its target Raft group in parts, mostly before the seal, so that writes pause only for the
//! remaining changes.
//!
//! Each copy has an id, and each part states how many parts precede it. The target therefore opens the queue with
//! exactly the sealed state or not at all, even if parts are late, duplicated, or from another leader's copy. If it
//! cannot open the queue, the copy restarts. The pages of waiting retries are the last parts. They are sent after the
//! seal, when they no longer change.

use std::sync::Arc;
use std::time::Duration;

use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::CopiedPopPages;
use flotilla_state::limits::POP_PAGES_PER_COMMAND_MAX;
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, CopyProgress, QueueState, QueueStateDelta, QueueStatePart};

use super::steps::propose_in_group;
use super::{Broker, MoveTask};

/// Approximate size of one part. A state up to this size is sent with the open command instead.
pub const PART_BYTES: usize = 256 << 10;
/// Maximum size of a part; a larger one would not fit into a command.
const FRAME_BYTES_MAX: usize = 12 << 20;
/// Timeout per part. There is no overall timeout, because every part of a sealed queue has to arrive.
const PART_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the state that has been sent to the target group.
pub struct StateCopy {
    copied: CopyProgress,
    sent: QueueState,
}

impl StateCopy {
    /// Creates an empty copy with a random id.
    pub fn new() -> Self {
        Self {
            copied: CopyProgress {
                copy: rand::random(),
                parts: 0,
            },
            sent: QueueState::default(),
        }
    }

    /// Returns the copy's id and the number of parts sent.
    pub fn copied(&self) -> CopyProgress {
        self.copied
    }

    /// Sends the changes since the previous call and returns the number of parts. After an error, start a new copy.
    pub async fn send_changes(
        &mut self,
        broker: &Arc<Broker>,
        task: &MoveTask,
        state: QueueState,
    ) -> Result<usize, Failure> {
        let mut parts = QueueStateDelta::between(&self.sent, &state).in_parts(PART_BYTES);
        if parts.is_empty() && self.copied.parts == 0 {
            // An empty state needs a part as well: without parts there is no copy.
            parts.push(QueueStateDelta::default());
        }
        let count = parts.len();
        for changes in parts {
            let part = Command::Copy(QueueStatePart {
                step: task.step.clone(),
                after: self.copied,
                changes,
            });
            if part.encode().len() > FRAME_BYTES_MAX {
                let reason = format!("the state of one consumer group exceeds {FRAME_BYTES_MAX} bytes");
                return Err(Failure::refused(reason));
            }
            propose_in_group(broker, task.to, &part, PART_TIMEOUT).await?;
            self.copied.parts += 1;
        }
        self.sent = state;
        Ok(count)
    }

    /// Sends the pages of a sealed queue, after its last changes. `pages` has their lowest offsets by consumer group.
    pub async fn send_pages(
        &mut self,
        broker: &Arc<Broker>,
        replica: &Replica,
        task: &MoveTask,
        pages: Vec<(String, Vec<i64>)>,
    ) -> Result<(), Failure> {
        for (group, firsts) in pages {
            for firsts in firsts.chunks(POP_PAGES_PER_COMMAND_MAX).map(<[i64]>::to_vec) {
                let scope = PopScope {
                    group: group.clone(),
                    topic: task.step.topic.clone(),
                    queue: task.step.queue,
                };
                let read = replica
                    .read_state(move |state| firsts.iter().map(|first| state.pop_page(&scope, *first)).collect());
                let pages: Option<Vec<_>> = read.await.map_err(|error| Failure::storage(&error))?;
                let deleted = || Failure::Unavailable(format!("consumer group {group} was deleted during the move"));
                let part = Command::CopyPopPages(CopiedPopPages {
                    step: task.step.clone(),
                    after: self.copied,
                    group: group.clone(),
                    pages: pages.ok_or_else(deleted)?,
                });
                propose_in_group(broker, task.to, &part, PART_TIMEOUT).await?;
                self.copied.parts += 1;
            }
        }
        Ok(())
    }
}
