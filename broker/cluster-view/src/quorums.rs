//! Tells which Raft groups have lost their quorum, as far as this process can see, and what to do about it.
//!
//! A node that is down looks like one that is lost for good. So the advice names both remedies, the safe one first.

use flotilla_controller::metadata::{Metadata, RaftGroup};
use flotilla_replica::quorum;
use flotilla_transport::peer::ReplicaInfo;

use super::Broker;

/// What to do when the controllers have lost the metadata.
pub const REBUILD_ADVICE: &str = "to rebuild the controllers from the nodes' metadata, stop all controllers, empty their \
     data directories, and start them with `restore.nodes` set (`restore.fromNodes=true` in the Helm chart)";

/// A Raft group that cannot elect a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostQuorum {
    pub group: String,
    /// The nodes of its replicas that do not respond.
    pub down: Vec<String>,
    /// The nodes of its replicas that respond, but have lost their data and so their vote.
    pub empty: Vec<String>,
    /// A peer address that one of the nodes that do not respond shares with another node.
    pub shared_address: Option<String>,
}

impl LostQuorum {
    /// Returns the loss if `replicas` cannot elect a leader. While a live node has not opened its replica, that is not
    /// known yet. `leader` is the one that this process knows.
    fn of(
        group: &RaftGroup,
        replicas: &[(String, ReplicaInfo)],
        leader: Option<&str>,
        is_live: impl Fn(&str) -> bool,
    ) -> Option<Self> {
        // A leader may reach nodes that this process does not. But one without a quorum still sends to new replicas, and
        // they report it. Only its own report shows that it has stopped leading.
        let has_stopped = |leader: &str| {
            let mut own = replicas.iter().filter(|(node, _)| node == leader);
            own.any(|(node, info)| quorum::is_current(group, node, info) && info.leader.as_deref() != Some(leader))
        };
        if leader.is_some_and(|leader| !has_stopped(leader)) {
            return None;
        }
        let (mut down, mut empty) = (Vec::new(), Vec::new());
        for node in group.members.iter().map(|member| &member.node) {
            if !is_live(node) {
                down.push(node.clone());
                continue;
            }
            let mut reports = replicas.iter().filter(|(reporter, _)| reporter == node);
            let (_, info) = reports.find(|(_, info)| quorum::is_current(group, node, info))?;
            let is_learner = !info.voters.is_empty() && !info.voters.iter().any(|voters| voters.contains(&info.id));
            if info.last_index == 0 || is_learner {
                empty.push(node.clone());
            }
        }
        (!quorum::has_quorum(group, replicas)).then(|| Self {
            group: group.name.clone(),
            down,
            empty,
            shared_address: None,
        })
    }

    /// Returns the problem and its remedy in one line.
    pub fn message(&self) -> String {
        let Self { group, down, empty, .. } = self;
        let check = self.shared_address.as_ref().map_or_else(String::new, |address| {
            format!("several nodes registered the same address, {address}, so check their `listen` and `advertise`; if they are down, ")
        });
        match (down.join(", "), empty.join(", ")) {
            (down, empty) if down.is_empty() => format!(
                "quorum lost: {group} has no leader, and its replicas on {empty} have no data; run `flotilla cluster recover`"
            ),
            (down, _) => format!(
                "quorum lost: {group} has no leader; {check}start {down}, or run `flotilla cluster recover --lost-nodes {}` if their \
                 data is lost for good",
                down.replace(' ', "")
            ),
        }
    }
}

/// Returns the loss of a Raft group's quorum, unless the group is being recovered.
pub fn lost(broker: &Broker, number: u16) -> Option<LostQuorum> {
    let group = broker.metadata.read(|metadata| {
        let group = metadata.groups.get(&number);
        group.filter(|_| metadata.recovery_of(number).is_none()).cloned()
    })?;
    let mut replicas = broker.peers.replicas(number);
    replicas.retain(|(node, _)| *node != broker.node);
    let local = broker.replicas.get(number);
    replicas.extend(local.map(|replica| (broker.node.clone(), replica.info())));
    let leader = broker.leaderships.of(number).leader;
    let mut lost = LostQuorum::of(&group, &replicas, leader.as_deref(), |node| broker.peers.is_live(node))?;
    lost.shared_address = broker.metadata.read(|metadata| shared_address(metadata, &lost.down));
    Some(lost)
}

/// Returns a peer address that one of `nodes` shares with another node. Such a node cannot be reached even if it runs.
fn shared_address(metadata: &Metadata, nodes: &[String]) -> Option<String> {
    let mut addresses = nodes.iter().filter_map(|name| Some(&metadata.nodes.get(name)?.peer));
    let is_shared = |address: &&String| metadata.nodes.values().filter(|node| node.peer == **address).count() > 1;
    addresses.find(is_shared).cloned()
}

/// Returns the losses of all Raft groups.
pub fn all_lost(broker: &Broker) -> Vec<LostQuorum> {
    let numbers = broker.directory.group_numbers().into_iter();
    numbers.filter_map(|number| lost(broker, number)).collect()
}

#[cfg(test)]
mod tests {
    use flotilla_controller::metadata::Replica;
    use flotilla_controller::testing::{Controllers, raft_group, register};

    use super::*;

    /// Returns the message for a group whose voters are 1, 2 and 3. Each node has a replica id in the metadata, and has
    /// opened that replica (`Some(true)`), has not (`Some(false)`), or is down.
    fn message(nodes: [(u64, Option<bool>); 3]) -> Option<String> {
        message_with_leader(nodes, None, &[])
    }

    /// Like [`message`], in a process that knows `leader`. The nodes in `reporters` report that leader, the others none.
    fn message_with_leader(
        nodes: [(u64, Option<bool>); 3],
        leader: Option<&str>,
        reporters: &[&str],
    ) -> Option<String> {
        let nodes: Vec<_> = ["n1", "n2", "n3"].into_iter().zip(nodes).collect();
        let members = nodes
            .iter()
            .map(|(node, (id, _))| Replica::new(*id, (*node).to_owned()));
        let group = RaftGroup {
            members: members.collect(),
            ..raft_group(1, [])
        };
        let open = nodes.iter().filter(|(_, (_, open))| *open == Some(true));
        let replicas = open.map(|(node, (id, _))| {
            let info = ReplicaInfo {
                id: *id,
                leader: leader.filter(|_| reporters.contains(node)).map(str::to_owned),
                last_index: if *id <= 3 { 9 } else { 0 },
                voters: if *id <= 3 { vec![vec![1, 2, 3]] } else { Vec::new() },
                ..ReplicaInfo::default()
            };
            ((*node).to_owned(), info)
        });
        let is_live = |name: &str| nodes.iter().any(|(node, (_, open))| *node == name && open.is_some());
        LostQuorum::of(&group, &replicas.collect::<Vec<_>>(), leader, is_live).map(|lost| lost.message())
    }

    #[test]
    fn the_remedy_depends_on_whether_the_nodes_are_down_or_empty() {
        let open = Some(true);
        assert_eq!(message([(1, open), (2, open), (3, None)]), None);
        assert_eq!(message([(1, open), (2, Some(false)), (3, None)]), None);
        let down = message([(1, open), (2, None), (3, None)]).unwrap();
        assert!(
            down.contains("start n2, n3") && down.contains("--lost-nodes n2,n3"),
            "{down}"
        );
        let empty = message([(1, open), (4, open), (5, open)]).unwrap();
        assert!(
            empty.contains("n2, n3 have no data; run `flotilla cluster recover`"),
            "{empty}"
        );
    }

    /// Reported for etcd as etcd-io/etcd#2652.
    #[test]
    fn nodes_with_the_same_address_are_not_simply_called_down() {
        let mut controllers = Controllers::new(Default::default());
        for node in ["n1", "n2", "n3"] {
            controllers.apply(register(node, node));
        }
        let (mut metadata, down) = (controllers.metadata().clone(), vec!["n2".to_owned()]);
        for (name, node) in &mut metadata.nodes {
            node.peer = format!("{name}:10912");
        }
        assert_eq!(shared_address(&metadata, &down), None);
        for node in metadata.nodes.values_mut() {
            node.peer = "127.0.0.1:10912".to_owned();
        }
        let lost = LostQuorum {
            group: "g1".to_owned(),
            shared_address: shared_address(&metadata, &down),
            down,
            empty: Vec::new(),
        };
        let expected = "the same address, 127.0.0.1:10912, so check their `listen` and `advertise`";
        assert!(lost.message().contains(expected), "{}", lost.message());
    }

    #[test]
    fn leader_reported_only_by_new_replicas_does_not_hide_quorum_loss() {
        let open = Some(true);
        let one_down = message_with_leader([(1, open), (4, open), (3, None)], Some("n1"), &["n2"]).unwrap();
        assert!(one_down.contains("--lost-nodes n3`"), "{one_down}");
        let none_down = message_with_leader([(1, open), (4, open), (5, open)], Some("n1"), &["n2", "n3"]).unwrap();
        assert!(none_down.contains("n2, n3 have no data"), "{none_down}");
    }

    #[test]
    fn quorum_loss_is_not_reported_if_leader_may_have_quorum() {
        let open = Some(true);
        let confirms = message_with_leader([(1, open), (4, open), (3, None)], Some("n1"), &["n1", "n2"]);
        assert_eq!(confirms, None);
        let is_unreachable = message_with_leader([(1, None), (2, open), (3, None)], Some("n1"), &["n2"]);
        assert_eq!(is_unreachable, None);
        // The reports of the voters can be older than a membership change.
        let has_changed = message_with_leader([(1, open), (4, open), (5, open)], Some("n1"), &["n1", "n2", "n3"]);
        assert_eq!(has_changed, None);
    }
}
