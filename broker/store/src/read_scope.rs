//! Serves reads from memory without blocking, and retries them in a blocking context if they need the disk.

use std::io;

use flotilla_raft_store::blocking;

/// Whether a read may access the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadScope {
    /// Memory only. Fails with `WouldBlock` if it needs the disk, or must pass many deleted records.
    Memory,
    /// Memory and disk.
    Disk,
}

/// Runs a read on a hot path. If `read` needs the disk, it is retried on a blocking thread.
pub async fn read<T: Send + 'static>(read: impl Fn(ReadScope) -> io::Result<T> + Send + 'static) -> io::Result<T> {
    match read(ReadScope::Memory) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => blocking::spawn(move || read(ReadScope::Disk))
            .await
            .map_err(io::Error::other)?,
        done => done,
    }
}

/// Runs an infrequent read that borrows its inputs. If `read` needs the disk, this thread blocks and hands its other
/// tasks to other threads, each of which retains memory of its own.
pub fn read_in_place<T>(read: impl Fn(ReadScope) -> io::Result<T>) -> io::Result<T> {
    match read(ReadScope::Memory) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => blocking::in_place(|| read(ReadScope::Disk)),
        done => done,
    }
}
