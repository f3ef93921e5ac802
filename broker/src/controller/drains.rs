//! Detects stalled drains and plans the moves that resume them. A drain stalls when the Raft group has open queues but
//! no outgoing move, because moves were cancelled or queues arrived after the drain began. The reconciler starts the
//! moves.
//!
//! Invariant: a drain is resumed only after no queue has been leaving the group for [`STALL_TIMEOUT`]. This gives the
//! caller of the drain time to start the moves, and acts as backoff for a move that is cancelled repeatedly. Pinned
//! queues stay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_controller::metadata::Metadata;
use flotilla_controller::planning::{self, PlannedMove};
use flotilla_controller::queue_move::MoveRequest;
use flotilla_controller::state::limits::MOVES_PER_COMMAND_MAX;
use tokio::time::Instant;

/// How long a drain must be idle before it is resumed; also the interval between attempts.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks since when each draining Raft group has been idle.
#[derive(Debug, Default)]
pub struct DrainTracker {
    idle: BTreeMap<u16, Instant>,
}

impl DrainTracker {
    /// Returns the groups whose drain has stalled. Each is returned at most once per [`STALL_TIMEOUT`].
    pub fn due(&mut self, metadata: &Metadata, now: Instant) -> Vec<u16> {
        let moves = metadata.moves.values().filter(|known| known.is_in_flight());
        let leaving: BTreeSet<u16> = moves.map(|known| known.from).collect();
        let groups = metadata.groups.iter();
        let idle = groups.filter(|(number, group)| group.draining && !leaving.contains(number));
        let idle: BTreeSet<u16> = idle.map(|(number, _)| *number).collect();
        self.idle.retain(|number, _| idle.contains(number));
        let mut due = Vec::new();
        for number in idle {
            let since = self.idle.entry(number).or_insert(now);
            if now.duration_since(*since) >= STALL_TIMEOUT {
                *since = now;
                due.push(number);
            }
        }
        due
    }
}

/// Plans moves out of a draining group, up to the limit for one command.
pub fn plan_drain_moves(metadata: &Metadata, raft_group: u16) -> Vec<MoveRequest> {
    let planned = planning::drain(metadata, raft_group);
    let requests = planned.iter().map(PlannedMove::request);
    requests.take(MOVES_PER_COMMAND_MAX).collect()
}

#[cfg(test)]
mod tests {
    use flotilla_controller::coordinator_slots;
    use flotilla_controller::metadata::Policy;
    use flotilla_controller::queue_move::MoveOutcome;
    use flotilla_controller::state::{Command, Reply};
    use flotilla_controller::testing::{
        Controllers, finish_empty_move, put_topic, register, set_draining, start_moves,
    };

    use super::*;

    /// The state of controllers with three groups, in which topic `t` has queues.
    fn with_queues(queues: u32) -> Controllers {
        let mut controllers = Controllers::new(Policy {
            replicas: 1,
            groups: 3,
            ..Policy::default()
        });
        controllers.apply(register("n1", "v"));
        controllers.apply(put_topic("t", queues, &[]));
        controllers
    }

    fn out_of(controllers: &Controllers, raft_group: u16) -> Vec<MoveRequest> {
        plan_drain_moves(controllers.metadata(), raft_group)
    }

    fn start(controllers: &mut Controllers, moves: Vec<MoveRequest>) -> Vec<u64> {
        match controllers.apply(start_moves(moves)) {
            Reply::Moves { ids, .. } => ids,
            other => panic!("{other:?}"),
        }
    }

    fn start_out_of(controllers: &mut Controllers, raft_group: u16) -> Vec<u64> {
        let moves = out_of(controllers, raft_group);
        start(controllers, moves)
    }

    fn cancel(controllers: &mut Controllers, ids: &[u64]) {
        for &id in ids {
            let outcome = MoveOutcome::Cancelled { reason: String::new() };
            controllers.apply(Command::EndMove { id, outcome, now_ms: 0 });
        }
    }

    /// Drains a group of its coordinator slots: what is left are its queues.
    fn drain_to_queues(controllers: &mut Controllers, raft_group: u16) {
        controllers.apply(set_draining(raft_group, true));
        let mut slots = out_of(controllers, raft_group);
        slots.retain(|request| request.topic == coordinator_slots::TOPIC);
        assert_eq!(slots.len(), controllers.metadata().slots_in(raft_group));
        for id in start(controllers, slots) {
            controllers.apply(finish_empty_move(id, 0));
        }
        assert_eq!(controllers.metadata().slots_in(raft_group), 0);
    }

    #[test]
    fn cancelled_drain_moves_are_retried_after_a_delay() {
        let mut controllers = with_queues(6);
        let mut drains = DrainTracker::default();
        let begun = Instant::now();
        let mut due = |controllers: &Controllers, seconds: u64| {
            drains.due(controllers.metadata(), begun + Duration::from_secs(seconds))
        };
        assert_eq!(due(&controllers, 0), [0_u16; 0], "nothing drains");
        drain_to_queues(&mut controllers, 2);
        assert_eq!(
            due(&controllers, 10),
            [0_u16; 0],
            "the caller of the drain starts the moves"
        );
        let ids = start_out_of(&mut controllers, 2);
        assert_eq!(ids.len(), 2);
        assert_eq!(due(&controllers, 20), [0_u16; 0], "they are on their way");
        cancel(&mut controllers, &ids);
        assert_eq!(due(&controllers, 30), [0_u16; 0]);
        assert_eq!(due(&controllers, 34), [0_u16; 0]);
        assert_eq!(due(&controllers, 35), [2]);
        assert_eq!(out_of(&controllers, 2).len(), 2);
        assert_eq!(due(&controllers, 36), [0_u16; 0], "one try at a time");
        assert_eq!(due(&controllers, 40), [2]);
        controllers.apply(set_draining(2, false));
        assert_eq!(due(&controllers, 50), [0_u16; 0]);
        controllers.apply(set_draining(2, true));
        assert_eq!(due(&controllers, 51), [0_u16; 0], "another drain");
    }

    #[test]
    fn drain_avoids_a_failed_target_while_another_is_available() {
        let mut controllers = with_queues(6);
        drain_to_queues(&mut controllers, 2);
        let targets = |controllers: &Controllers| {
            let moves = out_of(controllers, 2).into_iter();
            moves.map(|request| request.to).collect::<Vec<_>>()
        };
        assert_eq!(targets(&controllers), [1, 3]);
        let ids = start_out_of(&mut controllers, 2);
        cancel(&mut controllers, &[ids[0]]);
        assert_eq!(targets(&controllers), [3]);
        cancel(&mut controllers, &[ids[1]]);
        assert_eq!(targets(&controllers), [1, 3], "neither did");
    }

    #[test]
    fn drain_plans_no_moves_for_empty_groups_or_pinned_queues() {
        let mut controllers = with_queues(1);
        drain_to_queues(&mut controllers, 2);
        drain_to_queues(&mut controllers, 1);
        assert_eq!(out_of(&controllers, 2), []);
        assert_eq!(out_of(&controllers, 1).len(), 1);
        controllers.apply(put_topic("t", 1, &[1]));
        assert_eq!(out_of(&controllers, 1), []);
    }

    #[test]
    fn drain_attempt_is_limited_to_one_command() {
        let mut controllers = with_queues(3 * MOVES_PER_COMMAND_MAX as u32 + 30);
        drain_to_queues(&mut controllers, 1);
        assert_eq!(start_out_of(&mut controllers, 1).len(), MOVES_PER_COMMAND_MAX);
        assert_eq!(out_of(&controllers, 1).len(), 10);
    }
}
