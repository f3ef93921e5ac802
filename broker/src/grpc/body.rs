//! What a call is made of, taken in within the node's budget, as long frames of remoting clients are: more than a little of
//! it is read only once there is room for all, and then within a time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use flotilla_api::grpc::HEAD_BYTES;
use flotilla_api::limits::FRAME_BYTES_MAX;
use futures_util::future::BoxFuture;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

use super::exchange::BoxError;
use crate::clients::incoming::{Budget, FREE_FRAME_BYTES, Share, time_for};

/// The share of the budget that a call has, given back when its answer is made.
pub(super) type Held = Arc<Mutex<Option<Share>>>;

/// The bytes of calls with one message.
pub(super) struct Measured<B> {
    body: B,
    budget: Budget,
    held: Held,
    head: Vec<u8>,
    /// What came last, until there is room for the rest.
    waits: Option<(Frame<Bytes>, BoxFuture<'static, Share>)>,
    until: Option<(Duration, Pin<Box<Sleep>>)>,
}

impl<B> Measured<B> {
    pub(super) fn new(body: B, budget: Budget, held: Held) -> Self {
        Self {
            body,
            budget,
            held,
            head: Vec::new(),
            waits: None,
            until: None,
        }
    }

    /// The length of the message, once, as soon as it is known and if it is long.
    fn long(&mut self, frame: &Frame<Bytes>) -> Option<usize> {
        let data = frame.data_ref()?;
        if self.head.len() == HEAD_BYTES {
            return None;
        }
        let missing = HEAD_BYTES - self.head.len();
        self.head.extend_from_slice(&data[..missing.min(data.remaining())]);
        let length = self.head.last_chunk::<4>().filter(|_| self.head.len() == HEAD_BYTES)?;
        let length = u32::from_be_bytes(*length) as usize;
        // One that is too long is refused by its reader.
        (FREE_FRAME_BYTES + 1..=FRAME_BYTES_MAX)
            .contains(&length)
            .then_some(length)
    }
}

impl<B> Body for Measured<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Some((_, room)) = &mut this.waits {
            let share = ready!(room.as_mut().poll(context));
            *this.held.lock() = Some(share);
            let frame = this.waits.take().map(|(frame, _)| Ok(frame));
            return Poll::Ready(frame);
        }
        if let Some((allowed, until)) = &mut this.until
            && until.as_mut().poll(context).is_ready()
        {
            let text = format!("the message did not come within {} s", allowed.as_secs());
            return Poll::Ready(Some(Err(text.into())));
        }
        let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            ended => return Poll::Ready(ended.map(|frame| frame.map_err(Into::into))),
        };
        let Some(length) = this.long(&frame) else {
            return Poll::Ready(Some(Ok(frame)));
        };
        let allowed = time_for(length);
        this.until = Some((allowed, Box::pin(sleep(allowed))));
        this.waits = Some((frame, Box::pin(this.budget.clone().share(length))));
        Pin::new(this).poll_frame(context)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::poll_fn;

    use futures_util::FutureExt;

    use super::*;

    struct Frames(VecDeque<Bytes>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            match self.0.pop_front() {
                Some(frame) => Poll::Ready(Some(Ok(Frame::data(frame)))),
                None => Poll::Pending,
            }
        }
    }

    fn measured(length: usize, budget: &Budget) -> (Measured<Frames>, Held) {
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(length).unwrap().to_be_bytes());
        // The head in two frames.
        let frames = [
            Bytes::copy_from_slice(&bytes[..2]),
            Bytes::copy_from_slice(&bytes[2..]),
            Bytes::from_static(b"x"),
        ];
        let held = Held::default();
        (Measured::new(Frames(frames.into()), budget.clone(), held.clone()), held)
    }

    #[tokio::test]
    async fn a_long_message_waits_for_room_and_a_short_one_does_not() {
        let budget = Budget::new(0);
        let next = |body: &mut Measured<Frames>| {
            let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).now_or_never();
            frame.flatten().map(|frame| frame.is_ok())
        };
        let (mut short, held) = measured(FREE_FRAME_BYTES, &budget);
        for _ in 0..3 {
            assert_eq!(next(&mut short), Some(true));
        }
        assert!(held.lock().is_none());

        let (mut first, first_held) = measured(FRAME_BYTES_MAX, &budget);
        let (mut second, _) = measured(FRAME_BYTES_MAX, &budget);
        for _ in 0..2 {
            assert_eq!(next(&mut first), Some(true));
        }
        assert!(first_held.lock().is_some());
        assert_eq!(next(&mut second), Some(true));
        assert_eq!(next(&mut second), None, "there is room for one");
        *first_held.lock() = None;
        assert_eq!(next(&mut second), Some(true));
        assert_eq!(next(&mut second), Some(true));
        assert_eq!(next(&mut second), None, "the rest does not come yet");
        let soon = Duration::from_millis(1);
        second.until = Some((soon, Box::pin(sleep(soon))));
        sleep(soon * 5).await;
        assert_eq!(next(&mut second), Some(false), "nor in time");
    }
}
