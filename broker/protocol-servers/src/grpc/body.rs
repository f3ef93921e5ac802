//! Reads request bodies within the node's memory budget, like the long frames of remoting clients. A long body is read
//! only once there is capacity for all of it. From then on it must arrive within a timeout, and its connection must not
//! fall silent.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flotilla_api::grpc::Code;
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_connected_clients::incoming::{BudgetPermit, FREE_FRAME_BYTES, RequestBudget, receive_timeout};
use futures_util::FutureExt;
use http_body::{Body, Frame};
use tokio::time::{Instant, Sleep, sleep_until};

use super::error::GrpcError;
use super::exchange::BoxError;
use super::receive_window::ReceiveWindow;
use crate::remoting::connection::STALLED_MAX;

/// The body of a call with one request message.
pub(super) struct BudgetedBody<B> {
    body: B,
    /// `None` for a message that needs no permit.
    timeouts: Option<Timeouts>,
}

impl<B> BudgetedBody<B> {
    /// Waits until the budget has capacity for a message of `length` bytes. The permit must be held while the message
    /// is in memory. Fails if too many calls are waiting already.
    pub(super) async fn admit(
        body: B,
        length: usize,
        budget: RequestBudget,
        window: Arc<ReceiveWindow>,
    ) -> Result<(Self, Option<BudgetPermit>), GrpcError> {
        // The decoder rejects an oversized message.
        if !(FREE_FRAME_BYTES + 1..=FRAME_BYTES_MAX).contains(&length) {
            return Ok((Self { body, timeouts: None }, None));
        }
        let mut acquire = pin!(budget.acquire(length));
        let permit = match acquire.as_mut().now_or_never() {
            Some(permit) => permit,
            None => {
                let _queued = window.try_queue(length).ok_or_else(|| {
                    let text = "too many large requests are waiting for memory on this node; \
                        retry later, or send fewer at a time";
                    GrpcError::new(Code::TooManyRequests, text)
                })?;
                acquire.await
            }
        };
        let timeouts = Some(Timeouts::start(length, window));
        Ok((Self { body, timeouts }, Some(permit)))
    }
}

impl<B> Body for BudgetedBody<B>
where
    B: Body<Data = Bytes, Error = BoxError> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let frame = Pin::new(&mut this.body).poll_frame(context);
        let Some(timeouts) = &mut this.timeouts else {
            return frame;
        };
        if frame.is_pending() {
            return timeouts.poll_expired(context).map(|error| Some(Err(error)));
        }
        *timeouts.window.last_received.lock() = Instant::now();
        frame
    }
}

/// Limits how long a message that has not arrived holds its permit.
struct Timeouts {
    /// Silence is measured per connection, because a client may send its calls one after another.
    window: Arc<ReceiveWindow>,
    admitted: Instant,
    deadline: Instant,
    next_check: Pin<Box<Sleep>>,
}

impl Timeouts {
    fn start(length: usize, window: Arc<ReceiveWindow>) -> Self {
        let admitted = Instant::now();
        let deadline = admitted + receive_timeout(length);
        Self {
            window,
            admitted,
            deadline,
            next_check: Box::pin(sleep_until(deadline.min(admitted + STALLED_MAX))),
        }
    }

    fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<BoxError> {
        loop {
            ready!(self.next_check.as_mut().poll(context));
            let last_received = *self.window.last_received.lock();
            let expiry = self.deadline.min(last_received + STALLED_MAX);
            if expiry <= self.next_check.deadline() {
                let seconds = self.admitted.elapsed().as_secs();
                return Poll::Ready(format!("timed out after {seconds} s waiting for the request message").into());
            }
            self.next_check.as_mut().reset(expiry);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::*;

    /// A body of which nothing arrives.
    struct Silent;

    impl Body for Silent {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            Poll::Pending
        }
    }

    fn window() -> Arc<ReceiveWindow> {
        ReceiveWindow::new(Arc::new(Semaphore::new(0)))
    }

    #[tokio::test]
    async fn only_large_messages_wait_for_the_request_budget() {
        let (budget, window) = (RequestBudget::new(0), window());
        let admit = |length| Box::pin(BudgetedBody::admit(Silent, length, budget.clone(), window.clone()));
        let (_, first) = admit(FRAME_BYTES_MAX).await.unwrap();
        assert!(first.is_some());
        let (mut second, mut third) = (admit(FRAME_BYTES_MAX), admit(FRAME_BYTES_MAX));
        assert!(second.as_mut().now_or_never().is_none(), "there is room for one");
        assert!(third.as_mut().now_or_never().is_none());
        let rejected = admit(FRAME_BYTES_MAX).await.err().map(|error| error.code);
        assert_eq!(rejected, Some(Code::TooManyRequests));
        assert!(admit(FREE_FRAME_BYTES).await.unwrap().1.is_none());

        let released = Instant::now();
        drop(first);
        let (body, permit) = second.await.unwrap();
        assert!(permit.is_some());
        assert!(
            body.timeouts.unwrap().deadline >= released + receive_timeout(FRAME_BYTES_MAX),
            "the wait does not count"
        );
    }

    #[tokio::test]
    async fn a_message_times_out_at_its_deadline_or_when_its_connection_is_silent() {
        let (now, hour) = (Instant::now(), Duration::from_secs(3_600));
        let cases = [
            (now + hour, now + hour, false),
            (now, now + hour, true),
            (now + hour, now - STALLED_MAX, true),
        ];
        for (deadline, last_received, expires) in cases {
            let mut timeouts = Timeouts::start(FRAME_BYTES_MAX, window());
            timeouts.deadline = deadline;
            timeouts.next_check.as_mut().reset(now);
            timeouts.next_check.as_mut().await;
            *timeouts.window.last_received.lock() = last_received;
            let mut body = BudgetedBody {
                body: Silent,
                timeouts: Some(timeouts),
            };
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).now_or_never();
            assert_eq!(frame.flatten().is_some_and(|frame| frame.is_err()), expires);
        }
    }
}
