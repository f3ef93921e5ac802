//! Implements framing for connections between nodes.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use flotilla_process::timeouts::ShortTimeout;
use flotilla_raft_store::slab::Slab;
use flotilla_raft_store::transport::{FrameReceiver, FrameSender};
use prometheus::IntCounter;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::{PEER_FRAME_BYTES_MAX, SEND_STALL_MAX};
use crate::tls::peers::{self, PeerStream, ReadHalf, WriteHalf};

/// A host that acknowledges nothing for this long is considered dead.
const UNACKNOWLEDGED_MAX: ShortTimeout = ShortTimeout(Duration::from_secs(5));
/// Small frames are read several at a time. Larger ones bypass this buffer and are read directly into their own.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// Sends frames to another node.
#[derive(Debug)]
pub struct PeerSender {
    stream: WriteHalf,
    sent_bytes: IntCounter,
    /// Once this flag is set, sends fail.
    ended: Option<Arc<AtomicBool>>,
}

/// Receives frames from another node.
#[derive(Debug)]
pub struct PeerReceiver {
    stream: BufReader<ReadHalf>,
    slab: Option<Slab>,
}

/// Sets the socket options of both sides: no delay, dead-host detection by keep-alive and user timeout, and a reset
/// instead of a graceful close when the process is killed.
pub(super) fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(std::time::Duration::from_secs(5))
        .with_interval(std::time::Duration::from_secs(1))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)?;
    // Keep-alive does not probe while sent data is unacknowledged.
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX.get()))?;
    socket.set_linger(Some(std::time::Duration::ZERO))
}

/// Splits a connection whose handshake is done.
pub(super) fn split(stream: PeerStream, sent_bytes: IntCounter) -> (PeerSender, PeerReceiver) {
    let (read, write) = peers::split(stream);
    let receiver = PeerReceiver {
        stream: BufReader::with_capacity(READ_BUFFER_BYTES, read),
        slab: None,
    };
    (
        PeerSender {
            stream: write,
            sent_bytes,
            ended: None,
        },
        receiver,
    )
}

impl PeerSender {
    /// Makes the connection fail on the first frame after `ended` becomes true.
    pub(super) fn close_when(&mut self, ended: Arc<AtomicBool>) {
        self.ended = Some(ended);
    }

    /// Sends frames made of parts, all in as few system calls as the sizes allow.
    pub(super) async fn send_all(&mut self, frames: &[Vec<Bytes>]) -> io::Result<()> {
        let mut lengths = Vec::with_capacity(frames.len());
        for frame in frames {
            lengths.push(frame_length(frame)?.to_be_bytes());
        }
        let mut slices = Vec::with_capacity(frames.iter().map(|frame| frame.len() + 1).sum());
        for (length, frame) in lengths.iter().zip(frames) {
            slices.push(IoSlice::new(length));
            slices.extend(frame.iter().map(|part| IoSlice::new(part)));
        }
        self.write_slices(slices).await
    }

    async fn write_slices(&mut self, mut slices: Vec<IoSlice<'_>>) -> io::Result<()> {
        let mut rest = slices.as_mut_slice();
        // Empty slices in front would make a finished write look like a closed connection.
        IoSlice::advance_slices(&mut rest, 0);
        let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "write stalled: peer is not reading");
        while !rest.is_empty() {
            let written = timeout(SEND_STALL_MAX.get(), self.stream.write_vectored(rest));
            let written = written.await.map_err(stalled)??;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.sent_bytes.inc_by(written as u64);
            IoSlice::advance_slices(&mut rest, written);
        }
        if let Either::Left(tls) = &mut self.stream {
            // TLS may still buffer the last bytes.
            timeout(SEND_STALL_MAX.get(), tls.flush()).await.map_err(stalled)??;
        }
        Ok(())
    }
}

fn frame_length(parts: &[Bytes]) -> io::Result<u32> {
    let length: usize = parts.iter().map(Bytes::len).sum();
    check_length(length, io::ErrorKind::InvalidInput)?;
    Ok(length as u32)
}

fn check_length(length: usize, kind: io::ErrorKind) -> io::Result<()> {
    if length > PEER_FRAME_BYTES_MAX {
        return Err(io::Error::new(kind, format!("frame of {length} bytes is too large")));
    }
    Ok(())
}

impl FrameSender for PeerSender {
    async fn send(&mut self, parts: &[Bytes]) -> io::Result<()> {
        if self.ended.as_ref().is_some_and(|ended| ended.load(Ordering::Acquire)) {
            let why = "reconnecting to exchange versions after the feature level was raised";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        let length = frame_length(parts)?.to_be_bytes();
        let mut slices = Vec::with_capacity(parts.len() + 1);
        slices.push(IoSlice::new(&length));
        slices.extend(parts.iter().map(|part| IoSlice::new(part)));
        self.write_slices(slices).await
    }
}

impl Drop for PeerSender {
    /// Closes gracefully, so that sent data still arrives. A killed process never gets here, and its linger of 0 resets
    /// the connection. A failure means that the connection is already closed.
    fn drop(&mut self) {
        match &self.stream {
            Either::Left(tls) => tls.end(),
            Either::Right(plain) => drop(SockRef::from(plain.as_ref()).set_linger(None)),
        }
    }
}

impl PeerReceiver {
    /// Allocates frames from a slab, because they are entries that the log keeps in memory.
    pub(super) fn expect_entries(&mut self) {
        self.slab = Some(Slab::default());
    }
}

impl FrameReceiver for PeerReceiver {
    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        let mut length = [0; 4];
        if self.stream.read(&mut length[..1]).await? == 0 {
            return Ok(None);
        }
        self.stream.read_exact(&mut length[1..]).await?;
        let length = u32::from_be_bytes(length) as usize;
        check_length(length, io::ErrorKind::InvalidData)?;
        let mut frame = match &mut self.slab {
            Some(slab) => slab.allocate(length),
            None => BytesMut::with_capacity(length),
        };
        while frame.len() < length {
            let missing = length - frame.len();
            if self.stream.read_buf(&mut (&mut frame).limit(missing)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Some(frame.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (PeerSender, PeerReceiver, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (dialled, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let dialled = dialled.unwrap();
        configure_socket(&dialled).unwrap();
        let (sender, receiver) = split(Either::Right(dialled), IntCounter::new("a", "b").unwrap());
        (sender, receiver, accepted.unwrap().0)
    }

    #[tokio::test]
    async fn multipart_frames_arrive_intact_and_in_order() {
        let (mut sender, _receiver, accepted) = pair().await;
        let (_back, mut receiver) = split(Either::Right(accepted), IntCounter::new("a", "b").unwrap());
        let large = Bytes::from(vec![7; 3 << 20]);
        let sending = tokio::spawn({
            let large = large.clone();
            async move {
                sender
                    .send(&[Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"two")])
                    .await
                    .unwrap();
                sender.send(&[]).await.unwrap();
                // More parts than one system call takes.
                sender.send(&vec![Bytes::from_static(b"x"); 3000]).await.unwrap();
                sender
                    .send_all(&[vec![large.clone(), large], vec![Bytes::from_static(b"end")]])
                    .await
                    .unwrap();
            }
        });
        assert_eq!(receiver.receive().await.unwrap().unwrap(), "onetwo");
        assert_eq!(receiver.receive().await.unwrap().unwrap(), "");
        assert_eq!(receiver.receive().await.unwrap().unwrap(), "x".repeat(3000));
        let frame = receiver.receive().await.unwrap().unwrap();
        assert_eq!((frame.len(), &frame[..3 << 20]), (6 << 20, &large[..]));
        assert_eq!(receiver.receive().await.unwrap().unwrap(), "end");
        assert_eq!(receiver.receive().await.unwrap(), None);
        sending.await.unwrap();
    }

    #[tokio::test]
    async fn truncated_or_oversized_frame_is_an_error() {
        let (_sender, mut receiver, mut accepted) = pair().await;
        accepted.write_all(&[0, 0, 0, 9, 1, 2]).await.unwrap();
        drop(accepted);
        assert_eq!(
            receiver.receive().await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );

        let (_sender, mut receiver, mut accepted) = pair().await;
        accepted.write_all(&[0xff; 8]).await.unwrap();
        assert_eq!(receiver.receive().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn send_fails_once_close_flag_is_set() {
        let (mut sender, _receiver, accepted) = pair().await;
        let (_back, mut receiver) = split(Either::Right(accepted), IntCounter::new("a", "b").unwrap());
        let ended = Arc::new(AtomicBool::new(false));
        sender.close_when(ended.clone());
        sender.send(&[Bytes::from_static(b"before")]).await.unwrap();
        ended.store(true, Ordering::Release);
        sender.send(&[Bytes::from_static(b"after")]).await.unwrap_err();
        drop((sender, _receiver));
        assert_eq!(receiver.receive().await.unwrap().unwrap(), "before");
        assert_eq!(receiver.receive().await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_frame_over_the_limit_is_not_sent() {
        let (mut sender, _receiver, _accepted) = pair().await;
        let half = Bytes::from(vec![0; PEER_FRAME_BYTES_MAX / 2 + 1]);
        let error = sender.send(&[half.clone(), half]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
