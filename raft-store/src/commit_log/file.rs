//! Defines the name, header and handle of a log file.
//!
//! A file is named after its first record, `{first log offset}-{first index}.log`, and starts with a header of
//! [`FILE_HEADER_BYTES`]; records follow without gaps. The record at log offset `o` is stored at `FILE_HEADER_BYTES + o
//! - first log offset`. Header layout, big-endian:
//!
//! ```text
//! | magic: 8 | version: 4 | identity: 28 | first offset: 8 | first index: 8
//! | previous entry present: 1, term: 8, index: 8 | crc of all before: 4 | zeros |
//! ```
//!
//! Every version keeps the fields up to the checksum and adds new fields after it.
//!
//! A file gets its final name only after its header is durable, so a bad header always means corruption.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};

use super::prefill::FileSpace;
use super::record::{u32_at, u64_at};
use crate::disk::Disk;
use crate::format::{LOG_FILE, Unreadable};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;

/// Bytes before the first record: a page, so that a record's block is never shared with the header.
pub const FILE_HEADER_BYTES: u64 = 4096;

const MAGIC: [u8; 8] = *b"FLLOGF\x00\x01";
const USED: usize = 8 + 4 + GroupIdentity::BYTES + 8 + 8 + 17 + 4;

/// The header of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileHeader {
    pub identity: GroupIdentity,
    pub first_offset: u64,
    pub first_index: u64,
    /// The entry before the first one, which is in an earlier file or purged.
    pub previous: Option<LogId>,
}

impl FileHeader {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(FILE_HEADER_BYTES as usize);
        out.put_slice(&MAGIC);
        out.put_u32(LOG_FILE.known);
        out.put_slice(&self.identity.to_bytes());
        out.put_u64(self.first_offset);
        out.put_u64(self.first_index);
        put_log_id(&mut out, self.previous);
        let crc = crc32c::crc32c(&out);
        out.put_u32(crc);
        out.resize(FILE_HEADER_BYTES as usize, 0);
        out.freeze()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let bytes = bytes.get(..USED).ok_or(Unreadable::Damaged)?;
        let (body, crc) = bytes.split_at(USED - 4);
        if body[..8] != MAGIC || u32_at(crc, 0) != crc32c::crc32c(body) {
            return Err(Unreadable::Damaged);
        }
        LOG_FILE.check(u32_at(body, 8))?;
        Ok(Self {
            identity: GroupIdentity::from_bytes(body[12..40].try_into().expect("28 bytes")),
            first_offset: u64_at(body, 40),
            first_index: u64_at(body, 48),
            previous: log_id_at(body, 56),
        })
    }
}

/// present: 1 | term: 8 | index: 8.
pub(super) fn put_log_id(out: &mut BytesMut, log_id: Option<LogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    let LogId { term, index } = log_id.unwrap_or_default();
    out.put_u64(term);
    out.put_u64(index);
}

pub(super) fn log_id_at(bytes: &[u8], at: usize) -> Option<LogId> {
    (bytes[at] == 1).then(|| LogId::new(u64_at(bytes, at + 1), u64_at(bytes, at + 9)))
}

/// Returns the name of the log file that starts at this offset and index.
pub(super) fn file_name(first_offset: u64, first_index: u64) -> String {
    format!("{first_offset:020}-{first_index:020}.log")
}

/// Parses the first log offset and first index from a file name. Returns `None` if it is not a log file name.
pub(super) fn parse_file_name(name: &str) -> Option<(u64, u64)> {
    let (offset, index) = name.strip_suffix(".log")?.split_once('-')?;
    let parsed = (offset.parse().ok()?, index.parse().ok()?);
    (file_name(parsed.0, parsed.1) == name).then_some(parsed)
}

/// Returns the name of a log file's index.
pub(super) fn index_name(file_name: &str) -> String {
    format!("{}.index", file_name.strip_suffix(".log").unwrap_or(file_name))
}

/// A log file shared by the writer, the prefill task and the readers. The log state tracks its records.
pub(super) struct LogFile<D: Disk> {
    pub directory: PathBuf,
    pub name: String,
    pub header: FileHeader,
    /// Which bytes are written, zeroed or being zeroed.
    pub space: FileSpace,
    /// True while an index file may exist.
    pub indexed: AtomicBool,
    /// The handle that the writer appends to, until the file is sealed and indexed.
    handle: Mutex<Option<Arc<D::File>>>,
    /// See `open_files.rs`.
    readers: [Mutex<Option<Arc<D::File>>>; 2],
}

impl<D: Disk> LogFile<D> {
    /// Describes a file that does not exist yet or is opened on first use.
    pub fn new(directory: &Path, header: FileHeader, length: u64) -> Self {
        Self {
            directory: directory.to_owned(),
            name: file_name(header.first_offset, header.first_index),
            header,
            space: FileSpace::new(length),
            indexed: AtomicBool::new(false),
            handle: Mutex::default(),
            readers: Default::default(),
        }
    }

    pub fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    pub fn index_path(&self) -> PathBuf {
        self.directory.join(index_name(&self.name))
    }

    /// Returns the writer's handle, if it has one.
    pub fn handle(&self) -> Option<Arc<D::File>> {
        self.handle.lock().clone()
    }

    /// Sets the writer's handle.
    pub fn set_handle(&self, file: D::File) -> Arc<D::File> {
        self.handle.lock().insert(Arc::new(file)).clone()
    }

    /// Closes the writer's handle, and that of an earlier index.
    pub fn close_sealed(&self) {
        self.handle.lock().take();
        self.reader(Part::Index).take();
    }

    /// Returns the place of a handle for readers.
    pub fn reader(&self, part: Part) -> MutexGuard<'_, Option<Arc<D::File>>> {
        self.readers[part as usize].lock()
    }

    /// Returns the file position of the record at this log offset.
    pub fn position(&self, log_offset: u64) -> u64 {
        FILE_HEADER_BYTES + (log_offset - self.header.first_offset)
    }
}

/// Which of a log file's two files a handle is for.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Records,
    Index,
}

/// Consecutive records of one file.
pub(super) struct RecordRange<D: Disk> {
    pub file: Arc<LogFile<D>>,
    pub first_index: u64,
    /// The log offset of the first record, and the length of each.
    pub log_offset: u64,
    pub lengths: Vec<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_detects_bit_flips() {
        let identity = GroupIdentity {
            cluster: [9; 16],
            group: 2,
            creation: 5,
        };
        let header = FileHeader {
            identity,
            first_offset: 800,
            first_index: 12,
            previous: Some(LogId::new(4, 11)),
        };
        let bytes = header.encode();
        assert_eq!(bytes.len() as u64, FILE_HEADER_BYTES);
        assert_eq!(FileHeader::decode(&bytes), Ok(header));
        let mut later = bytes.to_vec();
        later[11] += 1;
        let crc = crc32c::crc32c(&later[..USED - 4]);
        later[USED - 4..USED].copy_from_slice(&crc.to_be_bytes());
        assert_eq!(FileHeader::decode(&later), Err(LOG_FILE.newer(2).into()));
        for bit in 0..8 * USED {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FileHeader::decode(&flipped), Err(Unreadable::Damaged), "bit {bit}");
        }
    }

    #[test]
    fn only_log_file_names_are_parsed() {
        assert_eq!(parse_file_name(&file_name(7, 9)), Some((7, 9)));
        for name in [
            "7-9.log",
            "next.tmp",
            "00000000000000000007.log",
            &index_name(&file_name(7, 9)),
        ] {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }
}
