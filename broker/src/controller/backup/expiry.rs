//! Deletes expired restore points, and the objects that no restore point needs.
//!
//! An object is deleted once sweeps that are `delete_delay` apart have found it unused, so a restore that is reading an
//! expired point can finish. Each manifest and file list is read once per term of the leading controller. Sweeps and
//! uploads alternate in one task, so an object that a sweep does not know is not about to be named.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::ensure;
use flotilla_bucket::backup::{
    BackupError, BackupReader, ENTRIES, METADATA, Manifest, POINTS, ROOT, STATE, manifest_name, point_id,
};
use flotilla_bucket::storage::{Bucket, Ownership, StorageError, StorageErrorKind};
use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tracing::{debug, warn};

const REQUESTS_IN_FLIGHT: usize = 32;
/// Objects of the next restore point that one sweep tries to read.
const PROBES_MAX: usize = 256;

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
    /// When each object of the next restore point was last found readable, or first seen.
    readable_at: HashMap<String, Instant>,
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
        let is_used = |object: &String| names.contains(name_of(object)) || parts.contains(object);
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

/// Returns the name of the run, checkpoint or metadata that an object was uploaded for.
fn name_of(object: &str) -> &str {
    object.split('.').next().unwrap_or_default()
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
    /// Deletes what is due. `in_use` is kept although no restore point names it yet. Returns the objects that the next
    /// restore point can build on, also if deleting has failed.
    pub async fn sweep(&mut self, in_use: Vec<String>, now_ms: i64) -> anyhow::Result<HashSet<String>> {
        let (ids, listed) = self.list().await?;
        if let Err(error) = self.delete_unused(ids, &listed, in_use.clone(), now_ms).await {
            warn!(
                error = format!("{error:#}"),
                "failed to delete expired parts of the backup"
            );
        }
        self.readable(listed, in_use).await
    }

    async fn delete_unused(
        &mut self,
        mut ids: Vec<String>,
        listed: &HashSet<String>,
        in_use: Vec<String>,
        now_ms: i64,
    ) -> anyhow::Result<()> {
        let retained = ids.split_off(expired_count(&ids, now_ms, self.retention));
        let manifests_deleted = self.delete(ids.iter().map(|id| manifest_name(id)).collect()).await;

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
        for name in names.iter().filter(|name| name.starts_with(STATE)) {
            self.load_parts(name).await?;
        }
        let due = self.usage.due(listed, &names, Instant::now(), self.delete_delay);
        debug!(
            points = ids.len(),
            objects = due.len(),
            "deleting expired parts of the backup"
        );
        self.delete(due).await.and(manifests_deleted)
    }

    async fn load_parts(&mut self, checkpoint: &str) -> Result<(), BackupError> {
        if !self.usage.parts.contains_key(checkpoint)
            && let Some(files) = unless_lost(self.reader.file_list(checkpoint).await)?
        {
            let parts = files.into_iter().flat_map(|file| file.parts).map(|part| part.object);
            self.usage.parts.insert(checkpoint.to_owned(), parts.collect());
        }
        Ok(())
    }

    /// Removes from `listed` the objects of `in_use` that cannot be read, and the file lists of incomplete checkpoints.
    /// A listing also shows objects that a lifecycle rule has archived, so the objects are read in turn.
    async fn readable(&mut self, mut listed: HashSet<String>, in_use: Vec<String>) -> anyhow::Result<HashSet<String>> {
        let (now, usage) = (Instant::now(), &mut self.usage);
        let parts = in_use.iter().filter_map(|name| usage.parts.get(name)).flatten();
        let names: HashSet<&str> = in_use.iter().chain(parts).map(String::as_str).collect();
        let used = listed
            .iter()
            .filter(|object| names.contains(object.as_str()) || names.contains(name_of(object)));
        let mut used: Vec<(Instant, String)> = used
            .map(|object| (usage.readable_at.get(object).copied().unwrap_or(now), object.clone()))
            .collect();
        used.sort_unstable();
        let probed: Vec<String> = used.iter().take(PROBES_MAX).map(|(_, object)| object.clone()).collect();
        usage.readable_at = used.into_iter().map(|(at, object)| (object, at)).collect();
        let bucket = self.bucket.clone();
        let probes = stream::iter(probed).map(move |object: String| {
            let bucket = bucket.clone();
            async move { (bucket.unreadable(&object).await, object) }
        });
        let mut probes = probes.buffer_unordered(REQUESTS_IN_FLIGHT).boxed();
        while let Some((outcome, object)) = probes.next().await {
            match outcome? {
                None => drop(self.usage.readable_at.insert(object, Instant::now())),
                Some(error) => {
                    warn!(%error, "a restore point cannot be restored");
                    listed.remove(&object);
                }
            }
        }
        for checkpoint in in_use.iter().filter(|name| name.starts_with(STATE)) {
            if listed.contains(checkpoint) {
                self.load_parts(checkpoint).await?;
            }
            let parts = self.usage.parts.get(checkpoint);
            if parts.is_none_or(|parts| parts.iter().any(|part| !listed.contains(part))) {
                listed.remove(checkpoint);
            }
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

    /// Tries every object, because a lock may protect some. Returns the first error.
    async fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        let (bucket, ownership) = (self.bucket.clone(), self.ownership.clone());
        let deletes = stream::iter(names).map(move |name: String| delete(bucket.clone(), ownership.clone(), name));
        let mut deletes = deletes.buffer_unordered(REQUESTS_IN_FLIGHT).boxed();
        let mut outcome = Ok(());
        while let Some(deleted) = deletes.next().await {
            let error = deleted
                .as_ref()
                .err()
                .and_then(anyhow::Error::downcast_ref::<StorageError>);
            if error.is_some_and(|error| error.kind == StorageErrorKind::Unreachable) {
                return deleted;
            }
            outcome = outcome.and(deleted);
        }
        outcome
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
