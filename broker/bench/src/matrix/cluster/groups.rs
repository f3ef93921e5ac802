//! Observes all Raft groups of a benchmark cluster.

use anyhow::Context;
use flotilla_api::http::{RaftGroup, Role};

use super::{COPY_POLL_INTERVAL, LocalCluster, NODES, START_TIMEOUT};
use crate::device;
use crate::local::wait::wait_for;

impl LocalCluster {
    fn group_status(&self, number: usize) -> anyhow::Result<RaftGroup> {
        self.api(0).get(&format!("/v1/groups/g{number}"))
    }

    /// Waits until each of `groups` Raft groups has all its voters and its preferred leader. Until then, a leadership
    /// transfer could disturb a run, and the share of forwarded requests would differ between runs.
    pub(in crate::matrix) fn wait_until_balanced(&self, groups: usize) -> anyhow::Result<()> {
        let is_balanced = |group: RaftGroup| {
            let voters = group.members.iter().filter(|member| member.role != Role::Learner);
            voters.count() == NODES && group.leader.is_some() && group.leader == group.preferred_leader
        };
        let mut number = 1;
        wait_for("the preferred leaders", START_TIMEOUT, COPY_POLL_INTERVAL, || {
            while number <= groups {
                anyhow::ensure!(
                    is_balanced(self.group_status(number)?),
                    "Raft group g{number} is not balanced"
                );
                number += 1;
            }
            Ok(())
        })
    }

    /// Returns the number of entries that `groups` Raft groups have committed in total.
    pub(in crate::matrix) fn committed_entries(&self, groups: usize) -> anyhow::Result<u64> {
        let committed = (1..=groups).map(|number| {
            let index = self.group_status(number)?.committed_index;
            index.with_context(|| format!("Raft group g{number} reports no committed index"))
        });
        committed.sum()
    }

    /// Returns the bytes of all records that `groups` Raft groups have logged, on one replica each. This excludes the
    /// zeros that are written ahead of a log.
    pub(in crate::matrix) fn logged_bytes(&self, groups: usize) -> anyhow::Result<u64> {
        let ends = (1..=groups).map(|number| Ok(self.group_status(number)?.commitlog.max_offset));
        ends.sum()
    }

    /// See [`device::bytes_written`].
    pub(in crate::matrix) fn device_bytes(&self) -> anyhow::Result<Option<u64>> {
        device::bytes_written(&self.directory)
    }
}
