//! Recognizes the dead letters of a source that this cluster already has.
//!
//! After a failover, the source of the link back has copies of this cluster's own dead letters. Copies get new offsets and
//! store times, and not every message has a unique key, so they are compared by content. Each dead letter here stands for
//! one at the source. Once a link has caught up, the source's new dead letters are its own, and nothing is compared.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::message::SourceMessage;
use flotilla_cluster_view::links::source::Pulled;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::sends;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use tracing::warn;
use xxhash_rust::xxh3::Xxh3;

use super::promotion;
use crate::links::pull::own_pulled;

/// Dead letters of a consumer group that are compared, the oldest first. Each takes about 40 bytes until the link has caught up.
const COMPARED_MAX: usize = 250_000;
/// Reads per round, so that a long topic does not delay other consumer groups.
const READS_MAX: usize = 256;
/// Rounds without progress after which the rest is not compared. A dead letter that is copied twice does less harm than one
/// that is never copied.
const STALLS_MAX: u32 = 15;

/// The dead letters that a consumer group had here when its coordinator began to copy.
#[derive(Debug, Default)]
pub(super) struct KnownDeadLetters {
    /// The id of the topic that is read. The messages of a deleted topic stand for nothing.
    topic_id: Option<u64>,
    /// The offsets that are not read yet, by queue.
    unread: BTreeMap<u32, Range<i64>>,
    /// How many there are with each content.
    counts: BTreeMap<u128, u32>,
    /// The rounds since a read last succeeded.
    stalls: u32,
    /// By cursor, the source's offsets that were copied or passed over before, and whose contents still count.
    copied: BTreeMap<u16, Range<i64>>,
}

impl KnownDeadLetters {
    /// Continues to read the dead letters in `topic`. Returns whether all are read.
    pub async fn read(&mut self, broker: &Arc<Broker>, topic: &str) -> Result<bool, Failure> {
        let here = broker.directory.topic(topic).ok_or_else(|| Failure::no_topic(topic))?;
        if self.topic_id != Some(here.id) {
            *self = Self {
                topic_id: Some(here.id),
                unread: retained_offsets(broker, topic, here.config.queues).await?,
                ..Self::default()
            };
        }
        self.stalls = self.stalls.saturating_add(1);
        if self.stalls > STALLS_MAX && !self.unread.is_empty() {
            warn!(
                topic,
                "failed to read the dead letters here; a link may copy them again"
            );
            self.unread.clear();
        }
        for _ in 0..READS_MAX {
            self.unread.retain(|_, offsets| !offsets.is_empty());
            let Some((queue, offsets)) = self.unread.iter_mut().next() else {
                return Ok(true);
            };
            let pulled = own_pulled(sends::read(broker, (topic, *queue), offsets.start, usize::MAX, None).await?)?;
            // The bucket has not returned the messages yet.
            if pulled.next <= offsets.start {
                break;
            }
            let messages = pulled.messages.iter().filter(|message| message.offset < offsets.end);
            for content in messages.map(content).collect::<Result<Vec<_>, _>>()? {
                *self.counts.entry(content).or_default() += 1;
            }
            (offsets.start, self.stalls) = (pulled.next, 0);
            if self.counts.len() >= COMPARED_MAX {
                warn!(
                    topic,
                    compared = COMPARED_MAX,
                    "too many dead letters to compare; a link may copy the later ones again"
                );
                self.unread.clear();
            }
        }
        Ok(false)
    }

    /// Returns the next source offset for [`Self::forget_copied`], if any. The cursor stands at `next`.
    pub fn next_copied(&mut self, cursor: u16, next: i64) -> Option<i64> {
        let copied = self.copied.entry(cursor).or_insert(0..next);
        (!self.counts.is_empty() && !copied.is_empty()).then_some(copied.start)
    }

    /// Forgets the dead letters that an earlier coordinator has copied or matched. The same message may die again at the source.
    pub fn forget_copied(&mut self, cursor: u16, pulled: &Pulled) -> Result<(), Failure> {
        let copied = self.copied.entry(cursor).or_default();
        let messages = pulled
            .messages
            .iter()
            .filter(|message| copied.contains(&message.offset));
        let contents = messages.map(content).collect::<Result<Vec<_>, _>>()?;
        copied.start = copied.start.max(pulled.next);
        self.remove(&contents);
        Ok(())
    }

    /// Returns the messages that are not here yet, and the contents of the others, for [`Self::remove`].
    pub fn split(&self, messages: Vec<SourceMessage>) -> Result<(Vec<SourceMessage>, Vec<u128>), Failure> {
        if self.counts.is_empty() {
            return Ok((messages, Vec::new()));
        }
        let (mut new, mut known) = (Vec::new(), Vec::new());
        for message in messages {
            let content = content(&message)?;
            let taken = known.iter().filter(|other| **other == content).count();
            match self.counts.get(&content).is_some_and(|count| *count as usize > taken) {
                true => known.push(content),
                false => new.push(message),
            }
        }
        Ok((new, known))
    }

    /// Forgets dead letters once the cursor has passed their counterparts at the source.
    pub fn remove(&mut self, contents: &[u128]) {
        for content in contents {
            if let Some(count @ 2..) = self.counts.remove(content) {
                self.counts.insert(*content, count - 1);
            }
        }
    }

    /// Ends the comparison, because the link has caught up.
    pub fn finish(&mut self) {
        self.counts.clear();
    }
}

async fn retained_offsets(
    broker: &Arc<Broker>,
    topic: &str,
    queues: u32,
) -> Result<BTreeMap<u32, Range<i64>>, Failure> {
    let mut offsets = BTreeMap::new();
    for queue in 0..queues {
        let first = queue_offsets::bound(broker, topic, queue, QueueBound::First).await?;
        offsets.insert(queue, first..promotion::max_offset(broker, topic, queue).await?);
    }
    Ok(offsets)
}

/// Hashes what a copy keeps.
fn content(message: &SourceMessage) -> Result<u128, Failure> {
    let (view, mut hash) = (message.view()?, Xxh3::new());
    hash.update(&view.born_timestamp.to_be_bytes());
    hash.update(&view.reconsume_times.to_be_bytes());
    hash.update(&view.body.len().to_be_bytes());
    hash.update(view.body);
    hash.update(view.properties.as_bytes());
    Ok(hash.digest128())
}
