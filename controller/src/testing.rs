//! Builds commands and metadata for the tests of this crate and of others.

use std::collections::BTreeMap;

use crate::link::{LinkPhase, LinkedTopic, SourceQueue};
use crate::metadata::{Metadata, Node, Policy, RaftGroup, Replica, Segment, Topic};
use crate::observed::{NodeStatus, Observed, ReplicaStatus};
use crate::queue_move::{MoveOutcome, MoveRequest};
use crate::state::{Command, Reply, State};
use crate::topic::TopicConfig;

/// The state of the controllers, for commands that must succeed.
#[derive(Debug, Default)]
pub struct Controllers {
    state: State,
    log_index: u64,
}

impl Controllers {
    /// Returns the state after [`found`].
    pub fn new(policy: Policy) -> Self {
        let mut controllers = Self::default();
        controllers.apply(found(policy));
        controllers
    }

    /// Panics if the command is refused.
    pub fn apply(&mut self, command: Command) -> Reply {
        self.log_index += 1;
        let (reply, _) = self.state.apply(command.clone(), self.log_index);
        assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
        reply
    }

    pub fn metadata(&self) -> &Metadata {
        self.state.metadata()
    }

    /// Ends the change of a Raft group's members, as its leader would.
    pub fn settle(&mut self, group: u16) {
        self.apply(settle(self.metadata(), group));
    }

    /// Returns the reports of a cluster in which all nodes are live and can store `usable_bytes` more. Every replica that
    /// is not joining votes, and has `bytes`.
    pub fn observed(&self, usable_bytes: u64, bytes: u64) -> Observed {
        let mut observed = Observed::default();
        for name in self.metadata().nodes.keys() {
            let status = NodeStatus {
                usable_bytes: Some(usable_bytes),
                ..NodeStatus::default()
            };
            observed.nodes.insert(name.clone(), status);
        }
        for (number, group) in &self.metadata().groups {
            let voters = || group.members.iter().filter(|member| member.joining.is_none());
            for member in voters() {
                let status = ReplicaStatus {
                    id: member.id,
                    voters: vec![voters().map(|voter| voter.id).collect()],
                    bytes,
                    ..ReplicaStatus::default()
                };
                let node = observed.nodes.entry(member.node.clone()).or_default();
                node.replicas.insert(*number, status);
            }
        }
        observed
    }
}

/// Reports that a Raft group has the members that `metadata` lists.
pub fn settle(metadata: &Metadata, group: u16) -> Command {
    let members_epoch = metadata.groups[&group].members_epoch;
    Command::SettleMembers { group, members_epoch }
}

pub fn change_members(group: u16, add: Option<&str>, remove: Option<&str>) -> Command {
    Command::ChangeMembers {
        group,
        add: add.map(str::to_owned),
        remove: remove.map(str::to_owned),
    }
}

pub fn evacuate(node: &str, evacuating: bool) -> Command {
    let node = node.to_owned();
    Command::SetEvacuating { node, evacuating }
}

/// Sets the default policy with this number of replicas.
pub fn set_replicas(replicas: usize) -> Command {
    let policy = Policy {
        replicas,
        ..Policy::default()
    };
    Command::SetPolicy { policy }
}

/// Bootstraps the cluster `c` with the id `1`, at feature level 1.
pub fn found(policy: Policy) -> Command {
    Command::Found {
        name: "c".to_owned(),
        id: "1".to_owned(),
        policy,
        controllers: BTreeMap::new(),
        feature_level: 1,
        feature_version: String::new(),
    }
}

/// Raises the feature level on behalf of version 9.9.9.
pub fn raise_level(level: u32) -> Command {
    let version = "9.9.9".to_owned();
    Command::RaiseLevel { level, version }
}

/// Registers a node without a zone.
pub fn register(name: &str, volume: &str) -> Command {
    register_in_zone(name, volume, "")
}

pub fn register_in_zone(name: &str, volume: &str, zone: &str) -> Command {
    Command::RegisterNode {
        name: name.to_owned(),
        volume: volume.to_owned(),
        zone: zone.to_owned(),
        peer: format!("{name}:10912"),
    }
}

/// Creates or grows a topic with the default settings. Pins it to `groups`, unless there are none.
pub fn put_topic(name: &str, queues: u32, groups: &[u16]) -> Command {
    put_config(
        TopicConfig::new(name, queues),
        Some(groups).filter(|groups| !groups.is_empty()),
    )
}

/// Creates or changes a topic at the time 77. Its pins stay if `groups` is `None`.
pub fn put_config(config: TopicConfig, groups: Option<&[u16]>) -> Command {
    Command::PutTopic {
        config,
        if_absent: false,
        expected: None,
        groups: groups.map(<[u16]>::to_vec),
        now_ms: 77,
    }
}

pub fn set_draining(group: u16, draining: bool) -> Command {
    Command::SetDraining { group, draining }
}

pub fn move_request(topic: &str, queue: u32, to: u16) -> MoveRequest {
    let topic = topic.to_owned();
    MoveRequest { topic, queue, to }
}

/// Starts moves at the time 0.
pub fn start_moves(moves: impl IntoIterator<Item = MoveRequest>) -> Command {
    Command::StartMoves {
        moves: moves.into_iter().collect(),
        reason: String::new(),
        now_ms: 0,
    }
}

/// Ends a move whose old segment has no messages.
pub fn finish_empty_move(id: u64, now_ms: i64) -> Command {
    let outcome = MoveOutcome::Opened {
        end_offset: 0,
        writer_pause_ms: None,
        bytes_copied: 0,
    };
    Command::EndMove { id, outcome, now_ms }
}

/// Returns the record of the node `name`, whose volume has the same name.
pub fn node(name: &str, zone: &str) -> Node {
    Node {
        volume: name.to_owned(),
        zone: zone.to_owned(),
        peer: format!("{name}:10912"),
        evacuating: false,
        full: false,
    }
}

/// Returns a Raft group that was bootstrapped by replica 1 and prefers `n1`. Replica `i` is on node `n{i}`.
pub fn raft_group(number: u16, replicas: impl IntoIterator<Item = u64>) -> RaftGroup {
    let members = replicas.into_iter().map(|id| Replica::new(id, format!("n{id}")));
    RaftGroup {
        name: RaftGroup::name_of(number),
        creation: 1,
        members: members.collect(),
        preferred: "n1".to_owned(),
        founder: 1,
        draining: false,
        ending: false,
        members_epoch: None,
        replicas_max: None,
    }
}

/// Returns a topic with the id 1 whose queues have never moved, one in each of `groups`.
pub fn topic(name: &str, groups: &[u16]) -> Topic {
    Topic {
        id: 1,
        epoch: 1,
        created_ms: 0,
        config: TopicConfig::new(name, groups.len() as u32),
        pinned: Vec::new(),
        pinned_queues: BTreeMap::new(),
        queues: groups.iter().map(|group| vec![segment(1, *group, 0, None)]).collect(),
    }
}

pub fn segment(generation: u32, group: u16, start: i64, end: Option<i64>) -> Segment {
    Segment {
        generation,
        group,
        start,
        end,
    }
}

/// Returns the segments of a queue, each given by its generation, Raft group and start. The last one is open.
pub fn adjacent_segments(segments: &[(u32, u16, i64)]) -> Vec<Segment> {
    let ends = segments.iter().skip(1).map(|next| Some(next.2)).chain([None]);
    let with_ends = segments.iter().zip(ends);
    with_ends
        .map(|(&(generation, group, start), end)| segment(generation, group, start, end))
        .collect()
}

/// Returns a topic that the link `old` mirrors from these queues, each given by its broker name and id.
pub fn mirrored_topic(queues: &[(&str, u32)]) -> LinkedTopic {
    let queues = queues.iter().map(|&(broker_name, queue_id)| SourceQueue {
        broker_name: broker_name.to_owned(),
        queue_id,
    });
    LinkedTopic {
        link: "old".to_owned(),
        phase: LinkPhase::Mirroring,
        forced: false,
        paused: false,
        source_config: None,
        queues: queues.collect(),
    }
}
