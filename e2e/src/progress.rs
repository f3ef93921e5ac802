//! Lines that show even while the test harness captures output: the long tests would look hung without them.

use std::io::Write as _;

/// Writes one line to standard error, past the harness.
pub fn line(text: impl AsRef<str>) {
    // A closed standard error is no reason to fail a test.
    // One write, so that the harness's output cannot split the line.
    let _ = std::io::stderr().write_all(format!("e2e: {}\n", text.as_ref()).as_bytes());
}
