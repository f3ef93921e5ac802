//! Matches a client's responses to the server-initiated requests on its connection, by request number.

use std::collections::HashMap;
use std::time::Duration;

use flotilla_api::remoting::frame::RemotingCommand;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Maximum outstanding requests per connection.
pub const PENDING_RESPONSES_MAX: usize = 64;

/// Why a request to a client got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCallError {
    /// The request was not sent: the connection is closed or has too many outstanding requests.
    NotSent,
    /// The connection closed before the response arrived.
    Disconnected,
    /// The response did not arrive in time.
    TimedOut,
}

#[derive(Debug, Default)]
pub struct PendingResponses {
    waiting: Mutex<PendingTable>,
}

#[derive(Debug, Default)]
struct PendingTable {
    by_number: HashMap<i32, oneshot::Sender<RemotingCommand>>,
    closed: bool,
}

impl PendingResponses {
    /// Sends a request and waits for its response.
    pub async fn call(
        &self,
        number: i32,
        send: impl FnOnce() -> bool,
        limit: Duration,
    ) -> Result<RemotingCommand, ClientCallError> {
        let (response, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.closed || waiting.by_number.len() >= PENDING_RESPONSES_MAX {
                return Err(ClientCallError::NotSent);
            }
            waiting.by_number.insert(number, response);
        }
        // Removes the entry on every exit, including cancellation.
        let _owed = PendingGuard {
            responses: self,
            number,
        };
        if !send() {
            return Err(ClientCallError::NotSent);
        }
        match timeout(limit, receiver).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(ClientCallError::Disconnected),
            Err(_) => Err(ClientCallError::TimedOut),
        }
    }

    /// Delivers a response to its waiting request, or drops it if no request waits.
    pub fn complete(&self, response: RemotingCommand) {
        let waiting = self.waiting.lock().by_number.remove(&response.opaque);
        if let Some(waiting) = waiting {
            // The caller may have timed out.
            let _ = waiting.send(response);
        }
    }

    /// Fails all outstanding and future requests. Called when the connection closes.
    pub fn close(&self) {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.by_number.clear();
    }
}

struct PendingGuard<'a> {
    responses: &'a PendingResponses,
    number: i32,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.responses.waiting.lock().by_number.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn answer(number: i32) -> RemotingCommand {
        let mut response = RemotingCommand::request(0);
        response.opaque = number;
        response
    }

    #[tokio::test]
    async fn responses_are_matched_to_calls_by_request_number() {
        let owed = PendingResponses::default();
        let calls = join_all([3, 4].map(|number| owed.call(number, || true, LONG)));
        let responses = async {
            owed.complete(answer(9));
            owed.complete(answer(4));
            owed.complete(answer(3));
            owed.complete(answer(3));
        };
        let (calls, ()) = tokio::join!(calls, responses);
        let numbers: Vec<i32> = calls.into_iter().map(|response| response.unwrap().opaque).collect();
        assert_eq!(numbers, [3, 4]);
        assert!(owed.waiting.lock().by_number.is_empty());
    }

    #[tokio::test]
    async fn call_fails_on_send_failure_timeout_or_disconnect() {
        let owed = PendingResponses::default();
        assert_eq!(owed.call(1, || false, LONG).await, Err(ClientCallError::NotSent));
        assert_eq!(
            owed.call(1, || true, Duration::from_millis(20)).await,
            Err(ClientCallError::TimedOut),
            "the time is over"
        );
        let (closed, ()) = tokio::join!(owed.call(1, || true, LONG), async { owed.close() });
        assert_eq!(closed, Err(ClientCallError::Disconnected), "the connection closed");
        assert_eq!(
            owed.call(2, || true, LONG).await,
            Err(ClientCallError::NotSent),
            "it is closed"
        );
    }

    #[tokio::test]
    async fn pending_responses_per_connection_are_bounded() {
        let owed = PendingResponses::default();
        let number = |at: usize| i32::try_from(at).unwrap();
        let mut calls: Vec<_> = (0..PENDING_RESPONSES_MAX)
            .map(|at| Box::pin(owed.call(number(at), || true, LONG)))
            .collect();
        for call in &mut calls {
            assert!(call.now_or_never().is_none());
        }
        assert_eq!(owed.call(-1, || true, LONG).await, Err(ClientCallError::NotSent));
        calls.pop();
        assert!(owed.call(-1, || true, LONG).now_or_never().is_none(), "one gave up");
    }
}
