//! Where the three servers of another broker run, and their clients.

use crate::host::Host;
use crate::storage::Environment;

#[derive(Clone, Debug)]
pub(crate) struct Placement {
    /// The machine of the calling thread.
    pub clients: Host,
    pub servers: [Host; 3],
    /// Added to the environment of every server.
    pub environment: Environment,
}

impl Placement {
    pub const fn loopback() -> Self {
        Self {
            clients: Host::loopback(),
            servers: [const { Host::loopback() }; 3],
            environment: Vec::new(),
        }
    }
}
