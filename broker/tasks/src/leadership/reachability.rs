//! Decides which nodes are connected well enough to lead.
//!
//! A leader needs only its own connections to a quorum to stay elected. But a node that cannot connect to it cannot forward its
//! clients' requests, as behind a wrong firewall rule or one broken path. Nodes therefore report whom they do not reach.

use flotilla_transport::peer::NodeView;

/// Returns whether `from` reaches `to`, or `None` if there is no current report.
fn reaches(from: &NodeView, to: &NodeView) -> Option<bool> {
    if from.is_local {
        return Some(to.live);
    }
    let unreachable = from.info.as_ref().filter(|_| from.live)?.unreachable.as_ref()?;
    Some(!unreachable.contains(&to.name))
}

/// Returns false if a running node is known not to reach the node `name`.
pub fn is_reached_by_all(nodes: &[NodeView], name: &str) -> bool {
    let Some(target) = nodes.iter().find(|node| node.name == name) else {
        return true;
    };
    let runs = |node: &NodeView| nodes.iter().any(|other| reaches(other, node) == Some(true));
    nodes.iter().all(|node| match node.live {
        true => reaches(node, target) != Some(false),
        // Its report does not arrive here, so the path is taken to be the same in both directions.
        false => !runs(node) || reaches(target, node) != Some(false),
    })
}

/// Returns whether the node `name` reaches all others that this node reaches.
pub fn reaches_all(nodes: &[NodeView], name: &str) -> bool {
    let Some(candidate) = nodes.iter().find(|node| node.name == name) else {
        return false;
    };
    let mut others = nodes.iter().filter(|node| node.live && !node.is_local);
    others.all(|other| reaches(candidate, other) == Some(true))
}

#[cfg(test)]
mod tests {
    use flotilla_transport::peer::NodeInfo;

    use super::*;

    /// Returns what `local` knows if no connection can be opened along the `broken` paths.
    fn view(local: &str, broken: &[(&str, &str)]) -> Vec<NodeView> {
        let node = |name: &str| {
            let unreachable = broken.iter().filter(|(from, _)| *from == name);
            NodeView {
                name: name.to_owned(),
                is_local: name == local,
                live: !broken.contains(&(local, name)),
                peer_address: String::new(),
                info: Some(NodeInfo {
                    unreachable: Some(unreachable.map(|(_, to)| (*to).to_owned()).collect()),
                    ..NodeInfo::default()
                }),
            }
        };
        ["n1", "n2", "n3"].map(node).into()
    }

    /// Returns the nodes that `n1` would hand over to.
    fn successors(nodes: &[NodeView]) -> Vec<&'static str> {
        let better = ["n2", "n3"]
            .into_iter()
            .filter(|name| is_reached_by_all(nodes, name) && reaches_all(nodes, name));
        better.filter(|_| !is_reached_by_all(nodes, "n1")).collect()
    }

    /// Reported for Redpanda as redpanda-data/redpanda#2856.
    #[test]
    fn leadership_goes_to_a_node_that_all_reach_and_stays_there() {
        assert_eq!(successors(&view("n1", &[("n2", "n1"), ("n3", "n1")])), ["n2", "n3"]);
        let one_path = [("n1", "n2"), ("n2", "n1")];
        assert_eq!(successors(&view("n1", &one_path)), ["n3"]);
        let reached = ["n1", "n2", "n3"].map(|name| is_reached_by_all(&view("n3", &one_path), name));
        assert_eq!(reached, [false, false, true]);
    }

    #[test]
    fn dead_node_or_one_that_reaches_nobody_moves_no_leadership() {
        assert!(is_reached_by_all(&view("n1", &[]), "n1"));
        let mut dead = view("n1", &[("n1", "n2"), ("n3", "n2")]);
        assert!(is_reached_by_all(&dead, "n1") && is_reached_by_all(&dead, "n3"));
        dead[2].info = Some(NodeInfo::default());
        assert!(is_reached_by_all(&dead, "n1"), "an earlier release reports nothing");
        assert!(successors(&view("n1", &[("n2", "n1"), ("n2", "n3")])).is_empty());
    }
}
