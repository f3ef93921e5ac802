//! Defines where a log gets copies of the records that it cannot read, and what happens if there are none.

use std::io;

use futures_util::future::BoxFuture;

use super::record::Record;
use crate::vote::StoredVote;

/// Records fetched from another replica.
#[derive(Clone, Debug, Default)]
pub struct FetchedRecords {
    /// That replica's vote. None of its records has a later term.
    pub vote: Option<StoredVote>,
    /// Consecutive committed records.
    pub records: Vec<Record>,
}

/// A source of replacements for locally unreadable records.
pub trait RecordSource: Send + Sync + 'static {
    /// Fetches a non-empty prefix of the committed records `from..to` from another replica.
    fn borrow(&self, from: u64, to: u64) -> BoxFuture<'_, io::Result<FetchedRecords>>;
}

/// Starts an attempt to transfer this replica's leadership, given the highest corrupt entry. Returns `None` if that is not applied.
pub(crate) type StepDown = Box<dyn Fn(Option<u64>) -> Option<BoxFuture<'static, ()>> + Send + Sync>;
