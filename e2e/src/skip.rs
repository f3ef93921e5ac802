//! Reports a test, or a part of one, that cannot run on this machine. `.ci/test` lists these lines at the end of a run.

use std::fmt::Display;

use crate::{progress, timing};

/// The name under which the results of `make soak` count expected skips.
pub(crate) const FIGURE: &str = "skips";

/// Reports a skip that CI accepts, because its cause lies outside the machine's set-up. `make soak` counts it.
pub fn expected(reason: impl Display) {
    if timing::enforced() {
        println!("figure: T {FIGURE}: 1");
    }
    report("expected", &reason);
}

/// Reports a skip for lack of a tool, a privilege or a kernel feature. It fails the run in CI and in `make soak`.
pub fn unexpected(reason: impl Display) {
    assert!(!timing::enforced(), "a soak run cannot skip this test: {reason}");
    report("unexpected", &reason);
}

fn report(kind: &str, reason: &dyn Display) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    progress::line(format!(
        "SKIP ({kind}) {test}: {}",
        reason.to_string().replace('\n', " ")
    ));
}
