//! Appends with direct I/O, in whole blocks that are durable on return.
//!
//! The next append rewrites the last partial block from a cached copy. Any other change to that block must happen
//! between two appends and must [`DirectAppender::forget`] the copy. On file systems without direct I/O, appends go
//! through the page cache and are fsynced.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::LazyLock;

use bytes::Bytes;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::BLOCK_BYTES;
use super::positioned::{read_exact_at, write_all_at};

const BLOCK: usize = BLOCK_BYTES as usize;
/// The maximum size of one write call.
const CALL_BYTES_MAX: usize = 1 << 20;

/// The state kept between appends to one file.
#[derive(Default)]
pub(super) struct DirectAppender {
    mode: WriteMode,
    /// The end of the last append, if `last_block` is still valid.
    end: Option<u64>,
    /// The contents of the last partial block.
    last_block: Vec<u8>,
    /// A buffer for the blocks of one call, with slack for alignment.
    scratch: Vec<u8>,
}

#[derive(Default)]
enum WriteMode {
    #[default]
    Unknown,
    /// The same file, reopened for direct I/O.
    Direct(File),
    Cached,
}

impl DirectAppender {
    /// Releases the cached block, the buffer and the direct I/O handle.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    /// Writes all buffers at `offset` and pads the last block with zeros.
    pub fn append(&mut self, file: &File, offset: u64, buffers: &[Bytes]) -> io::Result<()> {
        let mode = match std::mem::take(&mut self.mode) {
            WriteMode::Unknown => open_direct(file).map_or(WriteMode::Cached, WriteMode::Direct),
            known => known,
        };
        if let WriteMode::Direct(direct) = &mode {
            let done = self.append_blocks(file, direct, offset, buffers);
            if !done.as_ref().is_err_and(is_misaligned) {
                self.mode = mode;
                return done;
            }
        }
        self.mode = WriteMode::Cached;
        write_all_at(file, offset, buffers)?;
        file.sync_data()
    }

    fn append_blocks(&mut self, file: &File, direct: &File, offset: u64, buffers: &[Bytes]) -> io::Result<()> {
        let head = (offset % BLOCK_BYTES) as usize;
        if self.end.take() != Some(offset) {
            self.last_block = Vec::with_capacity(head);
            read_exact_at(file, offset - head as u64, head, &mut self.last_block)?;
        }
        assert_eq!(self.last_block.len(), head, "the block has all bytes before {offset}");
        let bytes: usize = buffers.iter().map(Bytes::len).sum();
        let call_bytes = (head + bytes).next_multiple_of(BLOCK).min(CALL_BYTES_MAX);
        let blocks = aligned(&mut self.scratch, call_bytes);
        blocks[..head].copy_from_slice(&self.last_block);
        let (mut position, mut filled) = (offset - head as u64, head);
        for buffer in buffers {
            let mut rest = &buffer[..];
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(call_bytes - filled));
                blocks[filled..filled + now.len()].copy_from_slice(now);
                filled += now.len();
                rest = later;
                if filled == call_bytes {
                    direct.write_all_at(blocks, position)?;
                    position += call_bytes as u64;
                    filled = 0;
                }
            }
        }
        let full = filled - filled % BLOCK;
        self.last_block.clear();
        self.last_block.extend_from_slice(&blocks[full..filled]);
        if filled > 0 {
            let to = filled.next_multiple_of(BLOCK);
            blocks[filled..to].fill(0);
            direct.write_all_at(&blocks[..to], position)?;
        }
        self.end = Some(offset + bytes as u64);
        Ok(())
    }
}

/// Writes zeros with direct I/O, because appends would only evict them from the page cache. Returns false if
/// unsupported.
pub(super) fn zero_blocks(file: &File, range: Range<u64>) -> io::Result<bool> {
    // Never written to, so it takes no memory.
    static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; CALL_BYTES_MAX + BLOCK]);
    let is_whole = range.start.is_multiple_of(BLOCK_BYTES) && range.end.is_multiple_of(BLOCK_BYTES);
    let Some(direct) = is_whole.then(|| open_direct(file)).flatten() else {
        return Ok(false);
    };
    let zeros = &ZEROS[ZEROS.as_ptr().align_offset(BLOCK)..];
    for at in range.clone().step_by(CALL_BYTES_MAX) {
        let bytes = (range.end - at).min(CALL_BYTES_MAX as u64) as usize;
        match direct.write_all_at(&zeros[..bytes], at) {
            Err(error) if is_misaligned(&error) => return Ok(false),
            written => written?,
        }
    }
    Ok(true)
}

/// Returns whether a direct write failed because the disk needs larger blocks, which opening the file does not reveal.
fn is_misaligned(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::INVAL.raw_os_error())
}

/// Reopens the file for direct I/O. Returns `None` if the file system does not support it.
fn open_direct(file: &File) -> Option<File> {
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits();
    // Reopen by descriptor, because the file may have been renamed.
    let same_file = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = i32::try_from(flags).ok()?;
    OpenOptions::new().write(true).custom_flags(flags).open(same_file).ok()
}

/// Returns a block-aligned slice of `bytes` bytes, growing the buffer if needed.
fn aligned(scratch: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if scratch.len() < bytes + BLOCK {
        *scratch = vec![0; bytes.next_power_of_two() + BLOCK];
    }
    let from = scratch.as_ptr().align_offset(BLOCK);
    &mut scratch[from..from + bytes]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_fill_changes_only_the_requested_range() {
        use crate::disk::{Disk as _, DiskFile as _, files::FileDisk};

        let directory = tempfile::tempdir().expect("a directory");
        let far = 2 * CALL_BYTES_MAX + BLOCK;
        for (number, range) in [BLOCK..far, 100..far, BLOCK..BLOCK + 100].into_iter().enumerate() {
            let mut expected = vec![7; far + BLOCK];
            let path = directory.path().join(number.to_string());
            std::fs::write(&path, &expected).expect("a file");
            let zeroed = futures_executor::block_on(async {
                let file = FileDisk::default().open(&path).await?;
                file.zero_for_appends(range.start as u64..range.end as u64).await
            });
            zeroed.expect("zeros");
            expected[range.clone()].fill(0);
            assert!(std::fs::read(&path).expect("read") == expected, "{range:?}");
        }
    }

    /// Appends of all sizes, and cuts, to a file that also has a reader and zeros ahead.
    #[test]
    fn direct_appends_are_read_back_unchanged() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("log");
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path);
        let file = file.expect("a file");
        let mut appends = DirectAppender::default();
        let mut expected = vec![7; BLOCK];
        write_all_at(&file, 0, &[Bytes::from(expected.clone())]).expect("a header");
        let sizes = [
            1,
            30,
            4_066,
            4_096,
            5_000,
            0,
            3_192,
            1,
            CALL_BYTES_MAX,
            2 * CALL_BYTES_MAX + 77,
            512,
        ];
        for (number, size) in sizes.into_iter().enumerate() {
            let fill = u8::try_from(number).expect("few") + 1;
            let buffers = [
                Bytes::from(vec![fill; size / 3]),
                Bytes::from(vec![fill; size - size / 3]),
            ];
            appends.append(&file, expected.len() as u64, &buffers).expect("append");
            expected.resize(expected.len() + size, fill);
            if number % 4 == 3 {
                expected.truncate(expected.len() - size / 2);
                file.set_len(expected.len() as u64).expect("cut");
            }
            if number % 4 == 1 {
                let last = expected.len() - 1;
                expected[last] = 99;
                write_all_at(&file, last as u64, &[Bytes::from_static(&[99])]).expect("change");
                appends.forget();
            }
            let mut read = Vec::with_capacity(expected.len());
            read_exact_at(&file, 0, expected.len(), &mut read).expect("read");
            assert!(read == expected, "after append {number} of {size} bytes");
        }
        let length = file.metadata().expect("a length").len();
        assert!(length - (expected.len() as u64) < BLOCK_BYTES, "{length}");
    }
}
