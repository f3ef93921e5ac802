//! Checks that the binary still has the commands, flags and arguments of an earlier release.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use flotilla_e2e::command::succeeds;
use serde_json::Value;

/// What users of `old` miss in the program of this build, one line each.
pub fn missing(old: &Value) -> Result<Vec<String>> {
    let mut missing = Vec::new();
    for (command, description) in old.as_object().context("commands")? {
        // The program itself is listed under its name.
        let words = if command == "flotilla" { "" } else { command };
        let help = succeeds(format!("{words} --help").trim_start(), "");
        let flags = description["flags"].as_array().context("flags")?.iter();
        let usage = description["usage"].as_str().context("usage")?;
        let lost = compare(usage, flags.filter_map(Value::as_str), &help);
        missing.extend(lost.into_iter().map(|what| format!("flotilla {command}: {what}")));
    }
    Ok(missing)
}

fn compare<'a>(usage: &str, flags: impl Iterator<Item = &'a str>, help: &str) -> Vec<String> {
    let known: BTreeSet<&str> = help.split([' ', ',', '\n', '=']).collect();
    let mut lost: Vec<String> = flags
        .filter(|flag| !known.contains(flag))
        .map(|flag| format!("no {flag}"))
        .collect();
    let now = help
        .lines()
        .find_map(|line| line.strip_prefix("Usage: "))
        .unwrap_or_default();
    // What must be given, and what may follow it: words in angle and in square brackets.
    let (before, now) = (Arguments::of(usage), Arguments::of(now));
    if !before.needed.starts_with(&now.needed) {
        lost.push(format!("needed {:?}, needs {:?}", before.needed, now.needed));
    }
    if before.count > now.count {
        lost.push(format!("took {} arguments, takes {}", before.count, now.count));
    }
    lost
}

/// What stands in a usage line behind the command.
struct Arguments<'a> {
    /// Flags by name; what is not a flag is known by its place.
    needed: Vec<&'a str>,
    count: usize,
}

impl<'a> Arguments<'a> {
    fn of(usage: &'a str) -> Self {
        let words = || usage.split(' ').filter(|word| !word.starts_with("[OPTIONS]"));
        Self {
            needed: words()
                .filter(|word| word.starts_with(['<', '-']))
                .map(|word| if word.starts_with('<') { "<>" } else { word })
                .collect(),
            count: words().filter(|word| word.starts_with(['<', '['])).count(),
        }
    }
}

#[test]
fn breaking_command_line_changes_are_reported() {
    let help = |usage: &str| format!("Does it\n\nUsage: {usage}\n\nOptions:\n  -o, --output <FORMAT>  how\n");
    let lost = |usage: &str| compare("flotilla a [OPTIONS] <X> [Y]", ["--output"].into_iter(), &help(usage));
    for fine in ["a [OPTIONS] <X> [Y]", "a [OPTIONS] [X] [Y]", "a [OPTIONS] <X> [Y] [Z]"] {
        assert_eq!(lost(fine), [""; 0], "{fine}");
    }
    for (worse, told) in [
        ("a [OPTIONS] <X> <Y>", "needed"),
        ("a [OPTIONS] --z <Z> <X> [Y]", "needed"),
        ("a [OPTIONS] <X>", "took 2"),
    ] {
        assert!(lost(worse).join("").contains(told), "{worse}");
    }
    let gone = compare("a", ["--outpu"].into_iter(), &help("a"));
    assert_eq!(gone, ["no --outpu"]);
}
