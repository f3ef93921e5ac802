//! Runs the long forms of the fault tests in sequence, and accumulates their results.
//!
//! The number of a row's tests, and its lines of the form `figure: ROW what: count`, are added to the results file as soon
//! as the row passes. A failing row ends the run and is not counted. The least-run rows go first, so an interrupted run
//! resumes where it stopped. Every row enforces the upper bounds on wall-clock time; see [`crate::timing`].

mod results;
mod rows;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use results::{Results, with_commas};
use rows::{ROWS, Row, SEEDS};

use crate::skip;

/// The figure that counts a row's tests. The harness counts a skipped test as passed.
const TESTS: &str = "tests passed";

/// Runs the long forms of the fault tests and accumulates their results.
#[derive(Parser)]
#[command(name = "flotilla-soak", version)]
pub struct Arguments {
    /// Only these rows, such as `torn-writes,all-faults`. Ids such as `D1` work too.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// No row is begun after so many minutes.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// A table of what was tried, which is added to.
    #[arg(long, default_value = "target/soak.md")]
    results: PathBuf,
}

/// Runs rows until the time is up, or each row once.
pub fn run(arguments: &Arguments) -> Result<()> {
    let mut rows = select(&arguments.rows)?;
    let mut results = Results::read(&arguments.results)?;
    rows.sort_by_key(|row| results.runs(row.id));
    let (begin, version) = (Instant::now(), version());
    for (number, row) in (1..).zip(&rows) {
        if begin.elapsed() >= Duration::from_secs(60 * arguments.minutes) {
            println!("the time is over; the next run begins with {}", row.name);
            return Ok(());
        }
        println!("{number}/{} {}: {}", rows.len(), row.name, row.what);
        let started = Instant::now();
        let figures = figures(row, &results)?;
        for (what, count) in &figures {
            println!("    {what}: {}", with_commas(*count));
        }
        results.add(row.id, figures, &version);
        results.write(&arguments.results)?;
        println!("    passed after {} s", started.elapsed().as_secs());
    }
    Ok(())
}

/// The rows with these names or ids, or all rows if there is no name.
fn select(names: &[String]) -> Result<Vec<&'static Row>> {
    let matches = |row: &Row, name: &String| name == row.name || name == row.id;
    if let Some(unknown) = names.iter().find(|name| !ROWS.iter().any(|row| matches(row, name))) {
        let all: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        bail!("no row is named {unknown}; choose from {}", all.join(", "));
    }
    let selected = |row: &&Row| names.is_empty() || names.iter().any(|name| matches(row, name));
    Ok(ROWS.iter().filter(selected).collect())
}

/// Runs a row; what it counted, by name.
fn figures(row: &Row, results: &Results) -> Result<Vec<(String, u64)>> {
    let mut command = row.command(results)?;
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("run {}", command.get_program().display()))?;
    let output = child.stdout.take().context("the output")?;
    let (mut figures, mut lines) = (BTreeMap::new(), Vec::new());
    for line in BufReader::new(output).lines() {
        let line = line?;
        match figure(&line).or_else(|| tests_passed(&line)) {
            Some((what, count)) => *figures.entry(what).or_default() += count,
            None => lines.push(line),
        }
    }
    let ended = child.wait()?;
    ensure!(ended.success(), "{}\n{} failed: {ended}", lines.join("\n"), row.name);
    ensure!(
        ran_a_test(&figures),
        "{} ran no test: provide what its SKIP lines ask for, or check its filter in e2e/src/soak/rows.rs",
        row.name
    );
    Ok(figures.into_iter().collect())
}

/// Whether a seed ran, or a test that was not skipped.
fn ran_a_test(figures: &BTreeMap<String, u64>) -> bool {
    let count = |name: &str| figures.get(name).copied().unwrap_or(0);
    count(SEEDS) > 0 || count(TESTS) > count(skip::FIGURE)
}

/// What was counted, without the row that counted it. A test's first line may begin with the harness's words.
fn figure(line: &str) -> Option<(String, u64)> {
    let (_, figure) = line.split_once("figure: ")?;
    let (name, count) = figure.rsplit_once(": ")?;
    let (_, what) = name.split_once(' ')?;
    Some((what.to_owned(), count.trim().parse().ok()?))
}

/// The count in the test harness's closing line, as a figure.
fn tests_passed(line: &str) -> Option<(String, u64)> {
    let (count, _) = line.strip_prefix("test result: ok. ")?.split_once(" passed")?;
    Some((TESTS.to_owned(), count.parse().ok()?))
}

fn version() -> String {
    let told = Command::new("git").args(["describe", "--always"]).output();
    let told = told.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    told.ok()
        .filter(|version| !version.is_empty())
        .unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_parsed_from_test_output() {
        let found = figure("test a_test ... figure: D1 tails torn: at a byte: 65536");
        assert_eq!(found, Some(("tails torn: at a byte".to_owned(), 65_536)));
        assert_eq!(figure("test a_test ... ok"), None);
        let passed = tests_passed("test result: ok. 12 passed; 0 failed");
        assert_eq!(passed, Some(("tests passed".to_owned(), 12)));
    }

    #[test]
    fn a_row_whose_tests_were_all_skipped_ran_no_test() {
        let figures = |passed, skipped| [(TESTS.to_owned(), passed), (skip::FIGURE.to_owned(), skipped)].into();
        assert!(ran_a_test(&figures(2, 1)));
        assert!(!ran_a_test(&figures(2, 2)));
        assert!(!ran_a_test(&figures(0, 0)));
        assert!(ran_a_test(&[(SEEDS.to_owned(), 1)].into()));
    }

    #[test]
    fn a_misspelled_row_is_rejected_beside_a_valid_one() {
        let count = |names: [&str; 2]| select(&names.map(str::to_owned)).map(|rows| rows.len());
        assert_eq!(count(["kills", "R10"]).unwrap(), 2);
        let error = count(["kills", "upgrade"]).unwrap_err().to_string();
        assert!(error.starts_with("no row is named upgrade;"), "{error}");
    }
}
