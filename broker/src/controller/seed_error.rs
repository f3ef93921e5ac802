//! Defines why the metadata that empty controllers should start from is not available.

/// Why there is no seed.
#[derive(Debug)]
pub(super) enum SeedError {
    /// The controller reports this reason, and tries again.
    Wait(String),
    /// The process exits.
    Fatal(anyhow::Error),
}
