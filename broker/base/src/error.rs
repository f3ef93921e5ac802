//! Maps request failures to the response codes and remarks that clients receive.
//!
//! There are three kinds of failure: final errors ([`Failure::Final`]); retryable errors, after which nothing was
//! applied ([`Failure::NotLeader`], [`Failure::Busy`], [`Failure::Unavailable`]); and an unknown outcome
//! ([`Failure::Unknown`]). For a client, a timeout or code 1 with a remark that starts with `[UNKNOWN]` means that the
//! outcome is unknown. Every other code means that nothing was stored.

use std::panic::AssertUnwindSafe;
use std::{fmt, io};

use flotilla_api::names;
use flotilla_api::remoting::HeaderError;
use flotilla_api::remoting::bodies::BodyError;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_raft_store::error::{ProposeError, ReadError};
use flotilla_state::{Refusal, Successor};
use futures_util::FutureExt;
use tracing::error;

use crate::peer::controllers::ControllerError;

/// How the remark of a failed read from the disk or the bucket starts.
pub const READ_FAILED: &str = "failed to read stored data";

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A final error, returned to the client as it is.
    Final {
        /// RocketMQ response code.
        code: i32,
        /// Human-readable description.
        remark: String,
    },
    /// This node does not lead the Raft group; nothing was applied.
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<String>,
    },
    /// The requested segment, or the queue's open segment, is in another Raft group; nothing was applied.
    Moved(Successor),
    /// The node is overloaded or its disk is too full; nothing was applied.
    Busy(String),
    /// The request cannot be served now, for example because no quorum confirmed a read.
    Unavailable(String),
    /// The request may or may not have been applied.
    Unknown(String),
}

impl Failure {
    /// Creates a final error with a RocketMQ response code.
    pub fn with_code(code: i32, remark: impl Into<String>) -> Self {
        Self::Final {
            code,
            remark: remark.into(),
        }
    }

    /// The request lacks a field or has an invalid field.
    pub fn malformed(reason: impl std::fmt::Display) -> Self {
        Self::with_code(response::SYSTEM_ERROR, format!("malformed request: {reason}"))
    }

    /// An argument is out of range.
    pub fn invalid(reason: impl std::fmt::Display) -> Self {
        Self::with_code(response::INVALID_PARAMETER, reason.to_string())
    }

    /// The request was rejected, for example by a Raft group's state machine, and a retry would not help.
    pub fn refused(reason: impl Into<String>) -> Self {
        Self::with_code(response::SYSTEM_ERROR, reason)
    }

    /// The topic does not exist.
    pub fn no_topic(topic: &str) -> Self {
        Self::with_code(
            response::TOPIC_NOT_EXIST,
            format!("topic[{topic}] not exist, apply first please!"),
        )
    }

    /// The queue has no segment in this Raft group, according to the replica that handled the request.
    pub fn not_open(topic: &str, queue: u32) -> Self {
        Self::Unavailable(format!(
            "queue {queue} of topic {topic} is not open in this Raft group yet"
        ))
    }

    /// Reading this node's own data failed.
    pub fn storage(error: &io::Error) -> Self {
        Self::with_code(response::SYSTEM_ERROR, format!("{READ_FAILED}: {error}"))
    }

    /// Data stored on this node could not be decoded.
    pub fn corrupt(error: &impl std::fmt::Display) -> Self {
        Self::with_code(response::SYSTEM_ERROR, format!("{READ_FAILED}: {error}"))
    }

    /// Returns true if nothing was applied, so that a retry cannot apply the request twice.
    pub fn is_safe_to_retry(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. } | Self::Moved(_) | Self::Busy(_) | Self::Unavailable(_)
        )
    }

    /// Returns the response code and remark for this failure.
    pub fn code_and_remark(&self) -> (i32, String) {
        match self {
            Self::Final { code, remark } => (*code, remark.clone()),
            // 14 is the only code that makes every client retry on another broker (Java 4.9 does not retry 2).
            Self::NotLeader { .. } => (
                response::SERVICE_NOT_AVAILABLE,
                "no leader is currently known for this queue".to_owned(),
            ),
            Self::Moved(_) => (
                response::SERVICE_NOT_AVAILABLE,
                "the queue is moving to another Raft group".to_owned(),
            ),
            Self::Busy(reason) => (
                response::SERVICE_NOT_AVAILABLE,
                format!("rejected, nothing was stored: {reason}"),
            ),
            Self::Unavailable(reason) => (
                response::SERVICE_NOT_AVAILABLE,
                format!("temporarily unavailable: {reason}"),
            ),
            Self::Unknown(reason) => (
                response::SYSTEM_ERROR,
                format!("[UNKNOWN] the request may or may not have been applied: {reason}"),
            ),
        }
    }

    /// Sets this failure's code and remark on a prepared response, keeping its other fields.
    pub fn fill_response(&self, mut response: RemotingCommand) -> RemotingCommand {
        let (code, remark) = self.code_and_remark();
        response.code = code;
        response.with_remark(remark)
    }
}

impl From<HeaderError> for Failure {
    fn from(error: HeaderError) -> Self {
        Self::malformed(error)
    }
}

impl From<BodyError> for Failure {
    fn from(error: BodyError) -> Self {
        Self::malformed(error)
    }
}

/// Rejects an invalid consumer group name.
pub fn check_group(group: &str) -> Result<(), Failure> {
    names::validate_group(group).map_err(|error| Failure::invalid(format!("group {group:?}: {error}")))
}

/// Rejects an invalid topic name.
pub fn check_topic(topic: &str) -> Result<(), Failure> {
    names::validate_topic(topic).map_err(|error| Failure::invalid(format!("topic {topic:?}: {error}")))
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.code_and_remark().1)
    }
}

impl std::error::Error for Failure {}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::Busy(reason) => Self::Busy(reason.to_owned()),
            ProposeError::TooLarge => Self::with_code(
                response::MESSAGE_ILLEGAL,
                "the request exceeds the limit on messages or bytes per request",
            ),
            ProposeError::Unknown(reason) => Self::Unknown(reason),
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { leader } => Self::NotLeader { leader },
            ReadError::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<ControllerError> for Failure {
    fn from(error: ControllerError) -> Self {
        use flotilla_controller::state::Refusal;
        let refusal = match error {
            ControllerError::Unreachable(_) => {
                return Self::with_code(
                    response::SERVICE_NOT_AVAILABLE,
                    format!("rejected, nothing was changed: {error}"),
                );
            }
            ControllerError::Unknown(reason) => return Self::Unknown(reason),
            ControllerError::Refused(refusal) => refusal,
        };
        let code = match refusal {
            Refusal::TopicNotExist => response::TOPIC_NOT_EXIST,
            Refusal::GroupNotExist => response::SUBSCRIPTION_GROUP_NOT_EXIST,
            Refusal::UserNotExist => response::USER_NOT_EXIST,
            Refusal::RuleNotExist => response::POLICY_NOT_EXIST,
            Refusal::UserExists | Refusal::LastSuperUser => response::NO_PERMISSION,
            Refusal::QueueOutOfRange | Refusal::FewerQueues => response::INVALID_PARAMETER,
            Refusal::LinkConflict(_) => response::INVALID_PARAMETER,
            Refusal::NoGroups | Refusal::NotFounded => response::SERVICE_NOT_AVAILABLE,
            _ => response::SYSTEM_ERROR,
        };
        Self::with_code(code, refusal.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::Moved(successor) => return Self::Moved(successor),
            Refusal::TopicNotExist => response::TOPIC_NOT_EXIST,
            Refusal::QueueOutOfRange | Refusal::FewerQueues => response::INVALID_PARAMETER,
            Refusal::NotWritable => response::NO_PERMISSION,
            Refusal::Mirrored | Refusal::NotMirrored => response::SERVICE_NOT_AVAILABLE,
            Refusal::StaleGeneration => response::SERVICE_NOT_AVAILABLE,
            Refusal::OtherTopic => response::SERVICE_NOT_AVAILABLE,
            Refusal::PopChanged | Refusal::KeyMoved => response::SERVICE_NOT_AVAILABLE,
            Refusal::Malformed
            | Refusal::NotInFlight
            | Refusal::Forgotten
            | Refusal::LimitReached(_)
            | Refusal::TrimBeyondLog
            | Refusal::NotReserved
            | Refusal::StateMissing
            | Refusal::TooLate
            | Refusal::NotWaiting
            | Refusal::NotNextToArchive
            | Refusal::OutboxInUse => response::SYSTEM_ERROR,
        };
        Self::with_code(code, refusal.to_string())
    }
}

/// Catches a panic in a request handler, so that only this request fails, with an unknown outcome.
///
/// Not an async function, because its future would store `work` twice.
pub fn catch_panic<T>(
    code: i32,
    work: impl Future<Output = Result<T, Failure>>,
) -> impl Future<Output = Result<T, Failure>> {
    // Unwind safe: state that a handler can leave half updated is behind non-poisoning locks or in futures that are
    // dropped.
    AssertUnwindSafe(work)
        .catch_unwind()
        .map(move |outcome| outcome.unwrap_or_else(|_| Err(panicked(code))))
}

/// The synchronous version of [`catch_panic`].
pub fn catch_panic_sync<T>(code: i32, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    std::panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(panicked(code)))
}

fn panicked(code: i32) -> Failure {
    error!(code, "request handler panicked");
    Failure::Unknown("internal error".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_outcome_has_unknown_remark_prefix() {
        let failures = [
            Failure::NotLeader { leader: None },
            Failure::Busy("full".to_owned()),
            Failure::Unavailable("cut off".to_owned()),
            Failure::no_topic("T"),
        ];
        for failure in failures {
            let (code, remark) = failure.code_and_remark();
            assert!(!remark.starts_with("[UNKNOWN]"), "{remark}");
            assert_ne!(code, response::SUCCESS);
        }
        let (code, remark) = Failure::Unknown("timeout".to_owned()).code_and_remark();
        assert_eq!(code, response::SYSTEM_ERROR);
        assert!(remark.starts_with("[UNKNOWN]"));
    }

    #[test]
    fn not_leader_and_busy_map_to_code_14() {
        assert_eq!(
            Failure::from(ProposeError::NotLeader { leader: None })
                .code_and_remark()
                .0,
            14
        );
        assert_eq!(Failure::from(ProposeError::Busy("queue full")).code_and_remark().0, 14);
        assert!(!Failure::from(ProposeError::Unknown("lost".to_owned())).is_safe_to_retry());
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_is_an_unknown_outcome() {
        let outcome = catch_panic::<()>(10, async { panic!("a broken handler") }).await;
        assert!(matches!(outcome, Err(Failure::Unknown(_))));
    }
}
