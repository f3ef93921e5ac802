//! Decides whether the replicas that respond can elect a leader. Does no I/O.
//!
//! The metadata cannot tell: it lists a replica with a new disk as a member, but that replica has no vote until a
//! quorum of the old voters admits it.

use flotilla_controller::metadata::RaftGroup;
use flotilla_transport::peer::ReplicaInfo;

/// Returns whether a report is from an open replica that the metadata lists. Release 0.2.0 reports no id.
pub fn is_current(group: &RaftGroup, node: &str, info: &ReplicaInfo) -> bool {
    let is_listed = group.on(node).is_some_and(|member| [0, member.id].contains(&info.id));
    is_listed && info.closed.is_none()
}

/// Returns the current replica with the most recent log, or `None` if all logs are empty.
pub fn most_recent<'a>(group: &RaftGroup, replicas: &'a [(String, ReplicaInfo)]) -> Option<&'a (String, ReplicaInfo)> {
    let current = replicas.iter().filter(|(node, info)| is_current(group, node, info));
    let with_log = current.filter(|(_, info)| !info.voters.is_empty() || info.last_index > 0);
    with_log.max_by_key(|(node, info)| (info.last_term, info.last_index, *node == group.preferred))
}

/// Returns whether these replicas, given with their nodes, include a quorum of the Raft group.
pub fn has_quorum(group: &RaftGroup, replicas: &[(String, ReplicaInfo)]) -> bool {
    let current = replicas.iter().filter(|(node, info)| is_current(group, node, info));
    let present: Vec<u64> = current.filter_map(|(node, _)| Some(group.on(node)?.id)).collect();
    let is_majority = |voters: &Vec<u64>| 2 * voters.iter().filter(|id| present.contains(id)).count() > voters.len();
    let members: Vec<u64> = group.members.iter().map(|member| member.id).collect();
    match most_recent(group, replicas) {
        Some((_, info)) if !info.voters.is_empty() => info.voters.iter().all(is_majority),
        // Release 0.2.0 reports no voters.
        Some(_) => is_majority(&members),
        // Only the bootstrap replica may start a group whose logs are all empty.
        None => present.contains(&group.founder) && is_majority(&members),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_controller::testing::raft_group;

    use super::*;

    /// A group with these replicas on `n0`, `n1` and so on, bootstrapped by replica 1.
    fn group(ids: &[u64]) -> RaftGroup {
        let mut group = raft_group(1, ids.iter().copied());
        for (index, member) in group.members.iter_mut().enumerate() {
            member.node = format!("n{index}");
        }
        group.preferred = "n0".to_owned();
        group
    }

    fn report(node: &str, id: u64, voters: &[&[u64]]) -> (String, ReplicaInfo) {
        let info = ReplicaInfo {
            id,
            voters: voters.iter().map(|set| set.to_vec()).collect(),
            ..ReplicaInfo::default()
        };
        (node.to_owned(), info)
    }

    #[test]
    fn replicas_with_new_disks_have_no_vote() {
        let survivor = report("n0", 1, &[&[1, 2, 3]]);
        let one_new = [survivor.clone(), report("n1", 2, &[&[1, 2, 3]]), report("n2", 5, &[])];
        assert!(has_quorum(&group(&[1, 2, 5]), &one_new));
        let two_new = [survivor, report("n1", 4, &[]), report("n2", 5, &[])];
        assert!(!has_quorum(&group(&[1, 4, 5]), &two_new));
        assert!(!has_quorum(&group(&[1, 4, 5]), &one_new), "replica 2 was replaced");
    }

    #[test]
    fn a_joint_membership_needs_both_majorities() {
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        let group = group(&[1, 2, 3, 4, 5]);
        let mut replicas = vec![report("n0", 1, joint), report("n3", 4, joint), report("n4", 5, joint)];
        assert!(!has_quorum(&group, &replicas));
        replicas.push(report("n1", 2, joint));
        assert!(has_quorum(&group, &replicas));
    }

    #[test]
    fn empty_replicas_need_the_bootstrap_replica() {
        let empty = |ids: [u64; 2]| [report("n0", ids[0], &[]), report("n1", ids[1], &[])];
        assert!(has_quorum(&group(&[1, 2, 3]), &empty([1, 2])));
        assert!(!has_quorum(&group(&[4, 5, 6]), &empty([4, 5])));
    }
}
