//! Computes the next step that a leader takes to align its Raft group's membership with the metadata. Does no I/O.
//!
//! A remaining replica is promoted in the same step that removes the others, so a group is never larger than requested
//! and a dead replica never counts alongside its replacement. A leader that is being removed first promotes the others
//! and then transfers leadership; the next leader removes it. A replica is deleted from the metadata once a committed
//! entry shows that it is not a member. Only then may its node close it.

use flotilla_controller::metadata::RaftGroup;
use flotilla_raft_store::group::GroupStatus;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Make exactly these replicas, given by id and node, the voters.
    SetMembers(Vec<(u64, String)>),
    /// Transfer leadership, because this replica is being removed.
    TransferLeadership,
    /// Tell the controllers that the leaving replicas have left, and that the joining ones vote.
    Settle,
}

/// Returns the next step for the leader `own`, or `None` if there is nothing to do.
pub fn next(group: &RaftGroup, own: u64, status: &GroupStatus) -> Option<MembershipStep> {
    let staying = group.staying().map(|member| (member.id, member.node.clone()));
    let mut wanted: Vec<(u64, String)> = staying.collect();
    let own_stays = wanted.iter().any(|(id, _)| *id == own);
    if !own_stays {
        let here = status.members.iter().find(|member| member.replica == own)?;
        wanted.push((own, here.node.clone()));
    }
    let members = &status.members;
    let is_reconciled = status.members_settled
        && members.len() == wanted.len()
        && members
            .iter()
            .all(|member| member.voter && wanted.iter().any(|(id, _)| *id == member.replica));
    if !is_reconciled {
        return Some(MembershipStep::SetMembers(wanted));
    }
    if !own_stays {
        // The only member of a Raft group cannot transfer leadership.
        return (wanted.len() > 1).then_some(MembershipStep::TransferLeadership);
    }
    group.is_changing().then_some(MembershipStep::Settle)
}

#[cfg(test)]
mod tests {
    use flotilla_controller::metadata::Joining;
    use flotilla_controller::testing::raft_group;
    use flotilla_raft_store::group::MemberStatus;

    use super::*;

    /// Members as `id` or, leaving, `-id`.
    fn group(members: &[i64]) -> RaftGroup {
        let mut group = raft_group(1, members.iter().map(|id| id.unsigned_abs()));
        for (member, id) in group.members.iter_mut().zip(members) {
            member.leaving = *id < 0;
        }
        group
    }

    fn status(voters: &[u64], learners: &[u64]) -> GroupStatus {
        let member = |replica: &u64, voter| MemberStatus {
            replica: *replica,
            node: format!("n{replica}"),
            voter,
            matched_index: None,
        };
        let voters = voters.iter().map(|id| member(id, true));
        GroupStatus {
            members: voters.chain(learners.iter().map(|id| member(id, false))).collect(),
            members_settled: true,
            ..GroupStatus::default()
        }
    }

    fn set(members: &[u64]) -> Option<MembershipStep> {
        let members = members.iter().map(|id| (*id, format!("n{id}")));
        Some(MembershipStep::SetMembers(members.collect()))
    }

    #[test]
    fn replaced_replica_is_removed_from_membership_then_ended() {
        let wanted = group(&[-1, 2, 3, 4]);
        // A staying replica leads.
        assert_eq!(next(&wanted, 2, &status(&[1, 2, 3], &[])), set(&[2, 3, 4]));
        assert_eq!(next(&wanted, 2, &status(&[1, 2, 3], &[4])), set(&[2, 3, 4]));
        assert_eq!(next(&wanted, 2, &status(&[2, 3, 4], &[])), Some(MembershipStep::Settle));
        assert_eq!(next(&group(&[2, 3, 4]), 2, &status(&[2, 3, 4], &[])), None);
    }

    #[test]
    fn leaving_leader_transfers_leadership_first() {
        let wanted = group(&[-1, 2, 3, 4]);
        assert_eq!(next(&wanted, 1, &status(&[1, 2, 3], &[])), set(&[2, 3, 4, 1]));
        assert_eq!(
            next(&wanted, 1, &status(&[1, 2, 3, 4], &[])),
            Some(MembershipStep::TransferLeadership)
        );
        assert_eq!(next(&wanted, 2, &status(&[1, 2, 3, 4], &[])), set(&[2, 3, 4]));
    }

    #[test]
    fn replica_with_lost_disk_is_replaced_by_new_id() {
        assert_eq!(next(&group(&[7, 2, 3]), 2, &status(&[1, 2, 3], &[])), set(&[7, 2, 3]));
        // The disk of a leaving replica is lost: the old id goes, then the new id, which never took part.
        let wanted = group(&[-7, 2, 3, 4]);
        assert_eq!(next(&wanted, 2, &status(&[1, 2, 3], &[])), set(&[2, 3, 4]));
        assert_eq!(next(&wanted, 2, &status(&[2, 3, 4], &[])), Some(MembershipStep::Settle));
    }

    #[test]
    fn replica_is_not_ended_before_membership_is_committed() {
        let wanted = group(&[-1, 2, 3, 4]);
        let unsettled = GroupStatus {
            members_settled: false,
            ..status(&[2, 3, 4], &[])
        };
        assert_eq!(next(&wanted, 2, &unsettled), set(&[2, 3, 4]));
    }

    #[test]
    fn cancelled_target_leaves_only_once_its_source_votes() {
        let cancelled = group(&[1, 2, 3, -4]);
        assert_eq!(next(&cancelled, 2, &status(&[1, 2, 3], &[4])), set(&[1, 2, 3]));
        // The source has already lost its vote.
        assert_eq!(next(&cancelled, 2, &status(&[2, 3, 4], &[])), set(&[1, 2, 3]));
        assert_eq!(next(&cancelled, 2, &status(&[2, 3, 4], &[1])), set(&[1, 2, 3]));
        assert_eq!(next(&cancelled, 4, &status(&[2, 3, 4], &[])), set(&[1, 2, 3, 4]));
        assert_eq!(
            next(&cancelled, 2, &status(&[1, 2, 3], &[])),
            Some(MembershipStep::Settle)
        );
    }

    #[test]
    fn added_replica_is_reported_once_it_votes() {
        let mut wanted = group(&[1, 2]);
        wanted.members[1].joining = Some(Joining { replaces: None });
        assert_eq!(next(&wanted, 1, &status(&[1], &[2])), set(&[1, 2]));
        assert_eq!(next(&wanted, 1, &status(&[1, 2], &[])), Some(MembershipStep::Settle));
    }

    #[test]
    fn learner_missing_from_metadata_is_removed() {
        assert_eq!(next(&group(&[1, 2, 3]), 1, &status(&[1, 2, 3], &[4])), set(&[1, 2, 3]));
    }

    #[test]
    fn replica_missing_from_metadata_takes_no_step() {
        assert_eq!(next(&group(&[1, 2, 3]), 9, &status(&[1, 2, 3], &[])), None);
    }
}
