//! Defines the items that a file declares and that a cluster has.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde_json::{Map, Value};

/// The settable fields of an item, named and normalized as the HTTP API reports them.
pub type Fields = Map<String, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Topic,
    ConsumerGroup,
    User,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::Topic, Self::ConsumerGroup, Self::User];

    /// Returns the key of its list in a file.
    pub fn list(self) -> &'static str {
        match self {
            Self::Topic => "topics",
            Self::ConsumerGroup => "consumer_groups",
            Self::User => "users",
        }
    }

    /// Returns the path of its list in the HTTP API.
    pub fn path(self) -> &'static str {
        match self {
            Self::Topic => "/v1/topics",
            Self::ConsumerGroup => "/v1/consumer-groups",
            Self::User => "/v1/users",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Topic => "topic",
            Self::ConsumerGroup => "consumer group",
            Self::User => "user",
        })
    }
}

/// An item of a file. Not `Debug`, because it holds a password.
#[derive(Default)]
pub struct Item {
    pub line: u64,
    pub fields: Fields,
    /// The line of each field, including those that are invalid.
    pub lines: BTreeMap<String, u64>,
    pub password: Option<String>,
}

impl Item {
    pub fn line_of(&self, field: &str) -> u64 {
        self.lines.get(field).copied().unwrap_or(self.line)
    }
}

/// The lists that a file has, with their items by name.
pub type Declared = BTreeMap<Kind, BTreeMap<String, Item>>;

/// A reason not to apply a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileError {
    /// 0 if the error concerns no line.
    pub line: u64,
    pub text: String,
}

impl FileError {
    pub fn at(line: u64, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { line, text }
    }
}
