//! Reads and verifies the backup of one cluster. Every error names its object.

use bytes::{Buf, Bytes};
use flotilla_controller::metadata::Metadata;
use flotilla_raft_store::blocking;
use flotilla_raft_store::commit_log::Record;
use flotilla_raft_store::format::{NewerFormat, Unreadable};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::de::DeserializeOwned;

use super::{
    CheckpointFile, CheckpointRef, EntryId, EntryRun, FilePart, Manifest, POINTS, manifest_name, numbered_name, object,
    point_id,
};
use crate::storage::{Bucket, StorageError, StorageErrorKind};

/// The number of manifests that are fetched concurrently.
const MANIFESTS_IN_FLIGHT: usize = 16;

/// Why a part of a backup cannot be read. `object` is a URL.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BackupError {
    #[error("backup object {object} is missing")]
    Missing { object: String },
    #[error("backup object {object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    #[error("failed to read backup object {object}: {newer}")]
    Newer { object: String, newer: NewerFormat },
    #[error("{0}")]
    NoPoint(String),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl BackupError {
    /// Returns whether the bucket failed, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Storage(_))
    }

    /// Returns whether the bucket did not respond, which may pass without a change of settings or objects.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::Storage(error) if error.kind == StorageErrorKind::Unreachable)
    }
}

#[derive(Clone, Debug)]
pub struct BackupReader {
    /// The cluster's directory.
    bucket: Bucket,
}

impl BackupReader {
    /// Creates a reader of the cluster `cluster_id` in `bucket`, which all clusters share.
    pub fn new(bucket: Bucket, cluster_id: &str) -> Self {
        Self {
            bucket: bucket.within(cluster_id),
        }
    }

    /// Returns the ids of all restore points, oldest first.
    pub async fn point_ids(&self) -> Result<Vec<String>, BackupError> {
        let mut listed = self.bucket.list(POINTS);
        let mut ids = Vec::new();
        while let Some(object) = listed.next().await {
            let name = object?.name;
            let id = name.rsplit('/').next().unwrap_or_default();
            if point_id::to_time(id).is_some() {
                ids.push(id.to_owned());
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the restore point that `point` selects: `latest`, an id, or the newest one not after an RFC 3339 time.
    pub async fn find(&self, point: &str) -> Result<Manifest, BackupError> {
        // An id needs no listing, which some services truncate.
        if point_id::to_time(point).is_some() {
            match self.manifest(point).await {
                Err(BackupError::Missing { .. }) => {}
                found => return found,
            }
        }
        let ids = self.point_ids().await?;
        let found = match point_id::parse_rfc3339(point).map(point_id::from_time) {
            Some(limit) => ids.iter().rfind(|id| **id <= limit),
            None if point == "latest" => ids.last(),
            None => None,
        };
        if let Some(id) = found {
            return self.manifest(id).await;
        }
        let place = self.bucket.url_of(POINTS);
        Err(BackupError::NoPoint(match (ids.first(), ids.last()) {
            (Some(oldest), Some(newest)) => format!(
                "no restore point in {place} matches `{point}`; give `latest`, an RFC 3339 time, or an id from {oldest} \
                 to {newest}"
            ),
            _ => {
                format!("{place} has no restore point; `flotilla backup scan --config FILE` lists the clusters that do")
            }
        }))
    }

    pub async fn manifest(&self, id: &str) -> Result<Manifest, BackupError> {
        let name = manifest_name(id);
        let manifest: Manifest = self.json(&name).await?;
        if !manifest.has_valid_numbers() {
            return Err(self.damaged(&name, "a count, size, index or time in it is out of range".to_owned()));
        }
        if let Some(group) = manifest.groups.values().find(|group| !group.is_complete()) {
            return Err(self.damaged(&name, format!("it lacks entries of Raft group {}", group.name)));
        }
        Ok(manifest)
    }

    /// Fetches several manifests concurrently, and yields them in the order of `ids`.
    pub fn manifests(&self, ids: Vec<String>) -> BoxStream<'static, Result<Manifest, BackupError>> {
        let reader = self.clone();
        let fetches = stream::iter(ids).map(move |id: String| {
            let reader = reader.clone();
            async move { reader.manifest(&id).await }
        });
        fetches.buffered(MANIFESTS_IN_FLIGHT).boxed()
    }

    pub async fn metadata(&self, manifest: &Manifest) -> Result<Metadata, BackupError> {
        let mut json: Vec<u8> = Vec::new();
        for name in manifest.metadata.object_names() {
            let body = self.body(&name).await?;
            json.extend_from_slice(&body);
        }
        serde_json::from_slice(&json).map_err(|error| self.damaged(&manifest.metadata.name, error.to_string()))
    }

    pub async fn checkpoint_files(&self, checkpoint: &CheckpointRef) -> Result<Vec<CheckpointFile>, BackupError> {
        self.file_list(&checkpoint.name).await
    }

    /// Like [`Self::checkpoint_files`], given only the checkpoint's name.
    pub async fn file_list(&self, name: &str) -> Result<Vec<CheckpointFile>, BackupError> {
        let files: Vec<CheckpointFile> = self.json(name).await?;
        if let Some(file) = files.iter().find(|file| !file.has_plain_name()) {
            return Err(self.damaged(name, format!("{:?} is not a file name", file.name)));
        }
        Ok(files)
    }

    /// Returns the content of a part of a checkpoint's file.
    pub async fn part(&self, part: &FilePart) -> Result<Bytes, BackupError> {
        let body = self.body(&part.object).await?;
        if body.len() as u64 != part.bytes {
            return Err(self.damaged(&part.object, format!("it has {} of {} bytes", body.len(), part.bytes)));
        }
        Ok(body)
    }

    /// Yields the entries of adjacent runs in order, object by object, starting at or before the index `from`. Fetches
    /// `parallel` objects ahead, also while the stream is not polled.
    pub async fn entries(
        &self,
        runs: &[EntryRun],
        from: u64,
        parallel: usize,
    ) -> Result<BoxStream<'static, Result<Vec<Record>, BackupError>>, BackupError> {
        let complete = runs.partition_point(|run| run.last.index < from);
        let runs = &runs[complete..];
        let (skipped, mut next) = match runs.first() {
            Some(run) => self.seek(run, from).await?,
            None => (0, 0),
        };
        // Each name, with the entry that its object must end with if that is known.
        let mut objects: Vec<(String, Option<EntryId>)> = Vec::new();
        for run in runs {
            objects.extend(run.object_names().into_iter().map(|name| (name, None)));
            if let Some((_, last)) = objects.last_mut() {
                *last = Some(run.last);
            }
        }
        let objects = objects.split_off(skipped as usize);
        let (fetcher, checker) = (self.clone(), self.clone());
        let fetches = stream::iter(objects).map(move |(name, last): (String, Option<EntryId>)| {
            let reader = fetcher.clone();
            tokio::spawn(async move { reader.body(&name).await.map(|body| (name, last, body)) })
        });
        let checked = fetches.buffered(parallel.max(1)).map(move |fetched| {
            let (name, last, body) = fetched.expect("a fetch neither panics nor is aborted")?;
            let records = object::entries(body).unwrap_or_default();
            let is_contiguous = records
                .iter()
                .zip(next..)
                .all(|(record, index)| record.log_id.index == index);
            let end = records.last().map(|record| EntryId::from(record.log_id));
            if !is_contiguous || end.is_none() || last.is_some_and(|last| end != Some(last)) {
                return Err(checker.damaged(&name, format!("it does not hold the entries from index {next} on")));
            }
            next += records.len() as u64;
            Ok::<_, BackupError>(records)
        });
        Ok(checked.boxed())
    }

    /// Returns the number and the first index of the object of `run` that holds `index`. A run has up to 4 GiB, which a
    /// retry must not download again. The indexes are read unverified: an object that is missing or damaged leads to an
    /// earlier object or to itself, and is reported when it is fetched.
    async fn seek(&self, run: &EntryRun, index: u64) -> Result<(u32, u64), BackupError> {
        let (mut number, mut first, mut end) = (0_u32, run.first, run.objects);
        while first < index && number + 1 < end {
            let middle = number.midpoint(end);
            let name = numbered_name(&run.name, middle);
            let found = match self.bucket.get_range(&name, object::FIRST_INDEX).await {
                Ok(mut bytes) => bytes.try_get_u64().ok(),
                Err(error) if error.kind == StorageErrorKind::Unreachable => return Err(error.into()),
                Err(_) => None,
            };
            match found {
                Some(found) if found <= index => (number, first) = (middle, found),
                _ => end = middle,
            }
        }
        Ok((number, first))
    }

    async fn json<T: DeserializeOwned>(&self, name: &str) -> Result<T, BackupError> {
        let body = self.body(name).await?;
        serde_json::from_slice(&body).map_err(|error| self.damaged(name, error.to_string()))
    }

    async fn body(&self, name: &str) -> Result<Bytes, BackupError> {
        let object = self.bucket.url_of(name);
        let stored = match self.bucket.get(name).await {
            Ok(stored) => stored,
            Err(error) if error.is_missing() => return Err(BackupError::Missing { object }),
            Err(error) => return Err(error.into()),
        };
        match blocking::in_place(|| object::open(name, &stored)) {
            Ok(body) => Ok(body),
            Err(Unreadable::Damaged) => Err(self.damaged(name, "its checksum is wrong, or it is malformed".to_owned())),
            Err(Unreadable::Newer(newer)) => Err(BackupError::Newer { object, newer }),
        }
    }

    fn damaged(&self, name: &str, reason: String) -> BackupError {
        let object = self.bucket.url_of(name);
        BackupError::Damaged { object, reason }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft_store::commit_log::RecordKind;
    use flotilla_raft_store::log_id::LogId;
    use serde_json::json;

    use super::*;
    use crate::backup::ObjectWriter;

    /// Returns the indexes that a download from the index `from` on fetches.
    async fn fetched(reader: &BackupReader, runs: &[EntryRun], from: u64) -> Result<Vec<u64>, BackupError> {
        let mut objects = reader.entries(runs, from, 2).await?;
        let mut indexes = Vec::new();
        while let Some(records) = objects.next().await {
            indexes.extend(records?.into_iter().map(|record| record.log_id.index));
        }
        Ok(indexes)
    }

    #[tokio::test]
    async fn a_manifest_with_a_number_out_of_range_is_damaged() {
        let last = json!({ "term": 1, "index": 9 });
        let valid = json!({
            "id": "p", "time_ms": 1, "cluster_id": "c", "cluster": "c",
            "metadata": { "name": "m", "objects": 1, "epoch": 1, "bytes": 1 },
            "groups": { "1": {
                "name": "g1", "origin": [1, 1], "last": last,
                "checkpoint": { "name": "s", "applied": last, "freed": 0, "bytes": 1, "time_ms": 1 },
                "runs": [{ "name": "r", "objects": 1, "first": 1, "last": last, "bytes": 1 }],
            } },
        });
        let reader = BackupReader::new(Bucket::in_memory(), "c");
        let read = async |manifest: &serde_json::Value| {
            let name = manifest_name("p");
            let parts = ObjectWriter::json(manifest).seal(&name);
            reader.bucket.put_parts(&name, parts).await.unwrap();
            reader.manifest("p").await
        };
        assert_eq!(read(&valid).await.unwrap().bytes(), 3);
        for (field, number) in [
            ("/time_ms", json!(i64::MIN)),
            ("/metadata/objects", json!(u32::MAX)),
            ("/metadata/bytes", json!(u64::MAX)),
            ("/groups/1/checkpoint/freed", json!(u64::MAX)),
            ("/groups/1/checkpoint/bytes", json!(u64::MAX)),
            ("/groups/1/runs/0/objects", json!(u32::MAX)),
            ("/groups/1/runs/0/last/index", json!(u64::MAX)),
            ("/groups/1/runs/0/bytes", json!(u64::MAX)),
        ] {
            let mut manifest = valid.clone();
            *manifest.pointer_mut(field).unwrap() = number;
            let error = read(&manifest).await.unwrap_err().to_string();
            assert!(error.contains("out of range"), "{field}: {error}");
        }
    }

    #[tokio::test]
    async fn a_download_resumes_with_the_object_of_the_next_entry() {
        let reader = BackupReader::new(Bucket::in_memory(), "c");
        for number in 0..5_u32 {
            let first = u64::from(number) * 3 + 1;
            let entry = |index: u64| Record::new(LogId::new(1, index), RecordKind::Normal, vec![7; 500].into());
            let mut object = ObjectWriter::default();
            object.put_entries((first..first + 3).map(entry).collect());
            let name = numbered_name("run", number);
            // The feature level rises during the run.
            let parts = match number {
                0 | 1 => object.seal(&name),
                _ => object.seal_compressed(&name),
            };
            reader.bucket.put_parts(&name, parts).await.unwrap();
        }
        let runs = [EntryRun {
            name: "run".to_owned(),
            objects: 5,
            first: 1,
            last: EntryId { term: 1, index: 15 },
            bytes: 0,
        }];
        for (from, first) in [(0, 1), (3, 1), (4, 4), (8, 7), (12, 10), (15, 13), (16, 16)] {
            let expected: Vec<u64> = (first..16).collect();
            assert_eq!(fetched(&reader, &runs, from).await.unwrap(), expected, "from {from}");
        }
        reader.bucket.delete("run.2").await.unwrap();
        let error = fetched(&reader, &runs, 8).await.unwrap_err();
        assert!(error.to_string().contains("run.2 is missing"), "{error}");
    }
}
