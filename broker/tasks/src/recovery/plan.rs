//! Plans a recovery: asks every node for its replicas, and chooses a survivor for each Raft group without a quorum.
//!
//! The replicas stay open while they are compared. Without a quorum no new leader arises, so the most recent log
//! remains the most recent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::{Metadata, RaftGroup};
use flotilla_controller::recovery::{LostGroup, RecoveryPlan, Survivor};
use flotilla_replica::quorum;
use flotilla_transport::peer::NodeInfo;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::queries;

/// How long a node may take to report its replicas.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a node that may just be starting, and how often to ask it.
const START_WAIT: Duration = Duration::from_secs(4);
const START_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Added to the highest known term, because the lost replicas may have held elections that no other process saw.
const TERM_MARGIN: u64 = 1_000;

/// The status of the nodes that respond, by name.
type Reports = BTreeMap<String, NodeInfo>;

/// Why no recovery can be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("node {0} does not exist")]
    UnknownNode(String),
    #[error("node {0} responds, so it is not lost; leave it out of the lost nodes, even if its volume was replaced")]
    Responds(String),
    #[error(
        "{group} has no quorum, and these nodes do not respond: {}; start them, or name them as lost \
         (`--lost-nodes`) if their data is gone for good",
        .nodes.join(",")
    )]
    Silent { group: String, nodes: Vec<String> },
    #[error(
        "{group} has no quorum, and its replica on {node} is not open; wait if the node is starting, and otherwise see \
         its log. If the replica is beyond repair, empty the node's data directory"
    )]
    NotOpen { group: String, node: String },
    #[error(
        "every Raft group has a quorum at this moment, but these nodes do not respond or are shutting down: {}; try again \
         once they run, or name them as lost (`--lost-nodes`) if their data is gone for good",
        .0.join(",")
    )]
    Unconfirmed(Vec<String>),
    #[error("a restore is still running; follow it with `flotilla restore status`")]
    Restoring,
}

/// Returns what a recovery would do now if these nodes are lost. It has no groups if all have a quorum, which is an
/// error while another node with replicas is down or shutting down.
pub async fn make(broker: &Broker, lost_nodes: &BTreeSet<String>) -> Result<RecoveryPlan, PlanError> {
    let give_up = Instant::now() + START_WAIT;
    let mut plan = loop {
        let reports = gather(broker).await;
        match decide(&broker.metadata.snapshot(), lost_nodes, &reports) {
            Err(PlanError::Silent { .. } | PlanError::NotOpen { .. } | PlanError::Unconfirmed(_))
                if Instant::now() < give_up => {}
            decided => break decided?,
        }
        sleep(START_POLL_INTERVAL).await;
    };
    let completed = plan.groups.iter_mut().map(|(number, lost)| async move {
        lost.above_term = lost.above_term.max(broker.leaderships.of(*number).term) + TERM_MARGIN;
        if let Some(survivor) = &mut lost.survivor {
            survivor.last_store_ms = queries::last_store_time(broker, &survivor.node, *number).await;
        }
    });
    join_all(completed).await;
    Ok(plan)
}

async fn gather(broker: &Broker) -> Reports {
    let nodes: Vec<String> = broker
        .metadata
        .read(|metadata| metadata.nodes.keys().cloned().collect());
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let reports = nodes.into_iter().map(|node| async move {
        let info = match node == broker.node {
            true => NodeInfo {
                replicas: broker.replicas.infos(),
                stopping: broker.condition.is_stopping(),
                ..NodeInfo::default()
            },
            false => broker.peers.fetch_info(&node, deadline).await.ok()?,
        };
        Some((node, info))
    });
    join_all(reports).await.into_iter().flatten().collect()
}

fn decide(metadata: &Metadata, lost_nodes: &BTreeSet<String>, reports: &Reports) -> Result<RecoveryPlan, PlanError> {
    // A restored group whose node is lost is downloaded again, which loses nothing.
    if metadata.is_restoring() {
        return Err(PlanError::Restoring);
    }
    let mut plan = RecoveryPlan::default();
    for name in lost_nodes {
        // The request may be a repetition of the one that removed the node.
        let was_removed = metadata.recovery.iter().any(|latest| latest.lost_nodes.contains(name));
        match metadata.nodes.get(name) {
            Some(_) if reports.contains_key(name) => return Err(PlanError::Responds(name.clone())),
            Some(node) => drop(plan.lost_nodes.insert(name.clone(), node.volume.clone())),
            None if was_removed => {}
            None => return Err(PlanError::UnknownNode(name.clone())),
        }
    }
    for (number, group) in &metadata.groups {
        let is_being_recovered = metadata.recovery_of(*number).is_some_and(|recovery| {
            let mut members = group.members.iter();
            members.any(|member| member.id == recovery.replica && !lost_nodes.contains(&member.node))
        });
        if !is_being_recovered && let Some(lost) = decide_group(*number, group, lost_nodes, reports)? {
            plan.groups.insert(*number, lost);
        }
    }
    if plan.groups.is_empty() {
        plan.lost_nodes.clear();
        let absent = absent_nodes(metadata, lost_nodes, reports);
        // A repeated request follows the running recovery.
        if !absent.is_empty() && !metadata.is_recovering() {
            return Err(PlanError::Unconfirmed(absent));
        }
    }
    Ok(plan)
}

/// Returns the nodes with replicas that are neither named as lost nor known to keep running. A node that is shutting
/// down still votes, but may return without its data, as a pod does that is deleted together with its volume.
fn absent_nodes(metadata: &Metadata, lost_nodes: &BTreeSet<String>, reports: &Reports) -> Vec<String> {
    let members = metadata.groups.values().flat_map(|group| &group.members);
    let mut nodes: BTreeSet<String> = members.map(|member| member.node.clone()).collect();
    nodes.retain(|node| {
        !lost_nodes.contains(node) && reports.get(node).is_none_or(|info| info.stopping || info.leaving)
    });
    nodes.into_iter().collect()
}

/// Returns `None` for a Raft group with a quorum. Fails unless every other replica is either open or lost, because one
/// that is merely absent could restore the quorum or have a more recent log.
fn decide_group(
    number: u16,
    group: &RaftGroup,
    lost_nodes: &BTreeSet<String>,
    reports: &Reports,
) -> Result<Option<LostGroup>, PlanError> {
    let mut open = Vec::new();
    let (mut silent, mut not_open) = (Vec::new(), None);
    for member in group.members.iter().filter(|member| !lost_nodes.contains(&member.node)) {
        let node = member.node.clone();
        match reports.get(&node).map(|report| report.replicas.get(&number)) {
            Some(Some(info)) if quorum::is_current(group, &node, info) => open.push((node, info.clone())),
            Some(_) => not_open = Some(node),
            None => silent.push(node),
        }
    }
    if quorum::has_quorum(group, &open) {
        return Ok(None);
    }
    let name = group.name.clone();
    if !silent.is_empty() {
        return Err(PlanError::Silent {
            group: name,
            nodes: silent,
        });
    }
    if let Some(node) = not_open {
        return Err(PlanError::NotOpen { group: name, node });
    }
    let survivor = quorum::most_recent(group, &open).map(|(node, info)| Survivor {
        node: node.clone(),
        replica: info.id,
        last_index: info.last_index,
        last_store_ms: None,
    });
    Ok(Some(LostGroup {
        bootstrap_replica: group.founder,
        survivor,
        above_term: open.iter().map(|(_, info)| info.term).max().unwrap_or(0),
    }))
}

#[cfg(test)]
mod tests {
    use flotilla_controller::testing::{node, raft_group};
    use flotilla_transport::peer::ReplicaInfo;

    use super::*;

    /// One Raft group with the replicas 1 to 5 on the nodes `n1` to `n5`.
    fn metadata() -> Metadata {
        let group = raft_group(1, 1..=5);
        let mut metadata = Metadata::default();
        for member in &group.members {
            metadata.nodes.insert(member.node.clone(), node(&member.node, ""));
        }
        metadata.groups.insert(1, group);
        metadata
    }

    /// The reports of replicas, each given by its id and the term and index of its last entry.
    fn reports(replicas: &[(u64, u64, u64)]) -> Reports {
        let reports = replicas.iter().map(|&(id, last_term, last_index)| {
            let info = ReplicaInfo {
                id,
                voters: vec![vec![1, 2, 3, 4, 5]],
                term: last_term,
                last_term,
                last_index,
                ..ReplicaInfo::default()
            };
            let report = NodeInfo {
                replicas: BTreeMap::from([(1, info)]),
                ..NodeInfo::default()
            };
            (format!("n{id}"), report)
        });
        reports.collect()
    }

    fn plan(lost: &[&str], reports: &Reports) -> Result<RecoveryPlan, PlanError> {
        let lost = lost.iter().map(|name| (*name).to_owned()).collect();
        decide(&metadata(), &lost, reports)
    }

    #[test]
    fn the_log_with_the_highest_term_survives_even_if_it_is_shorter() {
        let plan = plan(&["n3", "n4", "n5"], &reports(&[(1, 2, 90), (2, 3, 70)])).unwrap();
        let lost = &plan.groups[&1];
        let survivor = lost.survivor.as_ref().unwrap();
        assert_eq!((survivor.replica, survivor.last_index, lost.above_term), (2, 70, 3));
        assert_eq!(plan.lost_nodes.len(), 3);
    }

    #[test]
    fn a_group_with_a_quorum_is_never_forced() {
        let three = reports(&[(1, 2, 9), (2, 2, 9), (3, 2, 9)]);
        assert_eq!(plan(&["n4", "n5"], &three), Ok(RecoveryPlan::default()));
    }

    #[test]
    fn empty_plan_is_an_error_while_nodes_are_down_or_stopping() {
        let mut all = reports(&[1, 2, 3, 4, 5].map(|id| (id, 2, 9)));
        assert_eq!(plan(&[], &all), Ok(RecoveryPlan::default()));
        all.remove("n5");
        all.get_mut("n3").unwrap().stopping = true;
        all.get_mut("n4").unwrap().leaving = true;
        let error = plan(&[], &all).unwrap_err().to_string();
        assert!(error.contains("shutting down: n3,n4,n5;"), "{error}");
    }

    #[test]
    fn every_replica_must_be_open_or_lost() {
        let mut two = reports(&[(1, 2, 9), (2, 2, 9)]);
        let (group, nodes) = ("g1".to_owned(), vec!["n4".to_owned(), "n5".to_owned()]);
        assert_eq!(plan(&["n3"], &two), Err(PlanError::Silent { group, nodes }));
        assert_eq!(plan(&["n2"], &two), Err(PlanError::Responds("n2".to_owned())));
        assert_eq!(plan(&["n9"], &two), Err(PlanError::UnknownNode("n9".to_owned())));
        two.insert("n3".to_owned(), NodeInfo::default());
        let (group, node) = ("g1".to_owned(), "n3".to_owned());
        assert_eq!(plan(&["n4", "n5"], &two), Err(PlanError::NotOpen { group, node }));
    }
}
