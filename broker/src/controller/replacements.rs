//! Tracks how long nodes have been unreachable, as input for [`flotilla_controller::replacement`].
//!
//! Invariant: a node counts as lost only if this controller has led without hearing from it for the full time that the
//! policy sets. The timers restart when a controller becomes leader, and after it was paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_controller::replacement::NodeLiveness;
use tokio::time::Instant;

/// A gap this long between checks means that the controller was paused, so the silence says nothing about the nodes.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct AbsenceTracker {
    since: BTreeMap<String, Instant>,
    last_checked: Option<Instant>,
}

impl AbsenceTracker {
    /// Records whether each node is live, and returns the live and the lost nodes. If `lost_after` is `None`, no node
    /// is ever lost.
    pub fn observe(
        &mut self,
        nodes: impl IntoIterator<Item = (String, bool)>,
        now: Instant,
        lost_after: Option<Duration>,
    ) -> NodeLiveness {
        let last_checked = self.last_checked.replace(now);
        if last_checked.is_some_and(|last_checked| now.duration_since(last_checked) >= PAUSE_THRESHOLD) {
            self.since.clear();
        }
        let (live, silent): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|(_, is_live)| *is_live);
        let living: BTreeSet<String> = live.into_iter().map(|(name, _)| name).collect();
        let silent: BTreeSet<String> = silent.into_iter().map(|(name, _)| name).collect();
        self.since.retain(|name, _| silent.contains(name));
        let lost = silent.into_iter().filter(|name| {
            let since = *self.since.entry(name.clone()).or_insert(now);
            lost_after.is_some_and(|after| now.duration_since(since) >= after)
        });
        let lost = lost.collect();
        NodeLiveness { living, lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_lost_after_the_timeout_and_a_response_resets_it() {
        let mut absences = AbsenceTracker::default();
        let begun = Instant::now();
        let mut lost = |second: u64, n2: bool| {
            let nodes = [("n1".to_owned(), true), ("n2".to_owned(), n2)];
            let now = begun + Duration::from_secs(second);
            let sight = absences.observe(nodes, now, Some(Duration::from_secs(10)));
            assert_eq!(sight.living.contains("n2"), n2);
            sight.lost.len()
        };
        assert_eq!(lost(0, false), 0);
        assert_eq!(lost(9, false), 0);
        assert_eq!(lost(10, false), 1);
        assert_eq!(lost(11, true), 0);
        assert_eq!(lost(12, false), 0, "counted anew");
        assert_eq!(lost(21, false), 0);
        assert_eq!(lost(22, false), 1);
    }

    #[test]
    fn controller_pause_does_not_count_as_node_absence() {
        let mut absences = AbsenceTracker::default();
        let begun = Instant::now();
        let mut lost = |second: u64| {
            let now = begun + Duration::from_secs(second);
            let sight = absences.observe([("n1".to_owned(), false)], now, Some(Duration::from_secs(60)));
            sight.lost.len()
        };
        assert_eq!([0, 1, 3_600, 3_601, 3_630, 3_659].map(&mut lost), [0; 6]);
        assert_eq!(lost(3_660), 1);
    }

    #[test]
    fn no_node_is_lost_without_a_replacement_policy() {
        let mut absences = AbsenceTracker::default();
        let begun = Instant::now();
        for hours in [0, 1_000] {
            let now = begun + Duration::from_secs(3_600 * hours);
            let sight = absences.observe([("n1".to_owned(), false)], now, None);
            assert_eq!(sight, NodeLiveness::default());
        }
    }
}
