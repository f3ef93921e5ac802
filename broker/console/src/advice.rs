//! Detects cluster problems that need attention and suggests a remedy for each.

use std::collections::BTreeMap;

use flotilla_api::http::{Cluster, Controller, Member, Node, RaftGroup, Role};
use flotilla_cluster_view::quorums::REBUILD_ADVICE;
use flotilla_controller::spread::sharing;

use super::humanize::{counted, size, span};

/// Maximum clock skew that is not reported.
const CLOCK_SKEW_MS_MAX: u64 = 2_000;
/// Maximum replica lag that is not reported: about one short burst of load.
const LAG_BYTES_MAX: u64 = 16 << 20;

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Part of the cluster is unavailable.
    Critical,
    /// Everything works, with reduced redundancy.
    Warning,
    /// An operation is waiting to be completed.
    Info,
}

/// A problem that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// The severity of the problem.
    pub severity: Severity,
    /// A description of the problem.
    pub description: String,
    /// The suggested action.
    pub remedy: String,
}

/// Returns all problems of a cluster, the most severe first.
pub fn diagnose(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::new();
    all.extend(cluster.groups.iter().flat_map(check_group));
    all.extend(cluster.nodes.iter().flat_map(check_node));
    all.extend(check_controllers(&cluster.controllers));
    all.extend(check_spread(cluster));
    all.extend(check_tasks(cluster));
    let warnings = cluster.warnings.iter();
    all.extend(warnings.map(|warning| advice(Severity::Warning, warning.message.clone(), &warning.remedy)));
    if let Some(upgrade) = &cluster.upgrade {
        let late: Vec<&str> = upgrade.waits_for.iter().map(|late| late.process.as_str()).collect();
        if !late.is_empty() {
            let what = format!(
                "The upgrade to feature level {} is waiting for {}.",
                upgrade.next_level,
                late.join(", ")
            );
            all.push(advice(Severity::Info, what, "Run the new version on these processes."));
        }
    }
    all.sort_by_key(|advice| advice.severity);
    all
}

/// Summarizes the cluster's health in one sentence.
pub fn health(cluster: &Cluster, advice: &[Advice]) -> String {
    let leaderless = cluster.groups.iter().filter(|group| group.leader.is_none());
    let closed_queues: u64 = leaderless.map(|group| group.open_queues).sum();
    match advice.first().map(|advice| advice.severity) {
        Some(Severity::Critical) if closed_queues > 0 => unavailable(closed_queues),
        Some(Severity::Critical) => "Degraded: queues are available, but some operations are not.".to_owned(),
        Some(Severity::Warning) => "Degraded: queues are available, with reduced redundancy.".to_owned(),
        Some(Severity::Info) | None => "Healthy: all queues, processes and replicas are available.".to_owned(),
    }
}

fn unavailable(queues: u64) -> String {
    let verb = if queues == 1 { "is" } else { "are" };
    format!("{} {verb} unavailable for writes.", counted(queues, "queue"))
}

fn advice(severity: Severity, description: String, remedy: impl Into<String>) -> Advice {
    Advice {
        severity,
        description,
        remedy: remedy.into(),
    }
}

fn check_group(group: &RaftGroup) -> Vec<Advice> {
    let name = &group.name;
    let mut all = Vec::new();
    if group.leader.is_none() {
        let unreachable: Vec<&str> = group
            .members
            .iter()
            .filter(|member| !member.alive)
            .map(|member| member.node.as_str())
            .collect();
        let what = format!(
            "Raft group {name} has no leader: its {}",
            unavailable(group.open_queues)
        );
        let what = match group.quorum_lost {
            true => format!("Quorum lost. {what}"),
            false => what,
        };
        let remedy = match unreachable.is_empty() {
            _ if group.quorum_lost => format!(
                "Restart {} with their data, and do not delete any data directories. If that data is lost for good, run: \
                 flotilla cluster recover",
                unreachable.join(", ")
            ),
            true => "A leader should be elected within seconds. If not, check the logs of its nodes.".to_owned(),
            false => format!(
                "Restart {}. Do not delete any data directories.",
                unreachable.join(", ")
            ),
        };
        all.push(advice(Severity::Critical, what, remedy));
    }
    all.extend(
        group
            .members
            .iter()
            .filter(|member| !member.leaving)
            .filter_map(|member| check_replica(name, member)),
    );
    all
}

/// Reports each pair of processes that share a site once, however many Raft groups they have in common.
fn check_spread(cluster: &Cluster) -> Vec<Advice> {
    const MOVE: &str =
        "Move one of them; on Kubernetes, delete its volume claim and its pod once a free machine exists.";
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in &cluster.groups {
        if let Some(site) = &group.shared_site {
            groups.entry(site).or_default().push(&group.name);
        }
    }
    let mut all = Vec::new();
    for (site, groups) in groups {
        let what = format!("One failure can stop two replicas of {}: {site}.", groups.join(", "));
        all.push(advice(
            Severity::Warning,
            what,
            format!("{MOVE} Or add a node elsewhere."),
        ));
    }
    let machine = |name: &str| {
        let controller = cluster.controllers.iter().find(|one| one.node == name)?;
        Some(controller.machine.as_str()).filter(|machine| !machine.is_empty())
    };
    let names: Vec<&str> = cluster.controllers.iter().map(|one| one.node.as_str()).collect();
    if let Some(&(first, second, shared)) = sharing(&names, machine).first() {
        let controllers = cluster.controllers.iter().map(|one| &one.machine);
        let mut machines = controllers.chain(cluster.nodes.iter().map(|node| &node.machine));
        if machines.any(|other| !other.is_empty() && other != shared) {
            let what = format!("One failure can stop two controllers: {first} and {second} are on machine {shared}.");
            all.push(advice(Severity::Warning, what, MOVE));
        }
    }
    all
}

fn check_tasks(cluster: &Cluster) -> impl Iterator<Item = Advice> {
    let nodes = cluster.nodes.iter().map(|one| (&one.node, &one.failing_tasks));
    let controllers = cluster.controllers.iter().map(|one| (&one.node, &one.failing_tasks));
    nodes.chain(controllers).flat_map(|(process, tasks)| {
        tasks.iter().map(move |(task, error)| {
            let what = format!("The background task {task} keeps failing on {process}: {error}");
            advice(Severity::Warning, what, "Remove the cause. The task retries by itself.")
        })
    })
}

fn check_replica(group: &str, member: &Member) -> Option<Advice> {
    let lag = member.lag_bytes.unwrap_or_default();
    if let Some(reason) = &member.closed {
        let what = format!("The replica of {group} on {} is stopped: {reason}", member.node);
        return Some(advice(
            Severity::Warning,
            what,
            "Check the disk and the log of that node.",
        ));
    }
    // An unreachable replica is covered by the advice for its node.
    let is_catching_up = member.alive && (member.role == Role::Learner || lag > LAG_BYTES_MAX);
    is_catching_up.then(|| {
        let what = format!(
            "The replica of {group} on {} is catching up; it is {} behind.",
            member.node,
            size(lag)
        );
        advice(
            Severity::Warning,
            what,
            "Wait for it to catch up before you stop another node.",
        )
    })
}

fn check_node(node: &Node) -> Option<Advice> {
    let name = &node.node;
    let ahead_ms = node.clock_ahead_ms.unwrap_or_default();
    if node.evacuated {
        let (what, remedy) = match node.alive {
            true => (
                "is evacuated and can be decommissioned.",
                "Stop it, then remove it from the cluster",
            ),
            false => ("is evacuated and stopped.", "Remove it from the cluster"),
        };
        let remedy = format!("{remedy}: flotilla node remove {name}");
        return Some(advice(Severity::Info, format!("Node {name} {what}"), remedy));
    }
    if !node.alive {
        let remedy = format!(
            "Restart it; it catches up even with an empty disk. If it is permanently lost, run: flotilla node \
             evacuate {name}"
        );
        return Some(advice(
            Severity::Warning,
            format!("Node {name} is unreachable. Other nodes take over its work."),
            remedy,
        ));
    }
    if ahead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX {
        let direction = if ahead_ms > 0 { "ahead" } else { "behind" };
        let distance = span(i64::try_from(ahead_ms.unsigned_abs()).unwrap_or(i64::MAX));
        let what =
            format!("The clock of node {name} is {distance} {direction}. The node gives up leadership where it can.");
        return Some(advice(Severity::Warning, what, "Synchronize the clock of its machine."));
    }
    if !node.ready && !node.leaving {
        let remedy = "This should be brief. If it persists, check /readyz on that node.";
        return Some(advice(Severity::Warning, format!("Node {name} is starting."), remedy));
    }
    None
}

fn check_controllers(controllers: &[Controller]) -> Vec<Advice> {
    let unreachable: Vec<&str> = controllers
        .iter()
        .filter(|one| !one.alive)
        .map(|one| one.node.as_str())
        .collect();
    if let Some(blocked) = controllers.iter().find_map(|one| one.blocked.as_ref()) {
        let what = "The controllers do not have the nodes' metadata: topics cannot be created and queues cannot move.";
        return vec![advice(
            Severity::Critical,
            what.to_owned(),
            format!("Cause: {blocked}."),
        )];
    }
    let leads = controllers.iter().any(|one| one.leader);
    if !leads {
        let what =
            "The controllers have no leader: messaging works, but topics cannot be created and queues cannot move.";
        let remedy = match unreachable.is_empty() {
            true => "A leader should be elected within seconds. If not, check their logs.".to_owned(),
            false if 2 * unreachable.len() < controllers.len() => format!("Restart {}.", unreachable.join(", ")),
            false => format!(
                "Quorum lost. Restart {}. If their data is lost, then {REBUILD_ADVICE}.",
                unreachable.join(", ")
            ),
        };
        return vec![advice(Severity::Critical, what.to_owned(), remedy)];
    }
    let unreachable = unreachable.into_iter();
    unreachable
        .map(|name| {
            advice(
                Severity::Warning,
                format!("Controller {name} is unreachable."),
                "Restart it.",
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str) -> Member {
        Member {
            node: node.to_owned(),
            alive: true,
            ..Member::default()
        }
    }

    fn whole() -> Cluster {
        let node = |name: &str| Node {
            node: name.to_owned(),
            alive: true,
            ready: true,
            ..Node::default()
        };
        let group = RaftGroup {
            name: "g1".to_owned(),
            leader: Some("n1".to_owned()),
            open_queues: 8,
            members: vec![member("n1"), member("n2")],
            ..RaftGroup::default()
        };
        let controller = Controller {
            node: "c1".to_owned(),
            alive: true,
            leader: true,
            ..Controller::default()
        };
        Cluster {
            nodes: vec![node("n1"), node("n2")],
            groups: vec![group],
            controllers: vec![controller],
            ..Cluster::default()
        }
    }

    /// The one thing that needs attention after a change, and the sentence above it.
    fn after(change: impl FnOnce(&mut Cluster)) -> (Severity, String, String) {
        let mut cluster = whole();
        change(&mut cluster);
        let found = diagnose(&cluster);
        assert_eq!(found.len(), 1, "{found:?}");
        let sentence = health(&cluster, &found);
        (
            found[0].severity,
            format!("{} {}", found[0].description, found[0].remedy),
            sentence,
        )
    }

    #[test]
    fn healthy_cluster_gets_no_advice() {
        let cluster = whole();
        assert_eq!(diagnose(&cluster), []);
        assert!(health(&cluster, &[]).starts_with("Healthy"));
    }

    #[test]
    fn each_problem_is_reported_with_its_remedy() {
        let (severity, text, sentence) = after(|cluster| cluster.groups[0].leader = None);
        assert_eq!(
            (severity, sentence.as_str()),
            (Severity::Critical, "8 queues are unavailable for writes.")
        );
        assert!(text.contains("g1 has no leader"), "{text}");
        let (_, text, _) = after(|cluster| {
            let group = &mut cluster.groups[0];
            (group.leader, group.quorum_lost, group.members[1].alive) = (None, true, false);
        });
        assert!(
            text.starts_with("Quorum lost") && text.ends_with("flotilla cluster recover"),
            "{text}"
        );
        let failing = [("upgrade".to_owned(), "no disk".to_owned())].into();
        let (_, text, _) = after(|cluster| cluster.controllers[0].failing_tasks = failing);
        assert!(text.contains("task upgrade keeps failing on c1: no disk"), "{text}");
        let (severity, text, sentence) = after(|cluster| cluster.nodes[1].alive = false);
        assert!(severity == Severity::Warning && text.contains("evacuate n2"), "{text}");
        assert!(sentence.contains("reduced redundancy"), "{sentence}");
        let (severity, text, _) = after(|cluster| cluster.groups[0].members[1].closed = Some("disk full".to_owned()));
        assert!(
            severity == Severity::Warning && text.contains("g1 on n2 is stopped: disk full"),
            "{text}"
        );
        let (_, text, _) = after(|cluster| cluster.nodes[0].clock_ahead_ms = Some(-3_600_000));
        assert!(text.contains("n1 is 1 h behind"), "{text}");
        let (severity, text, sentence) = after(|cluster| cluster.controllers[0].leader = false);
        assert!(
            severity == Severity::Critical && text.contains("topics cannot be created"),
            "{text}"
        );
        assert!(sentence.starts_with("Degraded: queues are available"), "{sentence}");
    }

    #[test]
    fn advice_is_sorted_by_severity() {
        let mut cluster = whole();
        cluster.nodes[1].alive = false;
        cluster.groups[0].members[1].alive = false;
        cluster.groups[0].leader = None;
        let found = diagnose(&cluster);
        let weights: Vec<Severity> = found.iter().map(|advice| advice.severity).collect();
        assert_eq!(weights, [Severity::Critical, Severity::Warning]);
        assert!(found[0].remedy.contains("Restart n2"), "{found:?}");
    }
}
