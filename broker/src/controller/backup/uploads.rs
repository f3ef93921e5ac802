//! Has the leader of one Raft group upload entries and checkpoints, and records them in the group's [`Chain`].

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use flotilla_bucket::backup::{ENTRIES, EntryId, STATE, new_name, numbered_name};
use flotilla_bucket::storage::Bucket;
use flotilla_controller::metadata::RaftGroup;
use flotilla_tasks::backup::protocol::{CheckpointRequest, EntriesRequest, EntriesResponse, calls};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::chain::Chain;
use super::control::BackupControl;
use super::leaders::Leaders;

/// A checkpoint can be large and a bucket slow. Each request to the bucket has its own timeout, and a node that dies is
/// noticed, so this ends only a call that hangs on a disk.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(3600);
/// The interval at which a busy Raft group is asked for full objects.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Uploads {
    pub leaders: Leaders,
    /// The cluster's directory.
    pub bucket: Bucket,
    pub control: Arc<BackupControl>,
    pub checkpoint_interval: Duration,
}

impl Uploads {
    /// Uploads the applied entries that fill whole objects, then a checkpoint if one is due.
    ///
    /// Entries go first. Retention may overtake a long upload, and the chain then starts again; a checkpoint that was
    /// taken before would have lost its entries.
    pub async fn catch_up(&self, group: u16, chain: &mut Chain) -> anyhow::Result<()> {
        // The target is fixed, so that this ends even if the log grows faster than the bucket takes it.
        let (mut has_written, target) = self.entries(group, chain, None).await?;
        chain.is_busy |= has_written;
        while has_written && chain.uploaded() < Some(target) {
            has_written = self.entries(group, chain, None).await?.0;
        }
        let interval_ms = self.checkpoint_interval.as_millis() as u64;
        if !chain.needs_checkpoint(target, self.leaders.now_ms(), interval_ms) {
            return Ok(());
        }
        match self.checkpoint(group, chain).await {
            Err(error) if chain.checkpoint().is_some() => {
                let error = format!("{error:#}");
                warn!(
                    error,
                    "failed to upload a checkpoint; restore points keep the previous one"
                );
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Uploads the applied entries that fill whole objects. A busy Raft group is followed until `until`, so that its
    /// entries are still in memory when they are uploaded.
    pub async fn follow(&self, group: u16, chain: &mut Chain, until: Instant) -> anyhow::Result<()> {
        let was_busy = std::mem::take(&mut chain.is_busy);
        loop {
            let (has_written, _) = self.entries(group, chain, None).await?;
            chain.is_busy |= has_written;
            if !(was_busy || chain.is_busy) || Instant::now() >= until {
                return Ok(());
            }
            if !has_written {
                sleep(BUSY_POLL_INTERVAL).await;
            }
        }
    }

    /// Uploads the entries up to and including `cut`.
    pub async fn finish(&self, group: u16, chain: &mut Chain, cut: EntryId) -> anyhow::Result<()> {
        while chain.uploaded() < Some(cut.index) {
            self.entries(group, chain, Some(cut)).await?;
        }
        Ok(())
    }

    /// Makes one call. Returns whether it wrote objects, and the leader's applied index.
    async fn entries(&self, group: u16, chain: &mut Chain, cut: Option<EntryId>) -> anyhow::Result<(bool, u64)> {
        let (node, name) = (self.leaders.of(group)?, RaftGroup::name_of(group));
        let request: EntriesRequest = chain.begin_upload(new_name(ENTRIES, &name), cut);
        let call = calls::Entries {
            request: request.clone(),
        };
        let response = self.leaders.call(&node, group, call, ENTRIES_TIMEOUT).await?;
        let (written, applied) = match response {
            EntriesResponse::Uploaded { written, applied } => (written, applied),
            EntriesResponse::Lacks { index } => {
                chain.clear();
                warn!(
                    group = name,
                    index, "the log no longer continues the backup; backing up the Raft group anew"
                );
                bail!("the log of Raft group {name} no longer holds entry {index}");
            }
        };
        let has_written = written.is_some();
        if has_written {
            let first = numbered_name(&request.run, request.first_object);
            self.check_shared(&node, &first).await?;
        }
        chain.end_upload(&request, written);
        self.control.set_uploaded(group, chain.uploaded());
        Ok((has_written, applied))
    }

    async fn checkpoint(&self, group: u16, chain: &mut Chain) -> anyhow::Result<()> {
        let (node, name) = (self.leaders.of(group)?, RaftGroup::name_of(group));
        let request = CheckpointRequest {
            name: new_name(STATE, &name),
            time_ms: self.leaders.now_ms(),
            previous: chain.checkpoint().cloned(),
        };
        let call = calls::Checkpoint { request };
        let checkpoint = self.leaders.call(&node, group, call, CHECKPOINT_TIMEOUT).await?;
        self.check_shared(&node, &checkpoint.name).await?;
        let (index, bytes) = (checkpoint.applied.index, checkpoint.bytes);
        info!(group = name, node, index, bytes, "uploaded a checkpoint");
        chain.set_checkpoint(checkpoint);
        Ok(())
    }

    /// Checks that an object that `node` wrote is visible here. Otherwise a directory that is not shared, or another
    /// URL on one node, would yield restore points that cannot be restored.
    async fn check_shared(&self, node: &str, object: &str) -> anyhow::Result<()> {
        let read = self.bucket.get_range(object, 0..1).await;
        read.map(drop).with_context(|| {
            format!("failed to read an object that node {node} uploaded; all processes need the same storage")
        })
    }
}
