//! Collects the log files of an incoming snapshot across interruptions, restarts and changes of the sender.
//!
//! Replicas have the same committed records at the same log offsets, but may end their files at different ones. The
//! receiver therefore keeps the files that it has, and fetches the log offsets between and after them into new files.
//!
//! Invariant: a file gets its name only when it is durable and ends with a whole record. Until then it is `partial`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::LinkedFile;
use super::file::{FILE_HEADER_BYTES, FileHeader, file_name, parse_file_name};
use super::record::{RECORD_HEADER_BYTES, RecordHeader, checksum_seed};
use super::scan::{FileScan, scan};
use crate::disk::{Disk, DiskFile};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;

/// The name of the file that is being fetched.
pub(crate) const PARTIAL: &str = "partial";

/// Returns the log offsets of the records in a file of a snapshot.
pub(crate) fn offsets_of(file: &LinkedFile) -> Option<Range<u64>> {
    let (first, _) = parse_file_name(&file.name)?;
    Some(first..first.checked_add(file.bytes.checked_sub(FILE_HEADER_BYTES)?)?)
}

/// Returns the index of the first entry in the log file `name`.
pub(crate) fn first_index_of(name: &str) -> Option<u64> {
    parse_file_name(name).map(|(_, index)| index)
}

/// The last record of consecutive staged files.
pub(crate) struct LastRecord(RecordHeader);

impl LastRecord {
    pub fn log_id(&self) -> LogId {
        self.0.log_id
    }

    /// Returns the log offsets of its header.
    pub fn header(&self) -> Range<u64> {
        self.0.log_offset..self.0.log_offset + RECORD_HEADER_BYTES as u64
    }

    /// Returns whether another replica's header at the same place is of this record. Their logs then agree up to here.
    pub fn matches(&self, identity: GroupIdentity, header: &[u8]) -> bool {
        let other = RecordHeader::decode(checksum_seed(identity), self.0.log_offset, header);
        other.is_ok_and(|other| (other.log_id, other.payload_crc) == (self.0.log_id, self.0.payload_crc))
    }
}

pub(crate) struct StagedLog<'a, D: Disk> {
    disk: &'a D,
    directory: PathBuf,
    identity: GroupIdentity,
    /// The name and the end of each file, by its first log offset.
    files: BTreeMap<u64, (String, u64)>,
}

impl<'a, D: Disk> StagedLog<'a, D> {
    /// Opens the files in `directory`, including the whole records of one that was being fetched.
    pub async fn open(disk: &'a D, directory: &Path, identity: GroupIdentity) -> io::Result<Self> {
        let (directory, files) = (directory.to_owned(), BTreeMap::new());
        let mut staged = Self {
            disk,
            directory,
            identity,
            files,
        };
        for name in disk.list(&staged.directory).await? {
            let path = staged.directory.join(&name);
            let handle = disk.open(&path).await?;
            let bytes = handle.len().await?;
            if name == PARTIAL
                && let Ok(Some((_, found))) = staged.scan(&handle).await
            {
                handle.set_len(FILE_HEADER_BYTES + u64::from(found.index.end)).await?;
                handle.sync().await?;
                staged.complete(&handle).await?;
                continue;
            }
            let file = LinkedFile { name, bytes };
            match offsets_of(&file) {
                Some(offsets) => drop(staged.files.insert(offsets.start, (file.name, offsets.end))),
                None => disk.unlink(&path).await?,
            }
        }
        Ok(staged)
    }

    async fn header(&self, handle: &D::File) -> io::Result<Option<FileHeader>> {
        if handle.len().await? < FILE_HEADER_BYTES {
            return Ok(None);
        }
        let header = FileHeader::decode(&handle.read_at(0, FILE_HEADER_BYTES as usize).await?);
        Ok(header.ok().filter(|header| header.identity == self.identity))
    }

    /// Scans a file. Returns `None` unless it starts with a whole record.
    async fn scan(&self, handle: &D::File) -> io::Result<Option<(FileHeader, FileScan)>> {
        let Some(header) = self.header(handle).await? else {
            return Ok(None);
        };
        let (seed, length) = (checksum_seed(self.identity), handle.len().await?);
        let found = scan(handle, &header, seed, |_| Ok(()), length, None).await?;
        Ok(found.last.is_some().then_some((header, found)))
    }

    /// Returns the log offsets of each run of consecutive files.
    pub fn runs(&self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for (start, (_, end)) in &self.files {
            match runs.last_mut() {
                Some(run) if run.end == *start => run.end = *end,
                _ => runs.push(*start..*end),
            }
        }
        runs
    }

    /// Reads the last record of a run, or returns `None` if the run's last file is corrupt.
    pub async fn last_record(&self, run: &Range<u64>) -> io::Result<Option<LastRecord>> {
        let Some((_, (name, _))) = self.files.range(run.clone()).next_back() else {
            return Ok(None);
        };
        let handle = self.disk.open(&self.directory.join(name)).await?;
        let scanned = self.scan(&handle).await?;
        let whole = scanned.filter(|(header, found)| header.first_offset + u64::from(found.index.end) == run.end);
        let Some((header, found)) = whole else {
            return Ok(None);
        };
        let start = u64::from(found.index.offsets.last().copied().unwrap_or_default());
        let bytes = handle.read_at(FILE_HEADER_BYTES + start, RECORD_HEADER_BYTES).await?;
        let record = RecordHeader::decode(checksum_seed(self.identity), header.first_offset + start, &bytes);
        Ok(record.ok().map(LastRecord))
    }

    /// Removes the files whose log offsets satisfy `is_useless`.
    pub async fn remove(&mut self, is_useless: impl Fn(Range<u64>) -> bool) -> io::Result<()> {
        let (useless, kept) = std::mem::take(&mut self.files)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(start, (_, end))| is_useless(*start..*end));
        self.files = kept;
        for (name, _) in useless.into_values() {
            self.disk.unlink(&self.directory.join(name)).await?;
        }
        Ok(())
    }

    /// Verifies every record, and removes the files that have a corrupt one. Returns whether there were any.
    pub async fn remove_corrupt(&mut self) -> io::Result<bool> {
        let mut corrupt = Vec::new();
        for (start, (name, end)) in &self.files {
            let handle = self.disk.open(&self.directory.join(name)).await?;
            let scanned = self.scan(&handle).await.ok().flatten();
            if scanned.is_none_or(|(_, found)| start + u64::from(found.index.end) != *end) {
                corrupt.push(*start);
            }
        }
        self.remove(|file| corrupt.contains(&file.start)).await?;
        Ok(!corrupt.is_empty())
    }

    /// Creates the partial file. If its records start within a file of the sender, `after` is their log offset and the
    /// entry before them, and the file gets a header. Otherwise the caller copies the sender's header.
    pub async fn begin(&self, after: Option<(u64, LogId)>) -> io::Result<D::File> {
        let handle = self.disk.create(&self.directory.join(PARTIAL)).await?;
        if let Some((first_offset, previous)) = after {
            let header = FileHeader {
                identity: self.identity,
                first_offset,
                first_index: previous.index + 1,
                previous: Some(previous),
            };
            handle.write_at(0, &[header.encode()]).await?;
        }
        Ok(handle)
    }

    /// Gives the partial file its name. It must be durable.
    pub async fn complete(&mut self, handle: &D::File) -> io::Result<()> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "received a log file with a corrupt header");
        let header = self.header(handle).await?.ok_or_else(corrupt)?;
        let name = file_name(header.first_offset, header.first_index);
        let (from, to) = (self.directory.join(PARTIAL), self.directory.join(&name));
        self.disk.rename(&from, &to).await?;
        let end = header.first_offset + handle.len().await? - FILE_HEADER_BYTES;
        self.files.insert(header.first_offset, (name, end));
        Ok(())
    }

    /// Returns the files in order, as a manifest lists them.
    pub fn into_files(self) -> Vec<LinkedFile> {
        let files = self.files.into_iter().map(|(start, (name, end))| LinkedFile {
            name,
            bytes: FILE_HEADER_BYTES + end - start,
        });
        files.collect()
    }
}
