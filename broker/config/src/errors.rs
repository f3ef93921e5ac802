//! Collects the errors of a configuration, and finds those in the keys and types of its file.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use toml::Value;

/// All validation errors of a configuration, one per line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConfigErrors {
    file: Option<PathBuf>,
    lines: Vec<String>,
}

impl std::error::Error for ConfigErrors {}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} error(s) in the configuration", self.lines.len())?;
        if let Some(file) = &self.file {
            write!(f, " {}", file.display())?;
        }
        for line in &self.lines {
            write!(f, "\n  {line}")?;
        }
        Ok(())
    }
}

impl ConfigErrors {
    /// Creates an empty list for settings that were read from `file`, among other sources.
    pub(super) fn for_file(file: Option<&Path>) -> Self {
        Self {
            file: file.map(Path::to_owned),
            lines: Vec::new(),
        }
    }

    /// Adds an error.
    pub fn push(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Returns whether there are no errors.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn extend(&mut self, other: Option<Self>) {
        self.lines.extend(other.into_iter().flat_map(|errors| errors.lines));
    }

    pub(super) fn into_result(self) -> Result<(), Self> {
        if self.is_empty() { Ok(()) } else { Err(self) }
    }

    /// Adds the fault of a setting, if it has one.
    pub(super) fn check(&mut self, key: &str, fault: Option<impl fmt::Display>) {
        self.lines.extend(fault.map(|fault| format!("{key}: {fault}")));
    }

    pub(super) fn check_between<T: Ord + fmt::Display>(&mut self, key: &str, value: T, range: RangeInclusive<T>) {
        if !range.contains(&value) {
            self.push(format!("{key}: must be between {} and {}", range.start(), range.end()));
        }
    }

    pub(super) fn check_at_least<T: Ord + fmt::Display>(&mut self, key: &str, value: T, min: T) {
        if value < min {
            self.push(format!("{key}: must be at least {min}"));
        }
    }

    pub(super) fn check_at_most<T: Ord + fmt::Display>(&mut self, key: &str, value: T, max: T) {
        if value > max {
            self.push(format!("{key}: must be at most {max}"));
        }
    }

    /// Compares a file with the tree of defaults to find unknown keys and values of the wrong type.
    /// `unknown` describes a dotted key that is not in the tree.
    pub(super) fn check_shape(&mut self, text: &str, defaults: &Value, unknown: fn(&str) -> String) {
        match text.parse::<toml::Table>() {
            Ok(table) => self.check_table("", &table, defaults, unknown),
            Err(error) => self.push(error.to_string().trim().replace('\n', " ")),
        }
    }

    fn check_table(&mut self, prefix: &str, table: &toml::Table, defaults: &Value, unknown: fn(&str) -> String) {
        for (key, value) in table {
            let name = dotted_key(prefix, key);
            match (defaults.get(key), value) {
                (None, _) => self.push(unknown(&name)),
                (Some(default @ Value::Table(_)), Value::Table(table)) => {
                    self.check_table(&name, table, default, unknown)
                }
                (Some(Value::Array(_)), Value::Array(items)) => {
                    if !items.iter().all(Value::is_str) {
                        self.push(format!("{name}: expected a list of strings"));
                    }
                }
                (Some(default), value) if !default.same_type(value) => {
                    self.push(format!(
                        "{name}: expected {}, found {}",
                        default.type_str(),
                        value.type_str()
                    ));
                }
                (Some(Value::Integer(_)), Value::Integer(number)) => self.check_number(&name, *number),
                (Some(_), value) => {
                    if name == "log.flush" && !matches!(value.as_str(), Some("sync" | "async")) {
                        self.push(format!("{name}: expected \"sync\" or \"async\", found {value}"));
                    }
                }
            }
        }
    }

    fn check_number(&mut self, name: &str, number: i64) {
        let max = match name {
            "policy.default_queues" => i64::from(u32::MAX),
            _ if name.starts_with("ports.") => i64::from(u16::MAX),
            _ => i64::MAX,
        };
        if !(0..=max).contains(&number) {
            self.push(format!("{name}: {number} is not between 0 and {max}"));
        }
    }
}

/// Returns the dotted form of a key in the table `prefix`, which is empty at the top level.
pub(super) fn dotted_key(prefix: &str, key: &str) -> String {
    match prefix {
        "" => key.to_owned(),
        _ => format!("{prefix}.{key}"),
    }
}
