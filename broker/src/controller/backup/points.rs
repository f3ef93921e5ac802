//! Takes restore points: catch up, cut, upload the rest, and write the manifest last.
//!
//! A checkpoint is taken before the cut, so it is never ahead of it. An attempt that fails keeps its uploads for the
//! next one. A controller that begins to lead continues from the newest manifest.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use flotilla_bucket::backup::{
    BackupError, BackupReader, METADATA, Manifest, MetadataRef, OBJECT_TARGET_BYTES, ObjectWriter, manifest_name,
    new_name, point_id,
};
use flotilla_bucket::storage::Ownership;
use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Metadata;
use flotilla_process::fail_point;
use flotilla_raft_store::blocking;
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::barrier::{self, Cut};
use super::chain::{Chain, origin_of};
use super::uploads::Uploads;
use crate::controller::ControllerGroup;
use crate::controller::change_gate::ChangeGate;

/// Reads the metadata, and decides whether the backup may be written.
#[derive(Clone, Debug)]
pub struct Authority {
    pub group: ControllerGroup,
    pub gate: Arc<ChangeGate>,
    pub feed: Arc<Feed>,
    pub ownership: Ownership,
}

impl Authority {
    /// Returns the metadata with every committed change, unless this controller must not write to the bucket.
    pub async fn confirm(&self) -> anyhow::Result<Arc<Metadata>> {
        let confirmed = self.group.read_index().await;
        confirmed.context("this controller cannot confirm that it leads")?;
        self.gate.pass().await.map_err(anyhow::Error::msg)?;
        ensure!(
            self.ownership.is_owner(),
            "the cluster has not confirmed that it owns its directory in the bucket; `flotilla storage status` says why"
        );
        let metadata = self.feed.snapshot();
        ensure!(!metadata.groups.is_empty(), "the cluster has no Raft group yet");
        ensure!(!metadata.is_recovering(), "a recovery or a restore is running");
        Ok(metadata)
    }
}

#[derive(Debug)]
pub struct PointTaker {
    authority: Authority,
    uploads: Uploads,
    reader: BackupReader,
    pause_max: Duration,
    chains: BTreeMap<u16, Chain>,
    /// The metadata that this controller uploaded last.
    metadata: Option<MetadataRef>,
    /// The time of the newest restore point, or 0 if there is none. `None` until the bucket was read.
    newest_ms: Option<i64>,
}

impl PointTaker {
    pub fn new(authority: Authority, uploads: Uploads, reader: BackupReader, pause_max: Duration) -> Self {
        Self {
            authority,
            uploads,
            reader,
            pause_max,
            chains: BTreeMap::new(),
            metadata: None,
            newest_ms: None,
        }
    }

    /// Makes one attempt at a restore point.
    pub async fn take(&mut self) -> anyhow::Result<()> {
        self.update_chains().await?;
        let mut uploads = Vec::new();
        for (group, chain) in &mut self.chains {
            uploads.push(self.uploads.catch_up(*group, chain));
        }
        for uploaded in join_all(uploads).await {
            uploaded?;
        }
        let groups: Vec<u16> = self.chains.keys().copied().collect();
        let revisions = self.uploads.leaders.revisions();
        let cut = barrier::cut(&self.uploads.leaders, groups, self.pause_max, self.authority.confirm()).await?;
        // Controllers that were restored from old volumes lead for a moment before a node objects.
        let is_current = revisions.iter().all(|seen| cut.metadata.descends_from(*seen));
        ensure!(is_current, "nodes have metadata that the controllers lack");
        ensure!(self.has_groups_of(&cut.metadata), "the set of Raft groups changed");
        let mut uploads = Vec::new();
        for (group, chain) in &mut self.chains {
            uploads.push(self.uploads.finish(*group, chain, cut.last[group]));
        }
        for uploaded in join_all(uploads).await {
            uploaded?;
        }
        let metadata = self.upload_metadata(cut.metadata.clone()).await?;
        let manifest = self.manifest(&cut, metadata)?;
        fail_point::reached(fail_point::BEFORE_MANIFEST);
        // A successor deletes the objects that only this controller knows, but not before `delete_delay` has passed.
        self.authority.confirm().await?;
        // Set first, because a write that fails may still take effect.
        self.newest_ms = Some(manifest.time_ms);
        let name = manifest_name(&manifest.id);
        let object = ObjectWriter::json(&manifest).seal(&name);
        self.uploads.bucket.put_parts(&name, object).await?;
        debug!(id = manifest.id, bytes = manifest.bytes(), "took a restore point");
        self.publish(&manifest.id, manifest.time_ms);
        Ok(())
    }

    /// Uploads the entries that fill whole objects. Goes on until `until` if a Raft group is busy.
    pub async fn follow(&mut self, until: Instant) -> anyhow::Result<()> {
        self.update_chains().await?;
        let mut uploads = Vec::new();
        for (group, chain) in &mut self.chains {
            uploads.push(self.uploads.follow(*group, chain, until));
        }
        let outcomes = join_all(uploads).await;
        outcomes.into_iter().collect()
    }

    /// Gives every current Raft group a chain. A recovered group starts a new one.
    async fn update_chains(&mut self) -> anyhow::Result<()> {
        if self.newest_ms.is_none() {
            self.load().await?;
        }
        let metadata = self.authority.confirm().await?;
        let mut earlier = std::mem::take(&mut self.chains);
        for (number, group) in &metadata.groups {
            let origin = origin_of(group);
            let chain = earlier.remove(number).filter(|chain| chain.origin == origin);
            self.chains
                .insert(*number, chain.unwrap_or_else(|| Chain::empty(origin)));
        }
        Ok(())
    }

    /// Continues from the newest restore point in the bucket.
    async fn load(&mut self) -> anyhow::Result<()> {
        let Some(id) = self.reader.point_ids().await?.pop() else {
            self.newest_ms = Some(0);
            return Ok(());
        };
        match self.reader.manifest(&id).await {
            Ok(manifest) => {
                self.publish(&id, manifest.time_ms);
                for (group, backup) in manifest.groups {
                    self.uploads.control.set_uploaded(group, Some(backup.last.index));
                    self.chains.insert(group, Chain::from(backup));
                }
            }
            Err(error @ (BackupError::Missing { .. } | BackupError::Damaged { .. })) => {
                warn!(%error, "failed to read the newest restore point; backing up the cluster anew");
            }
            Err(error) => return Err(error.into()),
        }
        self.newest_ms = point_id::to_time(&id);
        Ok(())
    }

    fn publish(&self, id: &str, time_ms: i64) {
        let age_ms = u64::try_from(self.uploads.leaders.now_ms() - time_ms).unwrap_or(0);
        self.uploads
            .control
            .set_newest(id.to_owned(), Duration::from_millis(age_ms));
    }

    fn has_groups_of(&self, metadata: &Metadata) -> bool {
        let current = metadata
            .groups
            .iter()
            .map(|(number, group)| (*number, origin_of(group)));
        current.eq(self.chains.iter().map(|(number, chain)| (*number, chain.origin)))
    }

    async fn upload_metadata(&mut self, metadata: Arc<Metadata>) -> anyhow::Result<MetadataRef> {
        let epoch = metadata.epoch;
        if let Some(uploaded) = self.metadata.clone().filter(|uploaded| uploaded.epoch == epoch) {
            return Ok(uploaded);
        }
        let seal = match metadata.cluster.allows(Feature::Compression) {
            true => ObjectWriter::seal_compressed,
            false => ObjectWriter::seal,
        };
        let json = blocking::spawn(move || serde_json::to_vec(&*metadata)).await??;
        let uploaded = MetadataRef {
            name: new_name(METADATA, epoch),
            objects: json.len().div_ceil(OBJECT_TARGET_BYTES) as u32,
            epoch,
            bytes: json.len() as u64,
        };
        for (name, part) in uploaded
            .object_names()
            .into_iter()
            .zip(json.chunks(OBJECT_TARGET_BYTES))
        {
            let object = blocking::in_place(|| seal(ObjectWriter::of(Bytes::copy_from_slice(part)), &name));
            self.uploads.bucket.put_parts(&name, object).await?;
        }
        self.metadata = Some(uploaded.clone());
        Ok(uploaded)
    }

    fn manifest(&self, cut: &Cut, metadata: MetadataRef) -> anyhow::Result<Manifest> {
        let mut groups = BTreeMap::new();
        for (number, chain) in &self.chains {
            let name = &cut.metadata.groups[number].name;
            let backup = chain.backup(name, cut.last[number]);
            let backup = backup.with_context(|| format!("the uploads of Raft group {name} do not end with its cut"))?;
            groups.insert(*number, backup);
        }
        // Ids must grow even if the clock goes back.
        let time_ms = cut.time_ms.max(self.newest_ms.unwrap_or(0) + 1);
        Ok(Manifest {
            id: point_id::from_time(time_ms),
            time_ms,
            cluster_id: cut.metadata.cluster.id.clone(),
            cluster: cut.metadata.cluster.name.clone(),
            feature_level: Some(cut.metadata.cluster.feature_level),
            metadata,
            groups,
        })
    }

    /// Returns the runs, checkpoints and metadata that the next restore point may name.
    pub fn names_in_use(&self) -> Vec<String> {
        let metadata = self.metadata.as_ref().map(|metadata| metadata.name.clone());
        self.chains.values().flat_map(Chain::names).chain(metadata).collect()
    }

    /// Stops building on objects that are not in `present`. Otherwise one deleted object would spoil every later
    /// restore point.
    pub fn forget_missing(&mut self, present: &HashSet<String>) {
        self.metadata
            .take_if(|metadata| metadata.object_names().iter().any(|object| !present.contains(object)));
        for chain in self.chains.values_mut() {
            if let Some(missing) = chain.objects().iter().find(|object| !present.contains(*object)) {
                let object = self.uploads.bucket.url_of(missing);
                warn!(
                    object,
                    "a part of the backup is missing; backing up its Raft group anew"
                );
                chain.clear();
            }
        }
    }
}
