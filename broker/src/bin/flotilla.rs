//! Entry point of the `flotilla` binary: parses the command line, runs the command and maps an error to an exit code.

use std::process::ExitCode;

use clap::Parser;
use flotilla_api::text::escape_controls;
use flotilla_broker::Cli;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match Cli::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let lines: Vec<String> = format!("{error:#}").lines().map(escape_controls).collect();
            eprintln!("flotilla: {}", lines.join("\n"));
            ExitCode::FAILURE
        }
    }
}
