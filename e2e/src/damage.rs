//! Corrupts a node's Raft group data as a faulty disk would: one region of one file.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// Where the records of a log file begin: most of what is before them says nothing.
const LOG_HEADER_BYTES: usize = 4096;

/// The kind of file to corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// A file of the log.
    Log,
    Vote,
    /// The log's marker: where it begins.
    Marker,
    /// A table or another file of the state's store: queue indexes, offsets, timers, keys.
    State,
    /// The file of a controller's state.
    Metadata,
}

impl Stored {
    /// All kinds of files of a node.
    pub const ALL: [Self; 4] = [Self::Log, Self::Vote, Self::Marker, Self::State];
}

/// The kind of corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// One bit is another one.
    Bit,
    /// Up to 4 KiB are zeros.
    Zeros,
    /// Up to 4 KiB are something else.
    Garbage,
    /// The end is missing.
    Cut,
    /// It is gone.
    Gone,
}

impl Damage {
    /// All kinds of corruption.
    pub const ALL: [Self; 5] = [Self::Bit, Self::Zeros, Self::Garbage, Self::Cut, Self::Gone];

    /// Corrupts one of the non-empty files. Returns a description of the file and offset.
    pub fn strike(self, group: &Path, stored: Stored, random: &mut StdRng) -> Result<String> {
        let files = files(group, stored)?;
        let path = files
            .get(random.random_range(0..files.len().max(1)))
            .context("no such file")?;
        let name = path.strip_prefix(group)?.display();
        if self == Self::Gone {
            fs::remove_file(path)?;
            return Ok(format!("{name} is gone"));
        }
        let bytes = fs::read(path)?;
        // Log files are filled with zeros ahead.
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
        let first = if stored == Stored::Log {
            LOG_HEADER_BYTES.min(used - 1)
        } else {
            0
        };
        let place = random.random_range(first..used);
        let file = File::options().write(true).open(path)?;
        let length = random.random_range(1..=4096).min(used - place);
        match self {
            Self::Bit => file.write_all_at(&[bytes[place] ^ (1 << random.random_range(0..8))], place as u64)?,
            Self::Zeros => file.write_all_at(&vec![0; length], place as u64)?,
            Self::Garbage => {
                let garbage: Vec<u8> = (0..length).map(|_| random.random()).collect();
                file.write_all_at(&garbage, place as u64)?;
            }
            Self::Cut => file.set_len(place as u64)?,
            Self::Gone => {}
        }
        file.sync_all()?;
        Ok(format!("{name}, byte {place} of {used}"))
    }
}

/// Returns the log file and the position of the first occurrence of `text`.
pub fn find_in_log(group: &Path, text: &str) -> Result<(PathBuf, usize)> {
    for path in files(group, Stored::Log)? {
        let bytes = fs::read(&path)?;
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            return Ok((path, at));
        }
    }
    bail!("no log file of {} has {text:?}", group.display())
}

/// Flips a bit in the last byte of the first occurrence of `text` in the log.
pub fn flip_bit_in_log(group: &Path, text: &str) -> Result<()> {
    let (path, at) = find_in_log(group, text)?;
    let last = text.bytes().last().context("an empty text")?;
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&[last ^ 1], (at + text.len() - 1) as u64)?;
    Ok(file.sync_all()?)
}

fn files(group: &Path, stored: Stored) -> Result<Vec<PathBuf>> {
    let log = group.join("commitlog");
    let holds = |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    Ok(match stored {
        Stored::Metadata => list(&group.join("state"))?.into_iter().filter(holds).collect(),
        Stored::Vote => vec![log.join("vote")],
        Stored::Marker => vec![log.join("marker")],
        Stored::Log => {
            let mut files = Vec::new();
            for directory in list(&log)? {
                if directory.is_dir() {
                    files.extend(list(&directory)?.into_iter().filter(is_log));
                }
            }
            files
        }
        Stored::State => {
            let is_text = |path: &PathBuf| path.file_name().is_some_and(|name| name == "LOG" || name == "LOCK");
            let files = list(&group.join("state/live"))?;
            files.into_iter().filter(|path| !is_text(path) && holds(path)).collect()
        }
    })
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
