//! Loads settings from a file, the environment and flags.
//!
//! The file's keys are checked against the defaults, so a mistyped key is an error instead of a silently kept default.
//! All errors are reported at once. An environment variable is named after its key: `ports.name_server` is
//! `FLOTILLA_PORTS_NAME_SERVER`. Other variables are ignored, because orchestrators set some of their own; one
//! that resembles a key gets a warning.

use std::path::Path;

use figment::providers::{Env, Format, Serialized, Toml};
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use flotilla_api::text::decode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::errors::{ConfigErrors, dotted_key};

/// Prefix of the environment variables that hold settings.
const ENVIRONMENT_PREFIX: &str = "FLOTILLA_";

/// Returns true if the file has a key that only controllers use.
pub fn is_controller_config(text: &str) -> bool {
    let Ok(table) = text.parse::<toml::Table>() else {
        return false;
    };
    let ports = table.get("ports").and_then(toml::Value::as_table);
    ["cluster", "peers"].iter().any(|key| table.contains_key(*key))
        || ports.is_some_and(|ports| ports.contains_key("controller"))
}

/// Settings of a process.
pub trait Loadable: Default + Serialize + DeserializeOwned {
    /// Rewrites values that have an unambiguous meaning to the form that the process uses. Runs before validation.
    fn normalize(&mut self) {}

    /// Validates the values and returns all errors.
    fn validate(&self) -> Result<(), ConfigErrors>;

    /// Describes a required setting that is missing. A process cannot start without it, but its settings can be
    /// printed.
    fn missing(&self) -> Option<&'static str> {
        None
    }

    /// Returns the other kind of process, in the plural, if it has this dotted key or table.
    fn other_owner(_key: &str) -> Option<&'static str> {
        None
    }
}

/// Settings given on the command line. They take precedence over the file and the environment.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// `key=value`, where the key is dotted (`ports.http`) and the value is written as in an environment variable.
    pub set: Vec<(String, String)>,
}

/// Reads the file (if given), the environment and the overrides. Fails unless all of them are valid.
pub fn load<S: Loadable>(file: Option<&Path>, overrides: &Overrides) -> Result<S, ConfigErrors> {
    read(file, overrides, S::missing)
}

/// Like [`load`], but allows required settings to be missing. Used to print settings.
pub fn load_unfinished<S: Loadable>(file: Option<&Path>, overrides: &Overrides) -> Result<S, ConfigErrors> {
    read(file, overrides, |_| None)
}

fn read<S: Loadable>(
    file: Option<&Path>,
    overrides: &Overrides,
    missing: impl Fn(&S) -> Option<&'static str>,
) -> Result<S, ConfigErrors> {
    let defaults = default_tree::<S>();
    let keys = keys(&defaults);
    let mut figment = Figment::from(Serialized::defaults(S::default()));
    let mut faults = ConfigErrors::for_file(file);
    if let Some(path) = file {
        match read_text(path) {
            Ok(text) => {
                faults.check_shape(&text, &defaults, describe_unknown::<S>);
                figment = figment.merge(Toml::string(&text));
            }
            Err(error) => faults.push(format!("failed to read the file: {error}")),
        }
    }
    for (name, text) in Env::prefixed(ENVIRONMENT_PREFIX).iter() {
        let variable = format!("{ENVIRONMENT_PREFIX}{}", name.as_str().to_ascii_uppercase());
        if let Some((key, default)) = keys.iter().find(|(key, _)| variable_of(key) == variable) {
            figment = figment.merge(TextSetting::new(variable, key, &text, default));
        } else if let Some((key, _)) = keys.iter().find(|(key, _)| is_mistyped(&variable, key)) {
            warn!(
                "ignoring the unknown variable {variable}; did you mean {}?",
                variable_of(key)
            );
        }
    }
    for (key, text) in &overrides.set {
        match keys.iter().find(|(known, _)| known == key) {
            Some((_, default)) => figment = figment.merge(TextSetting::new(format!("--set {key}"), key, text, default)),
            None => faults.push(format!("--set {}", describe_unknown::<S>(key))),
        }
    }
    match figment.extract::<S>() {
        Ok(mut settings) => {
            settings.normalize();
            // Also if the shape is invalid, so that all errors are reported at once.
            faults.extend(settings.validate().err());
            if let Some(missing) = missing(&settings) {
                faults.push(missing);
            }
            if faults.is_empty() {
                return Ok(settings);
            }
        }
        Err(errors) if faults.is_empty() => {
            for error in errors {
                faults.push(describe(&error));
            }
        }
        // The errors in the shape are more precise.
        Err(_) => {}
    }
    Err(faults)
}

fn describe_unknown<S: Loadable>(key: &str) -> String {
    match S::other_owner(key) {
        Some(owner) => format!("{key}: unknown key; it belongs in the configuration of the {owner}"),
        None => format!("{key}: unknown key"),
    }
}

/// Returns whether `S` has this dotted key or table.
pub(super) fn has_key<S: Loadable>(key: &str) -> bool {
    let defaults = default_tree::<S>();
    key.split('.')
        .try_fold(&defaults, |table, name| table.get(name))
        .is_some()
}

/// Describes an error in one line, with the key as users write it. Figment's own text has several lines.
fn describe(error: &figment::Error) -> String {
    let sources = error.origins().iter();
    let sources: String = sources.map(|origin| format!(" in {}", origin.metadata.name)).collect();
    format!("{} for key {:?}{sources}", error.kind, error.path.join("."))
}

/// Reads a configuration file in any encoding that [`decode`] accepts.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    Ok(decode(&std::fs::read(path)?)?)
}

/// Returns the names of the environment variables that are set and belong to a key of `S`.
pub fn variables_set<S: Loadable>() -> Vec<String> {
    let keys = keys(&default_tree::<S>());
    let variables = keys.iter().map(|(key, _)| variable_of(key));
    variables.filter(|name| std::env::var_os(name).is_some()).collect()
}

/// Returns the name of the environment variable that sets a key.
fn variable_of(key: &str) -> String {
    format!("{ENVIRONMENT_PREFIX}{}", key.replace('.', "_").to_ascii_uppercase())
}

/// Returns whether an unknown variable is within a few typing errors of the variable of a key.
fn is_mistyped(variable: &str, key: &str) -> bool {
    strsim::osa_distance(variable, &variable_of(key)) <= 1 + key.len() / 10
}

/// A setting from an environment variable or a flag.
struct TextSetting {
    /// The variable or flag, for error messages.
    source: String,
    key: String,
    value: Value,
}

impl TextSetting {
    /// Reads the text as a value of the type of the key's default, so that `1` is a name for `zone` and a number for
    /// `ports.http`. Text that does not fit the type is reported when the settings are extracted.
    fn new(source: String, key: &str, text: &str, default: &toml::Value) -> Self {
        let parsed: Value = text.parse().unwrap_or_else(|never| match never {});
        let text = text.trim();
        let value = match (default, parsed) {
            // This removes the quotes of a quoted string.
            (toml::Value::String(_), parsed @ (Value::String(..) | Value::Char(..))) => parsed,
            (toml::Value::String(_), _) => Value::from(text),
            (toml::Value::Array(_), parsed @ Value::Array(..)) => parsed,
            (toml::Value::Array(_), _) => Value::from(vec![text.to_owned()]),
            (toml::Value::Boolean(_), parsed) => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "1" => Value::from(true),
                "false" | "no" | "off" | "0" => Value::from(false),
                _ => parsed,
            },
            (_, parsed) => parsed,
        };
        Self {
            source,
            key: key.to_owned(),
            value,
        }
    }
}

impl Provider for TextSetting {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.source.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Serialized::default(&self.key, &self.value).data()
    }
}

/// Serializes settings as a TOML configuration file.
pub fn to_toml(settings: &impl Serialize) -> String {
    toml::to_string_pretty(settings).expect("settings are tables of plain values")
}

/// Returns the default settings as a TOML tree, which defines the valid keys and their types.
fn default_tree<S: Loadable>() -> toml::Value {
    toml::Value::try_from(S::default()).expect("settings are tables of plain values")
}

/// Returns every key in dotted form, with its default.
fn keys(defaults: &toml::Value) -> Vec<(String, toml::Value)> {
    fn walk(prefix: &str, value: &toml::Value, keys: &mut Vec<(String, toml::Value)>) {
        match value {
            toml::Value::Table(table) => {
                for (key, value) in table {
                    walk(&dotted_key(prefix, key), value, keys);
                }
            }
            _ => keys.push((prefix.to_owned(), value.clone())),
        }
    }
    let mut found = Vec::new();
    walk("", defaults, &mut found);
    found
}

/// Loads settings from a file with this content.
#[cfg(test)]
pub(super) fn load_text<S: Loadable>(text: &str, overrides: &Overrides) -> Result<S, ConfigErrors> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    load(Some(file.path()), overrides)
}
