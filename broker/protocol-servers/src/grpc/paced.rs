//! Limits how many bytes HTTP/2 reads before the calls in them are accepted.
//!
//! The `h2` crate reads all that the socket holds before it returns a call, and closes the connection if too many of the
//! calls that it has read were cancelled. After a stall, the socket holds every call that expired meanwhile. Reading in
//! steps bounds their number, and their memory, however long the stall was.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A step ends with the read that reaches this many bytes.
const STEP_BYTES: usize = 64 * 1024;
/// More cancelled calls than a step can hold: the headers and the reset of a call take at least 25 bytes.
pub(super) const CANCELLED_PER_STEP_MAX: usize = STEP_BYTES / 8;

/// The bytes read in the current step. Shared, because `h2` gives no access to its socket.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadStep(Arc<AtomicUsize>);

impl ReadStep {
    /// Starts the next step. Returns true if the last one was full. The stream must then be polled again, because
    /// nothing will wake its task.
    pub(super) fn restart(&self) -> bool {
        self.0.swap(0, Ordering::Relaxed) >= STEP_BYTES
    }
}

/// A socket whose reads are pending while `step` is full.
pub(super) struct PacedStream<S> {
    pub(super) stream: S,
    pub(super) step: ReadStep,
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.step.0.load(Ordering::Relaxed) >= STEP_BYTES {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        this.step.0.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}
