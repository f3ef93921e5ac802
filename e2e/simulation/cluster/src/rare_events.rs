//! Counts rare events by their log messages. A run that never reaches them proves little.

use std::fmt::{Debug, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flotilla_virtual_os as os;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// What logs them.
const TARGET: &str = "flotilla_raft_store";

const CORRUPT_SNAPSHOT: &str = "corrupt snapshot";

/// The messages, and what they are counted as.
const EVENTS: [(&str, &str); 7] = [
    (
        "failed to install snapshot; fetching its corrupt files again",
        CORRUPT_SNAPSHOT,
    ),
    ("truncated torn log tail", "torn tail"),
    ("truncating log entries that conflict with the leader", "log conflict"),
    ("snapshot installed", "snapshot installed"),
    ("leadership changed", "change of leadership"),
    (
        "leader refused the connection; starting an early election",
        "early election",
    ),
    ("log failed; rejecting further writes", "log failed"),
];

static COUNTS: [AtomicU64; EVENTS.len()] = [const { AtomicU64::new(0) }; EVENTS.len()];
static CORRUPT_SNAPSHOTS: Mutex<Vec<(Duration, String)>> = Mutex::new(Vec::new());

/// Returns when a replica reported a corrupt snapshot, and with which error.
pub fn corrupt_snapshots() -> Vec<(Duration, String)> {
    CORRUPT_SNAPSHOTS.lock().clone()
}

/// Returns the counts of rare events in this operating-system process.
pub fn counts() -> impl Iterator<Item = (&'static str, u64)> {
    let counts = COUNTS.iter().map(|count| count.load(Ordering::Relaxed));
    EVENTS
        .into_iter()
        .map(|(_, event)| event)
        .zip(counts)
        .filter(|(_, times)| *times > 0)
}

/// Returns a tracing layer that counts rare events.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    Counter.with_filter(Targets::new().with_target(TARGET, LevelFilter::INFO))
}

struct Counter;

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        if let Some(at) = EVENTS.iter().position(|(text, _)| *text == fields.message) {
            COUNTS[at].fetch_add(1, Ordering::Relaxed);
            if EVENTS[at].1 == CORRUPT_SNAPSHOT {
                CORRUPT_SNAPSHOTS.lock().push((os::now(), fields.error));
            }
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    error: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = match field.name() {
            "message" => &mut self.message,
            "error" => &mut self.error,
            _ => return,
        };
        // Writing to a string does not fail.
        let _ = write!(text, "{value:?}");
    }
}
