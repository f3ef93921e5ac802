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

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use results::{Results, with_commas};
use rows::{ROWS, Row};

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
    let named =
        |row: &&Row| arguments.rows.is_empty() || arguments.rows.iter().any(|name| name == row.name || name == row.id);
    let mut rows: Vec<&Row> = ROWS.iter().filter(named).collect();
    let all: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
    ensure!(!rows.is_empty(), "no such row; there are {}", all.join(", "));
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
        figures.values().any(|count| *count > 0),
        "{} ran no test: check its filter in e2e/src/soak/rows.rs",
        row.name
    );
    Ok(figures.into_iter().collect())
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
    Some(("tests passed".to_owned(), count.parse().ok()?))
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
}
