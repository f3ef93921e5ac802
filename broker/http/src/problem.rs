//! Defines the errors of the admin API, which are returned as `application/problem+json`.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use flotilla_api::http::{Outcome, Problem as Document};
use flotilla_cluster_view::leader_retry::CallError;
use flotilla_cluster_view::topic_rules::SettingsRefused;
use flotilla_errors::{Effect, ErrorKind, Failure};
use flotilla_raft_store::error::{ProposeError, ReadError};
use flotilla_state::Refusal;
use flotilla_transport::peer::controllers::ControllerError;
use serde::{Deserialize, Serialize};

/// A problem document, with a flag that only nodes exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The document returned to the caller.
    pub document: Document,
    /// The node did nothing because it is not the leader.
    pub not_leader: bool,
}

impl Problem {
    /// Creates a problem with the given status.
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            document: Document::new(status.as_u16(), detail),
            not_leader: false,
        }
    }

    /// Creates a 400 error for an invalid request.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// Creates a 404 error.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    /// Creates a 404 error for a named object, such as a topic.
    pub fn missing(kind: &str, name: &str) -> Self {
        Self::not_found(format!("{kind} {name} does not exist"))
    }

    /// Creates a 409 error for a write that the current state does not allow. Nothing was done.
    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail).refused()
    }

    /// Creates a 409 error for state that changed after the user previewed it.
    pub fn changed() -> Self {
        Self::conflict("The state has changed since the preview. Review it again.")
    }

    /// Creates a 503 error.
    pub fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// Creates the error for a process that has not joined the cluster yet. Nothing was done.
    pub fn starting() -> Self {
        Self::unavailable("this node is starting").refused()
    }

    /// Creates the error for a node that is not the leader. Nothing was done.
    pub fn not_leader() -> Self {
        Self {
            not_leader: true,
            ..Self::unavailable("no leader could be reached")
        }
    }

    /// Creates the error for a write that consists of one step.
    pub fn of_write(failure: &Failure) -> Self {
        match failure.kind().row().effect {
            Effect::None => Self::of(failure).refused(),
            Effect::Unknown => Self::of(failure).unknown(),
        }
    }

    fn of(failure: &Failure) -> Self {
        Self {
            document: Document::new(failure.kind().row().http, failure.to_string()),
            not_leader: false,
        }
    }

    /// Marks the write as certainly not applied.
    pub fn refused(self) -> Self {
        Self {
            document: self.document.with_outcome(Outcome::Refused),
            ..self
        }
    }

    /// Marks the write as possibly applied.
    pub fn unknown(self) -> Self {
        Self {
            document: self.document.with_outcome(Outcome::Unknown),
            ..self
        }
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.document.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Returns whether a retry is safe and may succeed: nothing was done, or the request was a read.
    pub fn is_retryable(&self) -> bool {
        self.not_leader
            || (self.status() == StatusCode::SERVICE_UNAVAILABLE && self.document.outcome != Some(Outcome::Unknown))
    }
}

impl CallError for Problem {
    fn as_failure(&self) -> Failure {
        match self.is_retryable() {
            true if self.not_leader => Failure::NotLeader { leader: None },
            true => Failure::Unavailable(String::new()),
            false => Failure::refused(""),
        }
    }
}

impl From<ProposeError> for Problem {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::not_leader(),
            ProposeError::Busy(_) => Self::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()).refused(),
            ProposeError::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).refused(),
            ProposeError::Unknown(_) => Self::unavailable(error.to_string()).unknown(),
        }
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { .. } => Self::not_leader(),
            ReadError::Unavailable(_) => Self::unavailable(error.to_string()),
        }
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal {
            Refusal::TopicNotExist => StatusCode::NOT_FOUND,
            Refusal::FewerQueues | Refusal::NotWritable | Refusal::StaleGeneration | Refusal::OtherTopic => {
                StatusCode::CONFLICT
            }
            Refusal::Moved(_) => StatusCode::SERVICE_UNAVAILABLE,
            Refusal::LimitReached(_) => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, refusal.to_string()).refused()
    }
}

impl From<SettingsRefused> for Problem {
    fn from(SettingsRefused(reason): SettingsRefused) -> Self {
        Self::conflict(reason)
    }
}

impl From<ControllerError> for Problem {
    fn from(error: ControllerError) -> Self {
        use flotilla_controller::state::Refusal;
        let refusal = match error {
            ControllerError::Unreachable(_) => return Self::unavailable(error.to_string()).refused(),
            ControllerError::Unknown(_) => return Self::unavailable(error.to_string()).unknown(),
            ControllerError::Refused(refusal) => refusal,
        };
        let status = match refusal {
            Refusal::TopicNotExist
            | Refusal::QueueNotExist
            | Refusal::GroupNotExist
            | Refusal::MoveNotExist
            | Refusal::NodeNotExist
            | Refusal::ControllerNotExist
            | Refusal::LinkNotExist
            | Refusal::UserNotExist
            | Refusal::RuleNotExist => StatusCode::NOT_FOUND,
            Refusal::FewerQueues
            | Refusal::ReplicaNotExist
            | Refusal::ReplicaExists
            | Refusal::ReplicaStays
            | Refusal::NoReplicaMove
            | Refusal::LastReplica
            | Refusal::NodeEvacuating
            | Refusal::NodeInUse
            | Refusal::TooFewNodes(_)
            | Refusal::Changed
            | Refusal::NameTaken
            | Refusal::NodeRunning(_)
            | Refusal::ControllerNeeded(_)
            | Refusal::ControllerRemoved(_)
            | Refusal::NameReserved
            | Refusal::MoveUnderWay
            | Refusal::CopyingKeys
            | Refusal::SameGroup
            | Refusal::MoveEnded
            | Refusal::GroupDraining
            | Refusal::GroupEnding
            | Refusal::GroupInUse
            | Refusal::GroupRecovering
            | Refusal::StalePlan
            | Refusal::LinkConflict(_)
            | Refusal::VolumeBanned(_)
            | Refusal::LastGroup
            | Refusal::PinnedElsewhere
            | Refusal::SegmentNotDropped
            | Refusal::UserExists
            | Refusal::LastSuperUser
            | Refusal::NotUpgraded(_) => StatusCode::CONFLICT,
            Refusal::NoGroups | Refusal::NotFounded => StatusCode::SERVICE_UNAVAILABLE,
            Refusal::LimitReached(_) => StatusCode::TOO_MANY_REQUESTS,
            Refusal::Malformed | Refusal::AlreadyFounded | Refusal::QueueOutOfRange => StatusCode::BAD_REQUEST,
        };
        Self::new(status, refusal.to_string()).refused()
    }
}

/// Claims no outcome but an unknown one, because earlier steps of the operation may have taken effect. A read needs none.
impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader { .. } | Failure::Moved(_) => Self::not_leader(),
            _ if failure.is_unknown() || failure.kind() == ErrorKind::Busy => Self::of_write(&failure),
            _ => Self::of(&failure),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.document).unwrap_or_default();
        (self.status(), [(header::CONTENT_TYPE, Document::CONTENT_TYPE)], body).into_response()
    }
}
