//! Copies one queue from the source of a link, on the queue's leader.
//!
//! Each round starts at the end of the queue in the applied state, and apply rejects a message at any other offset. So the
//! task can be aborted at any moment, and keeps nothing that a failover could lose.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::limits::PULL_MESSAGES_MAX;
use flotilla_api::names;
use flotilla_api::remoting::bodies::GroupList;
use flotilla_api::remoting::codes::request as codes;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::MirrorState;
use flotilla_cluster_view::links::message::{Destination, SourceMessage};
use flotilla_cluster_view::links::source::{self, PULL_GROUP, Pull, Pulled, REQUEST_TIMEOUT, Source, SourceError};
use flotilla_controller::link::{Link, LinkStart, SourceQueue};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::{Replica, propose};
use flotilla_state::mirror::MirrorSkip;
use flotilla_state::set_back::is_ahead;
use flotilla_state::{Command, FrameHead, Refusal, Reply};
use flotilla_store::machine::LinkedQueue;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::divergence::{Comparison, Fingerprint, compare, find};
use super::pace::Pace;
use super::pull::pull_at;

const LONG_POLL: Duration = Duration::from_secs(10);
/// The time after which an unanswered long poll is checked with a pull that does not wait.
const RECHECK_AFTER: Duration = Duration::from_millis(250);
/// After a longer time without new messages, the source's topic may have been created again and filled beyond the copy's end.
const COMPARE_AFTER: Duration = Duration::from_millis(200);
/// Maximum number of concurrent pulls of one queue. A pull returns at most 32 messages.
const RANGES_MAX: u64 = 16;
/// The size at which a proposal takes no further message.
const PROPOSAL_BYTES: usize = 4 << 20;
/// Backoff after a race with a failover, a move or a promotion.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const ERROR_BACKOFF: Duration = Duration::from_millis(500);
/// Interval between looks at the source while the queue is paused or has diverged.
const STOPPED_INTERVAL: Duration = Duration::from_secs(3);

/// A queue to mirror.
#[derive(Clone)]
pub struct MirrorJob {
    pub link: Arc<Link>,
    pub pace: Arc<Pace>,
    pub replica: Arc<Replica>,
    pub topic: String,
    /// The topic's id.
    pub uid: u64,
    pub queue: u32,
    pub from: SourceQueue,
}

/// Why a round copied nothing.
#[derive(Debug, PartialEq, Eq)]
enum Interruption {
    /// The next round will know more.
    Retry,
    Failed(String),
    /// One side failed to read a message from its disk or bucket.
    ReadFailed(String),
    Diverged(String),
}

impl From<SourceError> for Interruption {
    fn from(error: SourceError) -> Self {
        match error.is_failed_read() {
            true => Self::ReadFailed(error.to_string()),
            false => Self::Failed(error.to_string()),
        }
    }
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader { .. } | Failure::Moved(_) | Failure::Busy(_) | Failure::Unknown(_) => Self::Retry,
            other if other.kind() == ErrorKind::ReadFailed => Self::ReadFailed(other.to_string()),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// Mirrors the queue until the task is aborted.
pub async fn run(broker: Arc<Broker>, job: MirrorJob) {
    let mut mirror = Mirror {
        broker: &broker,
        job: &job,
        state: MirrorState {
            behind_since: Some(Instant::now()),
            ..MirrorState::default()
        },
        compared_at: None,
        continued_at: Instant::now(),
        last_copied: None,
        stride: (PULL_MESSAGES_MAX as i64, u64::MAX),
        goal: None,
        complete_at: None,
    };
    mirror.publish();
    loop {
        let outcome = mirror.round().await;
        if let Some(pause) = mirror.record(outcome) {
            sleep(pause).await;
        }
    }
}

struct Mirror<'a> {
    broker: &'a Arc<Broker>,
    job: &'a MirrorJob,
    state: MirrorState,
    /// [`Source::connects`] when the last copied message was found at the source. `None` after any error.
    compared_at: Option<u64>,
    /// When the source last returned something that continued the copy.
    continued_at: Instant,
    /// Lets a comparison avoid reading the local message, which may be in the bucket.
    last_copied: Option<Fingerprint>,
    /// The messages and bytes that the source last returned for one pull.
    stride: (i64, u64),
    /// An end of the source that is not reached yet, and when the source reported it.
    goal: Option<(i64, Instant)>,
    /// Everything that the source had at this time is copied.
    complete_at: Option<Instant>,
}

impl Mirror<'_> {
    async fn round(&mut self) -> Result<(), Interruption> {
        let job = self.job;
        let source = self.broker.links.source(&job.link)?;
        let here = job.replica.state.linked_queue(&job.topic, job.queue);
        let here = here.filter(|here| here.uid == job.uid && here.next_to_drain.is_none());
        let here = here.ok_or(Interruption::Retry)?;
        let (end, connects) = (here.max_offset, source.connects());
        if job.link.paused || self.compared_at != Some(connects) {
            let source_end = source.max_offset(&job.topic, &job.from).await?;
            self.state.source_end = Some(source_end);
            self.compare(&source, end, source_end).await?;
            self.advance(end, None);
            if end == 0 && job.link.settings.start == LinkStart::Consumed && !job.link.paused {
                let start = self.first_unconsumed(&source).await?.min(source_end);
                self.skip(end, start, 0).await?;
            }
            (self.compared_at, self.state.diverged) = (Some(connects), false);
            // Only a pull shows that an earlier error is over.
            return job.link.paused.then_some(()).ok_or(Interruption::Retry);
        }
        if job.replica.is_quorum_full() {
            let reason = format!("most disks of Raft group {} are full", job.replica.name);
            return Err(Interruption::Failed(reason));
        }
        if self.broker.condition.is_disk_full() {
            return Err(Interruption::Failed(format!(
                "the disk of node {} is full",
                self.broker.node
            )));
        }
        let backlog = self.state.source_end.unwrap_or(0) - end;
        let _turn = match backlog > 0 {
            true => Some(job.pace.turn().await),
            false => None,
        };
        let pulled = self.fetch(&source, end, backlog).await?;
        // Another process may have responded, or the same one with other data.
        if source.connects() != connects {
            return Err(Interruption::Retry);
        }
        self.state.source_end = self.state.source_end.max(Some(pulled.max));
        // The lag starts here, so that it also grows while the messages cannot be stored.
        if !pulled.messages.is_empty() && self.state.behind_since.is_none() {
            self.complete_at = Some(Instant::now());
            self.state.behind_since = self.complete_at;
        }
        self.publish();
        let step = next_step(end, &pulled);
        if matches!(step, Step::Store | Step::Skip(_)) {
            if self.continued_at.elapsed() > COMPARE_AFTER {
                match self.compare(&source, end, pulled.max.max(end)).await {
                    // The old message may be in a bucket that is slow or down, which must not hold back the new ones.
                    Err(Interruption::Retry | Interruption::ReadFailed(_)) => {}
                    compared => compared?,
                }
            }
            self.continued_at = Instant::now();
        }
        match step {
            Step::Store => self.store(&here, &pulled.messages).await,
            // Among its retained offsets, Flotilla has gaps only after compaction, a recovery or a failover.
            Step::Skip(to) if source::is_flotilla(&job.from) => self.skip(end, to, pulled.min.min(to) - end).await,
            Step::Skip(to) => self.skip(end, to, to - end).await,
            Step::Compare => {
                self.compared_at = None;
                Err(Interruption::Retry)
            }
            Step::Wait => {
                self.advance(end, None);
                // Keeps a source that does not hold long polls from being flooded.
                sleep(RETRY_BACKOFF).await;
                Ok(())
            }
        }
    }

    /// Pulls the messages from `end` on: several ranges at once if there is a backlog, and otherwise with a long poll.
    async fn fetch(&mut self, source: &Source, end: i64, backlog: i64) -> Result<Pulled, SourceError> {
        let job = self.job;
        let first = pull_at(PULL_GROUP, &job.topic, &job.from, end);
        // An error ends with the next response, which should not take long.
        if backlog <= 0 && self.state.error.is_none() {
            let mut pulled = long_poll(source, first).await?;
            keep_consecutive(&mut pulled.messages);
            return Ok(pulled);
        }
        let (stride, stride_bytes) = self.stride;
        let ranges = (job.pace.round_bytes() / stride_bytes).clamp(1, RANGES_MAX) as i64;
        let mut pulls = Vec::new();
        // Never beyond the source's end: Apache logs such a pull as a consumer's error.
        for range in (0..ranges).take_while(|range| range * stride < backlog.max(1)) {
            let offset = end + range * stride;
            pulls.push(source.pull(Pull { offset, ..first }));
        }
        let mut responses = join_all(pulls).await.into_iter();
        let mut pulled = responses.next().expect("there is at least one range")?;
        // The first range may be empty only for the moment. The others must not make it look like a gap.
        if pulled.messages.is_empty() {
            return Ok(pulled);
        }
        // A pull that reached the end of the queue does not show how much the source returns at most.
        if pulled.next < pulled.max {
            let bytes: usize = pulled.messages.iter().map(|message| message.wire.len()).sum();
            self.stride = (pulled.messages.len() as i64, bytes as u64);
        }
        for later in responses.flatten() {
            pulled.max = pulled.max.max(later.max);
            pulled.messages.extend(later.messages);
        }
        keep_consecutive(&mut pulled.messages);
        Ok(pulled)
    }

    async fn store(&mut self, here: &LinkedQueue, messages: &[SourceMessage]) -> Result<(), Interruption> {
        let job = self.job;
        let to = Destination::new(self.broker, &job.topic, job.queue, here.generation);
        let (mut frames, mut bytes) = (Vec::with_capacity(messages.len()), 0);
        let now_ms = self.broker.clock.now_ms();
        for message in messages {
            // A source with a wrong clock would otherwise make the whole Raft group correct its times, again and again.
            let store_time = match is_ahead(message.store_time, now_ms) {
                true => now_ms,
                false => message.store_time,
            };
            let head = FrameHead::Mirror {
                uid: job.uid,
                offset: message.offset,
            };
            match message.frame(head, &to, store_time) {
                Ok(frame) if bytes < PROPOSAL_BYTES => {
                    bytes += frame.len();
                    frames.push(frame);
                }
                Err(error) if frames.is_empty() => return Err(error.into()),
                _ => break,
            }
        }
        let last = &messages[frames.len() - 1];
        job.pace.admit(bytes).await;
        let proposed = job.replica.group.propose(frames).await.map_err(Failure::from)?;
        proposed.replies.into_iter().try_for_each(applied)?;
        self.last_copied = Some(Fingerprint::of(last)?);
        self.advance(last.offset + 1, Some(last.store_time));
        Ok(())
    }

    /// Leaves a gap up to `to`, if that is above the queue's end. The source has removed `removed` messages of it.
    async fn skip(&mut self, end: i64, to: i64, removed: i64) -> Result<(), Interruption> {
        let job = self.job;
        if to <= end {
            return Ok(());
        }
        let skip = Command::SkipMirrored(MirrorSkip {
            topic: job.topic.clone(),
            uid: job.uid,
            queue: job.queue,
            from: end,
            to,
        });
        applied(propose::reply(&job.replica, &skip).await?)?;
        // Compaction leaves gaps without losing anything.
        let is_compacted = (self.broker.directory.topic(&job.topic)).is_some_and(|topic| topic.config.is_compacted());
        if end > 0 && removed > 0 && !is_compacted {
            warn!(
                link = job.link.name,
                topic = job.topic,
                queue = job.queue,
                from = end,
                to,
                "the source has no messages at these offsets; skipping them"
            );
            let skipped = &self.broker.metrics.link_skipped_messages;
            let skipped = skipped.with_label_values(&[job.link.name.as_str()]);
            skipped.inc_by(removed as u64);
        }
        self.advance(to, None);
        Ok(())
    }

    /// Fails unless the source continues what was copied.
    async fn compare(&self, source: &Source, end: i64, source_end: i64) -> Result<(), Interruption> {
        let job = self.job;
        let comparison = match &self.last_copied {
            Some(last) if last.offset + 1 == end && end <= source_end => {
                find(source, &job.topic, &job.from, last).await?
            }
            _ => compare(self.broker, source, (&job.topic, job.queue), &job.from, end, source_end).await?,
        };
        match comparison {
            Comparison::Continues => Ok(()),
            Comparison::Undecided => Err(Interruption::Retry),
            Comparison::Diverged(reason) => Err(Interruption::Diverged(format!(
                "{reason}. Promote the topic by force, or delete it here to copy it again"
            ))),
        }
    }

    /// Returns the lowest offset of the source's consumer groups in the queue, or 0 if it has none.
    async fn first_unconsumed(&self, source: &Source) -> Result<i64, SourceError> {
        let MirrorJob { topic, from, .. } = self.job;
        let request = source::request(codes::QUERY_TOPIC_CONSUME_BY_WHO, &[("topic", topic.as_str())]);
        let GroupList { groups } = source::json(&source.call_ok(&from.broker_name, request, REQUEST_TIMEOUT).await?)?;
        let mut offsets = Vec::new();
        for group in &groups {
            if !names::is_system_group(group) {
                offsets.push(source.consumer_offset(group, topic, from).await?.unwrap_or(0));
            }
        }
        Ok(offsets.into_iter().min().unwrap_or(0))
    }

    /// Updates the lag for a queue that now ends at `end`, with a message of this store time if that is known.
    fn advance(&mut self, end: i64, store_time: Option<i64>) {
        let (now, source_end) = (Instant::now(), self.state.source_end.unwrap_or(i64::MAX));
        if end >= source_end {
            (self.goal, self.complete_at, self.state.behind_since) = (None, Some(now), None);
            return;
        }
        // Under steady load the source is always a little ahead. What counts is how old the ends are that we reach.
        if let Some((_, reported_at)) = self.goal.take_if(|(goal, _)| end >= *goal) {
            self.complete_at = Some(reported_at);
        }
        self.goal.get_or_insert((source_end, now));
        let age_ms = store_time.map(|time| self.broker.clock.now_ms().saturating_sub(time).max(0));
        let stored_at = age_ms.and_then(|ms| now.checked_sub(Duration::from_millis(ms as u64)));
        // A queue that had no lag was complete until just now.
        if self.state.behind_since.is_none() {
            self.complete_at = Some(now);
        }
        self.state.behind_since = self.complete_at.max(stored_at).or(self.state.behind_since);
    }

    /// Publishes the outcome of a round, and returns the pause before the next.
    fn record(&mut self, outcome: Result<(), Interruption>) -> Option<Duration> {
        let job = self.job;
        let (error, diverged, pause) = match outcome {
            Ok(()) => (None, false, job.link.paused.then_some(STOPPED_INTERVAL)),
            Err(Interruption::Retry) => {
                self.publish();
                return Some(RETRY_BACKOFF);
            }
            // An unreachable source does not undo what is known about it.
            Err(Interruption::Failed(error) | Interruption::ReadFailed(error)) if !self.state.diverged => {
                (Some(error), false, Some(ERROR_BACKOFF))
            }
            Err(Interruption::Failed(_) | Interruption::ReadFailed(_)) => return Some(STOPPED_INTERVAL),
            Err(Interruption::Diverged(error)) => (Some(error), true, Some(STOPPED_INTERVAL)),
        };
        let (link, topic, queue) = (job.link.name.as_str(), job.topic.as_str(), job.queue);
        match &error {
            Some(error) if self.state.error.is_none() || diverged != self.state.diverged => {
                warn!(link, topic, queue, error, "the mirror has stopped; retrying");
            }
            None if self.state.error.is_some() => info!(link, topic, queue, "the mirror continues"),
            _ => {}
        }
        if error.is_some() {
            self.compared_at = None;
            self.state.behind_since.get_or_insert_with(Instant::now);
        }
        (self.state.error, self.state.diverged) = (error, diverged);
        self.publish();
        pause
    }

    fn publish(&self) {
        let state = Some(self.state.clone());
        self.broker.links.report(&self.job.topic, self.job.queue, state);
    }
}

/// Waits for messages at the end of a queue. Apache overlooks one that arrives while it parks the poll, and looks again
/// only after five seconds, which is longer than the producer of a forwarded send waits.
async fn long_poll(source: &Source, pull: Pull<'_>) -> Result<Pulled, SourceError> {
    let recheck = async move {
        sleep(RECHECK_AFTER).await;
        let pulled = source.pull(pull).await.ok();
        pulled.filter(|pulled| !pulled.messages.is_empty())
    };
    let waiting = Pull {
        wait: LONG_POLL,
        ..pull
    };
    tokio::select! {
        biased;
        pulled = source.pull(waiting) => pulled,
        Some(pulled) = recheck => Ok(pulled),
    }
}

fn applied(reply: Reply) -> Result<(), Interruption> {
    match reply {
        Reply::Unfinished | Reply::Refused(Refusal::NotMirrored | Refusal::StaleGeneration) => Err(Interruption::Retry),
        Reply::Refused(refusal) => Err(Failure::from(refusal).into()),
        _ => Ok(()),
    }
}

/// Keeps the messages that follow the first without a gap. Ranges overlap or leave holes if their pulls differ in size.
fn keep_consecutive(messages: &mut Vec<SourceMessage>) {
    let mut next = messages.first().map_or(0, |first| first.offset);
    messages.retain(|message| {
        let follows = message.offset == next;
        next = next.saturating_add(i64::from(follows));
        follows
    });
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Store,
    /// The source has no message before this offset.
    Skip(i64),
    /// The source may have lost what was copied.
    Compare,
    Wait,
}

/// Decides what to do with the response to a pull at the queue's `end`.
fn next_step(end: i64, pulled: &Pulled) -> Step {
    let first = pulled.messages.first().map(|first| first.offset);
    let next = first.unwrap_or(pulled.next.min(pulled.max));
    match next.cmp(&end) {
        Ordering::Less => Step::Compare,
        Ordering::Greater => Step::Skip(next),
        Ordering::Equal if first.is_some() => Step::Store,
        Ordering::Equal => Step::Wait,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn messages(offsets: &[i64]) -> Vec<SourceMessage> {
        let message = |offset: &i64| SourceMessage {
            offset: *offset,
            store_time: 0,
            wire: Bytes::new(),
        };
        offsets.iter().map(message).collect()
    }

    #[test]
    fn keep_consecutive_drops_duplicates_and_stops_at_gap() {
        let mut pulled = messages(&[4, 5, 6, 6, 7, 9, 10]);
        keep_consecutive(&mut pulled);
        assert_eq!(pulled, messages(&[4, 5, 6, 7]));
    }

    #[test]
    fn pull_response_determines_next_step() {
        let step = |offsets: &[i64], next, max| {
            let messages = messages(offsets);
            next_step(
                10,
                &Pulled {
                    messages,
                    next,
                    min: 0,
                    max,
                },
            )
        };
        assert_eq!(step(&[10, 11], 12, 12), Step::Store);
        assert_eq!(step(&[], 10, 10), Step::Wait);
        assert_eq!(step(&[], 50, 90), Step::Skip(50));
        assert_eq!(step(&[15], 16, 90), Step::Skip(15));
        assert_eq!(step(&[], 0, 90), Step::Compare);
        // A slave repeats the offset of the request.
        assert_eq!(step(&[], 10, 7), Step::Compare);
        // Apache skips to the next index file, which may start beyond the end of the queue.
        assert_eq!(step(&[], 300_000, 90), Step::Skip(90));
        assert_eq!(step(&[], 300_000, 10), Step::Wait);
    }
}
