//! Reads a queue's messages for the owner of its open segment, from the local log or from the Raft groups that store
//! earlier segments.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_api::message::{peek_properties, records};
use flotilla_cluster_view::Broker;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_replica::{Replica, cold};
use flotilla_state::{PopAck, light};
use tokio::time::timeout;

use crate::leader::pull_scan::{SCANNED_MAX, lookup_size};
use crate::leader::{light_scope, pull_route};
use crate::requests::pop::PopRequest;
use crate::requests::pull::{MessageSelector, PullRequest};
use crate::requests::pull_result::PullResponse;

/// Maximum distance between the offsets in one response. A batch acknowledgement has one bit per offset, and the messages
/// of a compacted topic can be far apart.
pub(super) const SPAN_MAX: i64 = 1 << 16;
/// Maximum pulls from other Raft groups per pop.
const PULLS_MAX: usize = 4;
/// The timeout of such a pull. A Raft group without a leader does not respond, and other queues may have messages.
const PULL_TIMEOUT: Duration = Duration::from_millis(700);

/// Messages that were never delivered.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FreshMessages {
    /// Their queue offsets.
    pub(super) offsets: Vec<i64>,
    /// The queue offset to continue from.
    pub(super) next: i64,
}

impl FreshMessages {
    /// Returns whether the message at `offset` must be left for the next response.
    fn is_too_far(&self, offset: i64) -> bool {
        self.offsets.first().is_some_and(|first| offset - first >= SPAN_MAX)
    }
}

/// Reads one queue for one pop.
pub(super) struct QueueReader<'a> {
    broker: &'a Arc<Broker>,
    replica: &'a Replica,
    pop_request: &'a PopRequest,
    queue: u32,
    bytes_max: usize,
    entries: EntryReader<'a>,
    /// Queue offsets of earlier segments that another Raft group reported as removed.
    gone: Range<i64>,
}

impl<'a> QueueReader<'a> {
    /// Creates a reader for at most `bytes_max` bytes. The first message may exceed the limit.
    pub(super) fn new(
        broker: &'a Arc<Broker>,
        replica: &'a Replica,
        pop_request: &'a PopRequest,
        queue: u32,
        bytes_max: usize,
    ) -> Self {
        Self {
            broker,
            replica,
            pop_request,
            queue,
            bytes_max,
            entries: EntryReader::new(replica),
            gone: 0..0,
        }
    }

    /// Appends the message at a queue offset to `body`, ignoring the filter.
    pub(super) async fn read_one(&mut self, offset: i64, body: &mut BytesMut) -> Result<CopyOutcome, Failure> {
        if self.is_local(offset) {
            let found = self.replica.locate(&self.pop_request.topic, self.queue, offset, 1);
            let found = match found.await {
                Err(error) if cold::is_slow(&error) => return Ok(CopyOutcome::BufferFull),
                found => found.map_err(|error| Failure::storage(&error))?,
            };
            let Some(located) = found.first().filter(|located| located.queue_offset == offset) else {
                return Ok(CopyOutcome::Removed);
            };
            let copied = self.entries.copy(located, self.bytes_max, body).await;
            return copied.map_err(|error| Failure::storage(&error));
        }
        if self.gone.contains(&offset) {
            return Ok(CopyOutcome::Removed);
        }
        let pulled = self.pull(offset, 1, None, "*").await?;
        let Some((_, bytes)) = pulled.messages.first().filter(|(found, _)| *found == offset) else {
            self.gone = offset..pulled.first();
            // A message that is missing but not reported as removed may become readable again.
            return match self.gone.is_empty() {
                false => Ok(CopyOutcome::Removed),
                true => Err(Failure::Unavailable("failed to read an earlier segment".to_owned())),
            };
        };
        let bytes = &pulled.body[bytes.clone()];
        if !body.is_empty() && body.len() + bytes.len() > self.bytes_max {
            return Ok(CopyOutcome::BufferFull);
        }
        body.extend_from_slice(bytes);
        Ok(CopyOutcome::Appended)
    }

    /// Appends up to `max` messages in this offset range that pass the filter to `body`.
    pub(super) async fn read_fresh(
        &mut self,
        range: Range<i64>,
        max: usize,
        body: &mut BytesMut,
    ) -> Result<FreshMessages, Failure> {
        let mut fresh = FreshMessages {
            offsets: Vec::new(),
            next: range.start,
        };
        let mut pulls = 0;
        while fresh.next < range.end && fresh.offsets.is_empty() {
            let before = fresh.next;
            if self.is_local(before) {
                self.scan(&mut fresh, range.end, max, body).await?;
                break;
            }
            if pulls == PULLS_MAX {
                break;
            }
            pulls += 1;
            let pop_request = self.pop_request;
            let pulled = self
                .pull(
                    before,
                    max,
                    pop_request.expression_type.as_deref(),
                    &pop_request.expression,
                )
                .await?;
            for (offset, bytes) in pulled.messages.iter().take_while(|(offset, _)| *offset < range.end) {
                if fresh.is_too_far(*offset) || !body.is_empty() && body.len() + bytes.len() > self.bytes_max {
                    fresh.next = *offset;
                    return Ok(fresh);
                }
                body.extend_from_slice(&pulled.body[bytes.clone()]);
                fresh.offsets.push(*offset);
            }
            fresh.next = pulled.next.clamp(before, range.end);
            if fresh.next == before {
                break;
            }
        }
        Ok(fresh)
    }

    /// Returns whether a queue offset is in a local segment, even if retention has removed the message.
    pub(super) fn is_local(&self, offset: i64) -> bool {
        let segment = self
            .replica
            .state
            .segment_at(&self.pop_request.topic, self.queue, offset);
        segment.is_some_and(|segment| (segment.start..segment.max_offset).contains(&offset))
    }

    async fn scan(
        &mut self,
        fresh: &mut FreshMessages,
        end: i64,
        max: usize,
        body: &mut BytesMut,
    ) -> Result<(), Failure> {
        let mut scanned = 0;
        while fresh.next < end && scanned < SCANNED_MAX && fresh.offsets.len() < max {
            let batch_size = lookup_size(&self.pop_request.filter, max - fresh.offsets.len());
            let place = (self.pop_request.topic.as_str(), self.queue);
            let light_queue = light::split(&self.pop_request.group).1;
            let located = light_scope::locate(self.replica, place, light_queue, &mut fresh.next, end, batch_size).await;
            let located = match located {
                Err(error) if cold::is_slow(&error) || !fresh.offsets.is_empty() => return Ok(()),
                located => located.map_err(|error| Failure::storage(&error))?,
            };
            if located.is_empty() {
                // The segment ends here or with a gap, or retention has moved its start past this offset.
                let state = &self.replica.state;
                fresh.next = state
                    .after_compacted(&self.pop_request.topic, self.queue, fresh.next, end)
                    .min(end);
                return Ok(());
            }
            for message in located {
                if message.queue_offset >= end {
                    fresh.next = end;
                    return Ok(());
                }
                if fresh.is_too_far(message.queue_offset) {
                    return Ok(());
                }
                if self.pop_request.filter.may_match(message.tag_hash) {
                    let before = body.len();
                    let copied = self.entries.copy(&message, self.bytes_max, body).await;
                    match copied.map_err(|error| Failure::storage(&error))? {
                        CopyOutcome::Appended if passes_filter(self.pop_request, &body[before..]) => {
                            fresh.offsets.push(message.queue_offset)
                        }
                        CopyOutcome::Appended => body.truncate(before),
                        CopyOutcome::BufferFull => return Ok(()),
                        CopyOutcome::Removed => {}
                    }
                }
                fresh.next = message.queue_offset + 1;
                scanned += 1;
                if fresh.offsets.len() == max {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Pulls from the Raft group that stores the queue offset, as a client would.
    async fn pull(
        &self,
        offset: i64,
        max: usize,
        expression_type: Option<&str>,
        expression: &str,
    ) -> Result<PulledMessages, Failure> {
        let mut wanted = PullRequest::internal(
            &self.pop_request.group,
            &self.pop_request.topic,
            self.queue,
            offset,
            max,
        );
        wanted.selector = MessageSelector::filter(&self.broker.clients.filters, expression_type, expression)?;
        wanted.bytes_max = self.bytes_max.clamp(1, wanted.bytes_max);
        pull_in_flight(self.broker, wanted).await
    }
}

/// Pulls messages for a pop from whichever Raft group stores them.
async fn pull_in_flight(broker: &Arc<Broker>, wanted: PullRequest) -> Result<PulledMessages, Failure> {
    let queue_offset = wanted.queue_offset;
    let pulled = timeout(PULL_TIMEOUT, pull_route::read(broker, wanted));
    let late = |_| Err(Failure::Unavailable("timed out reading an earlier segment".to_owned()));
    PulledMessages::decode(
        pulled.await.unwrap_or_else(late).map_err(of_earlier_segment)?,
        queue_offset,
    )
}

/// An unreadable earlier segment must not end a pop, because other Raft groups may have messages for it.
pub(super) fn of_earlier_segment(failure: Failure) -> Failure {
    match failure.kind() {
        ErrorKind::ReadFailed => Failure::Unavailable(failure.to_string()),
        _ => failure,
    }
}

/// Returns the message at a queue offset, or `None` if it has been removed.
pub(super) async fn message_at(broker: &Arc<Broker>, ack: &PopAck, offset: i64) -> Result<Option<Bytes>, Failure> {
    let wanted = PullRequest::internal(&ack.group, &ack.topic, ack.queue, offset, 1);
    let pulled = pull_in_flight(broker, wanted).await?;
    let found = pulled.messages.first().filter(|(found, _)| *found == offset);
    match found {
        Some((_, bytes)) => Ok(Some(pulled.body.slice(bytes.clone()))),
        None if pulled.first() > offset => Ok(None),
        None => Err(Failure::Unavailable("failed to read the message".to_owned())),
    }
}

/// Messages of an earlier segment.
struct PulledMessages {
    body: Bytes,
    /// The queue offset and byte range of each message.
    messages: Vec<(i64, Range<usize>)>,
    next: i64,
}

impl PulledMessages {
    fn decode(response: PullResponse, requested_offset: i64) -> Result<Self, Failure> {
        let next = match response.result.may_wait(requested_offset) {
            true => requested_offset,
            false => response.result.next_offset,
        };
        let (mut messages, mut start) = (Vec::new(), 0);
        for message in records(&response.body) {
            let message = message.map_err(|error| Failure::corrupt(&error))?;
            messages.push((message.queue_offset, start..start + message.size));
            start += message.size;
        }
        Ok(Self {
            body: response.body,
            messages,
            next,
        })
    }

    /// Returns the queue offset of the first message or, if there is none, the next offset.
    fn first(&self) -> i64 {
        self.messages.first().map_or(self.next, |(offset, _)| *offset)
    }
}

/// Returns whether a stored message passes the filter of a pop.
pub(super) fn passes_filter(pop_request: &PopRequest, message: &[u8]) -> bool {
    peek_properties(message).is_ok_and(|properties| pop_request.filter.matches(properties))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::pull_result::{PullResult, PullStatus};

    #[test]
    fn read_advances_only_on_offset_moved_or_retry_immediately() {
        let next = |status, next_offset| {
            let result = PullResult {
                status,
                next_offset,
                min_offset: 0,
                max_offset: 9,
            };
            PulledMessages::decode(result.empty(), 3).map(|pulled| pulled.next)
        };
        assert_eq!(next(PullStatus::OffsetTooSmall, 7), Ok(7));
        assert_eq!(next(PullStatus::NoMatchedMessage, 5), Ok(5));
        assert_eq!(next(PullStatus::OffsetOverflowOne, 7), Ok(3));
    }
}
