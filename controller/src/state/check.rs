//! Checks the invariants of the controllers' state. Every entry checks the records that it changed; tests check
//! everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::move_index::MoveIndex;
use super::{QueueCounts, State};
use crate::coordinator_slots::{self, SLOTS};
use crate::metadata::{Change, RaftGroup, Segment, Topic};
use crate::queue_move::QueueMove;

const GROUPS: &str = "Raft groups";
const TOPICS: &str = "topics";
const MOVES: &str = "moves";
const CONTROLLERS: &str = "controllers";
const USERS: &str = "users";

impl State {
    /// Checks the records that these changes touched.
    pub fn check_changes(&self, changes: &[Change]) -> CheckResult {
        for change in changes {
            match change {
                Change::Group(number, _) => self.check_group(*number)?,
                Change::Topic(name, _) => self.check_topic_named(name)?,
                // `Command::is_well_formed` bounds it, and no other record refers to it.
                Change::Storage(_) => {}
                Change::Move(id, _) => self.check_move(*id)?,
                Change::Restore(_) => {}
                Change::Recovery(_) | Change::BannedVolume(..) => {}
                Change::Controller(..) | Change::ControllerRemoval(..) => self.check_controllers()?,
                Change::User(name, _) => self.check_user(name)?,
                Change::Timelines(_) => {}
                Change::Link(..) => {}
                Change::LinkedTopic(name, _) => self.check_linked_topic(name)?,
                Change::Cluster(_) | Change::Node(..) | Change::SubscriptionGroup(..) | Change::KvConfig(..) => {}
            }
        }
        Ok(())
    }

    /// Returns the approximate number of items that [`State::check`] visits.
    pub fn weight(&self) -> usize {
        let queues = usize::try_from(self.queues.total()).unwrap_or(usize::MAX);
        queues
            + SLOTS as usize
            + self.metadata.topics.len()
            + self.metadata.groups.len()
            + self.metadata.moves.len()
            + self.metadata.users.len()
    }

    /// Checks all invariants.
    pub fn check(&self) -> CheckResult {
        let metadata = &self.metadata;
        metadata
            .groups
            .keys()
            .try_for_each(|number| self.check_group(*number))?;
        metadata
            .topics
            .keys()
            .try_for_each(|name| self.check_topic_named(name))?;
        metadata.moves.keys().try_for_each(|id| self.check_move(*id))?;
        metadata.users.keys().try_for_each(|name| self.check_user(name))?;
        let mut linked = metadata.linked_topics.keys();
        linked.try_for_each(|name| self.check_linked_topic(name))?;
        self.check_controllers()?;
        let (slots, groups) = (metadata.topics.get(coordinator_slots::TOPIC), metadata.groups.len());
        let slots = slots.map(|slots| (slots.is_coordinator_slots(), slots.queues.len()));
        let wanted = (groups > 0).then_some((true, SLOTS as usize));
        must_hold!(
            slots == wanted,
            TOPICS,
            "coordinator slots",
            "found {slots:?} with {groups} Raft groups"
        );
        let stays = groups == 0 || metadata.groups.values().any(|group| !group.draining);
        must_hold!(stays, GROUPS, "all", "all {groups} are draining");
        for (name, topic) in &metadata.topics {
            let pinned = &topic.pinned;
            let is_set = pinned.is_sorted_by(|group, next| group < next);
            let lost = pinned.iter().find(|group| !metadata.groups.contains_key(group));
            must_hold!(
                is_set && lost.is_none(),
                TOPICS,
                name,
                "is pinned to {pinned:?}, which must be sorted, distinct and exist; missing Raft group: {lost:?}"
            );
        }
        let counted = QueueCounts::of(metadata.user_topics().map(Arc::as_ref));
        must_hold!(
            self.queues == counted,
            TOPICS,
            "queues",
            "cached counts are {:?}, but recomputed counts are {counted:?}",
            self.queues
        );
        let moves = MoveIndex::of(&metadata.moves);
        must_hold!(
            self.moves == moves,
            MOVES,
            "index",
            "cached index is {:?}, but recomputed index is {moves:?}",
            self.moves
        );
        let mut generations = BTreeMap::new();
        for (id, known) in &metadata.moves {
            let other = generations.insert(known.generation, id);
            must_hold!(
                other.is_none(),
                MOVES,
                id,
                "shares generation {} with move {other:?}",
                known.generation
            );
        }
        Ok(())
    }

    fn check_group(&self, number: u16) -> CheckResult {
        let Some(group) = self.metadata.groups.get(&number) else {
            return Ok(());
        };
        let (name, last) = (&group.name, self.counters.group);
        must_hold!(
            *name == RaftGroup::name_of(number),
            GROUPS,
            number,
            "has unexpected name {name}"
        );
        must_hold!(
            number <= last,
            GROUPS,
            number,
            "exceeds the last allocated number {last}"
        );
        let stays = group.staying().any(|member| member.node == group.preferred);
        let is_unplaced = group.members.is_empty() && self.metadata.awaits_download(number);
        must_hold!(
            stays || is_unplaced,
            GROUPS,
            number,
            "preferred leader {} is not among the remaining replicas of {:?}",
            group.preferred,
            group.members
        );
        let (mut nodes, last) = (BTreeSet::new(), self.counters.replica);
        for member in &group.members {
            let node = self.metadata.nodes.get(&member.node);
            must_hold!(
                node.is_some(),
                GROUPS,
                number,
                "has a replica on unknown node {}",
                member.node
            );
            must_hold!(
                nodes.insert(&member.node),
                GROUPS,
                number,
                "has two replicas on {}",
                member.node
            );
            let source = member.joining.as_ref().and_then(|joining| joining.replaces.as_ref());
            must_hold!(
                source.is_none_or(|source| !member.leaving && group.on(source).is_some_and(|source| source.leaving)),
                GROUPS,
                number,
                "has {member:?}, which replaces no leaving replica"
            );
            must_hold!(
                member.id <= last,
                GROUPS,
                number,
                "has {member:?}, which exceeds the last allocated id {last}"
            );
        }
        Ok(())
    }

    fn check_topic_named(&self, name: &str) -> CheckResult {
        let Some(topic) = self.metadata.topics.get(name) else {
            return Ok(());
        };
        let (queues, wanted, last) = (topic.queues.len(), topic.config.queues, self.counters.topic);
        must_hold!(
            queues == wanted as usize,
            TOPICS,
            name,
            "has {queues} queues, but is configured with {wanted}"
        );
        let given = topic.is_coordinator_slots() || topic.id <= last;
        must_hold!(
            given,
            TOPICS,
            name,
            "has id {}, which exceeds the last allocated id {last}",
            topic.id
        );
        for (segments, number) in topic.queues.iter().zip(0..) {
            self.check_segments(topic, number, segments)?;
        }
        Ok(())
    }

    /// Checks that the segments ascend without overlap and that only the last one is open. A segment that was lost with
    /// its Raft group leaves a gap.
    fn check_segments(&self, topic: &Topic, number: u32, segments: &[Segment]) -> CheckResult {
        let key = (&topic.config.name, number);
        let open = segments.last().is_some_and(|last| last.end.is_none());
        must_hold!(open, TOPICS, key, "has no open segment: {segments:?}");
        for pair in segments.windows(2) {
            let (ended, next) = (pair[0], pair[1]);
            must_hold!(
                ended.precedes(&next),
                TOPICS,
                key,
                "{next:?} is not a valid successor of {ended:?}"
            );
        }
        let groups = &self.metadata.groups;
        let lost = segments.iter().find(|segment| !groups.contains_key(&segment.group));
        must_hold!(lost.is_none(), TOPICS, key, "{lost:?} is in an unknown Raft group");
        Ok(())
    }

    /// Checks that a queue has at most one running move, which starts at its open segment.
    fn check_move(&self, id: u64) -> CheckResult {
        let Some(known) = self.metadata.moves.get(&id) else {
            return Ok(());
        };
        let QueueMove {
            topic,
            topic_id,
            queue,
            from,
            ..
        } = known;
        let (last, newest) = (self.counters.queue_move, self.counters.generation);
        let given = id <= last && known.generation <= newest;
        must_hold!(
            given,
            MOVES,
            id,
            "has generation {}, but the last allocated id is {last} and the last allocated generation is {newest}",
            known.generation
        );
        let (in_flight, ended) = (known.is_in_flight(), known.ended_ms);
        must_hold!(
            in_flight == ended.is_none(),
            MOVES,
            id,
            "is {:?}, but its end time is {ended:?}",
            known.state
        );
        if in_flight {
            let topic = self.metadata.topics.get(topic).filter(|topic| topic.id == *topic_id);
            let open = topic.and_then(|topic| topic.open_segment(*queue));
            let is_there = open.is_some_and(|open| open.group == *from);
            must_hold!(
                is_there,
                MOVES,
                id,
                "has source group {from}, but the open segment is {open:?}"
            );
            let indexed = self.moves.of_queue(*topic_id, *queue);
            must_hold!(
                indexed == Some(id),
                MOVES,
                id,
                "is in flight, but the index has {indexed:?} for its queue"
            );
        }
        Ok(())
    }

    /// Checks that a user has at most one rule and one default rule per resource.
    fn check_user(&self, name: &str) -> CheckResult {
        let Some(user) = self.metadata.users.get(name) else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        for rule in &user.rules {
            let (resource, is_default) = (&rule.resource, rule.is_default);
            let is_new = seen.insert((is_default, resource));
            must_hold!(
                is_new,
                USERS,
                name,
                "has two rules for {resource}, default: {is_default}"
            );
        }
        Ok(())
    }

    fn check_controllers(&self) -> CheckResult {
        let mut ids = BTreeMap::new();
        for (name, controller) in &self.metadata.controllers {
            let (id, last) = (controller.replica, self.counters.controller);
            must_hold!(
                id <= last,
                CONTROLLERS,
                name,
                "has id {id}, which exceeds the last allocated id {last}"
            );
            let other = ids.insert(id, name);
            must_hold!(other.is_none(), CONTROLLERS, name, "shares id {id} with {other:?}");
        }
        for (name, removal) in &self.metadata.controller_removals {
            let listed = self.metadata.controllers.get(name).map(|known| known.replica);
            let expected = self.metadata.is_leaving(name).then_some(removal.replica);
            must_hold!(
                listed == expected,
                CONTROLLERS,
                name,
                "has id {listed:?} after {removal:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "check_test.rs"]
mod tests;
