//! Searches for the planted bugs one at a time, and prints which test found each.

use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use flotilla_planted::{Finder, PLANTED, Planted};

use crate::many::Many;

/// Seeds in which a planted bug must be found.
const SEEDS_MAX: u64 = 2_000;
/// The copy of the source that has the bugs, from which this program was built.
const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
/// The tests of the log.
const STORAGE_TESTS: &str = "--package flotilla-raft-store --test storage_*";
/// The tests of the broker's state. Compiling them is most of their time.
const STATE_TESTS: &str = "--package flotilla-state --lib --config profile.release.package.flotilla-state.opt-level=0";
/// How much is shown of what gave a bug away.
const SHOWN_MAX: usize = 110;

/// Searches for every bug whose name contains `name`, for at most `budget` each. Returns whether all were found.
/// `seconds` is the simulated time per seed.
pub fn run(name: &str, seconds: u64, budget: Duration) -> io::Result<bool> {
    if !cfg!(feature = "planted") {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "built without the feature `planted`",
        ));
    }
    let (mut found, mut missed) = (0, 0);
    for bug in PLANTED.iter().filter(|bug| bug.name.contains(name)) {
        let begun = Instant::now();
        let by = match bug.finder {
            Finder::Storage => match tests(bug, STORAGE_TESTS, "short")? {
                None => tests(bug, STORAGE_TESTS, "full")?,
                found => found,
            },
            Finder::State => tests(bug, STATE_TESTS, "short")?,
            Finder::Group | Finder::Cluster | Finder::Kinds | Finder::Product | Finder::Focus(_) => {
                seeds(bug, seconds, budget)?
            }
        };
        match &by {
            Some(_) => found += 1,
            None => missed += 1,
        }
        let by = by.unwrap_or_else(|| "NOT FOUND".to_owned());
        let by: String = by.chars().take(SHOWN_MAX).collect();
        println!("{:<32} {:>4} s  {by}", bug.name, begun.elapsed().as_secs());
    }
    println!("{found} found, {missed} missed");
    Ok(missed == 0)
}

/// The first test that fails in its form of this size.
fn tests(bug: &Planted, which: &str, size: &str) -> io::Result<Option<String>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let tests = Command::new(cargo)
        .args(["test", "--release", "--locked", "--no-fail-fast"])
        // Not from within the copy: its Cargo settings would name its own compiler script, and RocksDB would be built again.
        .args(["--manifest-path", &format!("{SOURCE}/Cargo.toml")])
        .args(which.split_whitespace())
        .env("FLOTILLA_PLANTED", bug.name)
        .env("FLOTILLA_TEST_SIZE", size)
        .stderr(Stdio::inherit())
        .output()?;
    let (status, output) = (tests.status, String::from_utf8_lossy(&tests.stdout));
    let mut tests = output.lines().filter_map(|line| line.strip_prefix("test "));
    let failed = tests.find_map(|test| test.strip_suffix(" ... FAILED"));
    if failed.is_none() && !status.success() {
        return Err(io::Error::other(format!("the tests did not run: {status}")));
    }
    Ok(failed.map(str::to_owned))
}

/// The first seed with a violation. Fails if that seed has one without the bug too.
fn seeds(bug: &Planted, seconds: u64, budget: Duration) -> io::Result<Option<String>> {
    let many = Many::new(&std::env::current_exe()?, 0..SEEDS_MAX);
    let mut many = many.lasting(seconds, bug.finder == Finder::Group);
    match bug.finder {
        Finder::Kinds => many.arguments.push("--kinds".to_owned()),
        Finder::Product => many.arguments.push("--product".to_owned()),
        Finder::Focus(focus) => many
            .arguments
            .extend(["--product".to_owned(), format!("--focus={focus}")]),
        _ => {}
    }
    many.environment = vec![("FLOTILLA_PLANTED".to_owned(), bug.name.to_owned())];
    many.budget = budget;
    many.until_violation = true;
    let mut by = None;
    many.run(|seed, summary| {
        if let Some(violation) = summary.violations.first() {
            by.get_or_insert_with(|| (seed, violation.clone()));
        }
    })?;
    let Some((seed, violation)) = by else { return Ok(None) };
    let mut fails_anyway = false;
    (many.seeds, many.environment) = (seed..seed + 1, Vec::new());
    many.run(|_, summary| fails_anyway = !summary.violations.is_empty())?;
    match fails_anyway {
        true => Err(io::Error::other(format!(
            "seed {seed} also fails without {}; fix that first: {violation}",
            bug.name
        ))),
        false => Ok(Some(format!("seed {seed}: {violation}"))),
    }
}
