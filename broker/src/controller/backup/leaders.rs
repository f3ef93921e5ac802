//! Finds and calls the leaders of the Raft groups.
//!
//! The backup has its own connections to the nodes: a controller without an ingress has no others, and the calls of a
//! barrier must not queue behind forwarded requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::envelopes::TextEnvelope;
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::timeline::Revision;
use flotilla_process::clock::wall_ms;
use flotilla_tasks::backup::protocol::BackupCall;
use flotilla_transport::peer::{LIVENESS_TIMEOUT, Peers};

/// The difference from the nodes' clocks at which the local one counts as wrong. Their readings are up to 2 s old.
const CLOCK_TOLERANCE_MS: u64 = 10_000;

#[derive(Clone, Debug)]
pub struct Leaders(pub Arc<Peers>);

impl Leaders {
    /// Probes the nodes of the metadata until the future is dropped.
    pub async fn probe(&self, feed: &Feed) {
        let follow_metadata = async {
            let mut epochs = feed.subscribe();
            loop {
                self.set_members(feed);
                // The feed outlives this future.
                let _ = epochs.changed().await;
            }
        };
        // Backups need a feature level at which every node expects the version.
        self.0.set_version_handshake(true);
        tokio::select! {
            biased;
            () = follow_metadata => {}
            () = self.0.clone().probe(|_, _| {}) => {}
        }
    }

    fn set_members(&self, feed: &Feed) {
        let metadata = feed.snapshot();
        let nodes = metadata.nodes.iter();
        self.0
            .set_members(nodes.map(|(name, node)| (name.clone(), node.peer.clone())));
    }

    /// Returns the node that last reported to lead a Raft group.
    pub fn of(&self, raft_group: u16) -> anyhow::Result<String> {
        let replicas = self.0.replicas(raft_group).into_iter();
        let leading = replicas.filter(|(node, replica)| replica.leader.as_ref() == Some(node));
        let leader = leading.max_by_key(|(_, replica)| replica.term).map(|(node, _)| node);
        leader.with_context(|| format!("Raft group {} has no leader", RaftGroup::name_of(raft_group)))
    }

    /// Returns the versions of the metadata that the live nodes last reported.
    pub fn revisions(&self) -> Vec<Revision> {
        let live = self.0.nodes().into_iter().filter(|node| node.live);
        let reported = live.filter_map(|node| node.info).map(|info| Revision {
            epoch: info.epoch,
            timeline: info.timeline,
        });
        reported.collect()
    }

    /// Calls the replica on `node`. Fails early if the node stops responding to probes.
    pub async fn call<C: LeaderCall<Family = BackupCall>>(
        &self,
        node: &str,
        raft_group: u16,
        call: C,
        timeout: Duration,
    ) -> anyhow::Result<C::Response> {
        let request = serde_json::to_vec(&call.into_family())?;
        let call = PeerCall::Backup {
            group: raft_group,
            request: &request,
        };
        let (kind, payload) = (call.kind(), call.encode());
        let response = tokio::select! {
            biased;
            response = self.0.call_kind(node, kind, payload, Instant::now() + timeout) => response.map_err(|error| error.to_string()),
            () = self.unresponsive(node) => Err("the node stopped responding".to_owned()),
        };
        let response =
            response.and_then(|reply| TextEnvelope::Json.decode(reply).map_err(|failure| failure.to_string()));
        let outcome = response
            .and_then(|body| serde_json::from_slice(&body).map_err(|error| format!("malformed response: {error}")));
        outcome.map_err(|reason| anyhow!("Raft group {} on {node}: {reason}", RaftGroup::name_of(raft_group)))
    }

    /// Waits until a node has been silent for several checks, so that one stall does not discard a long upload.
    async fn unresponsive(&self, node: &str) {
        let mut silent_checks = 0;
        while silent_checks < 3 {
            tokio::time::sleep(LIVENESS_TIMEOUT).await;
            silent_checks = if self.0.is_live(node) { 0 } else { silent_checks + 1 };
        }
    }

    /// Returns the time in milliseconds since the Unix epoch. One wrong clock must not expire the restore points, so
    /// the median of the nodes' clocks replaces a local one that is far from it.
    pub fn now_ms(&self) -> i64 {
        let live = self.0.nodes().into_iter().filter(|node| node.live);
        let mut clocks: Vec<i64> = live.filter_map(|node| node.info?.clock_ms).collect();
        let own = wall_ms();
        clocks.push(own);
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        if own.abs_diff(median) > CLOCK_TOLERANCE_MS {
            median
        } else {
            own
        }
    }
}
