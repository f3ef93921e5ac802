//! Reads from the metadata which replicas belong on this node's volume.

use std::collections::BTreeMap;

use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::RaftGroup;
use flotilla_controller::recovery::GroupRecovery;

/// The replicas assigned to this node: the group and the replica id, by Raft group number.
pub(super) type AssignedReplicas = BTreeMap<u16, (RaftGroup, u64)>;

/// Returns the Raft groups in `names` that have no replica on this node, or `None` if the node is not registered with
/// this volume.
pub(super) fn without_replica_here(broker: &Broker, volume: &str, names: &[String]) -> Option<Vec<String>> {
    broker.metadata.read(|metadata| {
        let here = metadata.nodes.get(&broker.node);
        here.filter(|node| node.volume == volume)?;
        let removed = names.iter().filter(|name| {
            let group = metadata.groups.values().find(|group| group.name == **name);
            match group {
                Some(group) => group.on(&broker.node).is_none(),
                None => metadata
                    .ended_groups
                    .iter()
                    .any(|number| RaftGroup::name_of(*number) == **name),
            }
        });
        Some(removed.cloned().collect())
    })
}

/// Returns the replicas assigned to this node. They belong to a volume, so there are none if another volume now has the
/// node's name. The second map has those that a recovery forces, from the same epoch: opening such a replica as an
/// ordinary one would set the survivor's data aside.
pub(super) fn assigned_replicas(broker: &Broker, volume: &str) -> (AssignedReplicas, BTreeMap<u16, GroupRecovery>) {
    broker.metadata.read(|metadata| {
        if metadata
            .nodes
            .get(&broker.node)
            .is_none_or(|node| node.volume != volume)
        {
            return Default::default();
        }
        let here = metadata.groups.iter().filter_map(|(number, group)| {
            let replica = group.members.iter().find(|replica| replica.node == broker.node)?;
            Some((*number, (group.clone(), replica.id)))
        });
        let here: AssignedReplicas = here.collect();
        let forced = metadata
            .recovering_groups()
            .filter(|(number, forced)| here.get(number).is_some_and(|(_, id)| *id == forced.replica))
            .map(|(number, forced)| (number, forced.clone()))
            .collect();
        (here, forced)
    })
}
