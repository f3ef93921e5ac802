//! Determines the disk contents after a restart. A kill preserves all writes; a power loss preserves the fsynced data
//! and a random subset of the other sectors.
//!
//! RocksDB writes the derived state on its own threads, so all of its writes are preserved.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os::files::{self, Names};

const SECTOR_BYTES: usize = 512;
/// The directory of the derived state.
const STATE: &str = "state";

/// Copies a directory as it would be after the process exited or, with `power_loss`, after the machine lost power.
pub fn copy_left(from: &Path, to: &Path, power_loss: Option<&Random>) -> io::Result<()> {
    copy_directory(from, to, power_loss, &mut Copies::default())
}

/// Where each file was copied to. The hard links of snapshots must stay links, or a restart would fill the disk.
#[derive(Default)]
struct Copies(BTreeMap<u64, PathBuf>);

impl Copies {
    /// Links `target` to an earlier copy of the file, and returns whether there is one. Otherwise the caller writes `target`.
    fn link(&mut self, number: u64, target: &Path) -> bool {
        let is_linked = self
            .0
            .get(&number)
            .is_some_and(|copy| fs::hard_link(copy, target).is_ok());
        if !is_linked {
            self.0.insert(number, target.to_owned());
        }
        is_linked
    }
}

fn number_of(path: &Path) -> io::Result<u64> {
    Ok(files::number_of(&fs::metadata(path)?))
}

fn copy_directory(from: &Path, to: &Path, power_loss: Option<&Random>, copies: &mut Copies) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let written = files::names(from)?;
    let synced = files::synced_names(number_of(from)?);
    // Names come and go in order: as far as they were synced, or all of them.
    let names = match (&synced, power_loss) {
        (Some(synced), Some(random)) if *synced != written && random.one_in(2) => synced,
        _ => &written,
    };
    let here: BTreeMap<u64, _> = written.iter().map(|(name, number)| (*number, name)).collect();
    let mut numbers: BTreeMap<u64, u64> = BTreeMap::new();
    for (name, number) in names {
        let source = here.get(number).map(|name| from.join(name));
        let target = to.join(name);
        match source {
            Some(source) if source.is_dir() && name == STATE => copy_state(&source, &target, copies)?,
            Some(source) if source.is_dir() => copy_directory(&source, &target, power_loss, copies)?,
            _ if copies.link(*number, &target) => {}
            source => {
                let durable = files::synced_content(*number);
                let content = match source {
                    Some(source) => fs::read(source)?,
                    // Removed, but the directory has not been fsynced since.
                    None => match &durable {
                        Some(content) => content.to_vec(),
                        None => continue,
                    },
                };
                let (content, durable) = match power_loss {
                    Some(random) => {
                        let left = left_of(content, durable.as_ref().map_or(&[][..], |content| content), random);
                        let durable = Arc::new(left.clone());
                        (left, Some(durable))
                    }
                    None => (content, durable),
                };
                fs::write(&target, content)?;
                files::set_synced_content(number_of(&target)?, durable);
            }
        }
        numbers.insert(*number, number_of(&target)?);
    }
    let durable = match power_loss {
        Some(_) => Some(files::names(to)?),
        None => synced.map(|names| renumbered(names, &numbers)),
    };
    files::set_synced_names(number_of(to)?, durable);
    Ok(())
}

fn renumbered(names: Names, numbers: &BTreeMap<u64, u64>) -> Names {
    let new = |number: u64| numbers.get(&number).copied().unwrap_or(number);
    names.into_iter().map(|(name, number)| (name, new(number))).collect()
}

/// Any sectors of what was written since the last sync, or none.
fn left_of(written: Vec<u8>, synced: &[u8], random: &Random) -> Vec<u8> {
    if written == synced {
        return written;
    }
    if random.one_in(2) {
        return synced.to_vec();
    }
    let length = match random.one_in(2) {
        true => written.len(),
        false => synced.len(),
    };
    let mut left = written;
    left.resize(length, 0);
    for (at, sector) in left.chunks_mut(SECTOR_BYTES).enumerate() {
        if random.one_in(2) {
            let old = synced.get(at * SECTOR_BYTES..).unwrap_or_default();
            let old = &old[..old.len().min(sector.len())];
            sector[..old.len()].copy_from_slice(old);
            sector[old.len()..].fill(0);
        }
    }
    left
}

/// Copies the derived state as it is at one instant.
///
/// RocksDB flushes and compacts on real threads, which a simulated kill does not stop. A copy that overlaps with their work can
/// lack a table that its manifest names, so it is repeated.
fn copy_state(from: &Path, to: &Path, copies: &mut Copies) -> io::Result<()> {
    loop {
        let before = file_sizes(from)?;
        let copied = copy_all(from, to, copies);
        if file_sizes(from)? == before {
            return copied;
        }
        fs::remove_dir_all(to)?;
    }
}

/// Every file below a directory, with its size unless it was just deleted. RocksDB only creates, appends and deletes.
fn file_sizes(directory: &Path) -> io::Result<BTreeMap<PathBuf, Option<u64>>> {
    let mut sizes = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sizes.extend(file_sizes(&entry.path())?),
            metadata => sizes.extend([(entry.path(), metadata.ok().map(|metadata| metadata.len()))]),
        }
    }
    Ok(sizes)
}

/// Copies a directory whose files are either immutable (tables of the state) or small.
fn copy_all(from: &Path, to: &Path, copies: &mut Copies) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &target, copies)?;
            continue;
        }
        let is_table = entry.path().extension().is_some_and(|extension| extension == "sst");
        // A link to the original is cheapest, but cannot cross file systems.
        let is_linked = is_table
            && (fs::hard_link(entry.path(), &target).is_ok() || copies.link(number_of(&entry.path())?, &target));
        if !is_linked {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
