//! Decides how much disk space the waiting messages of a Raft group may use ([`flotilla_replica::waiting_space`]).

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::OnReplica;
use flotilla_config::Policy;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::waiting_space::SpaceLimits;
use tracing::warn;

use crate::disk_usage::DiskUsage;
use crate::needed_disks::NeededDisks;

/// Interval between checks. Other nodes report their free space twice as often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long overdue messages count as in memory. An unreadable one stays there, and must not stop reading ahead for good.
const COUNTED_LATE_MS: i64 = 60_000;

/// Runs on followers too, so that a new leader can deliver at once.
#[derive(Default)]
pub(super) struct SpaceCheck {
    disks: NeededDisks,
    was_stalled: bool,
}

impl Task<OnReplica> for SpaceCheck {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "delayed-space").during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let policy = &broker.settings.policy;
        let room = |disk: DiskUsage| disk.delivery_room(policy);
        let disks = self.disks.select(broker, replica, room, 1);
        let short = disks.iter().find(|(_, disk)| room(*disk) == 0);
        let needed: Vec<DiskUsage> = disks.iter().map(|(_, disk)| *disk).collect();
        let limits = limits(&needed, broker.replicas.all().len(), policy);

        let first_due_ms = replica.state.next_due(i64::MIN).unwrap_or(i64::MAX);
        let now_ms = broker.clock.now_ms();
        let had_room = {
            let mut space = replica.waiting_space.lock();
            let had_room = space.delivery_room() > 0;
            // Messages that were admitted a moment ago are not in the state yet.
            space.renew(limits, first_due_ms.clamp(now_ms - COUNTED_LATE_MS, now_ms));
            had_room
        };
        if !had_room && limits.delivery_bytes > 0 {
            replica.waiting.send_replace(());
        }
        let is_due = || first_due_ms <= now_ms || !replica.state.paged_fronts(now_ms).0.is_empty();
        let is_stalled = self.disks.has_waited() && limits.delivery_bytes == 0 && replica.group.is_leader() && is_due();
        if let Some((node, _)) = short.filter(|_| is_stalled && !self.was_stalled) {
            warn!(
                group = replica.name,
                node,
                "cannot deliver due messages: a node has used half of its disk's reserve; free up space on that node"
            );
        }
        self.was_stalled = is_stalled;
        Ok(Next::Interval)
    }
}

/// Returns the limits for one of the `replicas` that share each of these disks.
fn limits(disks: &[DiskUsage], replicas: usize, policy: &Policy) -> SpaceLimits {
    let share = |bytes: fn(DiskUsage, &Policy) -> u64| {
        let least = disks.iter().map(|disk| bytes(*disk, policy)).min();
        least.unwrap_or(u64::MAX).div_ceil(replicas.max(1) as u64)
    };
    SpaceLimits {
        // The next check may not see all of these bytes yet, and grant as many again.
        delivery_bytes: share(|disk, policy| disk.delivery_room(policy).div_ceil(2)),
        // Half of what deliveries may write once sends have filled the disk.
        memory_bytes: share(|disk, policy| match disk.rejects_sends(policy) {
            true => 0,
            false => disk.reserve_bytes(policy.disk_used_percent_max) / 4,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Disks of 1 GiB, whose reserve is 64 MiB.
    fn disks(free_mib: &[u64]) -> Vec<DiskUsage> {
        free_mib
            .iter()
            .map(|free| DiskUsage::new(1 << 30, free << 20))
            .collect()
    }

    fn mib(free_mib: &[u64], replicas: usize) -> (u64, u64) {
        let limits = limits(&disks(free_mib), replicas, &Policy::default());
        (limits.delivery_bytes >> 20, limits.memory_bytes >> 20)
    }

    #[test]
    fn deliveries_use_half_of_the_reserve_and_reading_ahead_none() {
        assert_eq!(mib(&[432], 1), (200, 16));
        assert_eq!(mib(&[432], 4), (50, 4));
        assert_eq!(mib(&[62], 1), (15, 0), "sends are rejected");
        assert_eq!(limits(&disks(&[32]), 1, &Policy::default()).delivery_bytes, 0);
    }

    #[test]
    fn the_fullest_disk_sets_the_pace() {
        assert_eq!(mib(&[432, 40, 900], 1), (4, 0));
    }
}
