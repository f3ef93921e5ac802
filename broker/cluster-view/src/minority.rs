//! Detects that this process is on the small side of a network partition, so that it routes clients to the other side.
//!
//! A client keeps its name server for as long as that responds. If it were given only the nodes that its name server reaches, it would
//! stay away from the working majority until the partition ends.

use flotilla_transport::peer::NodeView;

use super::Broker;

/// Returns the nodes that do not respond, marked as live, if they are the majority and no Raft group has a leader here.
///
/// A node whose machine refuses connections is known to be down, and does not count. Nor does one with a `home_address`: a load
/// balancer knows better which nodes work.
pub fn other_side(broker: &Broker, nodes: &[NodeView]) -> Option<Vec<NodeView>> {
    let silent = nodes.iter().filter(|node| {
        let has_no_home = node.info.as_ref().is_some_and(|info| info.home.is_none());
        !node.live && has_no_home && !broker.peers.refuses_connections(&node.name)
    });
    let as_live = |node: &NodeView| NodeView {
        live: true,
        ..node.clone()
    };
    let others: Vec<NodeView> = silent.map(as_live).filter(|node| node.routable().is_some()).collect();
    if 2 * others.len() <= nodes.len() {
        return None;
    }
    let groups = broker.directory.group_numbers();
    let has_leader = |group| broker.leaderships.of(group).leader.is_some();
    (!groups.into_iter().any(has_leader)).then_some(others)
}
