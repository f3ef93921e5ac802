//! Defines the versions of stored formats, and the error for data written by a newer release.
//!
//! *Newer data is not corruption*: bytes with a valid checksum and a higher version were written by a newer release.
//! They are left unchanged, and the component that owns them stays closed until that release runs again. The error is
//! an [`io::Error`] of kind `Unsupported` ([`is_newer`]), usually wrapping a [`NewerFormat`], so it is never mistaken
//! for corruption (`InvalidData`).
//!
//! Some formats have no version field. Their first version always starts with a byte below 0x80, such as a small
//! number, a length or a flag. A first byte of 0x80 or more encodes a later version; see [`Format::check_first_byte`].
//!
//! `docs/formats.md` lists all formats.

use std::io;

use crate::bytes_reader::MalformedBytes;
pub use crate::deprecated::format::*;

/// A versioned storage or wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// The name of the format.
    pub name: &'static str,
    /// The meaning of the number: a version, or a kind that has its own versions.
    counted: &'static str,
    /// The highest version or kind that this binary supports.
    pub known: u32,
}

/// A log file.
pub const LOG_FILE: Format = Format::new("log file", 1);
/// A log record.
pub const LOG_RECORD: Format = Format::new("log record", 1);
/// The kinds of log record.
pub const LOG_RECORD_KINDS: Format = Format::kinds("log record", 2);
/// The index of a sealed log file.
pub const LOG_INDEX: Format = Format::new("log index", 1);
pub const VOTE: Format = Format::new("vote", 1);
/// The marker that records where the log starts.
pub const MARKER: Format = Format::new("log marker", 1);
/// The payload of an entry with frames.
pub const ENTRY: Format = Format::new("entry payload", 2);
/// Members of a Raft group, in the log and in the state.
pub const MEMBERSHIP: Format = Format::new("Raft membership", 1);
/// The manifest of a snapshot.
pub const MANIFEST: Format = Format::new("snapshot manifest", 1);
/// The marker of a snapshot that is being installed.
pub const INSTALLATION: Format = Format::new("snapshot marker", 1);
/// The frames exchanged between replicas. Not stored.
pub const FRAME: Format = Format::new("Raft frame", 1);

/// All formats that this crate stores.
pub const ALL: [Format; 10] = [
    LOG_FILE,
    LOG_RECORD,
    LOG_RECORD_KINDS,
    LOG_INDEX,
    VOTE,
    MARKER,
    ENTRY,
    MEMBERSHIP,
    MANIFEST,
    INSTALLATION,
];

/// Marks a first byte that is a version.
pub const VERSION_MARK: u8 = 0x80;

impl Format {
    /// Creates a format whose versions this binary supports up to `known`.
    pub const fn new(name: &'static str, known: u32) -> Self {
        let counted = "version";
        Self { name, counted, known }
    }

    /// Creates a format with several kinds, numbered up to `known`.
    pub const fn kinds(name: &'static str, known: u32) -> Self {
        let counted = "kind";
        Self { name, counted, known }
    }

    /// Returns the format's name in `docs/formats.md`.
    pub fn title(&self) -> String {
        match self.counted {
            "version" => self.name.to_owned(),
            counted => format!("{counted}s of {}", self.name),
        }
    }

    /// Rejects a version that is newer than this binary supports.
    pub const fn check(&self, found: u32) -> Result<(), NewerFormat> {
        match found <= self.known {
            true => Ok(()),
            false => Err(self.newer(found)),
        }
    }

    /// Returns the error for the unsupported version `found`.
    pub const fn newer(&self, found: u32) -> NewerFormat {
        NewerFormat { format: *self, found }
    }

    /// Like [`Format::check`], for records whose first version starts with a byte below [`VERSION_MARK`].
    pub const fn check_first_byte(&self, byte: u8) -> Result<(), NewerFormat> {
        match byte < VERSION_MARK {
            true => Ok(()),
            false => self.check((byte - VERSION_MARK) as u32),
        }
    }
}

/// The data was written by a newer release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} of {} {found} was written by a newer release; this binary supports up to {}", .format.name, .format.counted, .format.known)]
pub struct NewerFormat {
    /// The format, with the highest version that this binary supports.
    pub format: Format,
    /// The version or kind found.
    pub found: u32,
}

/// Returns whether an error reports data from a newer release, as opposed to an unsupported system call.
pub fn is_newer(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported && error.get_ref().is_some()
}

impl From<NewerFormat> for io::Error {
    fn from(newer: NewerFormat) -> Self {
        Self::new(io::ErrorKind::Unsupported, newer)
    }
}

/// Why stored bytes cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The bytes are corrupt.
    Damaged,
    /// The bytes are intact but were written by a newer release.
    Newer(NewerFormat),
}

impl Unreadable {
    /// Converts this error to an [`io::Error`], using `damage` as the message for corruption.
    pub fn into_io(self, damage: impl Into<String>) -> io::Error {
        match self {
            Self::Damaged => io::Error::new(io::ErrorKind::InvalidData, damage.into()),
            Self::Newer(newer) => newer.into(),
        }
    }
}

impl From<MalformedBytes> for Unreadable {
    fn from(_: MalformedBytes) -> Self {
        Self::Damaged
    }
}

impl From<NewerFormat> for Unreadable {
    fn from(newer: NewerFormat) -> Self {
        Self::Newer(newer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT: Format = Format::new("record", 2);

    #[test]
    fn newer_version_is_distinguishable_from_damage_in_io_error() {
        assert_eq!(FORMAT.check(2), Ok(()));
        let error = io::Error::from(FORMAT.check(3).unwrap_err());
        assert!(is_newer(&error));
        assert!(!is_newer(&io::ErrorKind::Unsupported.into()) && !is_newer(&Unreadable::Damaged.into_io("damaged")));
        let text = "record of version 3 was written by a newer release; this binary supports up to 2";
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn first_byte_without_version_marker_means_version_one() {
        for (byte, found) in [
            (0, None),
            (0x7f, None),
            (0x82, None),
            (0x83, Some(3)),
            (0xff, Some(0x7f)),
        ] {
            let outcome = FORMAT.check_first_byte(byte);
            assert_eq!(outcome.err().map(|newer| newer.found), found, "{byte:02x}");
        }
    }
}
