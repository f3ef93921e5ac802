//! Iterates over a range of keys, and records the corruption that it meets.

use std::io;

use flotilla_raft_store::format::NewerFormat;
use rocksdb::DBRawIterator;

use super::StoreHealth;

/// A position within a range of keys.
pub struct Cursor<'a> {
    /// The error that prevented draining the write buffer, so that the cursor would miss writes.
    pub(super) failure: Option<io::Error>,
    pub(super) raw: DBRawIterator<'a>,
    pub(super) health: &'a StoreHealth,
}

impl Cursor<'_> {
    /// Moves to the first key.
    pub fn seek_to_first(&mut self) -> io::Result<bool> {
        self.raw.seek_to_first();
        self.check_position()
    }

    /// Moves to the last key.
    pub fn seek_to_last(&mut self) -> io::Result<bool> {
        self.raw.seek_to_last();
        self.check_position()
    }

    /// Moves to the first key at or after `key`.
    pub fn seek(&mut self, key: &[u8]) -> io::Result<bool> {
        self.raw.seek(key);
        self.check_position()
    }

    /// Moves to the last key at or before `key`.
    pub fn seek_back(&mut self, key: &[u8]) -> io::Result<bool> {
        self.raw.seek_for_prev(key);
        self.check_position()
    }

    /// Moves to the next key.
    pub fn step(&mut self) -> io::Result<bool> {
        self.raw.next();
        self.check_position()
    }

    /// Moves to the previous key.
    pub fn step_back(&mut self) -> io::Result<bool> {
        self.raw.prev();
        self.check_position()
    }

    /// Returns the current key and value, or `None` outside the range.
    pub fn item(&self) -> Option<(&[u8], &[u8])> {
        self.raw.item()
    }

    /// Records that a newer release wrote the current record, and returns the corresponding error.
    pub fn reject_newer(&self, newer: NewerFormat) -> io::Error {
        // Only the first one is kept.
        let _ = self.health.newer_format.set(newer);
        newer.into()
    }

    fn check_position(&self) -> io::Result<bool> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::new(failure.kind(), failure.to_string()));
        }
        if self.raw.valid() {
            return Ok(true);
        }
        self.raw.status().map_err(|error| self.health.error(error))?;
        Ok(false)
    }
}
