//! Signals a node's process. Only child processes of this process are signalled, by their id.

use std::process::Child;
use std::time::Duration;

use anyhow::Result;
pub use flotilla_bench::local::process::{kill, pause, resume, tell_to_stop};

use crate::wait;

/// Requests a graceful shutdown and waits for it. Returns whether the process exited successfully.
pub fn terminate(child: &mut Child, limit: Duration) -> Result<bool> {
    tell_to_stop(child)?;
    let status = wait::until("the process stops", limit, || Ok(child.try_wait()?))?;
    Ok(status.success())
}
