//! Collects acknowledgements of popped messages: one log entry of them at a time.
//!
//! Official clients acknowledge each message in its own request, many within a moment, and an entry costs more than its
//! contents. So acknowledgements that come while others are being logged share the next entry. A single one does not
//! wait.
//!
//! Holds: each is answered after it is applied. Their order does not matter, nor does a repeated one.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Failure;
use crate::replica::Replica;
use crate::replica::propose;
use crate::state::limits::POP_ACKS_PER_COMMAND_MAX;
use crate::state::{Command, PopAck};

/// Most messages that one caller acknowledges.
pub const OFFSETS_MAX: usize = 256;
/// Most messages acknowledged by one entry.
const TOGETHER_MAX: usize = 1_024;
const _: () = assert!(OFFSETS_MAX <= TOGETHER_MAX && TOGETHER_MAX <= POP_ACKS_PER_COMMAND_MAX);
/// Messages whose acknowledgements wait in one Raft group; more are refused.
const WAITING_MAX: usize = 32 * 1_024;

type Teller = oneshot::Sender<Result<(), Failure>>;

#[derive(Debug, Default)]
pub struct PopAcks {
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<(PopAck, Teller)>,
    /// The offsets in `waiting`.
    messages: usize,
    /// Whether a task is running that logs them until none is waiting.
    is_logged: bool,
}

impl PopAcks {
    /// Logs the acknowledgement of up to [`OFFSETS_MAX`] messages.
    pub async fn log(replica: &Arc<Replica>, ack: PopAck) -> Result<(), Failure> {
        assert!(ack.offsets.len() <= OFFSETS_MAX, "it fits into an entry");
        let (teller, told) = oneshot::channel();
        let is_logged = {
            let mut queue = replica.pop_acks.queue.lock();
            if queue.messages + ack.offsets.len() > WAITING_MAX {
                return Err(Failure::Busy("too many acknowledgements are waiting".to_owned()));
            }
            queue.messages += ack.offsets.len();
            queue.waiting.push_back((ack, teller));
            std::mem::replace(&mut queue.is_logged, true)
        };
        if !is_logged {
            let replica = Arc::clone(replica);
            tokio::spawn(async move {
                while let Some(waiting) = replica.pop_acks.take() {
                    log_together(&replica, waiting).await;
                }
            });
        }
        let closed = |_| Err(Failure::Unknown("the replica was closed".to_owned()));
        told.await.unwrap_or_else(closed)
    }

    /// The acknowledgements for the next entry; `None` if none is waiting.
    fn take(&self) -> Option<Vec<(PopAck, Teller)>> {
        let mut queue = self.queue.lock();
        queue.is_logged = !queue.waiting.is_empty();
        let (mut taken, mut room) = (Vec::new(), TOGETHER_MAX);
        while let Some(next) = queue.waiting.pop_front_if(|(ack, _)| ack.offsets.len() <= room) {
            room -= next.0.offsets.len();
            taken.push(next);
        }
        queue.messages -= TOGETHER_MAX - room;
        queue.is_logged.then_some(taken)
    }
}

async fn log_together(replica: &Replica, waiting: Vec<(PopAck, Teller)>) {
    let joined = join(waiting).into_iter();
    let (frames, told): (Vec<_>, Vec<_>) = joined.map(|(ack, told)| (Command::PopAck(ack).encode(), told)).unzip();
    let proposed = replica.group.propose(frames).await;
    let mut replies = proposed.map(|proposed| proposed.replies.into_iter());
    for tellers in told {
        let outcome = match &mut replies {
            Err(error) => Err(error.clone().into()),
            Ok(replies) => propose::outcome(replies.next()).map(drop),
        };
        for teller in tellers {
            // The caller may be gone.
            let _ = teller.send(outcome.clone());
        }
    }
}

/// Joins the acknowledgements of a queue that have the same pop time.
pub fn join<T>(mut waiting: Vec<(PopAck, T)>) -> Vec<(PopAck, Vec<T>)> {
    fn pop(ack: &PopAck) -> (&str, u32, &str, i64) {
        (&ack.topic, ack.queue, &ack.group, ack.pop_time)
    }
    waiting.sort_by(|(a, _), (b, _)| pop(a).cmp(&pop(b)));
    let mut joined: Vec<(PopAck, Vec<T>)> = Vec::new();
    for (ack, told) in waiting {
        match joined.last_mut() {
            Some((last, all)) if pop(last) == pop(&ack) => {
                last.offsets.extend(ack.offsets);
                all.push(told);
            }
            _ => joined.push((ack, vec![told])),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_one_pop_share_a_command() {
        let ack = |queue, pop_time, offset| PopAck {
            group: "G".to_owned(),
            topic: "T".to_owned(),
            queue,
            pop_time,
            offsets: vec![offset],
        };
        let waiting = [(0, 7, 10), (1, 7, 5), (0, 7, 12), (0, 8, 13), (0, 7, 11)];
        let waiting = waiting.into_iter().zip(0..);
        let joined = join(
            waiting
                .map(|((queue, pop_time, offset), n)| (ack(queue, pop_time, offset), n))
                .collect(),
        );
        let joined: Vec<_> = joined
            .into_iter()
            .map(|(ack, told)| (ack.queue, ack.pop_time, ack.offsets, told))
            .collect();
        let expected = [
            (0, 7, vec![10, 12, 11], vec![0, 2, 4]),
            (0, 8, vec![13], vec![3]),
            (1, 7, vec![5], vec![1]),
        ];
        assert_eq!(joined, expected);
    }
}
