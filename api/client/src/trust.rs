//! The `--trust` option, which enables TLS for a command.

use std::path::{Path, PathBuf};

use clap::Args;

/// Tells the user of a command how to enable TLS.
pub const TRUST_ADVICE: &str = "pass --trust FILE or set FLOTILLA_TRUST";

#[derive(Clone, Debug, Default, Args)]
pub struct Trust {
    /// Connect with TLS and trust the node or CA certificates in this PEM file.
    #[arg(long, value_name = "FILE", env = "FLOTILLA_TRUST", global = true)]
    trust: Option<PathBuf>,
}

impl Trust {
    /// Returns the certificate file, or `None` if TLS is disabled.
    pub fn file(&self) -> Option<&Path> {
        self.trust.as_deref()
    }
}
