//! Looks up banned volumes and the progress of a recovery in the metadata.

use std::collections::{BTreeMap, BTreeSet};

use super::FIRST_GENERATION;
use super::Metadata;
use crate::limits::BANNED_VOLUMES_MAX;
use crate::queue_move::MoveState;
use crate::recovery::{GroupRecovery, RecoveryStep};

impl Metadata {
    /// Returns whether a volume may never take part in the cluster again.
    pub fn is_banned(&self, volume: &str) -> bool {
        self.banned_volumes.contains_key(volume)
    }

    /// Returns the volume with the oldest ban if there is no room for another.
    pub(crate) fn ban_to_lift(&self) -> Option<String> {
        let oldest = self.banned_volumes.iter().min_by_key(|(_, epoch)| **epoch);
        let (volume, _) = oldest.filter(|_| self.banned_volumes.len() >= BANNED_VOLUMES_MAX)?;
        Some(volume.clone())
    }

    /// Iterates over the Raft groups whose recovery is not done.
    pub fn recovering_groups(&self) -> impl Iterator<Item = (u16, &GroupRecovery)> {
        let groups = self.recovery.iter().flat_map(|recovery| &recovery.groups);
        let unfinished = groups.filter(|(_, group)| group.step != RecoveryStep::Done);
        unfinished.map(|(number, group)| (*number, group))
    }

    /// Returns whether the recovery of any Raft group is not done.
    pub fn is_recovering(&self) -> bool {
        self.recovering_groups().next().is_some()
    }

    /// Returns the recovery of a Raft group, unless it is done.
    pub fn recovery_of(&self, raft_group: u16) -> Option<&GroupRecovery> {
        let group = self.recovery.as_ref()?.groups.get(&raft_group)?;
        (group.step != RecoveryStep::Done).then_some(group)
    }

    /// Returns the queues that have a segment in a Raft group, by topic, without the coordinator slots.
    pub fn queues_in(&self, raft_group: u16) -> BTreeMap<String, Vec<u32>> {
        let mut topics: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for topic in self.user_topics() {
            for (segments, queue) in topic.queues.iter().zip(0..) {
                if segments.iter().any(|segment| segment.group == raft_group) {
                    topics.entry(topic.config.name.clone()).or_default().push(queue);
                }
            }
        }
        topics
    }

    /// Returns the queues that have no segment in a Raft group, but may have had one, by topic. Their waiting messages stay
    /// there when the segment expires. Only the latest moves are recorded, so once one is forgotten, this includes every
    /// queue that has moved.
    pub fn former_queues_of(&self, raft_group: u16) -> BTreeMap<String, Vec<u32>> {
        let has_all_moves = self.moves.keys().zip(1..).all(|(id, expected)| *id == expected);
        let mut sources: BTreeMap<(u64, u32), BTreeSet<u16>> = BTreeMap::new();
        for done in self.moves.values().filter(|known| known.state == MoveState::Done) {
            sources
                .entry((done.topic_id, done.queue))
                .or_default()
                .insert(done.from);
        }
        let mut topics: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for topic in self.user_topics() {
            for (segments, queue) in topic.queues.iter().zip(0..) {
                let has_moved = segments.last().is_some_and(|open| open.generation > FIRST_GENERATION);
                let known = sources.get(&(topic.id, queue)).filter(|_| has_all_moves);
                if has_moved
                    && known.is_none_or(|groups| groups.contains(&raft_group))
                    && segments.iter().all(|segment| segment.group != raft_group)
                {
                    topics.entry(topic.config.name.clone()).or_default().push(queue);
                }
            }
        }
        topics
    }

    /// Returns the number of queues that are open in a Raft group, without the coordinator slots.
    pub fn open_queues_in(&self, raft_group: u16) -> usize {
        let queues = self.user_topics().flat_map(|topic| &topic.queues);
        let open = queues.filter_map(|segments| segments.last());
        open.filter(|segment| segment.group == raft_group).count()
    }
}

#[cfg(test)]
mod tests {
    use crate::limits::MOVES_ENDED_KEPT_MAX;
    use crate::metadata::Policy;
    use crate::state::Reply;
    use crate::testing::{Controllers, finish_empty_move, move_request, put_topic, register, start_moves};

    fn move_to(controllers: &mut Controllers, topic: &str, raft_group: u16) {
        let Reply::Moves { ids, .. } = controllers.apply(start_moves(vec![move_request(topic, 0, raft_group)])) else {
            panic!("the move of {topic} was refused");
        };
        controllers.apply(finish_empty_move(ids[0], 0));
    }

    #[test]
    fn a_queue_is_named_for_the_raft_groups_that_it_may_have_left() {
        let mut controllers = Controllers::new(Policy {
            replicas: 1,
            groups: 4,
            ..Policy::default()
        });
        controllers.apply(register("n1", "v"));
        for (topic, raft_group) in [("left", 1), ("stays", 2), ("wanders", 3)] {
            controllers.apply(put_topic(topic, 1, &[raft_group]));
            controllers.apply(put_topic(topic, 1, &[1, 2, 3, 4]));
        }
        let former = |controllers: &Controllers, raft_group| {
            Vec::from_iter(controllers.metadata().former_queues_of(raft_group).into_keys())
        };
        move_to(&mut controllers, "left", 2);
        move_to(&mut controllers, "wanders", 4);
        assert!(controllers.metadata().queues_in(1).is_empty());
        assert_eq!(former(&controllers, 1), ["left"]);
        assert!(former(&controllers, 2).is_empty());

        for raft_group in [3, 4].into_iter().cycle().take(MOVES_ENDED_KEPT_MAX) {
            move_to(&mut controllers, "wanders", raft_group);
        }
        assert!(controllers.metadata().moves.values().all(|known| known.topic != "left"));
        assert_eq!(former(&controllers, 1), ["left", "wanders"]);
    }
}
