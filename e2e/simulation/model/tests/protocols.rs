//! Checks that the protocols are safe in every interleaving within the bounds, and that deliberate bugs are found.

use std::fmt::Debug;
use std::hash::Hash;

use flotilla_model::backup::{self, Barrier, Shortcut};
use flotilla_model::moves::Moves;
use flotilla_model::raft::{Mistake, Raft};
use stateright::{Checker, Model};

/// So many states are looked at; with `FLOTILLA_TEST_SIZE=full` ten times as many.
const STATES: usize = 1_000_000;

/// What can be checked.
trait Protocol:
    Model<
        State: Clone + Debug + PartialEq + Hash + Send + Sync + 'static,
        Action: Clone + Debug + PartialEq + Send + Sync,
    > + Send
    + Sync
    + 'static
{
}

impl Protocol for Barrier {}
impl Protocol for Moves {}
impl Protocol for Raft {}

/// Explores states breadth first.
fn check<P: Protocol>(model: P, states: usize) -> impl Checker<P> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = model.checker().threads(threads).target_state_count(states);
    checker.spawn_bfs().join()
}

fn holds(name: &str, model: impl Protocol) {
    let is_full = std::env::var("FLOTILLA_TEST_SIZE").is_ok_and(|size| size == "full");
    let checked = check(model, if is_full { 10 * STATES } else { STATES });
    checked.assert_properties();
    println!("{name}: {} steps deep", checked.max_depth());
    println!("figure: S1 states of {name}: {}", checked.unique_state_count());
}

const MOVES: Moves = Moves {
    groups: 3,
    moves: 3,
    messages: 2,
    trims: 1,
    opens_too_early: false,
};

/// Small enough to be explored completely within [`STATES`].
const BARRIER: Barrier = Barrier {
    groups: 2,
    writes: 3,
    elections: 2,
    shortcut: None,
};

const RAFT: Raft = Raft {
    terms: 3,
    writes: 1,
    power_losses: 2,
    change_members: false,
    mistake: None,
};

const CHANGE: Raft = Raft {
    terms: 2,
    writes: 0,
    power_losses: 1,
    change_members: true,
    mistake: None,
};

#[test]
fn queue_moves_lose_nothing_and_never_have_two_writers() {
    holds("moving queues", MOVES);
}

#[test]
fn raft_group_keeps_committed_entries() {
    holds("a Raft group", RAFT);
}

#[test]
fn raft_group_keeps_committed_entries_during_membership_changes() {
    holds("a Raft group whose members change", CHANGE);
}

#[test]
fn opening_a_queue_too_early_is_detected() {
    let careless = Moves {
        opens_too_early: true,
        ..MOVES
    };
    let checked = check(careless, STATES);
    for promise in [
        "a queue has one writer at most",
        "every message is put behind the last one",
    ] {
        checked.assert_any_discovery(promise);
    }
}

#[test]
fn injected_raft_bugs_are_detected() {
    for (mistake, raft) in [
        (Mistake::ConfirmsTooEarly, RAFT),
        (Mistake::ForgetsVotes, RAFT),
        (Mistake::IgnoresOldMembers, CHANGE),
    ] {
        let mistake = Some(mistake);
        let checked = check(Raft { mistake, ..raft }, STATES);
        let found = checked.discovery("what is committed stays, and a term has one leader");
        assert!(found.is_some(), "{mistake:?} costs nothing");
    }
}

#[test]
fn a_restore_point_is_a_consistent_cut() {
    holds("the barrier of a backup", BARRIER);
}

#[test]
fn every_step_of_the_barrier_is_needed() {
    for shortcut in [
        Shortcut::NoPause,
        Shortcut::IgnoresExpiry,
        Shortcut::IgnoresOtherLeaders,
        Shortcut::IgnoresReelection,
        Shortcut::ReadsMetadataAnyTime,
    ] {
        let shortcut = Some(shortcut);
        // One cause and its effect suffice.
        let careless = Barrier {
            writes: 2,
            shortcut,
            ..BARRIER
        };
        let checked = check(careless, STATES);
        assert!(checked.discovery(backup::CONSISTENT).is_some(), "{shortcut:?} is safe");
    }
}
