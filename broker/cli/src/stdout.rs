//! Writes the result of a command to standard output.

use std::io::{self, ErrorKind, Write};

use anyhow::Context;

/// Prints `text`. Unlike `print!`, does not panic if the reader has exited, as `head` does once it has enough.
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("failed to write to standard output"),
    }
}
