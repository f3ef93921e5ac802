//! Takes a consistent cut of all Raft groups and the metadata. `e2e/simulation/model/src/backup.rs` checks the protocol.
//!
//! There is a moment at which all leaders are paused, and the metadata is read. The cut holds every entry that was
//! committed before that moment and none that was proposed after it, so it never has an effect without its cause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_bucket::backup::EntryId;
use flotilla_controller::metadata::Metadata;
use flotilla_process::fail_point;
use flotilla_tasks::backup::protocol::calls;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::leaders::Leaders;

/// The time that a leader has, after its pause, to commit its cut and confirm its leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Cut {
    /// In milliseconds since the Unix epoch.
    pub time_ms: i64,
    pub metadata: Arc<Metadata>,
    /// The last entry of each Raft group.
    pub last: BTreeMap<u16, EntryId>,
}

/// Pauses the leaders of `groups` for at most `pause_max`. `committed_metadata` is awaited while all are paused.
pub async fn cut(
    leaders: &Leaders,
    groups: Vec<u16>,
    pause_max: Duration,
    committed_metadata: impl Future<Output = anyhow::Result<Arc<Metadata>>>,
) -> anyhow::Result<Cut> {
    let mut targets = Vec::new();
    for group in groups {
        targets.push((group, leaders.of(group)?));
    }
    let id = rand::random::<u64>();
    let limit_ms = pause_max.as_millis() as u64;
    let (mut pauses, mut resumes) = (Vec::new(), Vec::new());
    for (group, node) in &targets {
        pauses.push(leaders.call(node, *group, calls::Pause { id, limit_ms }, CONFIRM_TIMEOUT));
        resumes.push(leaders.call(node, *group, calls::Resume { id }, CONFIRM_TIMEOUT));
    }
    let while_paused = async {
        for paused in join_all(pauses).await {
            paused?;
        }
        fail_point::reached(fail_point::BACKUP_PAUSED);
        committed_metadata.await
    };
    let metadata = timeout(pause_max, while_paused).await;
    let time_ms = leaders.now_ms();
    // Also after a failure, so that sends do not wait until the pause expires.
    let resumed = join_all(resumes).await;
    let metadata = metadata.ok().with_context(|| {
        format!(
            "the leaders and controllers did not all respond within `backup.pause_max` ({pause_max:?}); raise it if this \
             persists (`backup.pauseMax` in the Helm chart)"
        )
    })??;
    let mut last = BTreeMap::new();
    for ((group, _), cut) in targets.iter().zip(resumed) {
        last.insert(*group, cut?);
    }
    Ok(Cut {
        time_ms,
        metadata,
        last,
    })
}
