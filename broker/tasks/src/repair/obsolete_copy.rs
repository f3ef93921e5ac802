//! Decides whether a replica that lacks the space to catch up may give up its old copy. Does no I/O.
//!
//! Such a replica restarts empty under a new id, so it never votes or acknowledges as if it still had its log. The old id
//! stays a voter that never responds until the new one has caught up. The other voters must therefore form a quorum
//! without it, and have everything that it has.

use flotilla_controller::metadata::RaftGroup;
use flotilla_raft_store::group::RefillShortage;
use flotilla_replica::quorum::is_current;
use flotilla_transport::peer::ReplicaInfo;

/// The reports of the replicas on other nodes, with those nodes.
pub type Others = [(String, ReplicaInfo)];

/// Returns the replica that leads in the highest term.
pub fn leader(others: &Others) -> Option<&ReplicaInfo> {
    let leaders = others.iter().filter(|(node, info)| info.leader.as_ref() == Some(node));
    leaders.map(|(_, info)| info).max_by_key(|info| info.term)
}

/// Returns how many more free bytes let `own` catch up as it is. That may be too many for entries, if some free space.
pub fn lacking_bytes(shortage: RefillShortage, own: &ReplicaInfo, others: &Others) -> u64 {
    let leader = leader(others).filter(|_| !shortage.is_snapshot);
    shortage.bytes + leader.map_or(0, |leader| leader.log_offset_end.saturating_sub(own.log_offset_end))
}

/// Returns whether a new copy fits in place of `own`.
///
/// If all replicas of a node fit on its disk at their current size, this holds for one of them: their growth adds up to no
/// more than the free space.
pub fn makes_room(shortage: RefillShortage, own: &ReplicaInfo, others: &Others) -> bool {
    let needed = if shortage.is_snapshot {
        Some(0)
    } else {
        new_copy_bytes(others)
    };
    own.last_index > 0 && needed.is_some_and(|needed| needed + shortage.bytes <= own.bytes)
}

/// Returns the size of the leader's copy, with a margin for the indexes and the larger reserve of a snapshot.
pub fn new_copy_bytes(others: &Others) -> Option<u64> {
    leader(others).map(|leader| leader.bytes + leader.bytes / 8)
}

/// The copy that is about to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldCopy {
    /// It still has its id, and with it a vote.
    Open,
    /// Its replica was re-created before.
    SetAside,
}

/// Returns whether `others` include their leader and a quorum that are intact, and have applied and stored the log up to
/// `index`. For an open copy, replicas that are leaving do not count, because the quorum would shrink to include the old id.
/// Neither do those of release 0.4.0, which do not report corruption.
pub fn are_healthy(group: &RaftGroup, others: &Others, index: u64, copy: OldCopy) -> bool {
    let Some(leader) = leader(others) else {
        return false;
    };
    let is_healthy = |(node, info): &&(String, ReplicaInfo)| {
        is_current(group, node, info)
            && (copy == OldCopy::SetAside || group.staying().any(|member| member.id == info.id))
            && info.term == leader.term
            && info.applied_index.min(info.flushed_index) >= index
            && !info.is_damaged.unwrap_or(copy == OldCopy::Open)
            && info.refill_lacking_bytes == 0
    };
    let healthy: Vec<u64> = others.iter().filter(is_healthy).map(|(_, info)| info.id).collect();
    let is_majority = |voters: &Vec<u64>| 2 * voters.iter().filter(|id| healthy.contains(id)).count() > voters.len();
    healthy.contains(&leader.id) && !leader.voters.is_empty() && leader.voters.iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use flotilla_controller::testing::raft_group;

    use super::*;

    /// Replicas that have applied entry 100 under the leader n1, in a Raft group with these voters.
    fn others(ids: &[u64], voters: &[&[u64]]) -> Vec<(String, ReplicaInfo)> {
        let info = |id| ReplicaInfo {
            id,
            voters: voters.iter().map(|voters| voters.to_vec()).collect(),
            leader: Some("n1".to_owned()),
            term: 4,
            flushed_index: 100,
            applied_index: 100,
            log_offset_end: 5_000,
            bytes: 800,
            is_damaged: Some(false),
            ..ReplicaInfo::default()
        };
        ids.iter().map(|id| (format!("n{id}"), info(*id))).collect()
    }

    #[test]
    fn the_others_must_form_a_quorum_of_every_voter_set() {
        let healthy = |ids: &[u64], voters: &[&[u64]]| {
            are_healthy(&raft_group(1, 1..=5), &others(ids, voters), 100, OldCopy::Open)
        };
        assert!(healthy(&[1, 2], &[&[1, 2, 3]]));
        assert!(healthy(&[1, 2, 4], &[&[1, 2, 3, 4, 5]]));
        assert!(healthy(&[1], &[&[1]]), "the old copy is that of a learner");
        assert!(!healthy(&[1], &[&[1, 2, 3]]));
        assert!(!healthy(&[1], &[&[1, 3]]));
        assert!(!healthy(&[1, 4], &[&[1, 2, 3]]), "a learner does not count");
        assert!(!healthy(&[1, 2], &[&[1, 2, 3], &[1, 3, 4]]));
        assert!(!healthy(&[2, 4, 5], &[&[1, 2, 3, 4, 5]]), "the leader does not respond");
        assert!(!healthy(&[1, 2], &[]));
    }

    #[test]
    fn any_doubt_about_a_replica_of_the_quorum_keeps_the_old_copy() {
        let doubts: [fn(&mut ReplicaInfo); 8] = [
            |info| info.closed = Some("disk failure".to_owned()),
            |info| info.id = 9,
            |info| info.term = 3,
            |info| info.applied_index = 99,
            |info| info.flushed_index = 99,
            |info| info.is_damaged = Some(true),
            |info| info.is_damaged = None,
            |info| info.refill_lacking_bytes = 1,
        ];
        let mut group = raft_group(1, 1..=3);
        for (number, doubt) in doubts.iter().enumerate() {
            for doubted in 0..2 {
                let mut others = others(&[1, 2], &[&[1, 2, 3]]);
                doubt(&mut others[doubted].1);
                assert!(
                    !are_healthy(&group, &others, 100, OldCopy::Open),
                    "doubt {number} about {doubted}"
                );
            }
        }
        group.members[1].leaving = true;
        let healthy = |copy| are_healthy(&group, &others(&[1, 2], &[&[1, 2, 3]]), 100, copy);
        assert!(!healthy(OldCopy::Open));
        assert!(healthy(OldCopy::SetAside), "the leaving replica waits for the refill");
    }

    #[test]
    fn a_copy_is_given_up_only_if_the_new_one_fits_in_its_place() {
        let others = others(&[1, 2], &[&[1, 2, 3]]);
        let own = |last_index| ReplicaInfo {
            last_index,
            log_offset_end: 2_000,
            bytes: 1_000,
            ..ReplicaInfo::default()
        };
        let short = |bytes, is_snapshot| RefillShortage { bytes, is_snapshot };
        assert!(makes_room(short(1_000, true), &own(7), &others));
        assert!(!makes_room(short(1_001, true), &own(7), &others));
        assert!(!makes_room(short(1, true), &own(0), &others), "it is empty already");
        assert!(makes_room(short(100, false), &own(7), &others));
        assert!(!makes_room(short(101, false), &own(7), &others));
        assert!(!makes_room(short(1, false), &own(7), &[]));
        assert_eq!(lacking_bytes(short(10, true), &own(7), &others), 10);
        assert_eq!(lacking_bytes(short(10, false), &own(7), &others), 3_010);
    }
}
