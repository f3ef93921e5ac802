//! Reads the `Ledger` that a program of `e2e/clients/java` prints.

use anyhow::{Result, bail, ensure};

use crate::client_process::{Dialogue, STARTED_WITHIN};
use crate::timing;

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
        let line = program.line(timing::timeout(STARTED_WITHIN))?;
        let words: Vec<&str> = line.split(' ').collect();
        let ["owed", owed, "of", acknowledged] = words[..] else {
            bail!("expected a ledger, not {line:?}");
        };
        Ok(Self {
            acknowledged: acknowledged.parse()?,
            owed: owed.parse()?,
        })
    }

    /// Returns the number of acknowledged messages. Fails unless all of them were consumed.
    pub fn settled(self) -> Result<u64> {
        ensure!(self.owed == 0, "{self:?}");
        Ok(self.acknowledged)
    }
}
