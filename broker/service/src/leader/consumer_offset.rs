//! Serves QUERY_CONSUMER_OFFSET and UPDATE_CONSUMER_OFFSET at the leader.

use std::sync::Arc;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{QueryConsumerOffsetHeader, UpdateConsumerOffsetHeader};
use flotilla_base::error::Failure;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, OffsetUpdate};

use super::{light_scope, offset, reset_offset};

pub fn not_found() -> Failure {
    Failure::with_code(
        response::QUERY_NOT_FOUND,
        "Not found, maybe this group consumer boot first",
    )
}

/// Returns the stored consumer offset. Without one, a new consumer group starts at 0 if nothing has been removed from
/// the queue or moved to the bucket yet, regardless of the client's setting. Otherwise code 22 lets the client choose.
pub async fn query(replica: &Arc<Replica>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = QueryConsumerOffsetHeader::decode(&request.fields)?;
    let group = light_scope::group_of_request(request, header.consumer_group, header.topic)?;
    OffsetCommits::read_barrier(replica).await?;
    let queue = u32::try_from(header.queue).map_err(|_| not_found())?;
    offset::open_generation(replica, header.topic, queue)?;
    light_scope::check_topic(replica, &group, header.topic)?;
    let offset = match replica.state.consumer_offset(&group, header.topic, queue) {
        Some(stored) => stored,
        None if header.set_zero_if_not_found == Some(false) => return Err(not_found()),
        None if is_young(replica, header.topic, queue) => 0,
        None => return Err(not_found()),
    };
    Ok(offset::offset_response(request, offset))
}

fn is_young(replica: &Replica, topic: &str, queue: u32) -> bool {
    let (first, _) = offset::bounds(replica, topic, queue);
    offset::is_young(
        replica,
        topic,
        queue,
        first,
        offset::is_tiered(replica, topic, queue, 0),
    )
}

/// Stores a consumer offset as given, even if it moves backwards. One-way commits may wait to share a log entry with
/// others.
pub async fn update(replica: &Arc<Replica>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = UpdateConsumerOffsetHeader::decode(&request.fields)?;
    let group = light_scope::group_of_request(request, header.consumer_group, header.topic)?;
    let consumer_group = group.as_str();
    let UpdateConsumerOffsetHeader {
        topic,
        queue,
        commit_offset,
        ..
    } = header;
    let queue =
        u32::try_from(queue).map_err(|_| Failure::invalid(format!("invalid queue {queue} of topic {topic}")))?;
    if commit_offset < 0 {
        return Err(Failure::invalid(format!("consumer offset {commit_offset} is negative")));
    }
    offset::open_generation(replica, topic, queue)?;
    light_scope::check_topic(replica, consumer_group, topic)?;
    let response = RemotingCommand::response(request, response::SUCCESS);
    let pending = reset_offset::pending(replica, consumer_group, topic, queue);
    if pending.is_some_and(|target| target != commit_offset) {
        return Ok(response.with_remark("Offset has been previously reset"));
    }
    if pending.is_none() && request.fields.get(reset_offset::IS_NOTICED).is_some() {
        // The reset has already ended, and the consumer may have advanced.
        return Ok(response);
    }
    let update = OffsetUpdate {
        group: consumer_group.to_owned(),
        topic: topic.to_owned(),
        queue,
        offset: commit_offset,
    };
    if reset_offset::is_overdue(replica, consumer_group, topic, queue) {
        let end = Command::EndReset {
            group: consumer_group.to_owned(),
            topic: topic.to_owned(),
            queue,
        };
        propose::one(replica, &end).await?;
    }
    OffsetCommits::commit(replica, update, !request.is_one_way()).await?;
    Ok(response)
}
