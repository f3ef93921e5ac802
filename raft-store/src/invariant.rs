//! Detects and reports invariant violations in replicated state.
//!
//! Each state defines its invariants in a `check()`. An [`InvariantViolation`] means a bug, memory corruption, or
//! entries that a quorum lost (`divergence.rs`); client input never causes one. A replica that detects one stops before
//! it acknowledges or stores anything of the entry (`apply.rs`), and only a diverged log is modified. Cheap checks
//! always run. Tests run all checks ([`enable_full_checks`]) and panic on a violation, so that none goes unnoticed.

use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::log_id::LogId;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {table}, {key}: {text}", summary(.table))]
pub struct InvariantViolation {
    /// The table in which the violation was found.
    pub table: &'static str,
    /// The key of the affected object.
    pub key: String,
    /// A description of the conflicting values.
    pub text: String,
}

/// The table of [`InvariantViolation::diverged`].
const RAFT_LOG: &str = "Raft log";

/// Lets an operator distinguish the result of a power loss from a bug.
fn summary(table: &str) -> &'static str {
    match table {
        RAFT_LOG => "the replica has diverged from its leader",
        _ => "state invariant violated",
    }
}

/// The result of an invariant check.
pub type CheckResult = Result<(), InvariantViolation>;

static FULL_CHECKS: AtomicBool = AtomicBool::new(cfg!(debug_assertions));

/// Enables all checks for the whole process.
pub fn enable_full_checks() {
    FULL_CHECKS.store(true, Ordering::Relaxed);
}

/// Returns whether all checks are enabled.
pub fn full_checks_enabled() -> bool {
    FULL_CHECKS.load(Ordering::Relaxed)
}

/// The average number of items checked per applied entry.
const PER_ENTRY: usize = 64;

/// Schedules full state checks. Larger states are checked less often, so that tests do not slow down noticeably.
#[derive(Debug, Default)]
pub struct CheckSchedule {
    budget: usize,
}

impl CheckSchedule {
    /// Records that an entry was applied to a state of `items` items. Returns whether a full check is due.
    pub fn is_due(&mut self, items: usize) -> bool {
        self.budget += PER_ENTRY;
        let is_due = self.budget >= items;
        if is_due {
            self.budget = 0;
        }
        is_due
    }
}

impl InvariantViolation {
    /// Creates a violation for the object `key`. `text` should name the conflicting values.
    ///
    /// # Panics
    /// If [`full_checks_enabled`].
    #[cold]
    pub fn new(table: &'static str, key: &dyn Debug, text: String) -> Self {
        let key = format!("{key:?}");
        let found = Self { table, key, text };
        assert!(!full_checks_enabled(), "{found}");
        found
    }

    /// `committed` is committed here, but the leader's log holds `leaders` instead. This is no bug, so it never panics.
    pub(crate) fn diverged(committed: LogId, leaders: LogId) -> Self {
        Self {
            table: RAFT_LOG,
            key: format!("entry {committed}"),
            text: format!(
                "committed here, but the leader has entry {leaders}: a quorum lost its log tail, so this replica must be rebuilt"
            ),
        }
    }
}

impl From<InvariantViolation> for io::Error {
    fn from(found: InvariantViolation) -> Self {
        Self::other(found)
    }
}

/// Returns the invariant violation inside an error, if any.
pub fn found_in(error: &io::Error) -> Option<&InvariantViolation> {
    error.get_ref()?.downcast_ref()
}

/// Returns whether an error is an invariant violation.
pub fn is_violation(error: &io::Error) -> bool {
    found_in(error).is_some()
}

/// Runs a state change and converts a panic, such as a failed assertion, into an invariant violation.
pub fn caught<T>(table: &'static str, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    // The state is never used again after a panic.
    catch_unwind(AssertUnwindSafe(change)).unwrap_or_else(|panic| {
        let (key, text) = ("assertion".to_owned(), panic_message(&*panic));
        Err(InvariantViolation { table, key, text }.into())
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message").to_owned()
}

/// Returns an [`InvariantViolation`] unless a condition holds: `must_hold!(condition, table, key, "text with {both}
/// {values}")`.
#[macro_export]
macro_rules! must_hold {
    ($holds:expr, $table:expr, $key:expr, $($text:tt)+) => {
        if !$holds {
            return Err($crate::invariant::InvariantViolation::new($table, &$key, format!($($text)+)));
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(count: usize, found: usize) -> CheckResult {
        must_hold!(count == found, "locks", ("g", 3), "{count} counted, {found} found");
        Ok(())
    }

    #[test]
    fn a_violation_names_table_key_and_both_values() {
        assert_eq!(counted(2, 2), Ok(()));
        // Where everything is checked closely, it panics.
        let error = caught("locks", || counted(2, 1).map_err(io::Error::from)).unwrap_err();
        assert!(is_violation(&error) && !is_violation(&io::ErrorKind::Other.into()));
        let text = r#"state invariant violated: locks, ("g", 3): 2 counted, 1 found"#;
        assert!(error.to_string().ends_with(text), "{error}");
    }

    #[test]
    fn panic_becomes_a_violation_and_errors_pass_through() {
        let number = 7;
        let error = caught::<()>("locks", || panic!("no lock {number}")).unwrap_err();
        assert!(is_violation(&error));
        assert!(error.to_string().ends_with("locks, assertion: no lock 7"), "{error}");
        let error = caught::<()>("locks", || Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(caught("locks", || Ok(3)).unwrap(), 3);
    }
}
