//! Moves queues between Raft groups: a single queue, a rebalance, or a drain of one group.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::PermissionCheck;
use flotilla_api::http::{MoveQuery, Moves};
use flotilla_cluster_view::Broker;
use flotilla_controller::planning::Loads;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::{load, moves, topics};
use maud::{Html, html};
use serde::Deserialize;
use tokio::sync::OnceCell;

use super::super::humanize::counted;
use super::super::links;
use super::super::move_tables;
use super::super::page_url;
use super::{FormAction, Preview, change_cluster, field, find_raft_group, number};

/// Lists the moves of a plan without its load metrics, which change constantly.
fn steps(plan: &Moves) -> String {
    let moves = plan.moves.iter().map(|one| (&one.topic, one.queue, &one.from, &one.to));
    format!("{:?}", (moves.collect::<Vec<_>>(), plan.remaining, plan.pinned))
}

/// Renders the preview of a plan.
fn preview(plan: &Moves, rest: Html) -> Preview {
    Preview {
        summary: html! {
            (counted(plan.remaining, "queue")) " will move to another Raft group" (rest) ". No messages are copied: new messages are stored in the target group and existing ones stay where they are. \
                Producers pause briefly."
        },
        details: move_tables::plan(plan),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Rebalance {
    /// Measured once per request, so that the plan that is compared is the plan that is shown or started.
    #[serde(skip)]
    loads: OnceCell<Arc<Loads>>,
}

impl Rebalance {
    async fn run(&self, broker: &Arc<Broker>, dry_run: bool) -> Result<Moves, Problem> {
        let measure = || async { Arc::new(load::gather(broker).await) };
        let loads = self.loads.get_or_init(measure).await.clone();
        Ok(moves::rebalance_with(broker, loads, dry_run).await?.body)
    }
}

impl FormAction for Rebalance {
    const PATH: &'static str = "/console/rebalance";
    const AREA: &'static str = links::MOVES;
    const TITLE: &'static str = "Rebalance queues";

    fn fields(&self, _: &Broker) -> Html {
        html! { p { "Distributes queues and incoming load evenly over the Raft groups, with the fewest moves." } }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let plan = self.run(broker, true).await?;
        if plan.moves.is_empty() {
            return Err(Problem::conflict("The queues are balanced; there is nothing to move."));
        }
        Ok(preview(&plan, html! {}))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        Ok(steps(&self.run(broker, true).await?))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        self.run(broker, false).await?;
        Ok(Self::AREA.to_owned())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct MoveQueue {
    topic: String,
    queue: String,
    group: String,
}

impl MoveQueue {
    fn queue(&self) -> Result<u32, Problem> {
        let lacking = || Problem::malformed("Queue: a queue number is required.").refused();
        number("Queue", &self.queue)?.ok_or_else(lacking)
    }
}

impl FormAction for MoveQueue {
    const PATH: &'static str = "/console/move-queue";
    const AREA: &'static str = links::MOVES;
    const TITLE: &'static str = "Move a queue";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("topic", "Topic", &self.topic, ""))
            (field("queue", "Queue", &self.queue, "The queue number, starting at 0."))
            (field("group", "Target Raft group", &self.group, "For example g2."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (topic, number) = (self.topic.trim(), self.queue()?);
        let queues = topics::queues(broker, topic).await.map_err(Problem::refused)?.value;
        let missing = || Problem::not_found(format!("{topic} has no queue {number}.")).refused();
        let queue = queues.queues.get(number as usize).ok_or_else(missing)?;
        let group = find_raft_group(broker, &self.group).await?;
        let obstacle = match &group.leader {
            _ if group.name == queue.group => Some(format!("The queue is already in {}.", group.name)),
            _ if group.draining => Some(format!("{} is draining and accepts no queues.", group.name)),
            None => Some(format!("{} has no leader.", group.name)),
            Some(_) => None,
        };
        if let Some(detail) = obstacle {
            return Err(Problem::conflict(detail));
        }
        Ok(Preview::new(html! {
            "Queue " (number) " of " (links::topic(topic)) " will move from " (links::raft_group(&queue.group)) " to "
            (links::raft_group(&group.name)) ". No messages are copied: new messages are stored in the target group and existing ones stay where they are. \
                Producers pause briefly."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let (topic, queue) = (self.topic.trim().to_owned(), self.queue()?);
        moves::move_queue(broker, topic, queue, self.group.trim(), &MoveQuery::default()).await?;
        Ok(Self::AREA.to_owned())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Drain {
    group: String,
}

impl FormAction for Drain {
    const PATH: &'static str = "/console/drain";
    const AREA: &'static str = links::RAFT_GROUPS;
    const TITLE: &'static str = "Drain a Raft group";

    fn fields(&self, _: &Broker) -> Html {
        field(
            "group",
            "Raft group",
            &self.group,
            "Moves its queues to other Raft groups. It accepts no queues until it is reopened.",
        )
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let group = self.group.trim();
        let plan = moves::plan_drain(broker, group).await?;
        let rest = html! {
            ", and " (links::raft_group(group)) " will accept no queues until it is reopened"
            @if plan.pinned > 0 { "; " (counted(plan.pinned, "queue")) " will stay, being pinned to no other open group" }
            ". It keeps its stored messages until they expire, and its delayed messages, half messages and retries until they are delivered"
        };
        Ok(preview(&plan, rest))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        Ok(steps(&moves::plan_drain(broker, self.group.trim()).await?))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        moves::drain(broker, self.group.trim()).await?;
        Ok(links::MOVES.to_owned())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ReopenGroup {
    group: String,
}

impl FormAction for ReopenGroup {
    const PATH: &'static str = "/console/reopen-group";
    const AREA: &'static str = links::RAFT_GROUPS;
    const TITLE: &'static str = "Reopen a Raft group";

    fn fields(&self, _: &Broker) -> Html {
        field(
            "group",
            "Raft group",
            &self.group,
            "A Raft group that is draining or drained.",
        )
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let group = find_raft_group(broker, &self.group).await?;
        if !group.draining {
            let detail = format!("{} is not draining.", group.name);
            return Err(Problem::conflict(detail));
        }
        Ok(Preview::new(html! {
            (links::raft_group(&group.name)) " will accept queues again. Moves that have started will still complete. Rebalance to assign queues to it."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let group = self.group.trim();
        moves::reopen(broker, group).await?;
        Ok(page_url("groups", group))
    }
}
