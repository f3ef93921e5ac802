//! The parts of a cluster on this machine, shared by `flotilla bench matrix` and the end-to-end tests.

pub mod config;
pub mod ports;
pub mod process;
pub mod procfs;
pub mod s3;
pub mod wait;
