//! Installs and compiles the official clients ahead of the tests that need them.

use flotilla_e2e::grpc_clients::Program;
use flotilla_e2e::java::{Java, VERSIONS};

fn main() -> anyhow::Result<()> {
    for version in VERSIONS {
        Java::build(version)?;
    }
    Java::mqadmin()?;
    Program::all().map(drop)
}
