//! Overrides the C library's clock, randomness, sleep and event polling.

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::time::Duration;

use crate::{LAST_EPOLL, MONOTONIC_AT_START_NS, NOW_NS, SIMULATED, WALL_AT_START_NS, WALL_OFFSET_NS, draw, idle};

const NANOS: i64 = 1_000_000_000;
const SLEEP_MAX: Duration = Duration::from_millis(10);

/// Returns the addresses of the functions that this module overrides.
pub fn functions() -> [*const (); 4] {
    [
        clock_gettime as *const (),
        getrandom as *const (),
        epoll_wait as *const (),
        usleep as *const (),
    ]
}

/// # Safety
/// Same contract as in the C library: `time` points to a `timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let wall = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => true,
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_MONOTONIC_RAW | libc::CLOCK_BOOTTIME => {
            false
        }
        _ => return real_clock(clock, time),
    };
    if !SIMULATED.get() {
        return real_clock(clock, time);
    }
    let now = NOW_NS.get();
    let shown = match wall {
        true => WALL_AT_START_NS + WALL_OFFSET_NS.get() + now as i64,
        false => (MONOTONIC_AT_START_NS + now) as i64,
    };
    let shown = libc::timespec {
        tv_sec: shown.div_euclid(NANOS),
        tv_nsec: shown.rem_euclid(NANOS) as c_long,
    };
    // SAFETY: the caller's promise.
    unsafe { time.write(shown) };
    0
}

fn real_clock(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the kernel checks the pointer.
    unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int }
}

/// # Safety
/// Same contract as in the C library: `buffer` points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if !SIMULATED.get() {
        // SAFETY: the kernel checks the pointer.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    }
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller's promise.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&draw().to_le_bytes()[..chunk.len()]);
    }
    length as isize
}

/// # Safety
/// Same contract as in the C library: `events` has capacity for `count` events.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn epoll_wait(
    poll: c_int,
    events: *mut libc::epoll_event,
    count: c_int,
    timeout_ms: c_int,
) -> c_int {
    let wait = |timeout_ms: c_int| {
        let (no_mask, mask_bytes) = (std::ptr::null::<c_void>(), 8_usize);
        // SAFETY: the kernel checks the pointers.
        unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait,
                poll,
                events,
                count,
                timeout_ms,
                no_mask,
                mask_bytes,
            ) as c_int
        }
    };
    if !SIMULATED.get() {
        return wait(timeout_ms);
    }
    LAST_EPOLL.set(Some(poll));
    let ready = wait(0);
    if ready != 0 || timeout_ms == 0 {
        return ready;
    }
    idle(u64::try_from(timeout_ms).ok().map(Duration::from_millis));
    // Takes the event of that, so that nobody finds it later and thinks that something arrived.
    wait(0)
}

/// RocksDB's threads sleep for a second after a failed compaction. The simulation thread waits for them when it closes the store,
/// which on a full disk would take most of a seed's time.
#[unsafe(no_mangle)]
pub extern "C" fn usleep(microseconds: libc::useconds_t) -> c_int {
    std::thread::sleep(Duration::from_micros(microseconds.into()).min(SLEEP_MAX));
    0
}
