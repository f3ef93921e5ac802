//! Maps failures to gRPC statuses.
//!
//! A call that reaches a handler always succeeds at the HTTP level. The status in its response carries the outcome.

use std::sync::Arc;

use flotilla_api::grpc::{self, Code};
use flotilla_errors::Failure;
use futures_util::stream::BoxStream;

use super::GrpcServer;
use super::caller::GrpcCaller;

/// A status code and a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GrpcError {
    pub(super) code: Code,
    pub(super) text: String,
}

impl GrpcError {
    pub(super) fn new(code: Code, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
        }
    }

    /// Converts the error into a status for this caller. The text includes the code's name, because users see only the
    /// text and some search it for that name.
    pub(super) fn status(self, caller: &GrpcCaller) -> grpc::Status {
        grpc::Status {
            code: caller.compatible_code(self.code).into(),
            message: format!("{}: {}", self.code.as_str_name(), self.text),
        }
    }
}

impl From<Failure> for GrpcError {
    fn from(failure: Failure) -> Self {
        Self::new(failure.kind().row().grpc, failure.to_string())
    }
}

/// Returns the success status.
pub(super) fn ok() -> grpc::Status {
    grpc::Status {
        code: Code::Ok.into(),
        message: "OK".to_owned(),
    }
}

/// Combines several statuses: the first if all codes are equal, otherwise `MultipleResults`.
pub(super) fn combined_status<'a>(mut each: impl Iterator<Item = &'a Option<grpc::Status>>) -> Option<grpc::Status> {
    let first = each.next()?.clone()?;
    let agree = each.all(|status| status.as_ref().is_some_and(|status| status.code == first.code));
    Some(match agree {
        true => first,
        false => grpc::Status {
            code: Code::MultipleResults.into(),
            message: "the entries have different results".to_owned(),
        },
    })
}

/// A response that carries a status, and so can report an error.
pub(super) trait GrpcResponse: prost::Message + Default + 'static {
    fn refused(status: grpc::Status) -> Self;

    /// Returns its status code.
    fn code(&self) -> i32;
}

/// A stream of responses that begins with a status.
pub(super) trait GrpcStream: Send + 'static {
    type Response: prost::Message + 'static;

    /// Creates a stream without messages.
    fn refused(server: &Arc<GrpcServer>, status: grpc::Status) -> Self;

    /// Returns the code of the leading status.
    fn code(&self) -> i32;

    fn stream(self) -> BoxStream<'static, Result<Self::Response, tonic::Status>>;
}

macro_rules! impl_grpc_response {
    ($($name:ident),* $(,)?) => {
        $(impl GrpcResponse for grpc::$name {
            #[allow(clippy::needless_update, reason = "some responses have no other field")]
            fn refused(status: grpc::Status) -> Self {
                Self {
                    status: Some(status),
                    ..Self::default()
                }
            }

            fn code(&self) -> i32 {
                self.status.as_ref().map_or(0, |status| status.code)
            }
        })*
    };
}

impl_grpc_response! {
    QueryRouteResponse,
    HeartbeatResponse,
    SendMessageResponse,
    QueryAssignmentResponse,
    AckMessageResponse,
    ForwardMessageToDeadLetterQueueResponse,
    UpdateOffsetResponse,
    GetOffsetResponse,
    QueryOffsetResponse,
    EndTransactionResponse,
    NotifyClientTerminationResponse,
    ChangeInvisibleDurationResponse,
    RecallMessageResponse,
    SyncLiteSubscriptionResponse,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_and_rejection_map_to_different_codes() {
        let code = |failure: Failure| GrpcError::from(failure).code;
        assert_eq!(code(Failure::Unknown("late".to_owned())), Code::ProxyTimeout);
        assert_eq!(code(Failure::Busy("full".to_owned())), Code::TooManyRequests);
        assert_eq!(code(Failure::NotLeader { leader: None }), Code::TooManyRequests);
        assert_eq!(code(Failure::no_topic("T")), Code::TopicNotFound);
        assert_eq!(code(Failure::malformed("x")), Code::InternalServerError);
    }

    #[test]
    fn combined_status_is_the_common_code_or_multiple_results() {
        let status = |code: Code| {
            Some(GrpcError::new(code, "x").text).map(|message| grpc::Status {
                code: code.into(),
                message,
            })
        };
        let code = |codes: &[Code]| {
            let each: Vec<_> = codes.iter().map(|code| status(*code)).collect();
            combined_status(each.iter()).map(|status| status.code())
        };
        assert_eq!(code(&[Code::Ok, Code::Ok]), Some(Code::Ok));
        assert_eq!(
            code(&[Code::Ok, Code::InvalidReceiptHandle]),
            Some(Code::MultipleResults)
        );
        assert_eq!(code(&[]), None);
    }
}
