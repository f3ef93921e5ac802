//! Reads and writes the results file, a Markdown table that accumulates across runs.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

const HEADING: &str = "\
# What `make soak` has tried

Added up over all runs in which nothing failed.

| row | what | total | runs | last version |
|---|---|---:|---:|---|
";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Line {
    total: u64,
    runs: u64,
    version: String,
}

/// By row and what was counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Results(BTreeMap<(String, String), Line>);

impl Results {
    /// Nothing if there is no such file yet.
    pub(super) fn read(path: &Path) -> Result<Self> {
        match fs::read_to_string(path) {
            Ok(text) => Self::parse(&text).with_context(|| format!("{} is no results file", path.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        }
    }

    fn parse(text: &str) -> Result<Self> {
        let mut results = Self::default();
        let table = text.strip_prefix(HEADING).context("another beginning")?;
        for line in table.lines() {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let [_, row, what, total, runs, version, _] = cells[..] else {
                bail!("not six columns: {line}");
            };
            let line = Line {
                total: total.replace(',', "").parse()?,
                runs: runs.parse()?,
                version: version.to_owned(),
            };
            results.0.insert((row.to_owned(), what.to_owned()), line);
        }
        Ok(results)
    }

    /// How often a row was run.
    pub(super) fn runs(&self, row: &str) -> u64 {
        let lines = self.0.iter().filter(|((name, _), _)| name == row);
        lines.map(|(_, line)| line.runs).max().unwrap_or(0)
    }

    /// What a row counted under a name, in all its runs.
    pub(super) fn total(&self, row: &str, what: &str) -> u64 {
        let line = self.0.get(&(row.to_owned(), what.to_owned()));
        line.map_or(0, |line| line.total)
    }

    /// Adds what a run of a row counted.
    pub(super) fn add(&mut self, row: &str, figures: Vec<(String, u64)>, version: &str) {
        for (what, count) in figures {
            let line = self.0.entry((row.to_owned(), what)).or_default();
            line.total += count;
            line.runs += 1;
            version.clone_into(&mut line.version);
        }
    }

    fn text(&self) -> String {
        let lines = self.0.iter().map(|((row, what), line)| {
            let total = with_commas(line.total);
            format!("| {row} | {what} | {total} | {} | {} |\n", line.runs, line.version)
        });
        lines.fold(HEADING.to_owned(), |text, line| text + &line)
    }

    /// Replaces the file.
    pub(super) fn write(&self, path: &Path) -> Result<()> {
        let aside = path.with_extension("new");
        let directory = path.parent().unwrap_or(Path::new(""));
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&aside, self.text()))
            .and_then(|()| fs::rename(&aside, path))
            .with_context(|| format!("write {}", path.display()))
    }
}

/// A number for people.
pub(super) fn with_commas(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.char_indices() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_accumulate_and_round_trip() {
        let mut results = Results::default();
        results.add("D1", vec![("torn tails".to_owned(), 65_536)], "abc");
        results.add("D1", vec![("torn tails".to_owned(), 1_000_000)], "def");
        let read = Results::parse(&results.text()).unwrap();
        assert_eq!(read, results);
        assert_eq!((read.total("D1", "torn tails"), read.runs("D1")), (1_065_536, 2));
        assert!(results.text().contains("| 1,065,536 | 2 | def |"));
        assert_eq!((read.total("D2", "torn tails"), read.runs("D2")), (0, 0));
        assert!(Results::parse("# Another file").is_err());
    }
}
