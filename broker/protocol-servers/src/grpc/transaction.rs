//! Handles EndTransaction, with which a producer commits or rolls back a half message.
//!
//! A transaction id identifies where its half message is stored, so any node can forward the decision.

use std::fmt;
use std::str::FromStr;

use flotilla_api::grpc::{
    Code, EndTransactionRequest, EndTransactionResponse, TransactionResolution, TransactionSource,
};
use flotilla_errors::ErrorKind;
use flotilla_leader_requests::requests::stored_message::{Decision, EndTransaction};
use flotilla_request_handlers::end_transaction;

use super::error::{GrpcError, ok};
use super::{CallContext, names, namespaces};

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
    let decision = match request.resolution() {
        TransactionResolution::Commit => Some(Decision::Commit),
        TransactionResolution::Rollback => Some(Decision::RollBack),
        TransactionResolution::Unspecified => None,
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
    let user = call.user();
    let mut ended = EndTransaction {
        waiting_id: half.id,
        position: half.position,
        message_id: &request.message_id,
        producer_group: &topic,
        topic: Some(&topic),
        decision,
        is_from_check: from_check,
        user,
        client_address: user.map(|_| call.caller.address.ip()),
    };
    let (broker, origin) = (&call.server.broker, call.origin());
    if let Err(failure) = end_transaction::end(broker, &ended, &origin).await {
        // The half message may have gone to the plain topic before the namespaced one existed. The leader checks permissions
        // on the stored topic.
        let plain = namespaces::unqualified(&namespace, &topic).filter(|_| failure.kind() == ErrorKind::Rejected);
        ended.producer_group = plain.as_deref().ok_or_else(|| failure.clone())?;
        let again = end_transaction::end(broker, &ended, &origin).await;
        again.map_err(|again| {
            if again.kind() == ErrorKind::Rejected {
                failure
            } else {
                again
            }
        })?;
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
