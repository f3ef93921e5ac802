//! VIEW_MESSAGE_BY_ID, END_TRANSACTION and RECALL_MESSAGE.

use bytes::Bytes;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::query::ViewMessageHeader;
use flotilla_api::remoting::headers::send::RecallMessageHeader;
use flotilla_api::remoting::headers::transaction::{COMMIT, EndTransactionHeader, ROLLBACK};
use flotilla_api::remoting::signature;
use flotilla_errors::{Failure, successful};

use super::RemotingForm;
use crate::requests::stored_message::{Decision, EndTransaction, Recall, ViewMessage};

/// Fields that nodes add. [`ViewMessage`] and [`EndTransaction`] describe them.
const OR_WAITING: &str = "orWaiting";
pub const CLIENT_ADDRESS: &str = "clientAddress";

/// The outcome of a transaction whose producer has not decided yet.
const UNDECIDED: i32 = 0;
/// The field of the response to a recall that has the message's unique key.
const RECALLED_KEY: &str = "msgId";

pub fn decode_view(request: &RemotingCommand) -> Result<ViewMessage, Failure> {
    Ok(ViewMessage {
        position: ViewMessageHeader::decode(&request.fields)?.position,
        or_waiting: request.fields.contains(OR_WAITING),
    })
}

impl RemotingForm for ViewMessage {
    type Response = Bytes;

    fn encode(&self) -> RemotingCommand {
        let (mut request, position) = (RemotingCommand::request(codes::VIEW_MESSAGE_BY_ID), self.position);
        ViewMessageHeader { position, topic: None }.encode(&mut request.fields);
        request.fields.push_some(OR_WAITING, self.or_waiting.then_some(true));
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<Bytes, Failure> {
        Ok(successful(response)?.body)
    }
}

pub fn decode_end(request: &RemotingCommand) -> Result<EndTransaction<'_>, Failure> {
    let header = EndTransactionHeader::decode(&request.fields)?;
    Ok(EndTransaction {
        waiting_id: header.transaction_state_offset,
        position: header.position,
        message_id: header.message_id,
        producer_group: header.producer_group,
        topic: header.topic,
        decision: match header.outcome {
            COMMIT => Some(Decision::Commit),
            ROLLBACK => Some(Decision::RollBack),
            _ => None,
        },
        is_from_check: header.from_check == Some(true),
        user: request.fields.get(signature::USER).filter(|user| !user.is_empty()),
        client_address: request.fields.get(CLIENT_ADDRESS).and_then(|text| text.parse().ok()),
    })
}

impl RemotingForm for EndTransaction<'_> {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        let header = EndTransactionHeader {
            topic: self.topic,
            producer_group: self.producer_group,
            transaction_state_offset: self.waiting_id,
            position: self.position,
            outcome: match self.decision {
                Some(Decision::Commit) => COMMIT,
                Some(Decision::RollBack) => ROLLBACK,
                None => UNDECIDED,
            },
            from_check: Some(self.is_from_check),
            message_id: self.message_id,
            transaction_id: None,
        };
        let mut request = RemotingCommand::request(codes::END_TRANSACTION);
        header.encode(&mut request.fields);
        request.fields.push_some(signature::USER, self.user);
        let address = self.client_address.map(|address| address.to_string());
        request.fields.push_some(CLIENT_ADDRESS, address.as_deref());
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}

pub fn decode_recall(request: &RemotingCommand) -> Result<Recall<'_>, Failure> {
    let header = RecallMessageHeader::decode(&request.fields)?;
    Ok(Recall {
        topic: header.topic,
        handle: header.recall_handle,
    })
}

impl RemotingForm for Recall<'_> {
    /// The unique key of the message.
    type Response = String;

    fn encode(&self) -> RemotingCommand {
        let header = RecallMessageHeader {
            producer_group: None,
            topic: self.topic,
            recall_handle: self.handle,
        };
        let mut request = RemotingCommand::request(codes::RECALL_MESSAGE);
        header.encode(&mut request.fields);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<String, Failure> {
        Ok(successful(response)?
            .fields
            .get(RECALLED_KEY)
            .unwrap_or_default()
            .to_owned())
    }
}

pub fn recall_response(envelope: Envelope, key: &str) -> RemotingCommand {
    envelope.response(response::SUCCESS).with_field(RECALLED_KEY, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip() {
        for decision in [None, Some(Decision::Commit), Some(Decision::RollBack)] {
            let is_set = decision.is_some();
            let end = EndTransaction {
                waiting_id: 1,
                position: 2,
                message_id: "M",
                producer_group: "P",
                topic: is_set.then_some("T"),
                decision,
                is_from_check: is_set,
                user: is_set.then_some("u"),
                client_address: "::1".parse().ok().filter(|_| is_set),
            };
            assert_eq!(decode_end(&end.encode()), Ok(end));
            let view = ViewMessage {
                position: 2,
                or_waiting: is_set,
            };
            assert_eq!(decode_view(&view.encode()), Ok(view));
        }
        let recall = Recall {
            topic: "T",
            handle: "H",
        };
        assert_eq!(decode_recall(&recall.encode()), Ok(recall));
    }
}
