//! Serves QUERY_CONSUME_QUEUE, which lists a queue's index entries without the messages.

use bytes::BytesMut;
use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_api::positions::Position;
use flotilla_api::remoting::bodies::{QueueEntries, QueueEntry};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::query::QueryQueueHeader;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};

use crate::requests::queue_number;

/// Maximum entries per response.
const ENTRIES_MAX: usize = 128;

/// Lists index entries of one segment.
pub async fn list(replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = QueryQueueHeader::decode(&request.fields)?;
    let queue = queue_number(header.queue);
    replica.group.read_index().await?;
    let count = usize::try_from(header.count).unwrap_or_default().clamp(1, ENTRIES_MAX);
    let located = replica.locate(header.topic, queue, header.index, count).await;
    let located = located.map_err(|error| Failure::storage(&error))?;
    let mut reader = EntryReader::new(replica);
    let mut entries = QueueEntries::default();
    for message in located {
        let mut bytes = BytesMut::new();
        let copied = reader.copy(&message, PULL_BYTES_MAX, &mut bytes).await;
        if copied.map_err(|error| Failure::storage(&error))? != CopyOutcome::Appended {
            continue;
        }
        let position = Position::new(replica.number, message.log_index, message.slot);
        entries.entries.push(QueueEntry {
            eval: true,
            position: position.map_or(0, Position::as_i64),
            bytes: i32::try_from(bytes.len()).unwrap_or(i32::MAX),
            tag_hash: i64::from(message.tag_hash),
        });
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(entries.to_bytes()))
}
