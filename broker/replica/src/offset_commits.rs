//! Batches consumer offset commits, so that commits that arrive close together share a log entry.
//!
//! Official clients commit the offset of each of their queues every five seconds, each in its own one-way request. One
//! entry per commit would dominate the cost of everything else, so a commit waits up to [`LINGER`] for others.
//!
//! Invariant: offsets are logged in arrival order. The delay is not observable: a client that waits for the response,
//! or a reader of offsets ([`OffsetCommits::read_barrier`]), causes all pending commits to be proposed immediately. A
//! crash loses pending commits, like any other unacknowledged request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_errors::Failure;
use flotilla_state::{Command, OffsetUpdate, Reply};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::Replica;
use crate::propose;

/// How long a commit waits for others to join its batch.
const LINGER: Duration = Duration::from_millis(50);
/// Maximum number of offsets in one entry.
const BATCH_MAX: usize = 1_024;
/// Number of pending commits at which a batch is proposed without further delay.
const PROPOSE_THRESHOLD: usize = 128;
/// How long a reader waits for pending commits to be applied.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pending commits per Raft group. Further commits are rejected.
const PENDING_MAX: usize = 32 * 1_024;

#[derive(Debug, Default)]
pub struct OffsetCommits {
    queue: Mutex<CommitQueue>,
    wake_up: Notify,
    /// Sequence number of the last finished (applied or rejected) batch. Batches finish in order.
    finished: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct CommitQueue {
    pending: Vec<PendingOffset>,
    /// Sequence number of the last batch taken from the queue.
    taken: u64,
}

#[derive(Debug)]
struct PendingOffset {
    frame: Bytes,
    /// The topic's name and id. A re-created topic has a different id.
    topic: (String, Option<u64>),
    responder: oneshot::Sender<Result<(), Failure>>,
}

impl OffsetCommits {
    /// Commits an offset and returns the outcome. With `replaces`, the commit has an effect only if that is the stored offset. If
    /// `urgent`, the batch is proposed immediately.
    pub async fn commit(
        replica: &Arc<Replica>,
        update: OffsetUpdate,
        replaces: Option<i64>,
        urgent: bool,
    ) -> Result<(), Failure> {
        let topic = (update.topic.clone(), topic_id(replica, &update.topic));
        let command = match replaces {
            Some(from) => Command::AdvanceOffset { update, from },
            None => Command::UpdateConsumerOffsets(vec![update]),
        };
        let frame = command.encode();
        let commits = &replica.offset_commits;
        let (responder, outcome) = oneshot::channel();
        let count = {
            let mut queue = commits.queue.lock();
            if queue.pending.len() >= PENDING_MAX {
                return Err(Failure::Busy("too many consumer offset commits are pending".to_owned()));
            }
            queue.pending.push(PendingOffset {
                frame,
                topic,
                responder,
            });
            queue.pending.len()
        };
        if count == 1 {
            let replica = replica.clone();
            tokio::spawn(async move {
                let leadership = replica.group.leadership();
                tokio::select! {
                    () = replica.offset_commits.wake_up.notified() => {}
                    () = sleep(LINGER) => {}
                    // The next leader must not receive newer offsets before these.
                    _ = replica.group.leadership_changed(&leadership) => {}
                }
                while propose_batch(&replica).await {}
            });
        }
        if urgent || count >= PROPOSE_THRESHOLD {
            commits.propose_now();
        }
        let closed = |_| Err(Failure::Unknown("the replica was closed".to_owned()));
        outcome.await.unwrap_or_else(closed)
    }

    /// Proposes the pending commits immediately.
    pub fn propose_now(&self) {
        self.wake_up.notify_one();
    }

    /// Waits until the consumer offsets in the state are up to date, including commits that were still pending.
    pub async fn read_barrier(replica: &Arc<Replica>) -> Result<(), Failure> {
        let commits = &replica.offset_commits;
        let (batch, has_pending) = {
            let queue = commits.queue.lock();
            // There is more than one batch only if commits arrive faster than they can be logged.
            let batches = queue.pending.len().div_ceil(BATCH_MAX) as u64;
            (queue.taken + batches, batches > 0)
        };
        if has_pending {
            commits.propose_now();
        }
        let mut finished = commits.finished.subscribe();
        // The channel cannot close: the replica owns the sender and is borrowed here.
        if timeout(BARRIER_TIMEOUT, finished.wait_for(|finished| *finished >= batch))
            .await
            .is_err()
        {
            let reason = "timed out waiting for pending consumer offset commits";
            return Err(Failure::Unavailable(reason.to_owned()));
        }
        Ok(replica.group.read_index().await?)
    }
}

type ProposalFuture<'a> = Pin<Box<dyn Future<Output = Result<Vec<Reply>, Failure>> + Send + 'a>>;

fn topic_id(replica: &Replica, topic: &str) -> Option<u64> {
    replica.state.topic_identity(topic).map(|(id, _)| id)
}

/// Proposes one entry of pending commits and sends each caller its outcome. Returns true if more are pending.
async fn propose_batch(replica: &Replica) -> bool {
    let (commits, group) = (&replica.offset_commits, &replica.group);
    let (mut number, mut more, mut responders) = (0, false, Vec::new());
    let mut proposing: Option<ProposalFuture<'_>> = None;
    let proposed = poll_fn(|context| {
        if let Some(proposing) = &mut proposing {
            return proposing.as_mut().poll(context);
        }
        // Proposed under the lock, so that no later batch can overtake this one.
        let mut queue = commits.queue.lock();
        let count = queue.pending.len().min(BATCH_MAX);
        let taken = queue.pending.drain(..count).filter_map(|waiting| {
            let PendingOffset {
                frame,
                topic,
                responder,
            } = waiting;
            if topic_id(replica, &topic.0) == topic.1 {
                return Some((frame, responder));
            }
            // The caller may be gone.
            let _ = responder.send(Ok(()));
            None
        });
        let (frames, senders): (Vec<Bytes>, Vec<_>) = taken.unzip();
        responders = senders;
        more = !queue.pending.is_empty();
        queue.taken += 1;
        number = queue.taken;
        let proposal = async move {
            match frames.is_empty() {
                true => Ok::<_, Failure>(Vec::new()),
                false => Ok(group.propose_ahead(frames).await?.replies),
            }
        };
        proposing.insert(Box::pin(proposal)).as_mut().poll(context)
    });
    let proposed: Result<Vec<Reply>, Failure> = proposed.await;
    let mut replies = proposed.map(Vec::into_iter);
    for responder in responders {
        let outcome = match &mut replies {
            Err(failure) => Err(failure.clone()),
            Ok(replies) => propose::outcome(replies.next()).map(drop),
        };
        // The caller may be gone.
        let _ = responder.send(outcome);
    }
    // A batch that is rejected immediately must not finish before an earlier one.
    let before = |finished: &u64| *finished + 1 >= number;
    let _ = commits.finished.subscribe().wait_for(before).await;
    commits.finished.send_replace(number);
    more
}
