//! Decides when a follower is notified of the commit index.
//!
//! A request that carries only the commit index costs all members as much as an entry does. A follower that may trail is
//! therefore notified once for several small entries, and applies them together. Any other follower may have a waiting
//! consumer, and is notified at once.
//!
//! Invariants: a follower never receives a higher commit index than the engine reported. A commit is withheld only in a
//! request whose entries are uncommitted, so another request always follows.

use std::pin::Pin;
use std::time::Duration;

use futures_util::stream::Peekable;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, Instant};

use crate::network::codec;
use crate::type_config::{EngineLogId, Types};

/// A follower applies this many bytes in a fraction of an fsync. More would delay its next response.
const HELD_BYTES_MAX: usize = 32 << 10;

/// Tracks the commit index sent to one follower.
pub(super) struct CommitNotifier<Rt: AsyncRuntime> {
    /// When entries were last sent, and the gap since the ones before.
    last: Option<Rt::Instant>,
    gap: Duration,
    /// The last commit that was not held back, and when it was sent.
    notified: Option<(Option<EngineLogId>, Rt::Instant)>,
    /// Bytes of the entries sent since.
    held_bytes: usize,
}

impl<Rt: AsyncRuntime> Default for CommitNotifier<Rt> {
    fn default() -> Self {
        Self {
            last: None,
            gap: Duration::MAX,
            notified: None,
            held_bytes: 0,
        }
    }
}

impl<Rt: AsyncRuntime> CommitNotifier<Rt> {
    /// Returns the next request to send. For a follower that may trail, an empty request is skipped if entries follow soon,
    /// because they carry the commit index too. `trailing_interval` returns `None` for any other follower.
    pub async fn next<R: Send + Sync + 'static>(
        &mut self,
        input: &mut Peekable<impl Stream<Item = AppendEntriesRequest<Types<Rt, R>>> + Unpin + Send>,
        trailing_interval: impl Fn() -> Option<Duration>,
    ) -> Option<AppendEntriesRequest<Types<Rt, R>>> {
        let mut request = input.next().await?;
        let linger = trailing_interval().unwrap_or_default();
        if request.entries.is_empty() && self.gap < linger {
            let until = Rt::Instant::now() + linger;
            while request.entries.is_empty()
                && let Ok(Some(_)) = Rt::timeout_at(until, Pin::new(&mut *input).peek()).await
            {
                request = input.next().await?;
            }
        }
        let now = Rt::Instant::now();
        let last = request.entries.last().map(|entry| entry.log_id);
        if last.is_some() {
            self.gap = self.last.map_or(Duration::MAX, |last| now - last);
            self.last = Some(now);
        }
        self.held_bytes += codec::payload_bytes(&request.entries);
        let may_hold = last > request.leader_commit && self.held_bytes <= HELD_BYTES_MAX;
        match self.notified {
            Some((notified, at)) if may_hold && now - at < linger => request.leader_commit = notified,
            _ => (self.notified, self.held_bytes) = (Some((request.leader_commit, now)), 0),
        }
        Some(request)
    }
}
