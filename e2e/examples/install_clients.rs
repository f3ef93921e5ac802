//! Installs and compiles the official clients and other tools before the tests that need them run.
//!
//! With the argument `gate`, installs only the dependencies of `tests/gate`, which requires Java and Maven.

use anyhow::{Result, bail};
use flotilla_e2e::browser::accessibility::Checker;
use flotilla_e2e::grpc_clients::{Language, Program};
use flotilla_e2e::java::{Java, MQADMIN_VERSION, NEWEST_VERSION, VERSIONS};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::storage::Moto;
use flotilla_e2e::{examples, packages};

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
        Java::build(NEWEST_VERSION)?;
        Java::mqadmin(MQADMIN_VERSION)?;
        Java::mqadmin(NEWEST_VERSION)?;
        Java::differential()?;
        Program::all()?;
        SignedClients::build_go()?;
        Checker::install()?;
        packages::schemathesis()?;
        Moto::install()?;
        for name in examples::NAMES {
            examples::install(name)?;
        }
    }
    Ok(())
}
