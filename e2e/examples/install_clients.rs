//! Installs and compiles the official clients and other tools ahead of the tests that need them.
//!
//! With the argument `gate` it installs only what `tests/gate` needs, which takes Java and Maven.

use anyhow::{Result, bail};
use flotilla_e2e::browser::accessibility::Checker;
use flotilla_e2e::grpc_clients::{Language, Program};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::packages;
use flotilla_e2e::signed_clients::SignedClients;

fn main() -> Result<()> {
    let gate_only = match std::env::args().nth(1).as_deref() {
        None => false,
        Some("gate") => true,
        Some(other) => bail!("unknown argument {other:?}; usage: install_clients [gate]"),
    };
    for version in VERSIONS {
        Java::build(version)?;
    }
    Program::install(Language::Java)?;
    if !gate_only {
        Java::mqadmin()?;
        Program::all()?;
        SignedClients::build_go()?;
        Checker::install()?;
        packages::schemathesis()?;
    }
    Ok(())
}
