//! Reads and writes the controllers' state file: one header line with a checksum, followed by the state as JSON.
//!
//! | "flotilla controller state 1 crc32c " | crc32c of the JSON, 8 hexadecimal digits | "\n" | JSON |
//!
//! The number is the format version. From version 2 on, the checksum is seeded with the version instead of 0, so that a
//! corrupt number is not mistaken for a newer version.
//!
//! A new file is written next to the old one, fsynced and renamed. The file is never modified in place, so a crash
//! leaves either the old or the new file, and a hard link is as good as a copy. Any other content is corruption and
//! yields an `InvalidData` error, unless a newer release wrote it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use flotilla_raft_store::format::Format;
use flotilla_raft_store::log_id::LogId;
use serde::{Deserialize, Serialize};

use crate::state::State;

const FILE_NAME: &str = "state.json";
const TEMP_FILE_NAME: &str = "state.json.new";
/// The format of the state file.
pub const FORMAT: Format = Format::new("controller state", 1);
const HEADER_PREFIX: &str = "flotilla controller state 1 crc32c ";
const HEADER_BYTES: usize = HEADER_PREFIX.len() + 9;

/// The contents of the state file.
#[derive(Debug, Default, PartialEq)]
pub struct StateSnapshot {
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The Raft membership as of that entry, as opaque bytes.
    pub membership: Option<(LogId, Bytes)>,
    pub state: State,
}

/// The JSON representation. `S` is the state, owned when decoding and borrowed when encoding.
#[derive(Serialize, Deserialize)]
struct JsonSnapshot<S> {
    applied: Option<JsonLogId>,
    membership: Option<JsonMembership>,
    state: S,
}

#[derive(Serialize, Deserialize)]
struct JsonLogId {
    term: u64,
    index: u64,
}

#[derive(Serialize, Deserialize)]
struct JsonMembership {
    log_id: JsonLogId,
    bytes: Vec<u8>,
}

/// Durably and atomically replaces the state file in `directory`.
pub fn write(directory: &Path, contents: &StateSnapshot) -> io::Result<()> {
    write_atomically(directory, &encode(contents)?)
}

/// Reads the state file in `directory`; returns `None` if there is none.
pub fn read(directory: &Path) -> io::Result<Option<StateSnapshot>> {
    match fs::read(directory.join(FILE_NAME)) {
        Ok(bytes) => decode(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates the directory `into` with a hard link to the state file, or with a copy if linking fails.
pub fn link(directory: &Path, into: &Path) -> io::Result<()> {
    if into.exists() {
        fs::remove_dir_all(into)?;
    }
    fs::create_dir_all(into)?;
    let (from, to) = (directory.join(FILE_NAME), into.join(FILE_NAME));
    if fs::hard_link(&from, &to).is_err() {
        fs::copy(&from, &to)?;
        File::open(&to)?.sync_all()?;
    }
    sync_directory(into)
}

/// Creates the directory and removes any partially written file left by a crash.
pub fn prepare(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        sync_directory(parent)?;
    }
    match fs::remove_file(directory.join(TEMP_FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn write_atomically(directory: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = directory.join(TEMP_FILE_NAME);
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, directory.join(FILE_NAME))?;
    sync_directory(directory)
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn encode(contents: &StateSnapshot) -> io::Result<Vec<u8>> {
    let form = JsonSnapshot {
        applied: contents.applied.map(JsonLogId::from),
        membership: contents.membership.as_ref().map(|(log_id, bytes)| JsonMembership {
            log_id: (*log_id).into(),
            bytes: bytes.to_vec(),
        }),
        state: &contents.state,
    };
    let mut out = vec![0; HEADER_BYTES];
    serde_json::to_writer(&mut out, &form)?;
    let head = format!("{HEADER_PREFIX}{:08x}\n", crc32c::crc32c(&out[HEADER_BYTES..]));
    out[..HEADER_BYTES].copy_from_slice(head.as_bytes());
    Ok(out)
}

/// Returns the format version if a newer release wrote the file.
fn newer_version(bytes: &[u8]) -> Option<u32> {
    let end = bytes.iter().take(2 * HEADER_BYTES).position(|byte| *byte == b'\n')?;
    let (head, json) = (std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]);
    let (version, checksum) = head
        .strip_prefix("flotilla controller state ")?
        .split_once(" crc32c ")?;
    let version = version.parse().ok().filter(|version| *version > FORMAT.known)?;
    (checksum == format!("{:08x}", crc32c::crc32c_append(version, json))).then_some(version)
}

fn decode(bytes: &[u8]) -> io::Result<StateSnapshot> {
    if let Some(version) = newer_version(bytes) {
        FORMAT.check(version)?;
    }
    let (head, json) = bytes
        .split_at_checked(HEADER_BYTES)
        .ok_or_else(|| corruption_error("is truncated"))?;
    if !head.starts_with(HEADER_PREFIX.as_bytes()) {
        return Err(corruption_error("has an invalid header"));
    }
    if head[HEADER_PREFIX.len()..] != *format!("{:08x}\n", crc32c::crc32c(json)).as_bytes() {
        return Err(corruption_error("has a checksum mismatch"));
    }
    // The checksum matches, so the file is intact and a newer release must have written it.
    let form: JsonSnapshot<State> = serde_json::from_slice(json).map_err(|error| {
        let text = format!("the controller state file was written by a newer release: {error}");
        io::Error::new(io::ErrorKind::Unsupported, text)
    })?;
    Ok(StateSnapshot {
        applied: form.applied.map(LogId::from),
        membership: form
            .membership
            .map(|membership| (membership.log_id.into(), membership.bytes.into())),
        state: form.state,
    })
}

fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the controller state file {reason}"),
    )
}

impl From<LogId> for JsonLogId {
    fn from(LogId { term, index }: LogId) -> Self {
        Self { term, index }
    }
}

impl From<JsonLogId> for LogId {
    fn from(JsonLogId { term, index }: JsonLogId) -> Self {
        Self { term, index }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft_store::format::is_newer;

    use super::*;

    fn contents() -> StateSnapshot {
        StateSnapshot {
            applied: Some(LogId::new(2, 7)),
            membership: Some((LogId::new(1, 1), Bytes::from_static(b"\x00members\xff"))),
            state: State::default(),
        }
    }

    #[test]
    fn state_snapshot_round_trips() {
        for contents in [contents(), StateSnapshot::default()] {
            assert_eq!(decode(&encode(&contents).unwrap()).unwrap(), contents);
        }
    }

    #[test]
    fn truncation_and_bit_flips_are_detected() {
        let bytes = encode(&contents()).unwrap();
        for at in 0..bytes.len() {
            let cut = decode(&bytes[..at]).unwrap_err();
            assert_eq!(cut.kind(), io::ErrorKind::InvalidData, "cut at {at}");
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            let outcome = decode(&flipped).unwrap_err();
            assert_eq!(outcome.kind(), io::ErrorKind::InvalidData, "flipped at {at}");
        }
    }

    #[test]
    fn file_from_newer_release_is_reported_as_newer_not_corrupt() {
        let (json, unknown) = (br#"{"new": 1}"#, br#"{"applied": "later"}"#);
        let later = format!(
            "flotilla controller state 12 crc32c {:08x}\n",
            crc32c::crc32c_append(12, json)
        );
        let same = format!("{HEADER_PREFIX}{:08x}\n", crc32c::crc32c(unknown));
        for bytes in [[later.as_bytes(), json].concat(), [same.as_bytes(), unknown].concat()] {
            let refusal = decode(&bytes).unwrap_err();
            assert!(is_newer(&refusal), "{refusal}");
            let mut damaged = bytes.clone();
            damaged[26] ^= 2;
            assert_eq!(decode(&damaged).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn state_file_is_replaced_atomically() {
        let directory = tempfile::tempdir().unwrap();
        prepare(directory.path()).unwrap();
        assert_eq!(read(directory.path()).unwrap(), None);
        write(directory.path(), &StateSnapshot::default()).unwrap();
        // A crash while the next one is written.
        fs::write(directory.path().join(TEMP_FILE_NAME), "half").unwrap();
        prepare(directory.path()).unwrap();
        assert_eq!(read(directory.path()).unwrap(), Some(StateSnapshot::default()));
        assert!(!directory.path().join(TEMP_FILE_NAME).exists());
        write(directory.path(), &contents()).unwrap();
        assert_eq!(read(directory.path()).unwrap(), Some(contents()));
    }

    #[test]
    fn linked_state_file_is_unaffected_by_later_writes() {
        let directory = tempfile::tempdir().unwrap();
        let into = directory.path().join("out/state");
        write(directory.path(), &contents()).unwrap();
        link(directory.path(), &into).unwrap();
        write(directory.path(), &StateSnapshot::default()).unwrap();
        assert_eq!(read(&into).unwrap(), Some(contents()));
    }
}
