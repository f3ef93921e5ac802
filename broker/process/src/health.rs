//! Tracks the health of a process: whether it is ready, out of disk space, or shutting down.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

#[derive(Debug)]
pub struct ProcessHealth {
    not_ready: Mutex<Option<String>>,
    disk_full: AtomicBool,
    stopping: AtomicBool,
}

impl Default for ProcessHealth {
    fn default() -> Self {
        Self {
            not_ready: Mutex::new(Some("the process is starting".to_owned())),
            disk_full: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }
}

impl ProcessHealth {
    /// Returns the reason why this process is not ready, if any.
    pub fn not_ready(&self) -> Option<String> {
        self.not_ready.lock().clone()
    }

    /// Sets the reason and returns the previous one.
    pub fn set_not_ready(&self, reason: Option<String>) -> Option<String> {
        std::mem::replace(&mut *self.not_ready.lock(), reason)
    }

    /// Returns whether the disk is too full to accept messages.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    /// Sets the flag and returns its previous value.
    pub fn set_disk_full(&self, full: bool) -> bool {
        self.disk_full.swap(full, Ordering::Relaxed)
    }

    /// Returns whether shutdown was requested. The process may still be waiting until it can stop safely.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }
}
