//! Implements `flotilla node scale`, which prepares the cluster for resizing a numbered set of nodes, such as a
//! Kubernetes StatefulSet. Surplus nodes are evacuated before they stop, and removed afterwards. Surplus controllers
//! leave their Raft group before they stop.
//!
//! The command is a reconciliation loop, so it can be interrupted and rerun at any time, and it tolerates node
//! restarts.

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use flotilla_api::http::{Cluster, Controllers, Items, Node, RaftGroup};
use flotilla_controller::features::Feature;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, is_unreachable, node_path, parse};
use super::controllers;
use super::health::ABSENT_AFTER;
use super::moves::ProgressPrinter;
use super::upgrade::check_version;

/// Interval between reconciliation rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long requests may keep failing before the command gives up.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Prepare to resize the set of nodes NAME-0, NAME-1, ...: evacuate the surplus nodes and wait until they are empty.
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// Prefix of the node names.
    name: String,
    /// Target number of nodes.
    nodes: usize,
    /// Wait for the surplus nodes to stop, then remove them from the cluster.
    #[arg(long)]
    forget: bool,
    /// Also resize the controllers NAME-0, NAME-1, ...: remove the surplus ones, and admit the others if they were removed.
    #[arg(long, value_name = "NAME=COUNT", env = "FLOTILLA_SCALE_CONTROLLERS", value_parser = ControllerSet::parse)]
    controllers: Option<ControllerSet>,
    /// Succeed if no node responds, as when the cluster does not exist yet.
    #[arg(long)]
    if_any: bool,
    /// Fail if this binary's version could not join the cluster, as after a finished upgrade to a newer one.
    #[arg(long, env = "FLOTILLA_CHECK_VERSION")]
    check_version: bool,
}

/// The controllers `name-0` to `name-(count - 1)`.
#[derive(Clone, Debug)]
struct ControllerSet {
    name: String,
    count: usize,
}

/// Returns the number of a process, or `None` if it is not in the set with this prefix.
fn number_in(prefix: &str, process: &str) -> Option<usize> {
    process.strip_prefix(prefix)?.strip_prefix('-')?.parse().ok()
}

impl ControllerSet {
    fn parse(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('=').and_then(|(name, count)| {
            let count = count.parse().ok().filter(|count| *count > 0)?;
            let name = name.to_owned();
            Some(Self { name, count })
        });
        parsed.ok_or_else(|| "expected a prefix and a count of at least 1, such as mq-controller=3".to_owned())
    }

    /// Fails unless the cluster can get these controllers.
    fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let Some(any) = cluster.controllers.first() else {
            return Ok(());
        };
        let numbers = cluster
            .controllers
            .iter()
            .filter_map(|one| number_in(&self.name, &one.node));
        let (present, level) = (numbers.count(), Feature::ControllerRemoval.level());
        if present == 0 {
            bail!(
                "no controller is named {0}-0, {0}-1 and so on; the cluster has controllers such as {1}",
                self.name,
                any.node
            );
        }
        // Also when they grow, because a rollback could not remove them again.
        if present != self.count && cluster.feature_level < level {
            bail!(
                "changing the number of controllers requires feature level {level}; keep {present} until the upgrade is \
                 finished: `flotilla upgrade finish`"
            );
        }
        Ok(())
    }

    /// Returns the next steps, and the number of surplus controllers. They leave one at a time, those that are down first.
    fn plan(&self, controllers: &Controllers) -> ScalePlan {
        let number = |name: &str| number_in(&self.name, name);
        let leaving = controllers.items.iter().filter(|one| one.leaving).map(|one| &one.node);
        let wanted = leaving.chain(&controllers.removed);
        let wanted = wanted.filter(|name| number(name).is_some_and(|number| number < self.count));
        let mut steps: Vec<ScaleStep> = wanted.cloned().map(ScaleStep::Admit).collect();
        let surplus = controllers.items.iter();
        let surplus: Vec<_> = surplus.filter(|one| number(&one.node) >= Some(self.count)).collect();
        let next = surplus
            .iter()
            .max_by_key(|one| (!one.alive, one.leaving, number(&one.node)));
        let next = next.filter(|one| !one.leaving);
        steps.extend(next.map(|one| ScaleStep::Remove(one.node.clone())));
        ScalePlan {
            steps,
            remaining: surplus.len() as u64,
        }
    }
}

/// An admin request that the command sends next.
#[derive(Debug, PartialEq, Eq)]
enum ScaleStep {
    /// Cancel the evacuation of a node that stays.
    Reopen(String),
    /// Evacuate a surplus node.
    Evacuate(String),
    /// Remove a node that is stopped and empty.
    Forget(String),
    /// Let a controller that stays join again.
    Admit(String),
    /// Remove a surplus controller.
    Remove(String),
}

impl fmt::Display for ScaleStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reopen(node) => write!(out, "cancelling the evacuation of {node}"),
            Self::Evacuate(node) => write!(out, "evacuating {node}"),
            Self::Forget(name) | Self::Remove(name) => write!(out, "removing {name} from the cluster"),
            Self::Admit(controller) => write!(out, "admitting {controller} again"),
        }
    }
}

/// The work that remains, given the current state of the cluster.
#[derive(Debug, Default, PartialEq, Eq)]
struct ScalePlan {
    steps: Vec<ScaleStep>,
    /// Number of replicas on surplus nodes; with `--forget`, the number of surplus nodes that are still running. Once
    /// that is 0, the number of surplus controllers.
    remaining: u64,
}

impl ScaleArgs {
    pub(super) fn run(self, client: &AdminClient) -> anyhow::Result<Value> {
        let mut progress = ProgressPrinter::default();
        let (mut last_success, mut cluster_exists) = (Instant::now(), false);
        loop {
            match self.reconcile(client) {
                Ok(plan) => {
                    (last_success, cluster_exists) = (Instant::now(), true);
                    let (plan, what) = plan?;
                    let is_done = plan.steps.is_empty() && !progress.remains(plan.remaining, what);
                    if is_done {
                        return client.get("/v1/nodes");
                    }
                }
                Err(error) => {
                    cluster_exists |= !is_unreachable(&error);
                    if self.if_any && !cluster_exists && last_success.elapsed() >= ABSENT_AFTER {
                        eprintln!("{error:#}; no node responds, so there is nothing to prepare");
                        return Ok(Value::Null);
                    }
                    // Nodes may be restarting, including the one that this client uses.
                    if last_success.elapsed() >= UNREACHABLE_TIMEOUT {
                        return Err(error);
                    }
                    eprintln!("{error:#}; retrying");
                }
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Runs one reconciliation round, and returns its plan and what remains in it. The outer error is retryable; the inner
    /// error is fatal.
    fn reconcile(&self, client: &AdminClient) -> anyhow::Result<anyhow::Result<(ScalePlan, &'static str)>> {
        let mut controllers = None;
        if self.check_version || self.controllers.is_some() {
            let cluster: Cluster = parse(&client.get("/v1/cluster")?)?;
            if let Err(error) = self.check(&cluster) {
                return Ok(Err(error));
            }
            let can_change = cluster.feature_level >= Feature::ControllerRemoval.level();
            controllers = self.controllers.as_ref().filter(|_| can_change);
        }
        let nodes: Items<Node> = parse(&client.get("/v1/nodes")?)?;
        let groups: Items<RaftGroup> = parse(&client.get("/v1/groups")?)?;
        let mut plan = match self.plan(&nodes.items, &groups.items) {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        let mut what = if self.forget {
            "nodes still running"
        } else {
            "replicas left"
        };
        // The controllers come last, so that an evacuation that fails leaves them unchanged.
        if let Some(set) = controllers.filter(|_| plan == ScalePlan::default()) {
            let listed: Controllers = parse(&client.get(controllers::LIST_PATH)?)?;
            ensure!(
                self.forget || !listed.stale,
                "the node's list of controllers may be out of date"
            );
            plan = set.plan(&listed);
            if plan.remaining > 0 {
                what = "controllers left to remove";
            }
        }
        for step in &plan.steps {
            eprintln!("{step}");
            match step {
                ScaleStep::Reopen(node) => client.post(&format!("{}/reopen", node_path(node)), &json!({}))?,
                ScaleStep::Evacuate(node) => client.post(&format!("{}/evacuate", node_path(node)), &json!({}))?,
                ScaleStep::Forget(node) => client.delete(&node_path(node))?,
                ScaleStep::Admit(name) => controllers::admit(client, name)?,
                ScaleStep::Remove(name) => controllers::remove(client, name)?,
            };
        }
        Ok(Ok((plan, what)))
    }

    fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        if self.check_version {
            check_version(cluster)?;
        }
        // With `--forget` the processes have stopped already, so there is nothing to prevent.
        let set = self.controllers.as_ref().filter(|_| !self.forget);
        set.map_or(Ok(()), |set| set.check(cluster))
    }

    /// Returns the node's number, or `None` if it is not in the set.
    fn number(&self, node: &Node) -> Option<usize> {
        number_in(&self.name, &node.node)
    }

    /// Returns true if the node's number is beyond the target size.
    fn is_surplus(&self, node: &Node) -> bool {
        self.number(node).is_some_and(|number| number >= self.nodes)
    }

    fn plan(&self, nodes: &[Node], groups: &[RaftGroup]) -> anyhow::Result<ScalePlan> {
        // With a mistyped name there would be nothing to do, and the caller would stop nodes that still have replicas.
        // An empty set is expected only as the result of scaling to zero.
        if let Some(other) = nodes.first()
            && self.nodes > 0
            && nodes.iter().all(|node| self.number(node).is_none())
        {
            bail!(
                "no node is named {0}-0, {0}-1 and so on; the cluster has nodes such as {1}",
                self.name,
                other.node
            );
        }
        let (surplus, staying): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| self.is_surplus(node));
        let reopened = staying
            .iter()
            .filter(|node| node.evacuating && self.number(node).is_some());
        let mut steps: Vec<ScaleStep> = reopened.map(|node| ScaleStep::Reopen(node.node.clone())).collect();
        if self.forget {
            if let Some(node) = surplus.iter().find(|node| !node.replicas.is_empty()) {
                bail!(
                    "{} was not evacuated before it was stopped; start it again, or its replicas are lost",
                    node.node
                );
            }
            let (running, off): (Vec<&Node>, Vec<&Node>) = surplus.into_iter().partition(|node| node.alive);
            steps.extend(off.into_iter().map(|node| ScaleStep::Forget(node.node.clone())));
            return Ok(ScalePlan {
                steps,
                remaining: running.len() as u64,
            });
        }
        // A node that is currently unreachable still counts: the evacuation waits for it.
        let left = staying.len();
        for group in groups.iter().filter(|_| !surplus.is_empty()) {
            let copies = group.members.iter().filter(|member| !member.leaving).count();
            if copies > left {
                bail!(
                    "{} has {copies} replicas, which need one node each, but only {left} nodes would be left",
                    group.name
                );
            }
        }
        let evacuated = surplus.iter().filter(|node| !node.evacuating);
        steps.extend(evacuated.map(|node| ScaleStep::Evacuate(node.node.clone())));
        let remaining = surplus.iter().map(|node| node.replicas.len() as u64).sum();
        Ok(ScalePlan { steps, remaining })
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::http::{Controller, Member, NodeReplica};

    use super::*;

    fn node(name: &str, alive: bool, evacuating: bool, groups: &[&str]) -> Node {
        let replicas = groups.iter().map(|group| NodeReplica {
            group: (*group).to_owned(),
            ..NodeReplica::default()
        });
        Node {
            node: name.to_owned(),
            alive,
            evacuating,
            replicas: replicas.collect(),
            ..Node::default()
        }
    }

    fn group(copies: usize) -> RaftGroup {
        RaftGroup {
            name: "g1".to_owned(),
            members: vec![Member::default(); copies],
            ..RaftGroup::default()
        }
    }

    fn scale(nodes: usize, forget: bool) -> ScaleArgs {
        let name = "mq-node".to_owned();
        ScaleArgs {
            name,
            nodes,
            forget,
            controllers: None,
            if_any: false,
            check_version: false,
        }
    }

    #[test]
    fn highest_numbered_nodes_are_evacuated_and_others_reopened() {
        let nodes = [
            node("mq-node-0", true, true, &["g1"]),
            node("mq-node-1", true, false, &["g1"]),
            node("mq-node-2", true, false, &["g1"]),
            node("mq-node-10", true, true, &["g2"]),
            node("elsewhere", true, true, &[]),
        ];
        let plan = scale(2, false).plan(&nodes, &[group(3)]).unwrap();
        let steps = vec![
            ScaleStep::Reopen("mq-node-0".into()),
            ScaleStep::Evacuate("mq-node-2".into()),
        ];
        assert_eq!(plan, ScalePlan { steps, remaining: 2 });
        assert_eq!(plan.steps[1].to_string(), "evacuating mq-node-2");
        assert_eq!(scale(11, false).plan(&nodes[1..3], &[]).unwrap(), ScalePlan::default());
    }

    fn controllers(count: usize) -> Vec<Controller> {
        let controller = |number| Controller {
            node: format!("c-{number}"),
            alive: true,
            ..Controller::default()
        };
        (0..count).map(controller).collect()
    }

    #[test]
    fn surplus_controllers_leave_one_at_a_time_and_wanted_ones_are_admitted() {
        let plan =
            |count: usize, listed: &Controllers| ControllerSet::parse(&format!("c={count}")).unwrap().plan(listed);
        let mut listed = Controllers {
            items: controllers(3),
            removed: ["c-3", "c-5", "other"].map(str::to_owned).into(),
            stale: false,
        };
        assert_eq!(plan(3, &listed), ScalePlan::default());
        assert_eq!(plan(5, &listed).steps, [ScaleStep::Admit("c-3".into())]);
        assert_eq!(plan(1, &listed).steps, [ScaleStep::Remove("c-2".into())]);
        listed.items[2].leaving = true;
        let waiting = plan(1, &listed);
        assert_eq!((waiting.steps.len(), waiting.remaining), (0, 2));
        assert_eq!(plan(3, &listed).steps, [ScaleStep::Admit("c-2".into())]);
        listed.items[1].alive = false;
        assert_eq!(plan(1, &listed).steps, [ScaleStep::Remove("c-1".into())]);
    }

    #[test]
    fn number_of_controllers_changes_only_after_the_upgrade_and_with_matching_names() {
        let check = |set: &str, feature_level| {
            let cluster = Cluster {
                controllers: controllers(3),
                feature_level,
                ..Cluster::default()
            };
            let checked = ControllerSet::parse(set).unwrap().check(&cluster);
            checked.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!([check("c=3", 4), check("c=1", 5), check("c=5", 5)], ["", "", ""]);
        assert!(check("c=1", 4).contains("keep 3") && check("c=5", 4).contains("keep 3"));
        assert!(check("typo=3", 5).contains("such as c-0"));
        assert!(
            ["c", "c=0", "c=x"]
                .iter()
                .all(|text| ControllerSet::parse(text).is_err())
        );
    }

    #[test]
    fn name_that_matches_no_node_is_rejected() {
        let nodes = [node("other-node-3", true, false, &["g1"])];
        let refused = scale(3, false).plan(&nodes, &[]).unwrap_err();
        assert!(refused.to_string().contains("other-node-3"), "{refused}");
        assert_eq!(scale(0, true).plan(&nodes, &[]).unwrap(), ScalePlan::default());
        assert_eq!(scale(3, false).plan(&[], &[]).unwrap(), ScalePlan::default());
    }

    #[test]
    fn scale_down_that_would_drop_replicas_is_rejected() {
        let nodes = [0, 1, 2].map(|number| node(&format!("mq-node-{number}"), true, false, &["g1"]));
        let refused = scale(2, false).plan(&nodes, &[group(3)]).unwrap_err();
        assert!(refused.to_string().contains("2 nodes would be left"), "{refused}");
        let off = node("mq-node-3", false, false, &["g1"]);
        assert!(scale(3, true).plan(&[off], &[]).is_err());
    }

    #[test]
    fn removed_nodes_are_forgotten_only_after_they_stop() {
        let nodes = [
            node("mq-node-3", true, true, &[]),
            node("mq-node-4", false, true, &[]),
            node("mq-node-1", false, false, &["g1"]),
        ];
        let plan = scale(3, true).plan(&nodes, &[group(3)]).unwrap();
        let steps = vec![ScaleStep::Forget("mq-node-4".into())];
        assert_eq!(plan, ScalePlan { steps, remaining: 1 });
    }
}
