//! Tracks file contents and directory entries as of their last fsync. The files themselves are stored in the host's
//! file system; this module records the state that survives a power loss.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{OsString, c_int, c_void};
use std::fs;
use std::io;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::SIMULATED;

thread_local! {
    static CONTENTS: RefCell<BTreeMap<u64, Arc<Vec<u8>>>> = const { RefCell::new(BTreeMap::new()) };
    static NAMES: RefCell<BTreeMap<u64, Names>> = const { RefCell::new(BTreeMap::new()) };
}

/// The entries of a directory, with their [numbers](number_of).
pub type Names = BTreeMap<OsString, u64>;

/// Returns the addresses of the functions that this module overrides.
pub fn functions() -> [*const (); 3] {
    [fsync as *const (), fdatasync as *const (), pwrite64 as *const ()]
}

/// Returns a number that identifies a file among those of all file systems.
pub fn number_of(file: &fs::Metadata) -> u64 {
    number(file.dev(), file.ino())
}

fn number(device: u64, inode: u64) -> u64 {
    device.rotate_left(40) ^ inode
}

/// Returns the contents of a file at its last fsync, or `None` if it was never synced.
pub fn synced_content(file: u64) -> Option<Arc<Vec<u8>>> {
    CONTENTS.with_borrow(|contents| contents.get(&file).cloned())
}

/// Sets the durable contents of a file.
pub fn set_synced_content(file: u64, content: Option<Arc<Vec<u8>>>) {
    CONTENTS.with_borrow_mut(|contents| match content {
        Some(content) => drop(contents.insert(file, content)),
        None => drop(contents.remove(&file)),
    });
}

/// Returns the entries of a directory at its last fsync, or `None` if it was never synced.
pub fn synced_names(directory: u64) -> Option<Names> {
    NAMES.with_borrow(|names| names.get(&directory).cloned())
}

/// Sets the durable entries of a directory.
pub fn set_synced_names(directory: u64, names: Option<Names>) {
    NAMES.with_borrow_mut(|all| match names {
        Some(names) => drop(all.insert(directory, names)),
        None => drop(all.remove(&directory)),
    });
}

/// Returns the current entries of a directory.
pub fn names(directory: &Path) -> io::Result<Names> {
    let device = fs::metadata(directory)?.dev();
    let named = |entry: fs::DirEntry| (entry.file_name(), number(device, entry.ino()));
    fs::read_dir(directory)?.map(|entry| entry.map(named)).collect()
}

fn note(file: c_int) -> io::Result<()> {
    let path = PathBuf::from(format!("/proc/self/fd/{file}"));
    let what = fs::metadata(&path)?;
    if what.is_dir() {
        set_synced_names(number_of(&what), Some(names(&path)?));
    } else {
        set_synced_content(number_of(&what), Some(Arc::new(fs::read(&path)?)));
    }
    Ok(())
}

/// What was written through a handle that syncs each write. The length of the file is synced with it.
fn note_write(file: c_int, offset: usize, bytes: &[u8]) -> io::Result<()> {
    let number = number_of(&fs::metadata(format!("/proc/self/fd/{file}"))?);
    CONTENTS.with_borrow_mut(|contents| {
        let content = Arc::make_mut(contents.entry(number).or_default());
        content.resize(content.len().max(offset + bytes.len()), 0);
        content[offset..offset + bytes.len()].copy_from_slice(bytes);
    });
    Ok(())
}

fn fail() -> c_int {
    // SAFETY: the location belongs to this thread.
    unsafe { *libc::__errno_location() = libc::EIO };
    -1
}

fn sync(file: c_int, call: libc::c_long) -> c_int {
    if !SIMULATED.get() {
        // SAFETY: no pointers.
        return unsafe { libc::syscall(call, file) as c_int };
    }
    match note(file) {
        Ok(()) => 0,
        Err(_) => fail(),
    }
}

/// Overrides the C library function of the same name.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(file: c_int) -> c_int {
    sync(file, libc::SYS_fsync)
}

/// Overrides the C library function of the same name.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(file, libc::SYS_fdatasync)
}

/// # Safety
/// Same contract as in the C library: `bytes` points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(file: c_int, bytes: *const c_void, length: usize, offset: i64) -> isize {
    // SAFETY: the kernel checks the pointer.
    let written = unsafe { libc::syscall(libc::SYS_pwrite64, file, bytes, length, offset) as isize };
    // SAFETY: no pointers.
    let syncs = || unsafe { libc::fcntl(file, libc::F_GETFL) } & libc::O_DSYNC != 0;
    let (Ok(count), Ok(place)) = (usize::try_from(written), usize::try_from(offset)) else {
        return written;
    };
    if SIMULATED.get() && syncs() {
        // SAFETY: the caller's promise.
        let bytes = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), count) };
        if note_write(file, place, bytes).is_err() {
            return fail() as isize;
        }
    }
    written
}
