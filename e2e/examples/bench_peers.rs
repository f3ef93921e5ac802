//! `make bench-peers`: see [`flotilla_e2e::peers`].

use clap::Parser as _;
use flotilla_e2e::peers::{Arguments, run};

fn main() -> anyhow::Result<()> {
    run(&Arguments::parse())
}
