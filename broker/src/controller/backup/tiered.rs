//! Deletes the objects with tiered messages that neither a Raft group nor a restore point needs.
//!
//! A sweep lists the objects and asks the leaders which are unused. Restore points from before that moment may still need
//! them for days, so it writes their names to a *list* in the bucket, named by the time. A later sweep deletes them once
//! those points have been gone for `delete_delay`, and the leaders have answered the same again. Nothing is logged, so
//! the objects of failed uploads, deleted topics and removed Raft groups are all found alike.
//!
//! A list is discarded once the cluster has returned to an earlier state, in which its objects may be in use again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use flotilla_bucket::backup::{BackupReader, new_name, point_id};
use flotilla_bucket::storage::{Bucket, ObjectInfo, TIERED_DIRECTORY, adoption};
use flotilla_config::ControllerSettings;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::protocol::cluster_id_bytes;
use flotilla_controller::recovery::RecoverySource;
use flotilla_controller::timeline::Revision;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::tiers::name::ObjectName;
use flotilla_tasks::backup::protocol::calls;
use flotilla_transport::peer::Peers;
use flotilla_transport::tls::peers::PeerTls;
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::leaders::Leaders;
use super::{Authority, SWEEP_INTERVAL_MAX};
use crate::controller::task_scope::OnController;

/// The subdirectory of a cluster's directory that holds the lists, each with one name per line.
const LISTS: &str = "unused";
/// Maximum names in one call to a leader, and in one list.
const NAMES_MAX: usize = 10_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const DELETES_IN_FLIGHT: usize = 32;
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct TieredSweeper {
    pub settings: ControllerSettings,
    /// The id of this controller's volume. Nodes refuse it once it is banned.
    pub volume: String,
    pub authority: Authority,
    /// The root of `storage.url`.
    pub bucket: Bucket,
    pub tls: Arc<PeerTls>,
}

/// When the objects of a list were found unused. The list is named `{time}-{epoch}-{timeline}-{recovery}-{token}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ListedAt {
    time_ms: i64,
    revision: Revision,
    /// The id of the latest recovery, or 0.
    recovery: u64,
}

impl ListedAt {
    fn of(metadata: &Metadata, time_ms: i64) -> Self {
        Self {
            time_ms,
            revision: metadata.revision(),
            recovery: metadata.recovery.as_ref().map_or(0, |recovery| recovery.id),
        }
    }

    fn new_list_name(self) -> String {
        let Revision { epoch, timeline } = self.revision;
        new_name(LISTS, format!("{}-{epoch}-{timeline}-{}", self.time_ms, self.recovery))
    }

    fn parse(list: &str) -> Option<Self> {
        let mut numbers = list.rsplit('/').next()?.split('-');
        Some(Self {
            time_ms: numbers.next()?.parse().ok()?,
            revision: Revision {
                epoch: numbers.next()?.parse().ok()?,
                timeline: numbers.next()?.parse().ok()?,
            },
            recovery: numbers.next()?.parse().ok()?,
        })
    }

    /// Returns false after a recovery, or a return to a snapshot of the volumes. Restore points from after the list may
    /// then need its objects.
    fn is_valid_in(self, metadata: &Metadata) -> bool {
        metadata.descends_from(self.revision) && Self::of(metadata, self.time_ms).recovery == self.recovery
    }

    /// Returns whether a restore point cannot name the objects. Its time is later than its cut, so it must exceed the
    /// list's by a margin.
    fn precedes(self, point_ms: i64, margin: Duration) -> bool {
        point_ms.saturating_sub(self.time_ms) > margin.as_millis() as i64
    }
}

/// Returns whether the Raft group of an object is gone. A group that is merely unknown counts only for an adopted
/// cluster, which created it after the restore point. This cluster's metadata may be older than its objects.
fn is_group_gone(metadata: &Metadata, name: &ObjectName<'_>) -> bool {
    !metadata.groups.contains_key(&name.group)
        && (metadata.ended_groups.contains(&name.group) || name.cluster_id != metadata.cluster.id)
}

/// Returns whether an object may have been uploaded by replicas that a recovery has given up. A restore is no such
/// recovery: the operator chose its point, and adopting the original deletes what came later.
fn precedes_recovery(metadata: &Metadata, object: &ObjectInfo, margin: Duration) -> bool {
    metadata.recovery.as_ref().is_some_and(|recovery| {
        let mut groups = recovery.groups.values();
        groups.any(|group| group.source != RecoverySource::Backup)
            && object.modified_ms <= recovery.started_ms.unsigned_abs() + margin.as_millis() as u64
    })
}

/// Returns whether an object's topic would still keep its messages. Only nodes know the default retention time.
fn is_retained(metadata: &Metadata, name: &ObjectName<'_>, uploaded_ms: u64, now_ms: i64) -> bool {
    let mut topics = metadata.topics.values().filter(|topic| topic.id == name.uid);
    topics.any(|topic| now_ms.unsigned_abs() < uploaded_ms.saturating_add(topic.config.kept_for_ms(u64::MAX)))
}

impl Task<OnController> for TieredSweeper {
    // Each sweep checks for a restore itself, in metadata that a quorum has confirmed.
    const SCHEDULE: Schedule = Schedule::every(SWEEP_INTERVAL_MIN, "tiered-sweep")
        .on_leader()
        .during_restore();

    /// Lasts as long as the leadership, like its connections to the nodes.
    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        self.lead().await;
        Ok(Next::Interval)
    }
}

impl TieredSweeper {
    /// Never returns.
    async fn lead(&self) {
        let interval = (self.settings.storage.delete_delay() / 2).clamp(SWEEP_INTERVAL_MIN, SWEEP_INTERVAL_MAX);
        // A cluster without tiered messages opens no connections for them.
        let (cluster_id, id_bytes) = loop {
            sleep(interval).await;
            let cluster = self.authority.feed.read(|metadata| metadata.cluster.clone());
            if let Some(id_bytes) = cluster_id_bytes(&cluster.id)
                && cluster.allows(Feature::Tiering)
                && self.authority.ownership.is_owner()
                && self.has_objects(&cluster.id).await.unwrap_or(false)
            {
                break (cluster.id, id_bytes);
            }
        };
        let leaders = Leaders(Peers::new(&self.settings.node, id_bytes, self.tls.clone()));
        leaders.0.set_volume(&self.volume);
        let sweeps = async {
            let mut released = BTreeMap::new();
            // Enough for the first probes.
            sleep(interval.min(Duration::from_secs(5))).await;
            loop {
                if let Err(error) = self.sweep(&leaders, &cluster_id, &mut released).await {
                    warn!(error = format!("{error:#}"), "failed to delete unused tiered messages");
                }
                sleep(interval).await;
            }
        };
        tokio::select! {
            biased;
            () = leaders.probe(&self.authority.feed) => {}
            () = sweeps => {}
        }
    }

    async fn has_objects(&self, cluster_id: &str) -> anyhow::Result<bool> {
        let first = self.bucket.within(cluster_id).list(TIERED_DIRECTORY).try_next().await?;
        Ok(first.is_some() || !adoption::adopted(&self.bucket, cluster_id).await?.is_empty())
    }

    /// `released` holds the time since when no restore point has needed each list.
    async fn sweep(
        &self,
        leaders: &Leaders,
        cluster_id: &str,
        released: &mut BTreeMap<String, Instant>,
    ) -> anyhow::Result<()> {
        let metadata = self.authority.confirm().await?;
        if metadata.suspends_retention() {
            return Ok(());
        }
        let (own, delay) = (self.bucket.within(cluster_id), self.settings.storage.delete_delay());
        let lists: Vec<ObjectInfo> = own.list(LISTS).try_collect().await?;
        let points = BackupReader::new(self.bucket.clone(), cluster_id).point_ids().await?;
        let oldest_point_ms = points.first().and_then(|id| point_id::to_time(id));
        let newest_point_ms = points.last().and_then(|id| point_id::to_time(id));
        let mut listed = BTreeSet::new();
        for list in lists {
            let Some(at) = ListedAt::parse(&list.name) else {
                continue;
            };
            if !at.is_valid_in(&metadata) {
                own.delete(&list.name).await?;
                released.remove(&list.name);
                continue;
            }
            let text = String::from_utf8_lossy(&own.get(&list.name).await?).into_owned();
            let mut names: Vec<String> = text.lines().map(str::to_owned).collect();
            let is_released = match oldest_point_ms {
                Some(point_ms) => at.precedes(point_ms, delay),
                // The first restore point may have been cut already.
                None => !self.settings.backup.enabled,
            };
            if !is_released {
                released.remove(&list.name);
            } else if released.entry(list.name.clone()).or_insert_with(Instant::now).elapsed() >= delay {
                let owned = self.owned(cluster_id).await?;
                names.retain(|text| {
                    ObjectName::parse(text).is_some_and(|name| owned.iter().any(|id| id == name.cluster_id))
                });
                // Any that remain are listed anew.
                let unused = self.unused(leaders, names, &BTreeMap::new()).await?;
                self.delete(&unused).await?;
                own.delete(&list.name).await?;
                released.remove(&list.name);
                continue;
            }
            listed.extend(names);
        }
        // After the clock has gone back, restore points continue from the time of the newest one.
        let earliest = ListedAt::of(&metadata, newest_point_ms.unwrap_or(0));
        let mut unlisted = Vec::new();
        for id in self.owned(cluster_id).await? {
            let mut objects = self.bucket.list(&format!("{id}/{TIERED_DIRECTORY}"));
            while let Some(object) = objects.try_next().await? {
                if !listed.contains(&object.name) {
                    unlisted.push(object);
                }
                if unlisted.len() == NAMES_MAX {
                    self.write_list(leaders, &own, earliest, std::mem::take(&mut unlisted))
                        .await?;
                }
            }
        }
        self.write_list(leaders, &own, earliest, unlisted).await
    }

    /// Returns the ids of the clusters whose objects this one may delete.
    async fn owned(&self, cluster_id: &str) -> anyhow::Result<Vec<String>> {
        let mut owned = adoption::adopted(&self.bucket, cluster_id).await?;
        owned.push(cluster_id.to_owned());
        Ok(owned)
    }

    /// Writes the unused ones of these objects to a new list, dated no earlier than `at`.
    async fn write_list(
        &self,
        leaders: &Leaders,
        own: &Bucket,
        mut at: ListedAt,
        objects: Vec<ObjectInfo>,
    ) -> anyhow::Result<()> {
        let (metadata, margin) = (self.authority.feed.snapshot(), self.settings.storage.delete_delay());
        let earlier = objects
            .iter()
            .filter(|object| precedes_recovery(&metadata, object, margin));
        let earlier = earlier
            .map(|object| (object.name.clone(), object.modified_ms))
            .collect();
        let names = objects.into_iter().map(|object| object.name).collect();
        let unused = self.unused(leaders, names, &earlier).await?;
        if !unused.is_empty() {
            at.time_ms = at.time_ms.max(leaders.now_ms());
            own.put(&at.new_list_name(), unused.join("\n").into()).await?;
        }
        Ok(())
    }

    /// Returns the objects that their Raft groups will never read again. One without a leader may still use all of its own.
    async fn unused(
        &self,
        leaders: &Leaders,
        names: Vec<String>,
        before_recovery: &BTreeMap<String, u64>,
    ) -> anyhow::Result<Vec<String>> {
        let metadata = self.authority.confirm().await?;
        let (mut unused, mut orphans) = (Vec::new(), 0_u64);
        let mut by_group: BTreeMap<u16, Vec<String>> = BTreeMap::new();
        for text in &names {
            match ObjectName::parse(text) {
                Some(name) if is_group_gone(&metadata, &name) => match before_recovery.get(text) {
                    Some(uploaded_ms) if is_retained(&metadata, &name, *uploaded_ms, leaders.now_ms()) => {
                        orphans += 1;
                    }
                    _ => unused.push(text.clone()),
                },
                Some(name) if metadata.groups.contains_key(&name.group) => {
                    by_group.entry(name.group).or_default().push(text.clone());
                }
                _ => {}
            }
        }
        if orphans > 0 {
            warn!(
                orphans,
                "keeping objects of removed Raft groups, which a recovery may have left without a record"
            );
        }
        for (group, names) in by_group {
            let times = names
                .iter()
                .filter_map(|name| Some((name.clone(), *before_recovery.get(name)?)));
            let before_recovery = times.collect();
            match call_leader(leaders, group, calls::Unused { names, before_recovery }).await {
                Ok(names) => unused.extend(names),
                Err(error) => warn!(error = format!("{error:#}"), "failed to find unused tiered messages"),
            }
        }
        Ok(unused)
    }

    async fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        for names in names.chunks(DELETES_IN_FLIGHT) {
            ensure!(
                self.authority.ownership.is_owner(),
                "the cluster may not own its directory in the bucket"
            );
            debug!(?names, "deleting unused tiered messages");
            let mut deletes = Vec::new();
            for name in names {
                deletes.push(self.bucket.delete(name));
            }
            try_join_all(deletes).await?;
        }
        Ok(())
    }
}

async fn call_leader(leaders: &Leaders, group: u16, call: calls::Unused) -> anyhow::Result<Vec<String>> {
    leaders.call(&leaders.of(group)?, group, call, CALL_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use flotilla_controller::recovery::Recovery;

    use super::*;

    fn at_epoch(epoch: u64) -> Metadata {
        Metadata {
            epoch,
            ..Metadata::default()
        }
    }

    #[test]
    fn list_precedes_only_restore_points_beyond_the_margin() {
        let (at, margin) = (ListedAt::of(&at_epoch(7), 5_000), Duration::from_secs(1));
        assert_eq!(ListedAt::parse(&at.new_list_name()), Some(at));
        assert_eq!(ListedAt::parse("unused/notes.txt"), None);
        assert!(!at.precedes(4_000, margin) && !at.precedes(6_000, margin));
        assert!(at.precedes(6_001, margin));
    }

    #[test]
    fn a_list_is_discarded_after_a_recovery_or_a_return_to_older_volumes() {
        let at = ListedAt::of(&at_epoch(7), 5_000);
        assert!(at.is_valid_in(&at_epoch(7)) && at.is_valid_in(&at_epoch(9)));
        assert!(!at.is_valid_in(&at_epoch(6)));
        let mut recovered = at_epoch(9);
        recovered.recovery = Some(Arc::new(Recovery {
            id: 8,
            ..Recovery::default()
        }));
        assert!(!at.is_valid_in(&recovered));
        assert!(ListedAt::of(&recovered, 6_000).is_valid_in(&recovered));
    }

    #[test]
    fn the_objects_of_an_unknown_raft_group_stay_unless_they_were_adopted() {
        let mut metadata = at_epoch(1);
        metadata.cluster.id = "own".to_owned();
        metadata.ended_groups.insert(1);
        let is_gone = |directory: &str| {
            let text = format!("{directory}/30/4-56-00000000000000ff");
            is_group_gone(&metadata, &ObjectName::parse(&text).unwrap())
        };
        assert!(is_gone("own/tiered/1") && is_gone("adopted/tiered/2"));
        assert!(!is_gone("own/tiered/2"));
    }
}
