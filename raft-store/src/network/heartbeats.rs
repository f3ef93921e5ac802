//! The connection over which heartbeats go to one follower.
//!
//! An answer is waited for no longer than until the next heartbeat. Over a slow line it comes later, and where a packet
//! is lost, later still. The connection outlives that, and takes the next heartbeat meanwhile, so that the follower goes on
//! hearing its leader. It is given up when nothing was answered for [`SILENT_MAX`] heartbeats: a new one is quicker then than
//! what the system tries again ever more rarely. Every answer counts for its own heartbeat alone.

use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use openraft::AsyncRuntime;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::transport::{CONNECT_MAX, FrameReceiver, FrameSender};

/// After so many heartbeat intervals without an answer, the connection is given up.
const SILENT_MAX: u32 = 4;
/// Heartbeats that wait for the connection, and as many for their answers.
const UNDER_WAY_MAX: usize = 4;

struct Beat {
    frame: Vec<Bytes>,
    answer: oneshot::Sender<Bytes>,
}

#[derive(Default)]
pub(super) struct Heartbeats(Mutex<Option<mpsc::Sender<Beat>>>);

impl Heartbeats {
    /// Sends a heartbeat, over a new connection if there is none; its answer, or `None` if the connection ended before. They
    /// come every `interval`.
    pub async fn send<Rt, C, S, R>(&self, frame: Vec<Bytes>, interval: Duration, connect: C) -> Option<Bytes>
    where
        Rt: AsyncRuntime,
        C: Future<Output = io::Result<(S, R)>> + Send + 'static,
        S: FrameSender,
        R: FrameReceiver,
    {
        let (answer, answered) = oneshot::channel();
        let beat = Beat { frame, answer };
        {
            let mut line = self.0.lock();
            if line.as_ref().is_none_or(mpsc::Sender::is_closed) {
                let (beats, waiting) = mpsc::channel(UNDER_WAY_MAX);
                *line = Some(beats);
                drop(Rt::spawn(carry::<Rt, _, _, _>(connect, waiting, SILENT_MAX * interval)));
            }
            // A heartbeat is dropped if the queue is full.
            line.as_ref()?.try_send(beat).ok()?;
        }
        answered.await.ok()
    }
}

/// Connects, and carries heartbeats until the connection breaks, is silent for too long, or nobody sends any more.
async fn carry<Rt, C, S, R>(connect: C, mut beats: mpsc::Receiver<Beat>, patience: Duration)
where
    Rt: AsyncRuntime,
    C: Future<Output = io::Result<(S, R)>> + Send,
    S: FrameSender,
    R: FrameReceiver,
{
    let Ok(Ok((mut sender, mut receiver))) = Rt::timeout(CONNECT_MAX, connect).await else {
        return;
    };
    let (sent, mut unanswered) = mpsc::channel(UNDER_WAY_MAX);
    let sending = async {
        while let Some(beat) = beats.recv().await {
            if sent.send(beat.answer).await.is_err() || sender.send(&beat.frame).await.is_err() {
                return;
            }
        }
    };
    let receiving = async {
        while let Some(answer) = unanswered.recv().await {
            let Ok(Ok(Some(frame))) = Rt::timeout(patience, receiver.receive()).await else {
                return;
            };
            // The sender may have stopped waiting.
            let _ = answer.send(frame);
        }
    };
    select(Box::pin(sending), Box::pin(receiving)).await;
}
