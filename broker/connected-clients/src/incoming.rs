//! Buffers the bytes that a connection receives and splits them into requests, within the node's memory budget.
//!
//! A frame longer than [`FREE_FRAME_BYTES`] is read further only once the [`RequestBudget`] has capacity for it, and
//! holds its [`BudgetPermit`] until the request completes. While it waits the connection is not read, so TCP applies
//! backpressure. Shorter frames are bounded by the connection's limit on requests in flight. A buffer that grew for a
//! long frame is freed with that frame.

use std::sync::Arc;
use std::time::Duration;

use bytes::buf::Limit;
use bytes::{Buf, BufMut, BytesMut};
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_api::remoting::frame::{self, FrameError, RemotingCommand};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Frames up to this length, which covers most requests, need no permit.
pub const FREE_FRAME_BYTES: usize = 4 * 1024;
/// Frames up to this length have a budget of their own, so that slow senders of larger frames do not block them.
pub const ORDINARY_FRAME_BYTES: usize = 256 * 1024;
/// Read size when no long frame is expected, once a client has filled [`FIRST_READ_BYTES`]. Most clients never do and
/// keep the smaller buffer. One read holds no more sends than a log entry holds messages.
pub const READ_BYTES: usize = 64 * 1024;
/// Read size for a client that sends little.
pub const FIRST_READ_BYTES: usize = 2 * 1024;

/// Base time that any frame may take to arrive.
const FRAME_TIME: Duration = Duration::from_secs(15);
/// Each multiple of this many bytes adds a second. Even the slowest links reach this rate.
const BYTES_A_SECOND_MIN: usize = 16 * 1024;

/// Size of a frame's length field.
const LENGTH_BYTES: usize = 4;

/// Limits the memory that a node's long requests use. Counted in KiB.
#[derive(Clone, Debug)]
pub struct RequestBudget {
    ordinary: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// A reservation in the budget, released when dropped.
pub type BudgetPermit = OwnedSemaphorePermit;

impl RequestBudget {
    /// Creates a budget of `bytes` for ordinary frames and as much again for larger ones. Each fits at least one frame.
    pub fn new(bytes: usize) -> Self {
        let semaphore = |frame: usize| Arc::new(Semaphore::new(bytes.max(frame).div_ceil(1024)));
        Self {
            ordinary: semaphore(ORDINARY_FRAME_BYTES),
            large: semaphore(FRAME_BYTES_MAX),
        }
    }

    /// Waits, in FIFO order, for a permit for `bytes`, which must not exceed one frame.
    pub async fn acquire(self, bytes: usize) -> BudgetPermit {
        let kib = u32::try_from(bytes.div_ceil(1024)).expect("a frame is shorter than 4 TiB");
        let semaphore = if bytes <= ORDINARY_FRAME_BYTES {
            self.ordinary
        } else {
            self.large
        };
        semaphore
            .acquire_many_owned(kib)
            .await
            .expect("the budget is never closed")
    }
}

/// The result of trying to take a frame from the buffer.
#[derive(Debug)]
pub enum NextFrame {
    /// A complete frame, with its permit if it needed one.
    Frame(RemotingCommand, Option<BudgetPermit>),
    /// More bytes are needed.
    Incomplete,
    /// A permit for a frame of this length is needed first: see [`ReadBuffer::set_permit`].
    NeedsPermit(usize),
}

/// The received bytes of one connection that are not decoded yet.
#[derive(Debug, Default)]
pub struct ReadBuffer {
    bytes: BytesMut,
    permit: Option<BudgetPermit>,
    is_busy: bool,
}

impl ReadBuffer {
    /// Returns the target of the next read: space for the rest of a long frame that has its permit, otherwise for
    /// [`READ_BYTES`], or less for a client that sends little.
    pub fn spare_capacity(&mut self) -> Limit<&mut BytesMut> {
        let rest = self
            .frame_length()
            .map_or(0, |length| length.saturating_sub(self.bytes.len()));
        let usual = if self.is_busy { READ_BYTES } else { FIRST_READ_BYTES };
        let limit = match &self.permit {
            Some(_) if rest > 0 => rest,
            _ => usual,
        };
        // Allocate a whole buffer at a time, which many short frames then share.
        let reserved = if self.bytes.capacity() == 0 { usual } else { usual / 4 };
        self.bytes.reserve(reserved.min(limit));
        (&mut self.bytes).limit(limit)
    }

    /// Updates the read size after a read.
    pub fn record_read(&mut self) {
        let filled = self.bytes.len() == self.bytes.capacity();
        self.is_busy |= filled || self.bytes.len() >= FIRST_READ_BYTES;
    }

    /// Frees the buffer if it is empty. Called when the connection is idle.
    pub fn shrink_if_empty(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
            self.is_busy = false;
        }
    }

    /// Returns the bytes that have not been taken yet.
    pub fn buffered(&self) -> &[u8] {
        &self.bytes
    }

    /// Passes each complete frame that needs no permit to `takes`, without copying, until it declines one. Returns
    /// whether it took any.
    pub fn take_in_place(&mut self, mut takes: impl FnMut(&[u8]) -> bool) -> bool {
        let before = self.bytes.len();
        while let Some(length) = self.frame_length().filter(|length| *length <= FREE_FRAME_BYTES)
            && self.bytes.get(..length).is_some_and(&mut takes)
        {
            self.bytes.advance(length);
        }
        self.bytes.len() < before
    }

    /// Takes the next frame, if it is complete and has the permit that it needs.
    pub fn take(&mut self) -> Result<NextFrame, FrameError> {
        if self.permit.is_none()
            && let Some(length) = self.frame_length()
            // An oversized frame is rejected below, regardless of capacity.
            && (FREE_FRAME_BYTES + 1..=FRAME_BYTES_MAX).contains(&length)
        {
            return Ok(NextFrame::NeedsPermit(length));
        }
        let Some(request) = frame::decode(&mut self.bytes)? else {
            return Ok(NextFrame::Incomplete);
        };
        let permit = self.permit.take();
        if permit.is_some() {
            // The remaining bytes share the frame's allocation and would keep all of it alive.
            self.bytes = BytesMut::from(self.bytes.as_ref());
        }
        Ok(NextFrame::Frame(request, permit))
    }

    /// Supplies the permit that [`NextFrame::NeedsPermit`] requested.
    pub fn set_permit(&mut self, permit: BudgetPermit) {
        self.permit = Some(permit);
    }

    /// Returns how long the current frame may take to arrive, not counting the wait for its permit.
    pub fn time_allowed(&self) -> Duration {
        receive_timeout(self.frame_length().unwrap_or(0).min(FRAME_BYTES_MAX))
    }

    /// Returns true while an incomplete frame holds a permit.
    pub fn holds_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// Returns the length of the current frame, including its length field.
    fn frame_length(&self) -> Option<usize> {
        let length = self.bytes.first_chunk::<LENGTH_BYTES>()?;
        Some(LENGTH_BYTES.saturating_add(u32::from_be_bytes(*length) as usize))
    }
}

/// Returns how long this many bytes may take to arrive.
pub fn receive_timeout(bytes: usize) -> Duration {
    FRAME_TIME + Duration::from_secs((bytes / BYTES_A_SECOND_MIN) as u64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;

    fn frame(body: usize) -> BytesMut {
        let mut out = BytesMut::new();
        RemotingCommand::request(10)
            .with_body(Bytes::from(vec![7; body]))
            .encode(&mut out);
        out
    }

    #[test]
    fn only_large_frames_need_a_budget_permit() {
        let budget = RequestBudget::new(0);
        let mut incoming = ReadBuffer::default();
        incoming.bytes.extend_from_slice(&frame(100));
        let long = frame(FRAME_BYTES_MAX * 3 / 4);
        incoming.bytes.extend_from_slice(&long[..10]);
        assert!(matches!(incoming.take().unwrap(), NextFrame::Frame(_, None)));
        assert!(matches!(incoming.take().unwrap(), NextFrame::NeedsPermit(bytes) if bytes == long.len()));

        let share = |bytes| budget.clone().acquire(bytes).now_or_never();
        let _ordinary = share(ORDINARY_FRAME_BYTES).expect("room of its own");
        incoming.set_permit(share(long.len()).expect("room for one"));
        assert!(matches!(incoming.take().unwrap(), NextFrame::Incomplete));
        assert!(incoming.holds_permit());
        assert!(share(long.len()).is_none(), "no room for two");
        incoming.bytes.extend_from_slice(&long[10..long.len() - 5]);
        assert!(matches!(incoming.take().unwrap(), NextFrame::Incomplete));
        assert_eq!(incoming.spare_capacity().remaining_mut(), 5, "no more than the frame");
        incoming.bytes.extend_from_slice(&long[long.len() - 5..]);
        incoming.bytes.extend_from_slice(&[0, 0]);
        let NextFrame::Frame(request, Some(held)) = incoming.take().unwrap() else {
            panic!("whole and with its share")
        };
        assert_eq!(request.body.len(), FRAME_BYTES_MAX * 3 / 4);
        assert!(!incoming.holds_permit());
        assert_eq!(incoming.buffered(), [0, 0]);
        assert!(incoming.bytes.capacity() < READ_BYTES, "the buffer went with the frame");
        assert!(share(long.len()).is_none());
        drop(held);
        assert!(share(long.len()).is_some());
    }

    #[test]
    fn read_buffer_grows_under_load_and_shrinks_when_empty() {
        let mut incoming = ReadBuffer::default();
        assert_eq!(incoming.spare_capacity().remaining_mut(), FIRST_READ_BYTES);
        incoming.bytes.extend_from_slice(&frame(100));
        incoming.record_read();
        assert!(matches!(incoming.take().unwrap(), NextFrame::Frame(..)));
        assert_eq!(incoming.spare_capacity().remaining_mut(), FIRST_READ_BYTES);
        for _ in 0..20 {
            incoming.bytes.extend_from_slice(&frame(100));
        }
        incoming.record_read();
        incoming.shrink_if_empty();
        assert_eq!(
            incoming.spare_capacity().remaining_mut(),
            READ_BYTES,
            "not while something is there"
        );
        while matches!(incoming.take().unwrap(), NextFrame::Frame(..)) {}
        incoming.shrink_if_empty();
        assert_eq!(incoming.bytes.capacity(), 0);
        assert_eq!(incoming.spare_capacity().remaining_mut(), FIRST_READ_BYTES);
    }

    #[test]
    fn frame_timeout_grows_with_frame_length() {
        let mut incoming = ReadBuffer::default();
        assert_eq!(incoming.time_allowed(), FRAME_TIME);
        incoming.bytes.extend_from_slice(&frame(100)[..50]);
        assert_eq!(incoming.time_allowed(), FRAME_TIME);
        let mut incoming = ReadBuffer::default();
        incoming.bytes.extend_from_slice(&frame(1 << 20)[..50]);
        assert_eq!(incoming.time_allowed(), FRAME_TIME + Duration::from_secs(64));
    }

    #[test]
    fn oversized_frame_is_rejected_without_requesting_a_permit() {
        let mut incoming = ReadBuffer::default();
        incoming.bytes.extend_from_slice(&[0xff; 4]);
        assert!(incoming.take().is_err());
    }
}
