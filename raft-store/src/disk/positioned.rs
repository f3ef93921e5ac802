//! Reads and writes at a file position, continuing after short and interrupted calls.

use std::fs::File;
use std::io::{self, IoSlice};

use bytes::Bytes;

/// Most buffers the kernel takes in one vectored write (`IOV_MAX`).
const BUFFERS_PER_CALL_MAX: usize = 1024;

/// Completes a read of `length` bytes at `offset`. `bytes` holds the part already read and has capacity for the rest.
pub(super) fn read_exact_at(file: &File, offset: u64, length: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
    while bytes.len() < length {
        let at = offset + bytes.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(bytes), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The capacity may exceed the requested length.
    bytes.truncate(length);
    Ok(())
}

/// Writes all buffers with as few calls as the kernel allows, continuing after short writes.
pub(super) fn write_all_at(file: &File, mut offset: u64, buffers: &[Bytes]) -> io::Result<()> {
    let mut next = 0; // first buffer not fully written
    let mut skip = 0; // bytes of it that are
    let mut slices = Vec::with_capacity(buffers.len().min(BUFFERS_PER_CALL_MAX));
    while next < buffers.len() {
        slices.clear();
        slices.push(IoSlice::new(&buffers[next][skip..]));
        let more = buffers[next + 1..].iter().take(BUFFERS_PER_CALL_MAX - 1);
        slices.extend(more.map(|buffer| IoSlice::new(buffer)));
        let written = match rustix::io::pwritev(file, &slices, offset) {
            Ok(written) => written,
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        };
        let wanted: usize = slices.iter().map(|slice| slice.len()).sum();
        if written == 0 && wanted > 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        offset += written as u64;
        let mut left = skip + written;
        while next < buffers.len() && left >= buffers[next].len() {
            left -= buffers[next].len();
            next += 1;
        }
        skip = left;
    }
    Ok(())
}
