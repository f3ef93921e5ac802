//! The ports of test processes, allocated by [`flotilla_bench::local::ports`].

pub use flotilla_bench::local::ports::{ControllerPorts, Ports, Reserved};

/// A process that has the admin API.
pub trait AdminPort {
    /// The port of its admin API.
    fn http(&self) -> u16;
}

impl AdminPort for Ports {
    fn http(&self) -> u16 {
        self.http
    }
}

impl AdminPort for ControllerPorts {
    fn http(&self) -> u16 {
        self.http
    }
}
