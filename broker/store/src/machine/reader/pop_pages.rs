//! Reads the pages in which the retries of pops wait. See `pop/paging.rs` in the state.

use std::io;

use flotilla_state::pop::{PopPage, PopScope, page_key};

use super::StateReader;

impl StateReader {
    /// Returns the page that starts at the queue offset `first`, or `None` if it no longer exists. Sees all entries that
    /// were applied before the call. Reads the disk.
    pub fn pop_page(&self, scope: &PopScope, first: i64) -> io::Result<Option<PopPage>> {
        self.between_entries(|| ());
        let value = self.shared.kv()?.get_uncached(&page_key(scope, first))?;
        let page = value.map(|value| PopPage::from_record(&value)).transpose();
        page.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a page of waiting retries is corrupt"))
    }
}
