//! Lets a test arm fail points with files. The shipped binary does not contain this module.
//!
//! With `FLOTILLA_FAIL_POINTS=DIR` in its environment, a process that reaches the point `P` while the file `DIR/P`
//! exists removes the file and aborts. If the file contains `pause`, it sleeps for 100 ms instead. Removing the file
//! ensures that only one process triggers, once. A condition is set while its file exists.

use std::path::PathBuf;
use std::time::Duration;

use flotilla_process::fail_point::{self, Trigger};
use flotilla_process::log_queue;
use flotilla_raft_store::invariant;

/// `make build` fails if it finds this name in the binary.
const DIRECTORY_VARIABLE: &str = "FLOTILLA_FAIL_POINTS";

struct FailPointFiles(PathBuf);

/// Enables fail points and all invariant checks if a test started this process.
pub fn enable_under_test() {
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        fail_point::install(Box::new(FailPointFiles(directory.into())));
        invariant::enable_full_checks();
    }
}

impl Trigger for FailPointFiles {
    fn reached(&self, point: &str) {
        let file = self.0.join(point);
        let is_pause = std::fs::read(&file).is_ok_and(|text| text == b"pause");
        if std::fs::remove_file(&file).is_err() {
            return;
        }
        if is_pause {
            tracing::error!(point, "pausing at fail point");
            std::thread::sleep(Duration::from_millis(100));
        } else {
            tracing::error!(point, "aborting at fail point");
            log_queue::flush();
            std::process::abort();
        }
    }

    fn is_set(&self, condition: &str) -> bool {
        self.0.join(condition).exists()
    }
}
