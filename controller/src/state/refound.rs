//! Builds the first state of controllers that start from existing metadata: a node's copy, or a backup.
//!
//! Such metadata has no counters, and may be older than what some process has seen. The epoch and every counter
//! therefore continue a margin above the highest value in use.

use std::collections::BTreeMap;

use super::limits::GROUP_NUMBER_MAX;
use super::{ChangeSet, Counters, PersistedState, State};
use crate::features::Feature;
use crate::metadata::{Controller, Metadata, RemovalStep};
use crate::timeline::Timelines;

/// Number of epochs and ids that are skipped.
pub(crate) const MARGIN: u32 = 1_000_000;
/// Number of Raft group numbers that are skipped. A cluster has only [`GROUP_NUMBER_MAX`] in its lifetime.
const GROUP_MARGIN: u16 = 16;

impl State {
    /// Returns the state of new `controllers` that continue from `metadata`. Their replica ids, which count from 1, are
    /// raised above those of their predecessors, whose volumes are banned. Their log must start at the resulting epoch.
    pub fn refound(mut metadata: Metadata, mut controllers: BTreeMap<String, Controller>) -> Self {
        let mut counters = counters_above(&metadata);
        let first = counters.controller;
        for controller in controllers.values_mut() {
            controller.replica += first;
            counters.controller = counters.controller.max(controller.replica);
        }
        metadata.epoch += u64::from(MARGIN);
        metadata.controller_removals.retain(|name, removal| {
            if removal.step == RemovalStep::Leaving {
                removal.step = RemovalStep::Removed;
            }
            !controllers.contains_key(name)
        });
        let replaced = std::mem::replace(&mut metadata.controllers, controllers);
        if metadata.cluster.allows(Feature::Timelines) {
            metadata.timelines = Timelines::starting_at(metadata.epoch);
        }
        let mut changes = ChangeSet {
            log_index: metadata.epoch,
            recorded: Vec::new(),
        };
        let mut state = Self::from(PersistedState {
            metadata,
            counters,
            timeline: 0,
        });
        if state.metadata.cluster.allows(Feature::Recovery) {
            for controller in replaced.into_values() {
                state.ban(controller.volume, &mut changes);
            }
        }
        state
    }
}

fn counters_above(metadata: &Metadata) -> Counters {
    let controllers = metadata.controllers.values().map(|controller| controller.replica);
    let replicas = metadata.groups.values().flat_map(|group| {
        let members = group.members.iter().map(|member| member.id);
        members.chain([group.founder])
    });
    // Deleted topics leave no id behind, but each took a log entry.
    let topics = metadata.topics.values().map(|topic| topic.id).chain([metadata.epoch]);
    let segments = metadata.topics.values().flat_map(|topic| &topic.queues).flatten();
    let moved = metadata.moves.values().map(|queue_move| queue_move.generation);
    let generations = segments.map(|segment| segment.generation).chain(moved);
    let groups = metadata.groups.keys().chain(&metadata.ended_groups).copied();
    Counters {
        controller: above(controllers),
        replica: above(replicas),
        topic: above(topics),
        group: (groups.max().unwrap_or(0) + GROUP_MARGIN).min(GROUP_NUMBER_MAX),
        queue_move: above(metadata.moves.keys().copied()),
        generation: generations.max().unwrap_or(0).saturating_add(MARGIN),
    }
}

fn above(used: impl Iterator<Item = u64>) -> u64 {
    used.max().unwrap_or(0) + u64::from(MARGIN)
}

#[cfg(test)]
mod tests {
    use super::super::tests::Check;
    use super::*;
    use crate::features;
    use crate::state::{Command, Reply};
    use crate::testing::{self, move_request, raise_level, start_moves};

    fn put_topic(name: &str) -> Command {
        testing::put_topic(name, 3, &[1, 2])
    }

    fn move_queue(state: &State, name: &str) -> Command {
        let from = state.metadata.topics[name].queues[0][0].group;
        start_moves([move_request(name, 0, 3 - from)])
    }

    #[test]
    fn rebuilt_controllers_do_not_reuse_ids_allocated_after_metadata_copy() {
        let mut old = Check::with_groups();
        old.done(raise_level(features::NEWEST));
        old.done(Command::PutController {
            name: "c1".to_owned(),
            address: String::new(),
            volume: "old".to_owned(),
        });
        old.done(put_topic("kept"));
        let copy = old.state.metadata.clone();
        old.done(put_topic("lost"));
        old.done(move_queue(&old.state, "lost"));

        let controller = Controller {
            address: String::new(),
            replica: 1,
            volume: "new".to_owned(),
        };
        let mut new = State::refound(copy.clone(), [("c1".to_owned(), controller)].into());
        new.check().unwrap();
        assert_eq!(new.metadata.topics, copy.topics);
        assert!(new.metadata.is_banned("old") && !new.metadata.is_banned("new"));
        assert!(new.metadata.descends_from(old.state.metadata.revision()));
        assert!(new.metadata.controllers["c1"].replica > old.state.counters.controller);
        assert!(new.counters.replica > old.state.counters.replica && new.counters.group > old.state.counters.group);

        let epoch = new.metadata.epoch;
        new.apply(put_topic("next"), epoch + 1);
        assert!(new.metadata.topics["next"].id > old.state.counters.topic);
        let (Reply::Moves { ids, .. }, _) = new.apply(move_queue(&new, "next"), epoch + 2) else {
            panic!("the move was refused");
        };
        assert!(ids[0] > old.state.counters.queue_move);
        assert!(new.metadata.moves[&ids[0]].generation > old.state.counters.generation);
        new.check().unwrap();
    }

    #[test]
    fn the_first_change_of_a_leader_starts_its_timeline() {
        let mut state = Check::with_groups().state;
        let before = state.metadata.revision();
        let (_, changes) = state.apply(Command::Lead { timeline: 7 }, 10);
        assert_eq!((changes.len(), state.metadata.revision()), (0, before));
        let (_, first) = state.apply(put_topic("a"), 11);
        let (_, second) = state.apply(put_topic("b"), 12);
        assert_eq!((first.len(), second.len()), (2, 1));
        assert_eq!(state.metadata.revision().timeline, 7);
        assert!(state.metadata.descends_from(before));
    }
}
