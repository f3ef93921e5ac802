//! Records events in order with their simulated time. The trace can be printed, and is hashed into a digest that is
//! equal for equal seeds and builds.

use std::fmt::Display;
use std::sync::Arc;

use flotilla_virtual_os as os;
use parking_lot::Mutex;

/// The trace of one run. Clones share it.
#[derive(Clone, Default)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    digest: u64,
    printed: bool,
}

impl Trace {
    /// Creates an empty trace. With `printed`, events are also written to standard output.
    pub fn new(printed: bool) -> Self {
        let trace = Self::default();
        trace.0.lock().printed = printed;
        trace
    }

    /// Records an event of `who`.
    pub fn add(&self, who: impl Display, what: impl Display) {
        let now = os::now();
        let line = format!("{:>4}.{:03} {who:<10} {what}", now.as_secs(), now.subsec_millis());
        let mut inner = self.0.lock();
        inner.digest = line.bytes().fold(inner.digest ^ 0xcbf2_9ce4_8422_2325, |digest, byte| {
            (digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        if inner.printed {
            println!("{line}");
        }
    }

    /// Returns the digest of the events so far.
    pub fn digest(&self) -> u64 {
        self.0.lock().digest
    }
}
