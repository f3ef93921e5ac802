//! Reads the messages for one pass of compaction, from a local segment or from the Raft group that a queue has left.
//!
//! ```text
//! request  | topic | topic uid: 8 | queue: 4 | generation: 4 | from: 8 | to: 8 | lag in ms: 8 |
//! response | next offset: 8 | messages |
//! ```

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::envelopes::TextEnvelope;
use flotilla_cluster_view::leader_call::CallFamily;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_state::MoveStep;
use flotilla_state::codec::{Decoder, Encoder, Malformed};
use flotilla_transport::peer::CallKind;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

/// Maximum bytes of messages in one pass, unless a single message is larger. This bounds the memory of compaction.
pub const PASS_BYTES_MAX: usize = 4 << 20;
/// Index entries fetched per lookup.
const LOOKUP_MESSAGES: usize = 256;
/// A store time further ahead than this is from a wrong clock, and must not hold back the messages behind it.
const AHEAD_MS_MAX: i64 = 3_600_000;
/// Timeout of a read from another node.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Selects the first messages among some offsets of a segment that are at least `lag_ms` old.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassQuery {
    pub segment: MoveStep,
    pub offsets: Range<i64>,
    pub lag_ms: u64,
}

/// The messages of one pass.
#[derive(Debug)]
pub struct PassInput {
    /// The messages as clients receive them.
    pub body: Bytes,
    /// The offset at which the next pass starts.
    pub next: i64,
}

impl PassQuery {
    fn to_bytes(&self) -> Vec<u8> {
        let (mut out, step) = (Encoder::new(), &self.segment);
        out.text(&step.topic).u64(step.uid).u32(step.queue).u32(step.generation);
        out.i64(self.offsets.start).i64(self.offsets.end).u64(self.lag_ms);
        out.finish()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(bytes);
        let query = Self {
            segment: MoveStep {
                topic: from.name()?,
                uid: from.u64()?,
                queue: from.u32()?,
                generation: from.u32()?,
            },
            offsets: from.i64()?..from.i64()?,
            lag_ms: from.u64()?,
        };
        from.finish()?;
        Ok(query)
    }
}

/// Reads from a segment of a local replica. Makes no progress if the segment has been removed meanwhile.
pub async fn read(replica: &Replica, query: &PassQuery) -> io::Result<PassInput> {
    let (step, state) = (&query.segment, &replica.state);
    let (topic, queue) = (step.topic.as_str(), step.queue);
    let segment = state.compacted_segment(topic, queue, step.generation);
    let Some(bounds) = segment
        .filter(|segment| segment.step == *step)
        .map(|segment| segment.bounds)
    else {
        return Ok(PassInput {
            body: Bytes::new(),
            next: query.offsets.start,
        });
    };
    let (end, now_ms) = (query.offsets.end.min(bounds.max_offset), replica.clock.now_ms());
    let too_young = now_ms.saturating_sub_unsigned(query.lag_ms) + 1..now_ms + AHEAD_MS_MAX;
    let (mut reader, mut body) = (EntryReader::new(replica), BytesMut::new());
    let mut next = query.offsets.start.max(bounds.min_offset);
    'pass: while next < end {
        let located = state.locate_async(topic, queue, next, LOOKUP_MESSAGES).await?;
        if located.is_empty() {
            next = state.after_compacted(topic, queue, next, end);
            if next < end {
                return Err(io::Error::other(format!("the queue index lacks offset {next}")));
            }
        }
        for message in located {
            next = message.queue_offset;
            if next >= end
                || too_young.contains(&message.store_time)
                || reader.copy(&message, PASS_BYTES_MAX, &mut body).await? == CopyOutcome::BufferFull
            {
                break 'pass;
            }
            next += 1;
        }
        // Cached reads never yield by themselves.
        tokio::task::yield_now().await;
    }
    Ok(PassInput {
        body: body.freeze(),
        next: if next < end { next } else { query.offsets.end },
    })
}

/// Like [`read`], but fails until the replica has applied the seal. Before that it may lack the last messages, or hold a
/// value whose tombstone another replica has already removed.
async fn read_sealed(replica: &Replica, query: &PassQuery) -> Result<PassInput, Failure> {
    let (step, state) = (&query.segment, &replica.state);
    let segment = state.compacted_segment(&step.topic, step.queue, step.generation);
    if !segment.is_some_and(|segment| segment.step == *step && segment.bounds.successor.is_some()) {
        return Err(Failure::refused(format!(
            "{} does not have the sealed segment",
            replica.name
        )));
    }
    read(replica, query).await.map_err(|error| Failure::storage(&error))
}

impl CallFamily for PassQuery {
    type Reply = PassInput;
    type Error = Failure;

    fn feature(&self) -> Option<Feature> {
        Some(Feature::Compaction)
    }

    fn timeout(&self) -> Duration {
        READ_TIMEOUT
    }

    fn serve<'a>(
        &'a self,
        _: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        _: Instant,
    ) -> BoxFuture<'a, Result<PassInput, Failure>> {
        Box::pin(read_sealed(replica, self))
    }

    fn encode(&self, _: &Broker, group: u16) -> (CallKind, Bytes) {
        let query = &self.to_bytes();
        let call = PeerCall::CompactionPass { group, query };
        (call.kind(), call.encode())
    }

    fn decode(reply: Bytes) -> Result<PassInput, Failure> {
        let mut body = TextEnvelope::Binary.decode(reply)?;
        let next = body.try_get_i64().map_err(Failure::malformed)?;
        Ok(PassInput { body, next })
    }
}

/// Serves [`PeerCall::CompactionPass`].
pub fn serve<'a>(broker: &'a Broker, group: u16, query: &'a [u8]) -> BoxFuture<'a, Bytes> {
    Box::pin(async move {
        let input = match (broker.replicas.get(group), PassQuery::from_bytes(query)) {
            (Some(replica), Ok(query)) => read_sealed(&replica, &query).await,
            (None, _) => Err(Failure::Unavailable(format!("{} has no open replica", broker.node))),
            (_, Err(error)) => Err(Failure::malformed(error)),
        };
        let response = input.map(|input| [&input.next.to_be_bytes()[..], &input.body].concat().into());
        TextEnvelope::Binary.encode(broker, response)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_query_round_trips_and_truncation_is_rejected() {
        let query = PassQuery {
            segment: MoveStep {
                topic: "T".to_owned(),
                uid: 1,
                queue: 2,
                generation: 3,
            },
            offsets: 4..5,
            lag_ms: 6,
        };
        let bytes = query.to_bytes();
        assert_eq!(PassQuery::from_bytes(&bytes), Ok(query));
        assert_eq!(PassQuery::from_bytes(&bytes[..bytes.len() - 1]), Err(Malformed));
    }
}
