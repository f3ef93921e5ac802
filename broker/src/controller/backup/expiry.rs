//! Deletes expired restore points, and the objects that no restore point needs.
//!
//! An object is deleted once sweeps that are `delete_delay` apart have found it unused, so a restore that is reading an
//! expired point can finish. Each manifest and file list is read once per term of the leading controller. Sweeps and
//! uploads alternate in one task, so an object that a sweep does not know is not about to be named.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::ensure;
use flotilla_base::backup::{
    BackupError, BackupReader, ENTRIES, METADATA, Manifest, POINTS, ROOT, STATE, manifest_name, point_id,
};
use flotilla_base::storage::{Bucket, Ownership};
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tracing::{debug, warn};

const DELETES_IN_FLIGHT: usize = 32;

#[derive(Debug)]
pub struct Expiry {
    /// The cluster's directory.
    pub bucket: Bucket,
    pub reader: BackupReader,
    pub ownership: Ownership,
    pub retention: Duration,
    pub delete_delay: Duration,
    pub usage: Usage,
}

/// What is known about the use of objects.
#[derive(Debug, Default)]
pub struct Usage {
    /// The ids of the manifests that were read.
    points: HashSet<String>,
    /// For each run, checkpoint and metadata object, the id of the newest restore point that names it.
    last_use: HashMap<String, String>,
    /// The objects that each checkpoint's files consist of.
    parts: HashMap<String, Vec<String>>,
    unused_since: HashMap<String, Instant>,
}

impl Usage {
    fn add_point(&mut self, manifest: Manifest) {
        let mut names = vec![manifest.metadata.name];
        for group in manifest.groups.into_values() {
            names.push(group.checkpoint.name);
            names.extend(group.runs.into_iter().map(|run| run.name));
        }
        for name in names {
            let last = self.last_use.entry(name).or_default();
            if *last < manifest.id {
                last.clone_from(&manifest.id);
            }
        }
        self.points.insert(manifest.id);
    }

    /// Forgets the restore points before `oldest`. Returns the names in the others and in `in_use`.
    fn retain(&mut self, oldest: &str, in_use: Vec<String>) -> HashSet<String> {
        self.points.retain(|id| id.as_str() >= oldest);
        self.last_use.retain(|_, id| id.as_str() >= oldest);
        let names: HashSet<String> = self.last_use.keys().cloned().chain(in_use).collect();
        self.parts.retain(|checkpoint, _| names.contains(checkpoint));
        names
    }

    /// Returns the objects of `listed` that have been unused for `delay`. `names` are the runs, checkpoints and
    /// metadata in use.
    fn due(&mut self, listed: &HashSet<String>, names: &HashSet<String>, now: Instant, delay: Duration) -> Vec<String> {
        let parts: HashSet<&String> = self.parts.values().flatten().collect();
        let is_used = |object: &String| {
            let name = object.split('.').next().unwrap_or_default();
            names.contains(name) || parts.contains(object)
        };
        let mut unused_since = HashMap::new();
        let mut due = Vec::new();
        for object in listed.iter().filter(|object| !is_used(object)) {
            let since = self.unused_since.get(object).copied().unwrap_or(now);
            if now.duration_since(since) >= delay {
                due.push(object.clone());
            }
            unused_since.insert(object.clone(), since);
        }
        self.unused_since = unused_since;
        due.sort_unstable();
        due
    }
}

/// Returns the number of expired restore points among `ids`, which are sorted. The newest one never expires.
fn expired_count(ids: &[String], now_ms: i64, retention: Duration) -> usize {
    let limit = now_ms.saturating_sub(retention.as_millis() as i64);
    let expired = ids.partition_point(|id| point_id::to_time(id) < Some(limit));
    expired.min(ids.len().saturating_sub(1))
}

/// Drops an error that makes one object useless for a restore. After any other, it is unknown what is in use.
fn unless_lost<T>(read: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match read {
        Err(error @ (BackupError::Missing { .. } | BackupError::Damaged { .. })) => {
            warn!(%error, "a restore point cannot be restored");
            Ok(None)
        }
        read => read.map(Some),
    }
}

impl Expiry {
    /// Deletes what is due. `in_use` is kept although no restore point names it yet. Returns the objects that were in
    /// the bucket, except the file lists of incomplete checkpoints.
    pub async fn sweep(&mut self, in_use: Vec<String>, now_ms: i64) -> anyhow::Result<HashSet<String>> {
        let (mut ids, mut listed) = self.list().await?;
        let retained = ids.split_off(expired_count(&ids, now_ms, self.retention));
        let expired: Vec<String> = ids.iter().map(|id| manifest_name(id)).collect();
        self.delete(expired).await?;

        let oldest = retained.first().cloned().unwrap_or_default();
        let mut unread = retained;
        unread.retain(|id| !self.usage.points.contains(id));
        let mut manifests = self.reader.manifests(unread);
        while let Some(manifest) = manifests.next().await {
            if let Some(manifest) = unless_lost(manifest)? {
                self.usage.add_point(manifest);
            }
        }
        let names = self.usage.retain(&oldest, in_use);
        let mut incomplete = Vec::new();
        for name in &names {
            if !name.starts_with(STATE) {
                continue;
            }
            if !self.usage.parts.contains_key(name)
                && let Some(files) = unless_lost(self.reader.file_list(name).await)?
            {
                let parts = files.into_iter().flat_map(|file| file.parts).map(|part| part.object);
                self.usage.parts.insert(name.clone(), parts.collect());
            }
            let parts = self.usage.parts.get(name);
            if parts.is_none_or(|parts| parts.iter().any(|part| !listed.contains(part))) {
                incomplete.push(name.clone());
            }
        }

        let due = self.usage.due(&listed, &names, Instant::now(), self.delete_delay);
        debug!(
            points = ids.len(),
            objects = due.len(),
            "deleting expired parts of the backup"
        );
        self.delete(due).await?;
        for name in incomplete {
            listed.remove(&name);
        }
        Ok(listed)
    }

    /// Returns the sorted ids of the restore points, and the names of the other objects. Ignores foreign objects.
    async fn list(&self) -> anyhow::Result<(Vec<String>, HashSet<String>)> {
        let (mut ids, mut objects) = (Vec::new(), HashSet::new());
        let mut listing = self.bucket.list(ROOT);
        while let Some(object) = listing.next().await {
            let name = object?.name;
            let (directory, id) = name.rsplit_once('/').unwrap_or_default();
            if directory == POINTS && point_id::to_time(id).is_some() {
                ids.push(id.to_owned());
            } else if [METADATA, ENTRIES, STATE].contains(&directory) {
                objects.insert(name.clone());
            }
        }
        ids.sort_unstable();
        Ok((ids, objects))
    }

    async fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        let (bucket, ownership) = (self.bucket.clone(), self.ownership.clone());
        let deletes = stream::iter(names).map(move |name: String| delete(bucket.clone(), ownership.clone(), name));
        let mut deletes = deletes.buffer_unordered(DELETES_IN_FLIGHT).boxed();
        while let Some(deleted) = deletes.next().await {
            deleted?;
        }
        Ok(())
    }
}

async fn delete(bucket: Bucket, ownership: Ownership, name: String) -> anyhow::Result<()> {
    ensure!(
        ownership.is_owner(),
        "the cluster may not own its directory in the bucket"
    );
    Ok(bucket.delete(&name).await?)
}

#[cfg(test)]
mod tests;
