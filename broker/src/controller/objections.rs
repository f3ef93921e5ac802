//! Remembers the nodes whose calls show that these controllers do not have the cluster's metadata.
//!
//! While there is such an *objection*, the controllers bootstrap no cluster, change no metadata, serve none, and are not
//! ready. Nodes call every controller in turn, so each controller keeps its own list. An objection expires once its node
//! has stopped calling.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flotilla_cluster_view::quorums::REBUILD_ADVICE;
use flotilla_controller::feed::Feed;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an objection outlasts the last call. Long enough for its node to restart.
const LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of nodes that are remembered.
const OBJECTIONS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The node belongs to the cluster with this id. It counts only against controllers that have no Raft groups, so that
    /// a misconfigured node cannot stop a cluster that holds data.
    OtherCluster([u8; 16]),
    /// The node has metadata that these controllers' history does not contain.
    NewerMetadata,
    /// The caller is not in this controller's `peers`, but takes it for a member of the cluster with this id. So the
    /// configuration is older than that cluster's members. It counts like [`Self::OtherCluster`].
    UnlistedPeer([u8; 16]),
}

#[derive(Debug)]
pub struct Objections {
    feed: Arc<Feed>,
    /// The cluster that this controller has joined. Its metadata may arrive much later.
    cluster: OnceLock<[u8; 16]>,
    /// Each objection with its expiry.
    by_node: Mutex<BTreeMap<String, (Objection, Instant)>>,
}

impl Objections {
    pub fn new(feed: Arc<Feed>) -> Self {
        Self {
            feed,
            cluster: OnceLock::new(),
            by_node: Mutex::default(),
        }
    }

    /// Records that this controller has joined `cluster`, so that earlier calls of its nodes no longer count.
    pub fn set_cluster(&self, cluster: [u8; 16]) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Records a call of `node`.
    pub fn record(&self, node: &str, objection: Objection) {
        let mut by_node = self.by_node.lock();
        by_node.retain(|_, (known, at)| self.counts(*known, *at));
        if by_node.len() < OBJECTIONS_MAX || by_node.contains_key(node) {
            by_node.insert(node.to_owned(), (objection, Instant::now() + LIFETIME));
        }
    }

    /// Returns why this controller must change nothing, and the way out.
    pub fn current(&self) -> Option<String> {
        let mut by_node = self.by_node.lock();
        by_node.retain(|_, (known, at)| self.counts(*known, *at));
        // It shows that the metadata is not lost, so its advice comes first.
        let unlisted = by_node
            .values()
            .find(|(known, _)| matches!(known, Objection::UnlistedPeer(_)));
        let (first, _) = unlisted.or_else(|| by_node.values().next())?;
        let nodes = by_node.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        Some(match first {
            Objection::OtherCluster(_) if self.cluster.get().is_some() => format!(
                "this controller belongs to a new cluster, but the nodes that call it ({nodes}) belong to an existing cluster. If \
                 other controllers serve them, add those to `peers`, and start only this one with an empty data directory. If \
                 none does, that is a quorum lost: {REBUILD_ADVICE}. To keep the new cluster instead, stop those nodes"
            ),
            Objection::OtherCluster(_) => format!(
                "quorum lost: the controllers are empty, but the nodes that call them ({nodes}) belong to an existing \
                 cluster; {REBUILD_ADVICE}. To start a new cluster instead, stop those nodes"
            ),
            Objection::UnlistedPeer(_) => format!(
                "this controller is empty, but an existing cluster calls it ({nodes}); to join that cluster, add its \
                 controllers to `peers`, and start this one with an empty data directory"
            ),
            Objection::NewerMetadata => format!(
                "the metadata went backwards: the controllers lack changes that nodes have ({nodes}), as after a restore \
                 of their volumes, and change nothing; {REBUILD_ADVICE}"
            ),
        })
    }

    fn counts(&self, objection: Objection, expiry: Instant) -> bool {
        let applies = match objection {
            Objection::OtherCluster(id) | Objection::UnlistedPeer(id) => {
                self.cluster.get() != Some(&id) && self.feed.read(|metadata| metadata.groups.is_empty())
            }
            Objection::NewerMetadata => true,
        };
        applies && Instant::now() < expiry
    }
}

#[cfg(test)]
mod tests {
    use flotilla_controller::metadata::Metadata;

    use super::*;

    #[test]
    fn cluster_conflicts_clear_once_the_controller_joins_that_cluster() {
        let objections = Objections::new(Arc::new(Feed::new(Metadata::default())));
        assert_eq!(objections.current(), None);
        for node in 0..2 * OBJECTIONS_MAX {
            objections.record(&format!("n{node}"), Objection::OtherCluster([0x11; 16]));
        }
        assert_eq!(objections.by_node.lock().len(), OBJECTIONS_MAX);
        assert!(objections.current().unwrap().contains("n0, n1"));
        objections.set_cluster([0x11; 16]);
        assert_eq!(objections.current(), None);
    }

    #[test]
    fn conflict_expires() {
        let objections = Objections::new(Arc::new(Feed::new(Metadata::default())));
        objections.record("n1", Objection::NewerMetadata);
        assert!(objections.current().unwrap().contains("went backwards"));
        objections.by_node.lock().get_mut("n1").unwrap().1 = Instant::now();
        assert_eq!(objections.current(), None);
    }
}
