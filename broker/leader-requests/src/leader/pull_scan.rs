//! Scans a queue for messages that pass a filter, with a bound on the work per response.
//!
//! Tags are compared in the queue index first, so few non-matching messages are read. An SQL92 filter reads every
//! message. A pull that matches few of many messages returns the offset that it reached, and the client pulls again
//! immediately.

use std::ops::Range;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use flotilla_api::filter::{Filter, TagFilter};
use flotilla_api::message::peek_properties;
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_replica::{Replica, cold};
use flotilla_store::machine::LocatedMessage;

use super::light_scope;
use crate::requests::pull_result::PullStatus;

/// Maximum index entries scanned per response.
pub(super) const SCANNED_MAX: usize = 4_096;
/// Index entries fetched per lookup.
const LOOKUP_BATCH_MAX: usize = 512;
/// Maximum SQL92 evaluations per response.
const EVALUATED_MAX: usize = 1_024;
/// SQL92 evaluations between yields to other tasks.
const YIELD_INTERVAL: usize = 64;
/// Maximum log bytes read per response with an SQL92 filter; the last entry may exceed it.
const EVALUATED_BYTES_MAX: usize = 4 << 20;
/// Initial capacity of a response body.
const BODY_BYTES: usize = 8 * 1024;

/// The parameters of a scan.
#[derive(Clone, Copy, Debug)]
pub struct ScanOptions<'a> {
    pub topic: &'a str,
    pub queue: u32,
    pub filter: &'a Filter,
    /// Scans only the messages of this light queue.
    pub light_queue: Option<&'a str>,
    pub messages_max: usize,
    pub bytes_max: usize,
}

/// The messages that a scan found, and the offset to continue from.
#[derive(Debug)]
pub struct ScanResult {
    pub status: PullStatus,
    pub next_offset: i64,
    /// The number of messages in `body`.
    pub messages: usize,
    pub body: Bytes,
}

impl ScanResult {
    pub fn empty(status: PullStatus, next_offset: i64) -> Self {
        Self {
            status,
            next_offset,
            messages: 0,
            body: Bytes::new(),
        }
    }
}

/// The outcome for one scanned message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanOutcome {
    Added,
    FilteredOut,
    BodyFull,
    Removed,
}

/// Returns how many index entries to fetch when a response has capacity for `wanted` more messages.
pub(super) fn lookup_size(filter: &Filter, wanted: usize) -> usize {
    match filter {
        Filter::Tags(TagFilter::All) => wanted,
        Filter::Tags(TagFilter::Listed(_)) | Filter::Sql(_) => LOOKUP_BATCH_MAX,
    }
}

/// Scans the messages in `range` until a limit is reached.
pub async fn scan(
    broker: &Broker,
    replica: &Replica,
    options: ScanOptions<'_>,
    range: Range<i64>,
) -> Result<ScanResult, Failure> {
    let started = Instant::now();
    let mut collector = MessageCollector {
        reader: EntryReader::new(replica),
        body: BytesMut::with_capacity(BODY_BYTES),
        scratch: BytesMut::new(),
        evaluated: 0,
    };
    let (mut next, mut scanned, mut found, mut removed) = (range.start, 0, 0, false);
    let mut is_postponed = false;
    'scan: while next < range.end && scanned < SCANNED_MAX && found < options.messages_max && !collector.is_exhausted()
    {
        let batch_size = lookup_size(options.filter, options.messages_max - found);
        let place = (options.topic, options.queue);
        let located = light_scope::locate(replica, place, options.light_queue, &mut next, range.end, batch_size).await;
        let located = match located {
            Ok(located) => located,
            // The client pulls again from here. It then gets the messages, or the error that names them.
            Err(error) if cold::is_slow(&error) || found > 0 => {
                is_postponed = true;
                break;
            }
            Err(error) => return Err(Failure::storage(&error)),
        };
        if located.is_empty() {
            // The segment ends with a gap, or retention has meanwhile moved its start past this offset.
            if let Some(segment) = replica.state.segment_at(options.topic, options.queue, next) {
                removed |= next < segment.min_offset;
                next = replica
                    .state
                    .after_compacted(options.topic, options.queue, next, range.end);
                if next >= segment.max_offset {
                    next = range.end;
                }
            }
            break;
        }
        for message in located {
            if message.queue_offset >= range.end {
                next = range.end;
                break 'scan;
            }
            match collector.collect_message(&message, &options).await? {
                ScanOutcome::Added => found += 1,
                ScanOutcome::FilteredOut => {}
                ScanOutcome::BodyFull => break 'scan,
                ScanOutcome::Removed if found > 0 => break 'scan,
                ScanOutcome::Removed => removed = true,
            }
            next = message.queue_offset + 1;
            scanned += 1;
            if found == options.messages_max || collector.is_exhausted() {
                break 'scan;
            }
        }
    }
    let status = match (found, removed) {
        (0, true) => PullStatus::MessageWasRemoving,
        (0, false) => PullStatus::NoMatchedMessage,
        _ => PullStatus::Found,
    };
    if found == 0 && next == range.start && !is_postponed {
        return Err(Failure::refused(
            "failed to read messages: the queue index ends before the queue's end offset",
        ));
    }
    broker.clients.runtime_stats.record_read(started.elapsed());
    Ok(ScanResult {
        status,
        next_offset: next,
        messages: found,
        body: collector.body.freeze(),
    })
}

/// Collects matching messages into a response body.
struct MessageCollector<'a> {
    reader: EntryReader<'a>,
    body: BytesMut,
    /// The message under evaluation.
    scratch: BytesMut,
    evaluated: usize,
}

impl MessageCollector<'_> {
    /// Returns whether the SQL92 budget for this response is used up.
    fn is_exhausted(&self) -> bool {
        self.evaluated >= EVALUATED_MAX || (self.evaluated > 0 && self.reader.read_bytes() >= EVALUATED_BYTES_MAX)
    }

    async fn collect_message(
        &mut self,
        message: &LocatedMessage,
        options: &ScanOptions<'_>,
    ) -> Result<ScanOutcome, Failure> {
        let Filter::Sql(filter) = options.filter else {
            if !options.filter.may_match(message.tag_hash) {
                return Ok(ScanOutcome::FilteredOut);
            }
            let start = self.body.len();
            let outcome = self.copy(message, options.bytes_max).await?;
            if outcome == ScanOutcome::Added && *options.filter != Filter::ALL {
                let properties = peek_properties(&self.body[start..]);
                // Another tag may have the same hash.
                if !options
                    .filter
                    .matches(properties.map_err(|error| Failure::corrupt(&error))?)
                {
                    self.body.truncate(start);
                    return Ok(ScanOutcome::FilteredOut);
                }
            }
            return Ok(outcome);
        };
        self.evaluated += 1;
        self.scratch.clear();
        let copied = self.reader.copy(message, usize::MAX, &mut self.scratch).await;
        if copied.map_err(|error| Failure::storage(&error))? == CopyOutcome::Removed {
            return Ok(ScanOutcome::Removed);
        }
        if self.evaluated.is_multiple_of(YIELD_INTERVAL) {
            // Cached reads never yield by themselves.
            tokio::task::yield_now().await;
        }
        let properties = peek_properties(&self.scratch);
        if !filter.matches(properties.map_err(|error| Failure::corrupt(&error))?) {
            return Ok(ScanOutcome::FilteredOut);
        }
        if !self.body.is_empty() && self.body.len() + self.scratch.len() > options.bytes_max {
            return Ok(ScanOutcome::BodyFull);
        }
        self.body.extend_from_slice(&self.scratch);
        Ok(ScanOutcome::Added)
    }

    async fn copy(&mut self, message: &LocatedMessage, bytes_max: usize) -> Result<ScanOutcome, Failure> {
        let copied = self.reader.copy(message, bytes_max, &mut self.body).await;
        Ok(match copied.map_err(|error| Failure::storage(&error))? {
            CopyOutcome::Appended => ScanOutcome::Added,
            CopyOutcome::BufferFull => ScanOutcome::BodyFull,
            CopyOutcome::Removed => ScanOutcome::Removed,
        })
    }
}
