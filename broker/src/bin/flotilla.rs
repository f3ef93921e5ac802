//! Entry point of the `flotilla` binary: parses the command line, runs the command and maps an error to an exit code.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use flotilla_api::text::escape_controls;
use flotilla_broker::Cli;
use flotilla_process::log_queue;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match Cli::parse().run() {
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
