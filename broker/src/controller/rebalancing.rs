//! Decides which moves `policy.auto_rebalance` starts. Queues move when their counts are uneven, as after a Raft group
//! was added or reopened, or when the load has been uneven for a while. `rebalancer.rs` gathers the inputs and starts
//! the moves.
//!
//! Invariants: no move starts until every Raft group has been healthy, with the same leader, for [`SETTLED_FOR`], or
//! while a drain has work left. [`RebalancePace`] sets the number of concurrent moves (including manual ones), the threshold and
//! duration of a load imbalance, and the cooldown of a queue after a move. A plan is made only when no move is in
//! flight; a load-based plan also waits one cooldown after the previous plan. Earlier plans and cooldowns are derived
//! from the moves in the metadata, so they survive a leader change. The metadata keeps the last `MOVES_ENDED_KEPT_MAX`
//! ended moves, and clock skew between controllers must be smaller than these durations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use flotilla_config::RebalancePace;
use flotilla_controller::coordinator_slots;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::planning::{self, GAIN_MIN, Loads, PlannedMove, QueueKey};
use flotilla_controller::queue_move::MoveRequest;
use tokio::time::Instant;

/// How long the cluster must be stable before a plan is made, so that nodes that start together are handled in one
/// plan.
pub const SETTLED_FOR: Duration = Duration::from_secs(10);
/// A load-based plan must relieve the busiest group of at least the average load divided by this number.
const MIN_GAIN_DIVISOR: u64 = 10;

/// Reasons recorded in the moves that start here.
const BY_COUNT: &str = "auto_rebalance: queues are uneven";
const BY_LOAD: &str = "auto_rebalance: load is uneven";

/// The controller leader's view of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupView {
    /// The leader's node, if it is live.
    pub leader: Option<String>,
    /// Live nodes with an open replica.
    pub live: BTreeSet<String>,
    /// Live nodes whose replica lags or is not open.
    pub behind: BTreeSet<String>,
}

/// Inputs for one rebalancing decision.
#[derive(Debug)]
pub struct ClusterView<'a> {
    /// The configured limits.
    pub pace: RebalancePace,
    /// The current metadata.
    pub metadata: &'a Metadata,
    /// Raft groups by number.
    pub groups: &'a BTreeMap<u16, GroupView>,
    /// The most recent load measurement.
    pub loads: Option<&'a Loads>,
    /// Monotonic time.
    pub now: Instant,
    /// Wall-clock time.
    pub now_ms: i64,
}

/// A batch of moves to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveBatch {
    pub moves: Vec<MoveRequest>,
    pub reason: &'static str,
}

/// Rebalancing state that the controller leader keeps between rounds.
#[derive(Debug, Default)]
pub struct RebalancePolicy {
    /// The last observed state of the groups, and the time of its last change.
    settled: Option<(BTreeMap<u16, GroupView>, Instant)>,
    /// When the load became uneven.
    uneven: Option<Instant>,
    /// The epoch and the number of queues in cooldown when the counts were last found even.
    even_at: Option<(u64, usize)>,
    /// Moves of the last plan that have not started.
    pending: VecDeque<PlannedMove>,
    reason: &'static str,
}

impl RebalancePolicy {
    /// Returns the moves to start now.
    pub fn next_moves(&mut self, view: &ClusterView<'_>) -> Option<MoveBatch> {
        if !all_groups_healthy(view) || is_draining(view.metadata) {
            *self = Self::default();
            return None;
        }
        if self.settled.as_ref().is_none_or(|(seen, _)| seen != view.groups) {
            *self = Self {
                settled: Some((view.groups.clone(), view.now)),
                ..Self::default()
            };
        }
        self.track_load(view);
        let (_, since) = self.settled.as_ref()?;
        if view.now.duration_since(*since) < SETTLED_FOR {
            return None;
        }
        let moves = view.metadata.moves.values();
        let in_flight = moves.filter(|known| known.is_in_flight()).count();
        if self.pending.is_empty() && in_flight == 0 {
            self.plan(view);
        }
        let mut moves = Vec::new();
        while in_flight + moves.len() < view.pace.at_a_time
            && let Some(planned) = self.pending.pop_front()
        {
            if is_still_valid(view.metadata, &planned) {
                moves.push(planned.request());
            }
        }
        (!moves.is_empty()).then_some(MoveBatch {
            moves,
            reason: self.reason,
        })
    }

    /// Discards the rest of the plan after moves were rejected because of a concurrent change.
    pub fn discard_plan(&mut self) {
        self.pending.clear();
    }

    fn track_load(&mut self, view: &ClusterView<'_>) {
        // Without a measurement, keep the previous result.
        let Some(loads) = view.loads else { return };
        self.uneven = match is_uneven(view.metadata, loads, view.pace.uneven_percent) {
            true => Some(self.uneven.unwrap_or(view.now)),
            false => None,
        };
    }

    fn plan(&mut self, view: &ClusterView<'_>) {
        let resting = queues_in_cooldown(view);
        let loads = view.loads.cloned().unwrap_or_default();
        let rebalanced = |loads: &Loads| planning::rebalance(view.metadata, loads, &resting);
        let known = (view.metadata.epoch, resting.len());
        if self.even_at != Some(known) {
            let by_count = rebalanced(&Loads::default()).moves;
            if !by_count.is_empty() {
                // If queues have to move anyway, choose them by load. Uneven coordinator slots alone do not justify
                // moving queues.
                let only_slots = by_count.iter().all(|planned| planned.topic == coordinator_slots::TOPIC);
                let moves = if only_slots { by_count } else { rebalanced(&loads).moves };
                self.begin(moves, BY_COUNT);
                return;
            }
            self.even_at = Some(known);
        }
        let long_uneven = |since: Instant| view.now.duration_since(since) >= view.pace.uneven_for;
        if !self.uneven.is_some_and(long_uneven) || planned_recently(view) {
            return;
        }
        // Whatever the outcome, wait a full period before the next attempt.
        self.uneven = Some(view.now);
        let plan = rebalanced(&loads);
        if has_enough_gain(view.metadata, &plan) {
            self.begin(plan.moves, BY_LOAD);
        }
    }

    fn begin(&mut self, moves: Vec<PlannedMove>, reason: &'static str) {
        self.pending = moves.into();
        self.reason = reason;
    }
}

/// Returns true if every group has a leader and a quorum, and no replica is catching up.
fn all_groups_healthy(view: &ClusterView<'_>) -> bool {
    let mut groups = view.metadata.groups.iter();
    let is_healthy = |(number, group): (&u16, &flotilla_controller::metadata::RaftGroup)| {
        let seen = view.groups.get(number);
        seen.is_some_and(|seen| {
            seen.leader.is_some() && seen.behind.is_empty() && 2 * seen.live.len() > group.members.len()
        })
    };
    groups.all(is_healthy)
}

/// Returns true if a draining group still has queues to move.
fn is_draining(metadata: &Metadata) -> bool {
    let draining = metadata.groups.iter().filter(|(_, group)| group.draining);
    let mut draining = draining.map(|(number, _)| *number);
    draining.any(|number| {
        let mut moves = metadata.moves.values();
        moves.any(|known| known.is_in_flight() && known.from == number) || !planning::drain(metadata, number).is_empty()
    })
}

/// Returns the load of each group that is not draining, or `None` unless all were measured.
fn group_loads(metadata: &Metadata, loads: &Loads) -> Option<Vec<u64>> {
    let open = metadata.groups.iter().filter(|(_, group)| !group.draining);
    open.map(|(number, _)| Some(loads.of_group(*number)?.load())).collect()
}

/// Returns the maximum and the average.
fn max_and_average(group_loads: &[u64]) -> (u64, u64) {
    let max = group_loads.iter().max().copied().unwrap_or(0);
    (max, group_loads.iter().sum::<u64>() / group_loads.len().max(1) as u64)
}

fn is_uneven(metadata: &Metadata, loads: &Loads, percent: u64) -> bool {
    group_loads(metadata, loads).is_some_and(|carried| {
        let (max, average) = max_and_average(&carried);
        max - average >= (average.saturating_mul(percent) / 100).max(GAIN_MIN)
    })
}

fn has_enough_gain(metadata: &Metadata, plan: &planning::Plan) -> bool {
    let groups = plan.groups.iter();
    let groups = groups.filter(|planned| metadata.groups.get(&planned.group).is_some_and(|group| !group.draining));
    let (before, after): (Vec<u64>, Vec<u64>) = groups
        .map(|planned| {
            let load = |share: planning::GroupShare| share.rate.unwrap_or_default().load();
            (load(planned.before), load(planned.after))
        })
        .unzip();
    let ((before, average), (after, _)) = (max_and_average(&before), max_and_average(&after));
    before.saturating_sub(after) >= (average / MIN_GAIN_DIVISOR).max(GAIN_MIN)
}

/// Returns the queues that are moving or in cooldown after a move, and compacted queues, whose move copies all keys.
fn queues_in_cooldown(view: &ClusterView<'_>) -> BTreeSet<QueueKey> {
    let moves = view.metadata.moves.values();
    let lately = moves.filter(|known| {
        known
            .ended_ms
            .is_none_or(|ended| is_within(view, ended, view.pace.rest))
    });
    let compacted = view.metadata.user_topics().filter(|topic| topic.config.is_compacted());
    let compacted = compacted.flat_map(|topic| (0..topic.config.queues).map(move |queue| (topic.id, queue)));
    let lately = lately.map(|known| (known.topic_id, known.queue));
    lately.chain(compacted).collect()
}

/// Returns true if this or an earlier leader started a plan within the cooldown.
fn planned_recently(view: &ClusterView<'_>) -> bool {
    let mut moves = view.metadata.moves.values();
    moves.any(|known| {
        let is_ours = [BY_COUNT, BY_LOAD].contains(&known.reason.as_str());
        // Coordinator slots carry no load, so their moves need not delay a load-based plan.
        is_ours && known.topic != coordinator_slots::TOPIC && is_within(view, known.started_ms, view.pace.rest)
    })
}

fn is_within(view: &ClusterView<'_>, then_ms: i64, time: Duration) -> bool {
    // A time far in the future came from a wrong clock and must not block rebalancing.
    u128::from(view.now_ms.abs_diff(then_ms)) < time.as_millis()
}

/// Returns true if a planned move is still valid.
fn is_still_valid(metadata: &Metadata, planned: &PlannedMove) -> bool {
    let open = metadata.topics.get(&planned.topic);
    let open = open.filter(|topic| topic.may_be_in(planned.queue, planned.to));
    let open = open.and_then(|topic| topic.open_segment(planned.queue));
    let mut moves = metadata.moves.values();
    open.is_some_and(|open| open.group == planned.from)
        && metadata.groups.get(&planned.to).is_some_and(|group| !group.draining)
        && !moves.any(|known| known.is_in_flight() && (&known.topic, known.queue) == (&planned.topic, planned.queue))
}

#[cfg(test)]
#[path = "rebalancing_test.rs"]
mod tests;
