//! Reads the `Ledger` that a program of `e2e/clients/java` prints.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::client_process::{ANSWERED_WITHIN, Dialogue};
use crate::{timing, wait};

/// How many messages a program has sent, and how many of them it still waits for.
#[derive(Clone, Copy, Debug)]
pub struct Ledger {
    pub acknowledged: u64,
    /// Acknowledged, and not yet consumed.
    pub owed: u64,
}

impl Ledger {
    /// Reads the program's next line.
    pub fn read(program: &Dialogue) -> Result<Self> {
        let line = program.line(timing::timeout(ANSWERED_WITHIN))?;
        let words: Vec<&str> = line.split(' ').collect();
        let ["owed", owed, "of", acknowledged] = words[..] else {
            bail!("expected a ledger, not {line:?}");
        };
        Ok(Self {
            acknowledged: acknowledged.parse()?,
            owed: owed.parse()?,
        })
    }

    /// Asks the program for its current ledger.
    pub fn request(program: &Dialogue) -> Result<Self> {
        program.tell("owed")?;
        Self::read(program)
    }

    /// Waits until the program has consumed every acknowledged message. Returns the number of those messages.
    pub fn await_settled(program: &Dialogue, limit: Duration) -> Result<u64> {
        wait::until("every acknowledged message is consumed", limit, || {
            let ledger = Self::request(program)?;
            ensure!(ledger.owed == 0, "{ledger:?}");
            Ok(Some(ledger.acknowledged))
        })
    }
}
