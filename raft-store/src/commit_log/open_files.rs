//! Bounds the number of sealed log files and indexes that readers keep open.
//!
//! A handle belongs to its [`LogFile`], so that it closes when the file is removed. When too many files have handles,
//! those of the file that was opened first are closed.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::file::{LogFile, Part};
use crate::disk::Disk;

/// Handles of one log, besides those of the writer.
pub(super) const OPEN_FILES_MAX: usize = 64;

pub(super) struct OpenFiles<D: Disk>(Mutex<VecDeque<(Weak<LogFile<D>>, Part)>>);

impl<D: Disk> OpenFiles<D> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns a handle of an existing log file: the writer's, if it has one.
    pub async fn records(&self, disk: &D, file: &Arc<LogFile<D>>) -> io::Result<Arc<D::File>> {
        match file.handle() {
            Some(handle) => Ok(handle),
            None => self.open(disk, file, Part::Records).await,
        }
    }

    /// Returns a handle that stays open for later readers.
    pub async fn open(&self, disk: &D, file: &Arc<LogFile<D>>, part: Part) -> io::Result<Arc<D::File>> {
        if let Some(handle) = file.reader(part).clone() {
            return Ok(handle);
        }
        let path = match part {
            Part::Records => file.path(),
            Part::Index => file.index_path(),
        };
        let handle = Arc::new(disk.open(&path).await?);
        if file.reader(part).replace(handle.clone()).is_some() {
            return Ok(handle);
        }
        let oldest = {
            let mut opened = self.0.lock();
            opened.push_back((Arc::downgrade(file), part));
            (opened.len() > OPEN_FILES_MAX).then(|| opened.pop_front()).flatten()
        };
        if let Some((oldest, part)) = oldest
            && let Some(oldest) = oldest.upgrade()
        {
            oldest.reader(part).take();
        }
        Ok(handle)
    }
}
