//! Defines why a request failed.
//!
//! A [`Failure`]'s variant tells the node whether to retry at the leader: never after [`Failure::Final`], only with
//! deduplication after [`Failure::Unknown`], and always after the others. Its [`ErrorKind`] tells the client whether the request
//! took effect, and has the code of each protocol.

mod kind;
mod remoting;

use std::panic::AssertUnwindSafe;
use std::{fmt, io};

use flotilla_api::names;
use flotilla_api::remoting::HeaderError;
use flotilla_api::remoting::bodies::BodyError;
use flotilla_raft_store::error::{ProposeError, ReadError};
use flotilla_state::{Refusal, Successor};
use futures_util::FutureExt;
pub use kind::{Effect, ErrorKind, ErrorRow, Retry};
pub use remoting::successful;
use remoting::{READ_FAILED, UNKNOWN};
use tracing::error;

use flotilla_transport::peer::controllers::ControllerError;

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A final error, returned to the client as it is.
    Final {
        kind: ErrorKind,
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
    /// Creates a final error.
    pub fn new(kind: ErrorKind, remark: impl Into<String>) -> Self {
        Self::Final {
            kind,
            remark: remark.into(),
        }
    }

    /// The outcome is unknown. Unlike after [`Failure::Unknown`], a retry would not be deduplicated.
    pub fn final_unknown(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unknown, Self::Unknown(reason.into()).to_string())
    }

    /// The request exceeds a limit. Unlike after [`Failure::Busy`], the node does not retry it.
    pub fn overloaded(reason: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::Overloaded, format!("[OVERLOAD]system busy, {reason}"))
    }

    /// The request lacks a field or has an invalid field.
    pub fn malformed(reason: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::Rejected, format!("malformed request: {reason}"))
    }

    /// An argument is out of range.
    pub fn invalid(reason: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::InvalidArgument, reason.to_string())
    }

    /// The request was rejected, for example by a Raft group's state machine, and a retry would not help.
    pub fn refused(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Rejected, reason)
    }

    /// The topic does not exist.
    pub fn no_topic(topic: &str) -> Self {
        Self::new(
            ErrorKind::NoTopic,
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
        Self::corrupt(error)
    }

    /// Data stored on this node could not be decoded.
    pub fn corrupt(error: &impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::ReadFailed, format!("{READ_FAILED}: {error}"))
    }

    /// Returns true if nothing was applied, so that a retry cannot apply the request twice.
    pub fn is_safe_to_retry(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. } | Self::Moved(_) | Self::Busy(_) | Self::Unavailable(_)
        )
    }

    /// Returns true if the request may have taken effect.
    pub fn is_unknown(&self) -> bool {
        self.kind().row().effect == Effect::Unknown
    }

    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Final { kind, .. } => *kind,
            Self::NotLeader { .. } | Self::Moved(_) | Self::Unavailable(_) => ErrorKind::Unavailable,
            Self::Busy(_) => ErrorKind::Busy,
            Self::Unknown(_) => ErrorKind::Unknown,
        }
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
        match self {
            Self::Final { remark, .. } => out.write_str(remark),
            Self::NotLeader { .. } => out.write_str("no leader is currently known for this queue"),
            Self::Moved(_) => out.write_str("the queue is moving to another Raft group"),
            Self::Busy(reason) => write!(out, "rejected, nothing was stored: {reason}"),
            Self::Unavailable(reason) => write!(out, "temporarily unavailable: {reason}"),
            Self::Unknown(reason) => write!(out, "{UNKNOWN} the request may or may not have been applied: {reason}"),
        }
    }
}

impl std::error::Error for Failure {}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::Busy(reason) => Self::Busy(reason.to_owned()),
            ProposeError::TooLarge => Self::new(
                ErrorKind::IllegalMessage,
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
                return Self::new(
                    ErrorKind::Unavailable,
                    format!("rejected, nothing was changed: {error}"),
                );
            }
            ControllerError::Unknown(reason) => return Self::Unknown(reason),
            ControllerError::Refused(refusal) => refusal,
        };
        let kind = match refusal {
            Refusal::TopicNotExist => ErrorKind::NoTopic,
            Refusal::GroupNotExist => ErrorKind::NoConsumerGroup,
            Refusal::UserNotExist => ErrorKind::NoUser,
            Refusal::RuleNotExist => ErrorKind::NoRule,
            Refusal::UserExists | Refusal::LastSuperUser => ErrorKind::NoPermission,
            Refusal::QueueOutOfRange | Refusal::FewerQueues => ErrorKind::InvalidArgument,
            Refusal::LinkConflict(_) => ErrorKind::InvalidArgument,
            Refusal::NoGroups | Refusal::NotFounded => ErrorKind::Unavailable,
            _ => ErrorKind::Rejected,
        };
        Self::new(kind, refusal.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::Moved(successor) => return Self::Moved(successor),
            Refusal::TopicNotExist => ErrorKind::NoTopic,
            Refusal::QueueOutOfRange | Refusal::FewerQueues => ErrorKind::InvalidArgument,
            Refusal::NotWritable => ErrorKind::NoPermission,
            Refusal::Mirrored | Refusal::NotMirrored => ErrorKind::Unavailable,
            Refusal::StaleGeneration => ErrorKind::Unavailable,
            Refusal::OtherTopic => ErrorKind::Unavailable,
            Refusal::PopChanged => ErrorKind::Unavailable,
            Refusal::KeyMoved => ErrorKind::KeyMoved,
            Refusal::NotInFlight => ErrorKind::NotInFlight,
            Refusal::Malformed
            | Refusal::Forgotten
            | Refusal::LimitReached(_)
            | Refusal::TrimBeyondLog
            | Refusal::NotReserved
            | Refusal::StateMissing
            | Refusal::TooLate
            | Refusal::NotWaiting
            | Refusal::NotNextToArchive
            | Refusal::OutboxInUse => ErrorKind::Rejected,
        };
        Self::new(kind, refusal.to_string())
    }
}

/// Combines the outcomes of a request that was executed in independent parts. If some failed and another has or may have taken
/// effect, the outcome is unknown. `succeeded` completes the text "2 of 3 …".
pub fn all_or_unknown<T>(parts: Vec<Result<T, Failure>>, succeeded: &str) -> Result<Vec<T>, Failure> {
    let failures = || parts.iter().filter_map(|part| part.as_ref().err());
    let Some(failure) = failures().find(|failure| failure.is_unknown()).or(failures().next()) else {
        return parts.into_iter().collect();
    };
    Err(match parts.len() - failures().count() {
        0 => failure.clone(),
        count => Failure::Unknown(format!(
            "{count} of {} {succeeded}; another failed: {failure}",
            parts.len()
        )),
    })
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
            (Failure::NotLeader { leader: None }, false),
            (Failure::Busy("full".to_owned()), false),
            (Failure::Unavailable("cut off".to_owned()), false),
            (Failure::no_topic("T"), false),
            (Failure::Unknown("timeout".to_owned()), true),
            (Failure::final_unknown("timeout"), true),
        ];
        for (failure, is_unknown) in failures {
            assert_eq!(failure.to_string().starts_with("[UNKNOWN]"), is_unknown, "{failure}");
            assert_eq!(failure.is_unknown(), is_unknown, "{failure}");
        }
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

    #[test]
    fn request_in_parts_is_rejected_only_if_no_part_can_have_taken_effect() {
        let (busy, unknown) = (Failure::Busy("full".to_owned()), Failure::final_unknown("lost"));
        let combined = |parts: &[Result<u8, &Failure>]| {
            let parts = parts.iter().map(|part| part.map_err(Failure::clone));
            all_or_unknown(parts.collect(), "parts were stored")
        };
        assert_eq!(combined(&[Ok(1), Ok(2)]), Ok(vec![1, 2]));
        assert_eq!(combined(&[Err(&busy), Err(&busy)]), Err(busy.clone()));
        assert_eq!(combined(&[Err(&busy), Err(&unknown)]), Err(unknown));
        for half in [[Ok(1), Err(&busy)], [Err(&busy), Ok(1)]] {
            assert!(combined(&half).unwrap_err().is_unknown());
        }
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_is_an_unknown_outcome() {
        let outcome = catch_panic::<()>(10, async { panic!("a broken handler") }).await;
        assert!(matches!(outcome, Err(Failure::Unknown(_))));
    }
}
