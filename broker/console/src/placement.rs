//! Renders the placement grid: the replicas of each Raft group by node.

use flotilla_api::http::{Member, Node, RaftGroup, Role};
use maud::{Html, html};

use super::humanize::{count, message_rate, size};
use super::labels::role;
use super::{links, node};

/// Maximum number of node columns.
const NODES_MAX: usize = 9;
/// Maximum number of Raft group rows.
const GROUPS_MAX: usize = 18;

/// Renders the grid, and the number of nodes and Raft groups that do not fit in it.
pub fn grid(all_nodes: &[Node], all_groups: &[RaftGroup]) -> Html {
    let nodes = select(all_nodes, NODES_MAX, |node| node.alive);
    let groups = select(all_groups, GROUPS_MAX, is_healthy);
    html! {
        h2 { "Replica placement" }
        div.scroll role="region" aria-label="Replica placement" tabindex="0" {
            table.placement {
                thead { tr {
                    th scope="col" { "Raft group" }
                    th.number scope="col" { "Queues" }
                    th.number scope="col" { "Messages/s" }
                    @for column in &nodes {
                        th.node.down[!column.alive] scope="col" { (links::node(&column.node)) " " (node::state(column)) }
                    }
                } }
                tbody { @for group in &groups { (row(group, &nodes)) } }
            }
        }
        (omitted(all_nodes.len() - nodes.len(), "nodes", links::NODES))
        (omitted(all_groups.len() - groups.len(), "Raft groups", links::RAFT_GROUPS))
    }
}

/// Returns at most `max` items. If not all fit, the unhealthy ones come first.
fn select<T>(items: &[T], max: usize, is_healthy: impl Fn(&T) -> bool) -> Vec<&T> {
    let mut selected: Vec<&T> = items.iter().collect();
    if selected.len() > max {
        selected.sort_by_key(|&item| is_healthy(item));
        selected.truncate(max);
    }
    selected
}

fn is_healthy(group: &RaftGroup) -> bool {
    group.leader.is_some()
        && group
            .members
            .iter()
            .all(|member| member.alive && member.closed.is_none())
}

fn omitted(number: usize, kind: &str, address: &str) -> Html {
    html! {
        @if number > 0 {
            p.hint { (count(number as u64)) " of the " (kind) " omitted. " a href=(address) { "All " (kind) } }
        }
    }
}

fn row(group: &RaftGroup, nodes: &[&Node]) -> Html {
    html! {
        tr {
            th scope="row" {
                (links::raft_group(&group.name))
                @if group.leader.is_none() { " " span.state.broken { "no leader" } }
                @else if group.draining { " " span.state.open { "draining" } }
            }
            td.number { (count(group.open_queues)) }
            td.number { (group.rate.map_or("–".to_owned(), message_rate)) }
            @for column in nodes {
                td.node.down[!column.alive] {
                    @for member in group.members.iter().filter(|member| member.node == column.node) { (replica(member)) }
                }
            }
        }
    }
}

fn replica(member: &Member) -> Html {
    let label = role(member.role);
    html! {
        div {
            @if !member.alive { span.replica.failed { "unreachable" } }
            @else if member.closed.is_some() { span.replica.failed { "stopped" } }
            @else {
                span.replica.(label) { (label) }
                @if let Some(lag) = member.lag_bytes.filter(|_| member.role != Role::Leader) {
                    " " small { "lag " (size(lag)) }
                }
            }
            @if member.leaving { " " small { "leaving" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(last: usize) -> Vec<Node> {
        let nodes = (1..=last).map(|number| Node {
            node: format!("n{number}"),
            alive: number != last,
            ..Node::default()
        });
        nodes.collect()
    }

    #[test]
    fn grid_shows_roles_lag_and_failures_as_text() {
        let member = |node: &str, role| Member {
            node: node.to_owned(),
            role,
            alive: node != "n4",
            lag_bytes: Some(2_048),
            ..Member::default()
        };
        let group = RaftGroup {
            name: "g1".to_owned(),
            leader: Some("n1".to_owned()),
            open_queues: 1_200,
            members: vec![
                member("n1", Role::Leader),
                member("n2", Role::Follower),
                member("n3", Role::Learner),
                member("n4", Role::Follower),
            ],
            ..RaftGroup::default()
        };
        let drawn = grid(&nodes(4), &[group]).into_string();
        for part in [
            ">1,200<",
            ">leader</span></div>",
            ">follower</span> <small>lag 2.0 KiB<",
            ">learner<",
            "failed\">unreachable<",
        ] {
            assert!(drawn.contains(part), "{part} is not in {drawn}");
        }
        assert!(!drawn.contains("omitted"), "{drawn}");
    }

    #[test]
    fn a_large_cluster_is_truncated_but_keeps_its_dead_nodes() {
        let groups = vec![RaftGroup::default(); GROUPS_MAX + 5];
        let drawn = grid(&nodes(100), &groups).into_string();
        assert_eq!(drawn.matches("<tr>").count(), 1 + GROUPS_MAX);
        for part in [
            "/console/nodes/n100",
            "91 of the nodes omitted",
            "5 of the Raft groups omitted",
        ] {
            assert!(drawn.contains(part), "{part} is not in {drawn}");
        }
    }
}
