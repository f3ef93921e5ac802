//! Raft groups that have had no leader for long.
//!
//! A request waits for an election, which takes less than a second. Where no majority lives it would wait in vain, and with it
//! all that its client sends over the same connection.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// From then on nobody waits as long as usual.
const LONG: Duration = Duration::from_secs(10);
/// If no request missed a leader for this long, the group may have had a leader in between.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Leaderless(Mutex<BTreeMap<u16, Spell>>);

#[derive(Clone, Copy, Debug)]
struct Spell {
    since: Instant,
    last: Instant,
}

impl Leaderless {
    /// Somebody looked for a group's leader, and there was one or not. True if there has been none for long.
    pub fn looked(&self, raft_group: u16, found: bool, now: Instant) -> bool {
        let mut spells = self.0.lock();
        if found {
            spells.remove(&raft_group);
            return false;
        }
        let spell = spells.entry(raft_group).or_insert(Spell { since: now, last: now });
        if now.duration_since(spell.last) > FORGOTTEN_AFTER {
            spell.since = now;
        }
        spell.last = now;
        now.duration_since(spell.since) > LONG
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_that_is_asked_in_vain_all_the_time_is_given_up() {
        let begin = Instant::now();
        let groups = Leaderless::default();
        let look = |seconds, found| groups.looked(1, found, begin + Duration::from_secs(seconds));
        assert!((0..=10).all(|second| !look(second, false)));
        assert!(look(11, false));
        assert!(!groups.looked(2, false, begin + Duration::from_secs(11)), "another one");
        assert!(!look(12, true));
        assert!(!look(13, false), "a new election");
        assert!((14..=23).all(|second| !look(second, false)));
        assert!(!look(60, false), "nobody knows what was in between");
    }
}
