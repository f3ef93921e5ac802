//! The queries for the bounds of a queue, QUERY_CONSUMER_OFFSET and UPDATE_CONSUMER_OFFSET.

use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::offset::{
    OffsetResponse, QueryConsumerOffsetHeader, QueueHeader, SearchOffsetHeader, TimestampResponse,
    UpdateConsumerOffsetHeader,
};
use flotilla_errors::{ErrorKind, Failure, successful};

use super::{IS_NOTICED, RemotingForm, malformed_response};
use crate::requests::offsets::{
    BoundQuery, CommitOutcome, FoundBound, OffsetCommit, OffsetKey, OffsetQuery, QueueBound,
};
use crate::requests::queue_number;

/// Fields that nodes add to a query, and to its response. [`BoundQuery`] and [`FoundBound`] describe them.
const SEGMENT: &str = "flotillaSegment";
const MIN_QUEUES: &str = "minQueues";
const TIERED: &str = "flotillaTiered";
/// The field that nodes add to a commit, for [`OffsetCommit::replaces`].
const REPLACES: &str = "replacesOffset";

/// Remarks of the responses to commits that were ignored.
const BEFORE_RESET: &str = "Offset has been previously reset";
const OF_FORMER_TOPIC: &str = "the offset belongs to a deleted topic of the same name";
const SUPERSEDED: &str = "the offset has changed meanwhile";

pub fn bound_code(bound: QueueBound) -> i32 {
    match bound {
        QueueBound::First => codes::GET_MIN_OFFSET,
        QueueBound::End | QueueBound::EndAfterGrowth(_) => codes::GET_MAX_OFFSET,
        QueueBound::FirstSince(_) | QueueBound::LastUntil(_) => codes::SEARCH_OFFSET_BY_TIMESTAMP,
        QueueBound::FirstStoreTime => codes::GET_EARLIEST_MSG_STORETIME,
    }
}

/// Decodes a request with one of the codes of [`bound_code`].
pub fn decode_bound(request: &RemotingCommand) -> Result<BoundQuery<'_>, Failure> {
    let header = QueueHeader::decode(&request.fields)?;
    let number = |name| request.fields.get(name).and_then(|text| text.parse().ok());
    let bound = match request.code {
        codes::GET_MIN_OFFSET => QueueBound::First,
        codes::GET_MAX_OFFSET => number(MIN_QUEUES).map_or(QueueBound::End, QueueBound::EndAfterGrowth),
        codes::GET_EARLIEST_MSG_STORETIME => QueueBound::FirstStoreTime,
        _ => match SearchOffsetHeader::decode(&request.fields)? {
            search if search.is_upper() => QueueBound::LastUntil(search.timestamp),
            search => QueueBound::FirstSince(search.timestamp),
        },
    };
    Ok(BoundQuery {
        segment: number(SEGMENT),
        ..BoundQuery::new(header.topic, queue_number(header.queue), bound)
    })
}

impl RemotingForm for BoundQuery<'_> {
    type Response = FoundBound;

    fn encode(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(bound_code(self.bound))
            .with_field("topic", self.topic)
            .with_field("queueId", self.queue.cast_signed());
        request.fields.push_some(SEGMENT, self.segment);
        match self.bound {
            QueueBound::EndAfterGrowth(queues) => request.with_field(MIN_QUEUES, queues),
            QueueBound::FirstSince(ms) => request.with_field("timestamp", ms),
            QueueBound::LastUntil(ms) => request.with_field("timestamp", ms).with_field("boundaryType", "UPPER"),
            QueueBound::First | QueueBound::End | QueueBound::FirstStoreTime => request,
        }
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<FoundBound, Failure> {
        let fields = successful(response)?.fields;
        let value = match self.bound {
            QueueBound::FirstStoreTime => TimestampResponse::decode(&fields).map(|header| header.timestamp),
            _ => OffsetResponse::decode(&fields).map(|header| header.offset),
        };
        Ok(FoundBound {
            value: value.map_err(malformed_response)?,
            is_tiered: fields.contains(TIERED),
        })
    }
}

pub fn encode_bound(envelope: Envelope, found: FoundBound) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS);
    match envelope.code {
        codes::GET_EARLIEST_MSG_STORETIME => TimestampResponse { timestamp: found.value }.encode(&mut response.fields),
        _ => OffsetResponse { offset: found.value }.encode(&mut response.fields),
    }
    response.fields.push_some(TIERED, found.is_tiered.then_some(true));
    response
}

fn key<'a>(request: &'a RemotingCommand, consumer_group: &'a str, topic: &'a str, queue: i32) -> OffsetKey<'a> {
    OffsetKey {
        light_queue: request.fields.get(LIGHT_QUEUE),
        ..OffsetKey::new(consumer_group, topic, queue_number(queue))
    }
}

pub fn decode_query(request: &RemotingCommand) -> Result<OffsetQuery<'_>, Failure> {
    let header = QueryConsumerOffsetHeader::decode(&request.fields)?;
    Ok(OffsetQuery {
        key: key(request, header.consumer_group, header.topic, header.queue),
        may_start_at_zero: header.set_zero_if_not_found != Some(false),
    })
}

impl RemotingForm for OffsetQuery<'_> {
    type Response = Option<i64>;

    fn encode(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::QUERY_CONSUMER_OFFSET);
        let header = QueryConsumerOffsetHeader {
            consumer_group: self.key.consumer_group,
            topic: self.key.topic,
            queue: self.key.queue.cast_signed(),
            set_zero_if_not_found: Some(self.may_start_at_zero),
        };
        header.encode(&mut request.fields);
        request.fields.push_some(LIGHT_QUEUE, self.key.light_queue);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<Option<i64>, Failure> {
        if response.code == response::QUERY_NOT_FOUND {
            return Ok(None);
        }
        let header = OffsetResponse::decode(&successful(response)?.fields);
        Ok(Some(header.map_err(malformed_response)?.offset))
    }
}

/// Without an offset, code 22 lets the client choose where to start.
pub fn encode_offset(envelope: Envelope, offset: Option<i64>) -> RemotingCommand {
    match offset {
        Some(offset) => encode_bound(envelope, FoundBound::at(offset)),
        None => Failure::new(ErrorKind::NotFound, "Not found, maybe this group consumer boot first")
            .fill_response(envelope.response(response::SUCCESS)),
    }
}

pub fn decode_commit(request: &RemotingCommand) -> Result<OffsetCommit<'_>, Failure> {
    let header = UpdateConsumerOffsetHeader::decode(&request.fields)?;
    Ok(OffsetCommit {
        key: key(request, header.consumer_group, header.topic, header.queue),
        offset: header.commit_offset,
        ends_reset: request.fields.contains(IS_NOTICED),
        is_one_way: request.is_one_way(),
        replaces: None,
    })
}

/// Decodes a commit that another node has forwarded.
pub fn decode_forwarded_commit(request: &RemotingCommand) -> Result<OffsetCommit<'_>, Failure> {
    Ok(OffsetCommit {
        replaces: request.fields.i64(REPLACES),
        ..decode_commit(request)?
    })
}

impl RemotingForm for OffsetCommit<'_> {
    type Response = CommitOutcome;

    fn encode(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::UPDATE_CONSUMER_OFFSET);
        let header = UpdateConsumerOffsetHeader {
            consumer_group: self.key.consumer_group,
            topic: self.key.topic,
            queue: self.key.queue.cast_signed(),
            commit_offset: self.offset,
        };
        header.encode(&mut request.fields);
        request.fields.push_some(LIGHT_QUEUE, self.key.light_queue);
        request
            .fields
            .push_some(IS_NOTICED, self.ends_reset.then_some(self.offset));
        request.fields.push_some(REPLACES, self.replaces);
        if self.is_one_way {
            request.mark_one_way()
        } else {
            request
        }
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<CommitOutcome, Failure> {
        Ok(match successful(response)?.remark.as_deref() {
            Some(BEFORE_RESET) => CommitOutcome::BeforeReset,
            Some(SUPERSEDED) => CommitOutcome::Superseded,
            _ => CommitOutcome::Done,
        })
    }
}

pub fn encode_commit(envelope: Envelope, outcome: CommitOutcome) -> RemotingCommand {
    let response = envelope.response(response::SUCCESS);
    match outcome {
        CommitOutcome::Done => response,
        CommitOutcome::BeforeReset => response.with_remark(BEFORE_RESET),
        CommitOutcome::OfFormerTopic => response.with_remark(OF_FORMER_TOPIC),
        CommitOutcome::Superseded => response.with_remark(SUPERSEDED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_queries_and_responses_round_trip() {
        use QueueBound::*;
        for bound in [
            First,
            End,
            EndAfterGrowth(8),
            FirstSince(5),
            LastUntil(6),
            FirstStoreTime,
        ] {
            let query = BoundQuery {
                segment: (bound != End).then_some(2),
                ..BoundQuery::new("T", 3, bound)
            };
            let request = query.encode();
            assert_eq!(decode_bound(&request), Ok(query));
            let found = FoundBound {
                value: 7,
                is_tiered: bound == First,
            };
            assert_eq!(
                query.decode_response(encode_bound(request.envelope(), found)),
                Ok(found)
            );
        }
    }

    #[test]
    fn consumer_offset_requests_and_responses_round_trip() {
        for is_set in [false, true] {
            let key = OffsetKey {
                light_queue: is_set.then_some("a"),
                ..OffsetKey::new("G", "T", 3)
            };
            let query = OffsetQuery {
                key,
                may_start_at_zero: is_set,
            };
            assert_eq!(decode_query(&query.encode()), Ok(query));
            let offset = is_set.then_some(7);
            assert_eq!(
                query.decode_response(encode_offset(Envelope::of(14), offset)),
                Ok(offset)
            );
            let commit = OffsetCommit {
                ends_reset: is_set,
                is_one_way: !is_set,
                replaces: is_set.then_some(4),
                ..OffsetCommit::new(key, 7)
            };
            assert_eq!(decode_forwarded_commit(&commit.encode()), Ok(commit));
            assert_eq!(decode_commit(&commit.encode()).unwrap().replaces, None);
            let outcome = [CommitOutcome::Done, CommitOutcome::BeforeReset][usize::from(is_set)];
            assert_eq!(
                commit.decode_response(encode_commit(Envelope::of(15), outcome)),
                Ok(outcome)
            );
        }
    }
}
