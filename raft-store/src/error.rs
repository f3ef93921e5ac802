//! Errors of proposals and linearizable reads, classified by what the caller may do next.

/// The reason why a proposal returned no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Definitely not proposed: this replica is not the leader. `leader` names the leader, if known.
    #[error("not the leader (current leader: {})", or_text(.leader.as_ref(), "unknown"))]
    NotLeader {
        /// The leader's node name.
        leader: Option<String>,
    },
    /// Definitely not proposed: too many bytes are queued, or the disk is too full.
    #[error("proposal rejected: {0}")]
    Busy(&'static str),
    /// Definitely not proposed: it has more frames or bytes than one entry may hold.
    #[error("proposal is too large for one log entry")]
    TooLarge,
    /// The proposal may or may not be committed, now or later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// The reason why a linearizable read could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This replica is not the leader.
    #[error("not the leader (current leader: {})", or_text(.leader.as_ref(), "unknown"))]
    NotLeader {
        /// The leader's node name.
        leader: Option<String>,
    },
    /// No quorum responded in time, or this replica is closed.
    #[error("failed to confirm read: {0}")]
    Unavailable(String),
}

/// Formats an optional value for a message.
pub(crate) fn or_text(value: Option<impl ToString>, absent: &str) -> String {
    value.map_or_else(|| absent.to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_the_leader_in_plain_text() {
        let leader = Some("n2".to_owned());
        let known = ProposeError::NotLeader { leader };
        assert_eq!(known.to_string(), "not the leader (current leader: n2)");
        let unknown = ReadError::NotLeader { leader: None };
        assert_eq!(unknown.to_string(), "not the leader (current leader: unknown)");
    }
}
