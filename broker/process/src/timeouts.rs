//! Makes unit tests independent of machine stalls by relaxing short timeouts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// No stall lasts this long: a unit test that waits longer is hung.
pub const HANG: Duration = Duration::from_secs(120);

static IS_RELAXED: AtomicBool = AtomicBool::new(cfg!(test));

/// A short timeout that unit tests run under but never wait for, such as that of a handshake over loopback. The simulator
/// and the end-to-end tests use the real value.
#[derive(Clone, Copy, Debug)]
pub struct ShortTimeout(pub Duration);

impl ShortTimeout {
    /// Returns the timeout, but [`HANG`] in this crate's unit tests and after `relax`.
    pub fn get(self) -> Duration {
        if IS_RELAXED.load(Ordering::Relaxed) {
            HANG
        } else {
            self.0
        }
    }
}

/// Relaxes every [`ShortTimeout`] of the process, for a unit test of another crate.
#[cfg(feature = "testing")]
pub fn relax() {
    IS_RELAXED.store(true, Ordering::Relaxed);
}
