//! Converts failures to and from the code and remark of a remoting response.
//!
//! Nodes forward failures in this form too, as all releases have done. Several kinds share a code, so this is the one place that
//! reads the text of a failure.

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_state::Refusal;
use flotilla_state::reply::KEY_MOVED;

use super::{ErrorKind, Failure};

/// How the remarks of these kinds start.
pub(super) const UNKNOWN: &str = "[UNKNOWN]";
pub(super) const READ_FAILED: &str = "failed to read stored data";

impl Failure {
    /// Returns the response code and remark for this failure.
    pub fn code_and_remark(&self) -> (i32, String) {
        (self.kind().row().remoting, self.to_string())
    }

    /// Sets this failure's code and remark on a prepared response, keeping its other fields.
    pub fn fill_response(&self, mut response: RemotingCommand) -> RemotingCommand {
        let (code, remark) = self.code_and_remark();
        response.code = code;
        response.with_remark(remark)
    }

    /// Returns the final failure that a response with this code and remark reports.
    pub fn from_remoting(code: i32, remark: String) -> Self {
        let kind = match code {
            response::SYSTEM_ERROR if remark.starts_with(UNKNOWN) => ErrorKind::Unknown,
            response::SYSTEM_ERROR if remark.starts_with(READ_FAILED) => ErrorKind::ReadFailed,
            response::SYSTEM_ERROR if remark == Refusal::NotInFlight.to_string() => ErrorKind::NotInFlight,
            response::SERVICE_NOT_AVAILABLE if remark.starts_with(KEY_MOVED) => ErrorKind::KeyMoved,
            _ => {
                let mut kinds = ErrorKind::ALL.iter().copied();
                kinds
                    .find(|kind| kind.row().remoting == code)
                    .unwrap_or(ErrorKind::Other(code))
            }
        };
        Self::Final { kind, remark }
    }

    /// Returns the failure that a response reports.
    pub fn of_response(response: RemotingCommand) -> Self {
        Self::from_remoting(response.code, response.remark.unwrap_or_default())
    }
}

/// Returns a response if it is a success, and otherwise its failure.
pub fn successful(response: RemotingCommand) -> Result<RemotingCommand, Failure> {
    match response.code {
        response::SUCCESS => Ok(response),
        _ => Err(Failure::of_response(response)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_failures_keep_their_kind_between_nodes() {
        let example = |kind: &ErrorKind| match kind {
            ErrorKind::Unknown => Failure::final_unknown("lost"),
            ErrorKind::ReadFailed => Failure::corrupt(&"checksum"),
            ErrorKind::NotInFlight => Refusal::NotInFlight.into(),
            ErrorKind::KeyMoved => Refusal::KeyMoved.into(),
            kind => Failure::new(*kind, "text"),
        };
        // Busy is never final, and has a reply of its own between nodes.
        let kinds = ErrorKind::ALL.iter().filter(|kind| **kind != ErrorKind::Busy);
        for kind in kinds.chain(&[ErrorKind::Other(4)]) {
            let (code, remark) = example(kind).code_and_remark();
            let received = Failure::from_remoting(code, remark);
            assert_eq!((received.kind(), received), (*kind, example(kind)));
        }
    }

    /// Clients and older nodes rely on these.
    #[test]
    fn released_codes_and_marks_stay() {
        let released = [
            (
                Failure::Unknown("x".to_owned()),
                1,
                "[UNKNOWN] the request may or may not have been applied: x",
            ),
            (Failure::corrupt(&"x"), 1, "failed to read stored data: x"),
            (Failure::Busy("x".to_owned()), 14, "rejected, nothing was stored: x"),
            (Failure::Unavailable("x".to_owned()), 14, "temporarily unavailable: x"),
            (
                Failure::NotLeader { leader: None },
                14,
                "no leader is currently known for this queue",
            ),
        ];
        for (failure, code, remark) in released {
            assert_eq!(failure.code_and_remark(), (code, remark.to_owned()));
        }
    }
}
