//! Entry point of the `flotilla` binary: parses the command line, runs the command and maps an error to an exit code.

use std::io::Write;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use flotilla_api::text::escape_controls;
use flotilla_broker::Cli;
use flotilla_process::log_queue;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread that returns free memory to the kernel. mimalloc waits some seconds before it does that, and checks this delay
/// only while the process allocates or frees much. A node that is quiet after a burst would keep its peak memory for minutes.
fn start_purging() -> anyhow::Result<()> {
    let purge = || {
        loop {
            thread::sleep(PURGE_INTERVAL);
            // Not forced, so that a busy node reuses what it has just freed.
            mimalloc::collect(false);
        }
    };
    let spawned = thread::Builder::new().name("memory-purge".to_owned()).spawn(purge);
    spawned
        .map(drop)
        .context("failed to start a thread; raise the limit on processes")
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match start_purging().and_then(|()| cli.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let lines: Vec<String> = format!("{error:#}").lines().map(escape_controls).collect();
            // A server must exit even if its standard error is blocked or closed.
            let _ = log_queue::Stderr.write_all(format!("flotilla: {}\n", lines.join("\n")).as_bytes());
            log_queue::flush();
            ExitCode::FAILURE
        }
    }
}
