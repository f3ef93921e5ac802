//! Mounts file systems of a fixed size, so that `statvfs` and `ENOSPC` are real, also for RocksDB's threads.
//!
//! The mounts exist only in the simulator's own mount namespace, and vanish with its process.

use std::ffi::{CStr, CString, c_int, c_ulong};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr::null;

/// Returns the addresses of the functions that this module overrides.
pub(crate) fn functions() -> [*const (); 1] {
    [fallocate as *const ()]
}

fn check(outcome: c_int) -> io::Result<()> {
    match outcome {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Moves this process into a mount namespace of its own. Without root it needs a user namespace too, which the kernel grants only
/// while the process has one thread.
pub fn enter_namespace() -> io::Result<()> {
    // SAFETY: no pointers.
    if check(unsafe { libc::unshare(libc::CLONE_NEWNS) }).is_err() {
        // SAFETY: no pointers.
        let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
        // SAFETY: no pointers.
        check(unsafe { libc::unshare(libc::CLONE_NEWUSER | libc::CLONE_NEWNS) })?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {group} 1"))?;
    }
    // Otherwise later mounts would propagate to the host.
    call_mount(c"none", Path::new("/"), libc::MS_REC | libc::MS_PRIVATE, None)
}

/// Mounts an empty file system of this size on a directory.
pub fn mount(directory: &Path, bytes: u64) -> io::Result<()> {
    call_mount(c"tmpfs", directory, 0, Some(bytes))
}

/// Changes the size of a file system from [`mount`]. Fails if its files take more.
pub fn resize(directory: &Path, bytes: u64) -> io::Result<()> {
    call_mount(c"tmpfs", directory, libc::MS_REMOUNT, Some(bytes))
}

/// Detaches the file system on a directory. The kernel reuses its device number, which [`crate::files`] relies on, so call this
/// only when the simulation ends.
pub fn unmount(directory: &Path) -> io::Result<()> {
    let directory = CString::new(directory.as_os_str().as_bytes())?;
    // SAFETY: the string ends with a zero byte, and lives until the call returns.
    check(unsafe { libc::umount2(directory.as_ptr(), libc::MNT_DETACH) })
}

fn call_mount(kind: &CStr, directory: &Path, flags: c_ulong, bytes: Option<u64>) -> io::Result<()> {
    let directory = CString::new(directory.as_os_str().as_bytes())?;
    let options = bytes.map(|bytes| CString::new(format!("size={bytes}"))).transpose()?;
    let options = options.as_ref().map_or(null(), |options| options.as_ptr().cast());
    // SAFETY: the strings end with a zero byte, and live until the call returns.
    check(unsafe { libc::mount(kind.as_ptr(), directory.as_ptr(), kind.as_ptr(), flags, options) })
}

/// Makes a file take this many bytes of its file system.
pub fn occupy(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)?;
    if bytes == 0 {
        return Ok(());
    }
    // SAFETY: no pointers.
    check(unsafe { libc::syscall(libc::SYS_fallocate, file.as_raw_fd(), 0, 0_u64, bytes) } as c_int)
}

/// Overrides the C library function of the same name, and does nothing. RocksDB reserves megabytes for each file while it writes
/// it, which is negligible on a real disk and would be most of a simulated one.
#[unsafe(no_mangle)]
pub extern "C" fn fallocate(_file: c_int, _mode: c_int, _offset: i64, _length: i64) -> c_int {
    0
}
