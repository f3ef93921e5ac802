//! Handles EndTransaction, with which a producer commits or rolls back a half message.
//!
//! A transaction id identifies where its half message is stored, so any node can forward the decision.

use std::fmt;
use std::str::FromStr;

use flotilla_api::grpc::{
    Code, EndTransactionRequest, EndTransactionResponse, TransactionResolution, TransactionSource,
};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::transaction::{COMMIT, EndTransactionHeader, ROLLBACK};
use flotilla_api::remoting::signature;
use flotilla_handlers::end_transaction;
use flotilla_service::leader::end_transaction::CLIENT_ADDRESS;

use super::error::{GrpcError, ok};
use super::{CallContext, names, namespaces};

/// The producer has not decided yet.
const UNDECIDED: i32 = 0;
const DIGITS: usize = 16;

/// The location of a half message, which clients see as the transaction id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HalfMessage {
    /// Its id as a waiting message.
    pub(super) id: i64,
    pub(super) position: i64,
}

impl fmt::Display for HalfMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$X}{:0DIGITS$X}", self.id, self.position)
    }
}

impl FromStr for HalfMessage {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (id, position) = text.split_at_checked(DIGITS).ok_or(())?;
        let number = |text: &str| match text.len() {
            DIGITS => i64::from_str_radix(text, 16).map_err(|_| ()),
            _ => Err(()),
        };
        Ok(Self {
            id: number(id)?,
            position: number(position)?,
        })
    }
}

/// Handles EndTransaction.
pub(super) async fn end(
    call: CallContext,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, GrpcError> {
    let outcome = match request.resolution() {
        TransactionResolution::Commit => COMMIT,
        TransactionResolution::Rollback => ROLLBACK,
        TransactionResolution::Unspecified => UNDECIDED,
    };
    let from_check = request.source() == TransactionSource::SourceServerCheck;
    let namespace = namespaces::added(request.topic.as_ref());
    let topic = names::topic(request.topic)?;
    if request.transaction_id.trim().is_empty() {
        return Err(GrpcError::new(
            Code::InvalidTransactionId,
            "the transaction id is blank",
        ));
    }
    let half: HalfMessage = request.transaction_id.parse().map_err(|()| {
        GrpcError::new(
            Code::InvalidTransactionId,
            "the transaction id was not issued by this cluster",
        )
    })?;
    let mut command = RemotingCommand::request(codes::END_TRANSACTION);
    let header = EndTransactionHeader {
        topic: Some(&topic),
        producer_group: &topic,
        transaction_state_offset: half.id,
        position: half.position,
        outcome,
        from_check: Some(from_check),
        message_id: &request.message_id,
        transaction_id: Some(&request.message_id),
    };
    header.encode(&mut command.fields);
    if let Some(user) = call.user() {
        command.fields.set(signature::USER, user);
        command.fields.set(CLIENT_ADDRESS, call.caller.address.ip().to_string());
    }
    let origin = call.origin();
    let broker = &call.server.broker;
    let response = end_transaction::route(broker, &command, &origin).await;
    if let Err(error) = response
        .map_err(GrpcError::from)
        .and_then(|response| GrpcError::check_response(&response))
    {
        // The half message may have gone to the plain topic before the namespaced one existed. The leader checks permissions
        // on the stored topic.
        let plain = namespaces::unqualified(&namespace, &topic).filter(|_| error.code == Code::InternalServerError);
        let Some(plain) = plain else { return Err(error) };
        command.fields.set("producerGroup", plain);
        let response = end_transaction::route(broker, &command, &origin).await?;
        GrpcError::check_response(&response).map_err(|_| error)?;
    }
    Ok(EndTransactionResponse { status: Some(ok()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_id_round_trips_and_rejects_malformed_text() {
        let half = HalfMessage {
            id: 7,
            position: i64::MAX,
        };
        assert_eq!(half.to_string(), "00000000000000077FFFFFFFFFFFFFFF");
        assert_eq!(half.to_string().parse(), Ok(half));
        for text in [
            "",
            "7",
            "01007F000001\u{e4}\u{e4}\u{e4}",
            &"F".repeat(32),
            &"0".repeat(33),
        ] {
            assert_eq!(text.parse::<HalfMessage>(), Err(()), "{text}");
        }
    }
}
