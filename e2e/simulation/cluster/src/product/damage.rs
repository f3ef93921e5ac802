//! Flips bits in the files of one node, and checks that it sends no corrupt log to another.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_virtual_os as os;

use super::coverage::Event;
use super::world::{Site, World};
use crate::cluster::Cluster;
use crate::rare_events;

/// A replica closes when a corrupt snapshot arrives, and reports that when it reopens after this time.
const REPORTED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Damage {
    /// The node with flipped bits.
    pub node: Option<u16>,
    /// Its log files with flipped bits, relative to its data directory, and when it was last seen to have each.
    logs: BTreeMap<PathBuf, Duration>,
    has_tables: bool,
}

impl Damage {
    /// Flips bits in files that are no longer written. All replicas must have their contents, and a seed damages only one node: a
    /// good copy of each record then remains even if another disk is lost. A corrupt table can cost the whole replica.
    pub fn flip_bits(&mut self, cluster: &mut Cluster, world: &World, has_tables: bool) -> Result<bool> {
        let random = world.random.clone();
        let node = *self.node.get_or_insert(world.node(Site::Main));
        let data = cluster.machines.process(node).volume.data();
        let mut has_flipped = false;
        for group in list(&data.join("groups"))? {
            let kinds = [
                (Event::FlippedLogBit, "log"),
                (Event::FlippedLogBit, "log"),
                (Event::FlippedIndexBit, "index"),
                (Event::FlippedTableBit, "sst"),
            ];
            let (event, extension) = random.pick(&kinds[..3 + usize::from(has_tables)]);
            let mut files = Vec::new();
            for directory in list(&group.join("commitlog"))?
                .into_iter()
                .chain([group.join("state/live")])
            {
                let mut found = list(&directory)?;
                found.retain(|path| path.extension().is_some_and(|found| found == extension));
                // The newest log file is still written.
                found.pop_if(|_| extension == "log");
                files.extend(found);
            }
            // Mostly a new one, which retention does not delete first.
            let skipped = if random.one_in(2) {
                0
            } else {
                random.below(files.len().max(1) as u64)
            };
            let Some(path) = files.iter().rev().nth(skipped as usize) else {
                continue;
            };
            let bytes = fs::read(path)?;
            let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
                continue;
            };
            let at = random.below(last as u64 + 1);
            let file = File::options().write(true).open(path)?;
            file.write_all_at(&[bytes[at as usize] ^ (1 << random.below(8))], at)?;
            file.sync_all()?;
            let line = format!("a bit flips in byte {at} of {}", path.display());
            cluster.trace.add("incident", line);
            world.note(event, true);
            self.has_tables |= event == Event::FlippedTableBit;
            if event == Event::FlippedLogBit {
                self.logs.insert(path.strip_prefix(&data)?.to_owned(), os::now());
            }
            has_flipped = true;
        }
        Ok(has_flipped)
    }

    /// Records which of the corrupt log files the node still has.
    pub fn observe(&mut self, cluster: &mut Cluster) {
        let Some(node) = self.node else { return };
        let data = cluster.machines.process(node).volume.data();
        for (_, seen) in self.logs.iter_mut().filter(|(path, _)| data.join(path).exists()) {
            *seen = os::now();
        }
    }

    /// Fails if a snapshot had a corrupt file that the sender's log still had. A leader verifies those as it sends them. A file that
    /// retention removes during the transfer is verified only by the receiver, and is not offered again.
    pub fn check_snapshots(&self) -> Result<()> {
        for (reported, error) in rare_events::corrupt_snapshots() {
            let is_named = |path: &Path| {
                path.file_name()
                    .is_some_and(|name| error.contains(&*name.to_string_lossy()))
            };
            let was_removed = self
                .logs
                .iter()
                .any(|(path, seen)| is_named(path) && *seen + REPORTED_AFTER < reported);
            ensure!(
                self.has_tables || was_removed,
                "a snapshot arrived with a corrupt log: {error}"
            );
        }
        Ok(())
    }
}

/// Returns the sorted entries of a directory, and none of anything else.
fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}
