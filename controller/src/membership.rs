//! Decides how the leading controller aligns the members of the controllers' Raft group with the metadata, and whether a
//! controller can be removed. Does no I/O.
//!
//! A new controller is a learner until it has caught up. A leaving one is deleted from the metadata once a committed entry
//! shows that it is not a member, and only then stops. A leader that is leaving hands over first.
//!
//! Invariant: the voters change only to a set of which a majority responds.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_raft_store::group::{GroupStatus, MemberStatus};

use crate::metadata::Metadata;
use crate::protocol::Status;

/// A learner that lacks more entries than this does not hold up other changes.
const LAG_MAX: u64 = 8;

/// What the leader does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make exactly these replicas, given by id and name, the voters, once they have caught up.
    SetMembers(Vec<(u64, String)>),
    /// Transfer leadership to this controller, because the leader is leaving.
    TransferLeadership(String),
    /// Delete this former member, given by name and id, from the metadata.
    End(String, u64),
}

/// Returns the controllers that are not leaving, by Raft id.
fn staying(metadata: &Metadata) -> BTreeMap<u64, String> {
    let staying = metadata
        .controllers
        .iter()
        .filter(|(name, _)| !metadata.is_leaving(name));
    staying.map(|(name, known)| (known.replica, name.clone())).collect()
}

/// Returns whether this replica is a voter.
pub fn votes(status: &GroupStatus, replica: u64) -> bool {
    let mut members = status.members.iter();
    members.any(|member| member.replica == replica && member.voter)
}

fn has_exactly(status: &GroupStatus, voters: &BTreeMap<u64, String>) -> bool {
    status.members_settled && status.members.len() == voters.len() && voters.keys().all(|id| votes(status, *id))
}

/// Returns whether a controller's metadata lacks one of the controllers `names`. It would refuse that one its vote.
pub fn is_outdated<'a>(status: &Status, mut names: impl Iterator<Item = &'a String>) -> bool {
    // Earlier releases report neither their replicas nor the controllers.
    status.configured_replicas > 0 && names.any(|name| !status.controllers.contains_key(name))
}

/// Returns the number of controllers that are leaving, are not voters yet, or are among the `outdated` ones.
pub fn changing(metadata: &Metadata, status: &GroupStatus, outdated: &[String]) -> usize {
    let controllers = metadata.controllers.iter();
    controllers
        .filter(|(name, known)| metadata.is_leaving(name) || !votes(status, known.replica) || outdated.contains(name))
        .count()
}

/// Returns whether the Raft group has the members that the metadata asks for.
pub fn is_settled(metadata: &Metadata, status: &GroupStatus) -> bool {
    changing(metadata, status, &[]) == 0 && has_exactly(status, &staying(metadata))
}

/// Returns the next step of the leader, whose Raft id is `own`. `responding` names the controllers whose replicas are open.
pub fn next(metadata: &Metadata, own: u64, status: &GroupStatus, responding: &BTreeSet<String>) -> Option<Step> {
    let member = |id: u64| status.members.iter().find(|member| member.replica == id);
    let mut controllers = metadata.controllers.iter();
    let gone = controllers.find(|(name, known)| metadata.is_leaving(name) && member(known.replica).is_none());
    if let Some((name, known)) = gone.filter(|_| status.members_settled) {
        return Some(Step::End(name.clone(), known.replica));
    }
    let staying = staying(metadata);
    let mut wanted = staying.clone();
    wanted.retain(|id, name| votes(status, *id) || responding.contains(name));
    let responds = |id: u64| id == own || staying.get(&id).is_some_and(|name| responding.contains(name));
    if !staying.contains_key(&own) {
        let successors = status.members.iter().filter(|member| member.replica != own);
        let successors = successors.filter(|member| member.voter && responds(member.replica));
        if let Some(successor) = successors.max_by_key(|member| member.matched_index) {
            return Some(Step::TransferLeadership(successor.node.clone()));
        }
        wanted.insert(own, member(own)?.node.clone());
    }
    let last = status.last.map_or(0, |id| id.index);
    let lags = |member: &MemberStatus| !member.voter && member.matched_index.is_none_or(|index| index + LAG_MAX < last);
    let stays = |member: &MemberStatus| staying.values().any(|name| *name == member.node);
    let can_change_now = status.members.iter().any(|member| match member.voter {
        true => member.replica != own && !stays(member),
        false => wanted.contains_key(&member.replica) && !lags(member),
    });
    if can_change_now {
        wanted.retain(|id, _| !member(*id).is_some_and(lags));
    }
    // The replica of a lost disk stays a voter until its successor replaces it. With one voter fewer, the others would not
    // delay their shutdown for that successor.
    for lost in status.members.iter().filter(|member| member.voter && stays(member)) {
        if !wanted.values().any(|name| *name == lost.node) {
            wanted.insert(lost.replica, lost.node.clone());
        }
    }
    let has_majority = 2 * wanted.keys().filter(|id| responds(**id)).count() > wanted.len();
    (has_majority && !has_exactly(status, &wanted)).then(|| Step::SetMembers(wanted.into_iter().collect()))
}

/// Returns why the removal of a controller would lose the quorum, if it would. `responding` names the controllers that
/// can be relied on to vote.
pub fn removal_obstacle(
    metadata: &Metadata,
    name: &str,
    status: &GroupStatus,
    responding: &BTreeSet<String>,
) -> Option<String> {
    let mut voters = staying(metadata);
    voters.retain(|id, _| votes(status, *id));
    voters.remove(&metadata.controllers.get(name)?.replica)?;
    if voters.is_empty() {
        return Some(format!(
            "cannot remove {name}, the last controller that votes; add another one, and wait until it is a voter"
        ));
    }
    let down = voters.values().filter(|voter| !responding.contains(*voter));
    let down: Vec<&str> = down.map(String::as_str).collect();
    (2 * down.len() >= voters.len()).then(|| {
        let down = down.join(", ");
        format!(
            "cannot remove {name}: the remaining controllers would have no quorum; first start or remove those that are \
             down or stopping: {down}"
        )
    })
}

#[cfg(test)]
mod tests {
    use flotilla_raft_store::log_id::LogId;

    use super::*;
    use crate::metadata::{Controller, ControllerRemoval, RemovalStep};

    /// Ids 1 and 11 are both replicas of `c1`.
    fn name(replica: u64) -> String {
        format!("c{}", replica % 10)
    }

    /// Controllers as `id` or, leaving, `-id`.
    fn metadata(controllers: &[i64]) -> Metadata {
        let mut metadata = Metadata::default();
        for id in controllers {
            let (replica, step) = (id.unsigned_abs(), RemovalStep::Leaving);
            let controller = Controller {
                address: String::new(),
                replica,
                volume: String::new(),
            };
            metadata.controllers.insert(name(replica), controller);
            if *id < 0 {
                let removal = ControllerRemoval { replica, step };
                metadata.controller_removals.insert(name(replica), removal);
            }
        }
        metadata
    }

    /// The log ends at 100. Learners have the given index.
    fn status(voters: &[u64], learners: &[(u64, u64)]) -> GroupStatus {
        let member = |replica, voter, index| MemberStatus {
            replica,
            node: name(replica),
            voter,
            matched_index: Some(index),
        };
        let voters = voters.iter().map(|id| member(*id, true, 100));
        let learners = learners.iter().map(|(id, index)| member(*id, false, *index));
        GroupStatus {
            members: voters.chain(learners).collect(),
            members_settled: true,
            last: Some(LogId::new(1, 100)),
            ..GroupStatus::default()
        }
    }

    fn up(ids: &[u64]) -> BTreeSet<String> {
        ids.iter().copied().map(name).collect()
    }

    fn set(ids: &[u64]) -> Option<Step> {
        Some(Step::SetMembers(ids.iter().map(|id| (*id, name(*id))).collect()))
    }

    #[test]
    fn new_controllers_are_added_only_while_they_respond() {
        let (three, alone) = (metadata(&[1, 2, 3]), status(&[1], &[]));
        assert_eq!(changing(&three, &alone, &[]), 2);
        assert_eq!(next(&three, 1, &alone, &up(&[1, 2, 3])), set(&[1, 2, 3]));
        assert_eq!(next(&three, 1, &alone, &up(&[1])), None);
        // It died after it had caught up. As a voter it would stop the group.
        assert_eq!(next(&three, 1, &status(&[1], &[(2, 100)]), &up(&[1])), set(&[1]));
        let done = status(&[1, 2, 3], &[]);
        assert!(is_settled(&three, &done) && !is_settled(&three, &alone));
        assert_eq!(next(&three, 1, &done, &up(&[1, 2])), None);
    }

    #[test]
    fn learner_that_lags_holds_up_no_other_change() {
        let (all, five) = (up(&[1, 2, 3, 4, 5]), metadata(&[1, 2, 3, 4, 5]));
        let both = status(&[1, 2, 3], &[(4, 100), (5, 0)]);
        assert_eq!(next(&five, 1, &both, &all), set(&[1, 2, 3, 4]));
        let one = status(&[1, 2, 3, 4], &[(5, 0)]);
        assert_eq!(next(&five, 1, &one, &all), set(&[1, 2, 3, 4, 5]));
        assert_eq!(next(&metadata(&[1, 2, 3, -4, 5]), 1, &one, &all), set(&[1, 2, 3]));
        assert_eq!(next(&metadata(&[1, 2, 3, 4, -5]), 1, &one, &all), set(&[1, 2, 3, 4]));
    }

    #[test]
    fn replica_of_a_lost_disk_is_replaced_in_one_change() {
        let step = next(&metadata(&[1, 2, 13]), 1, &status(&[1, 2, 3], &[]), &up(&[1, 2, 3]));
        assert_eq!(step, set(&[1, 2, 13]));
        let unopened = next(&metadata(&[1, 2, 13]), 1, &status(&[1, 2, 3], &[]), &up(&[1, 2]));
        assert_eq!(unopened, None);
        let lagging = status(&[1, 2, 3], &[(13, 0)]);
        assert_eq!(next(&metadata(&[1, 2, 13]), 1, &lagging, &up(&[1, 2, 3])), step);
    }

    #[test]
    fn leaving_leader_hands_over_and_ends_once_the_change_is_committed() {
        let (wanted, all, before) = (metadata(&[-1, 2, 3]), up(&[1, 2, 3]), status(&[1, 2, 3], &[]));
        let transfer = Some(Step::TransferLeadership("c2".to_owned()));
        assert_eq!(next(&wanted, 1, &before, &up(&[1, 2])), transfer);
        assert_eq!(next(&wanted, 1, &status(&[1], &[]), &all), set(&[1, 2, 3]));
        assert_eq!(next(&wanted, 2, &before, &up(&[1, 2])), None, "c3 died meanwhile");
        assert_eq!(next(&wanted, 2, &before, &all), set(&[2, 3]));
        let mut after = status(&[2, 3], &[]);
        assert_eq!(next(&wanted, 2, &after, &all), Some(Step::End("c1".to_owned(), 1)));
        after.members_settled = false;
        assert_eq!(next(&wanted, 2, &after, &all), set(&[2, 3]));
    }

    #[test]
    fn removal_needs_a_majority_of_the_remaining_voters() {
        let obstacle = |controllers: &[i64], voters: &[u64], responding: &[u64], name: &str| {
            removal_obstacle(&metadata(controllers), name, &status(voters, &[]), &up(responding))
        };
        assert_eq!(obstacle(&[1, 2, 3], &[1, 2, 3], &[1, 2], "c3"), None);
        assert!(obstacle(&[1, 2, 3], &[1, 2, 3], &[1, 2], "c2").unwrap().ends_with("c3"));
        assert!(obstacle(&[1, 2], &[1], &[1, 2], "c1").unwrap().contains("the last"));
        assert_eq!(obstacle(&[1, 2], &[1], &[1], "c2"), None, "a learner");
        assert!(obstacle(&[1, 2, 3, -4], &[1, 2, 3, 4], &[1, 2, 4], "c2").is_some());
    }
}
