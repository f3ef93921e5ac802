//! Implements the Raft engine's log traits on top of the CommitLog, so that nothing is stored twice.
//!
//! It upholds the contract of openraft's `RaftLogStorage`: an entry is readable when `append` returns; a completion
//! means that the append and everything before it is on disk; votes, truncations and appends are ordered by a single
//! writer. A purge only moves the marker. Entries at or below the marker are hidden from the engine, but still serve
//! message reads.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use futures_util::{Stream, StreamExt, stream};
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{AsyncRuntime, EntryPayload, LogState, OptionalSend, RaftLogReader};

use crate::commit_log::{CommitLog, Record, RecordKind};
use crate::convert::{self, EngineEntry};
use crate::disk::Disk;
use crate::frames::Frames;
use crate::log_id::LogId;
use crate::type_config::{Payload, Types};
use crate::vote::StoredVote;

/// The maximum size of the entries in one AppendEntries request, or in one read for apply. One entry is always allowed.
pub const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The engine collects all entries of a commit in memory, and the first commit after the state was restored from an old
/// checkpoint can span millions. So it gets only this many, and [`crate::apply`] reads the earlier ones itself. This is
/// far more than the proposals in flight, whose entries the engine needs in order to respond.
pub(crate) const APPLY_ENTRIES_MAX: u64 = 1 << 16;

/// The log of one replica as the engine sees it.
pub struct LogStore<Rt, D: Disk, R> {
    log: CommitLog<D>,
    /// See [`crate::state_machine::StateMachine::requires_fsync`].
    frames_require_fsync: fn(&Frames) -> bool,
    types: PhantomData<fn() -> (Rt, R)>,
}

impl<Rt, D: Disk, R> LogStore<Rt, D, R> {
    /// Creates a view of `log`.
    pub fn new(log: CommitLog<D>, frames_require_fsync: fn(&Frames) -> bool) -> Self {
        Self {
            log,
            frames_require_fsync,
            types: PhantomData,
        }
    }

    /// Whether a record is fsynced even with async flush. A lost membership change could leave two quorums. And once a leader's
    /// blank entry is durable on a quorum, no replica with a tail that this leader replaced can win an election.
    fn requires_fsync(&self, record: &Record) -> bool {
        match record.kind {
            RecordKind::Blank | RecordKind::Membership => true,
            RecordKind::Normal => {
                Frames::parse(record.payload.clone()).is_ok_and(|frames| (self.frames_require_fsync)(&frames))
            }
        }
    }

    /// First index the engine may see.
    fn start(&self) -> u64 {
        let raft_start = self.log.purged().map_or(0, |id| id.index + 1);
        raft_start.max(self.log.first_index().unwrap_or(0))
    }

    /// One past the last index the engine may see.
    fn end(&self) -> u64 {
        self.log.last().map_or(0, |id| id.index + 1)
    }

    fn clamp(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        (from.max(self.start()), to.min(self.end()))
    }
}

impl<Rt, D: Disk, R> Clone for LogStore<Rt, D, R> {
    fn clone(&self) -> Self {
        Self::new(self.log.clone(), self.frames_require_fsync)
    }
}

impl<Rt: AsyncRuntime, D: Disk, R: Send + Sync + 'static> LogStore<Rt, D, R> {
    async fn read(&self, from: u64, to: u64) -> io::Result<Vec<EntryOf<Types<Rt, R>>>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let records = self.log.read(from, to, READ_BYTES_MAX).await?;
        records.into_iter().map(convert::own_entry).collect()
    }
}

/// Strips an entry's frames before the engine passes it to the state machine; see [`crate::apply`].
fn without_frames(mut entry: EngineEntry) -> EngineEntry {
    if let EntryPayload::Normal(payload) = &mut entry.payload {
        *payload = Payload::in_log();
    }
    entry
}

impl<Rt: AsyncRuntime, D: Disk, R: Send + Sync + 'static> RaftLogReader<Types<Rt, R>> for LogStore<Rt, D, R> {
    /// The last [`APPLY_ENTRIES_MAX`] entries to apply, without their frames.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<EntryOf<Types<Rt, R>>, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.clamp(&range);
        let from = from.max(to.saturating_sub(APPLY_ENTRIES_MAX));
        let store = self.clone();
        let chunks = stream::try_unfold(from, move |next| {
            let store = store.clone();
            async move {
                let entries = store.read(next, to).await?;
                let Some(last) = entries.last() else { return Ok(None) };
                let next = last.log_id.index + 1;
                Ok(Some((entries, next)))
            }
        });
        chunks
            .flat_map(|chunk: io::Result<Vec<_>>| {
                let items: Vec<io::Result<_>> = match chunk {
                    Ok(entries) => entries.into_iter().map(without_frames).map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                };
                stream::iter(items)
            })
            .boxed()
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<EntryOf<Types<Rt, R>>>, io::Error> {
        let (mut from, to) = self.clamp(&range);
        let mut entries = Vec::new();
        while from < to {
            let chunk = self.read(from, to).await?;
            let Some(last) = chunk.last() else { break };
            from = last.log_id.index + 1;
            entries.extend(chunk);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types<Rt, R>>>, io::Error> {
        Ok(self.log.vote().and_then(convert::engine_vote))
    }

    /// The entries for a follower. An error would close the replica and take its vote from the quorum, for good if another replica
    /// has lost its disk. So a corrupt entry that is applied costs only the leadership.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<EntryOf<Types<Rt, R>>>, io::Error> {
        let (from, to) = self.clamp(&(start..end));
        if from != start && start < end {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("requested log index {start}, but the log starts at {from}"),
            ));
        }
        match self.read(from, to).await {
            // If this replica still leads, the engine sends a heartbeat instead, and reads again.
            Err(error) if self.log.step_down_if_corrupt(&error).await => Ok(Vec::new()),
            read => read,
        }
    }

    /// The last entry of every term in the range. The trait's own example shows the first ones, but the engine's
    /// `LogIdList` reads these as last ones, and so does the trait's default implementation.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogIdOf<Types<Rt, R>>>,
    ) -> Result<Vec<LogIdOf<Types<Rt, R>>>, io::Error> {
        let (first, last) = range.into_inner();
        let starts = self.log.term_starts();
        let ends = starts
            .iter()
            .zip(starts.iter().skip(1))
            .map(|(term, next)| LogId::new(term.term, next.index - 1));
        let mut keys: Vec<_> = ends
            .filter(|end| (first.index..last.index).contains(&end.index))
            .map(convert::engine_log_id)
            .collect();
        keys.push(last);
        Ok(keys)
    }
}

impl<Rt: AsyncRuntime, D: Disk, R: Send + Sync + 'static> RaftLogStorage<Types<Rt, R>> for LogStore<Rt, D, R> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<Rt, R>>, io::Error> {
        let purged = self.log.purged().map(convert::engine_log_id);
        let last = self.log.last().map(convert::engine_log_id);
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id: last.or(purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    /// Makes the term and the candidate durable, which is all that Raft requires. The mark that the candidate has won
    /// is written asynchronously: waiting would delay the first heartbeats, and on slow disks the voters would start
    /// another election first. A crash may lose the mark, and the leader's lease with it. No read relies on leases.
    async fn save_vote(&mut self, vote: &VoteOf<Types<Rt, R>>) -> Result<(), io::Error> {
        let vote = convert::stored_vote(vote);
        let is_saved = |saved: StoredVote| (saved.term, saved.node) == (vote.term, vote.node);
        match vote.committed && self.log.vote().is_some_and(is_saved) {
            true => self.log.commit_vote(),
            false => self.log.save_vote(vote).await,
        }
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<Rt, R>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types<Rt, R>>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<Record> = entries.into_iter().map(convert::record).collect();
        if self.log.is_async() && records.iter().any(|record| self.requires_fsync(record)) {
            let done = Box::new(move |result| callback.io_completed(result));
            return self.log.append_synced(records, done);
        }
        self.log
            .append(records, Box::new(move |result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<Types<Rt, R>>>) -> Result<(), io::Error> {
        self.log.truncate_after(last_log_id.as_ref().map(convert::log_id)).await
    }

    async fn purge(&mut self, log_id: LogIdOf<Types<Rt, R>>) -> Result<(), io::Error> {
        self.log.purge(convert::log_id(&log_id)).await
    }
}
