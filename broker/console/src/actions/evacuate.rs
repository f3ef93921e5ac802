//! Evacuates a node, reopens it for replicas, or removes it from the cluster.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::PermissionCheck;
use flotilla_api::http::Node;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::nodes;
use flotilla_http::problem::Problem;
use flotilla_http::raft_groups;
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::{counted, size};
use super::super::links;
use super::super::list::{ROWS_MAX, table};
use super::super::page_url;
use super::super::text::text;
use super::{FormAction, Preview, change_cluster, field};

async fn find_node(broker: &Arc<Broker>, name: &str) -> Result<Node, Problem> {
    let node = nodes::one(broker, name.trim()).await;
    Ok(node.map_err(Problem::refused)?.value)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Evacuate {
    node: String,
}

impl FormAction for Evacuate {
    const PATH: &'static str = "/console/evacuate";
    const AREA: &'static str = links::NODES;
    const TITLE: &'static str = "Evacuate a node";

    fn fields(&self, _: &Broker) -> Html {
        field(
            "node",
            "Node",
            &self.node,
            "Moves all its replicas to other nodes, so that it can be decommissioned.",
        )
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let node = find_node(broker, &self.node).await?;
        if node.evacuating {
            return Err(Problem::conflict(format!("{} is already being evacuated.", node.node)));
        }
        nodes::check_evacuation(broker, &node.node)?;
        let all = raft_groups::all_groups(broker).await.value;
        let here = all
            .iter()
            .filter(|group| group.members.iter().any(|member| member.node == node.node));
        let here: Vec<_> = here.collect();
        let bytes = here.iter().map(|group| group.commitlog.bytes).sum();
        let rows = html! {
            @for group in here.iter().take(ROWS_MAX) {
                tr {
                    th scope="row" { (links::raft_group(&group.name)) }
                    td { (if group.leader.as_ref() == Some(&node.node) { "leadership will be transferred" } else { "" }) }
                    td.number { (size(group.commitlog.bytes)) }
                }
            }
        };
        Ok(Preview {
            summary: html! {
                (counted(here.len() as u64, "replica")) " on " (text(&node.node)) " will be rebuilt on other nodes, which copies " (size(bytes))
                ". The node can then be shut down. Queues stay available throughout."
            },
            details: html! {
                (table("Replicas", &["Raft group", "", "#To copy"], &rows))
                @if here.len() > ROWS_MAX { p { "And " (here.len() - ROWS_MAX) " more." } }
            },
        })
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let node = self.node.trim();
        nodes::set_evacuating(broker, node.to_owned(), true).await?;
        Ok(page_url("nodes", node))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ReopenNode {
    node: String,
}

impl FormAction for ReopenNode {
    const PATH: &'static str = "/console/reopen-node";
    const AREA: &'static str = links::NODES;
    const TITLE: &'static str = "Reopen a node";

    fn fields(&self, _: &Broker) -> Html {
        field("node", "Node", &self.node, "A node that is evacuating or evacuated.")
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let node = find_node(broker, &self.node).await?;
        if !node.evacuating {
            return Err(Problem::conflict(format!("{} is not being evacuated.", node.node)));
        }
        Ok(Preview::new(html! {
            (text(&node.node)) " will accept replicas again. "
            @if node.replicas.is_empty() { "It will get a new Raft group." }
            @else { "Replicas that are already moving will still leave." }
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let node = self.node.trim();
        nodes::set_evacuating(broker, node.to_owned(), false).await?;
        Ok(page_url("nodes", node))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RemoveNode {
    node: String,
}

impl FormAction for RemoveNode {
    const PATH: &'static str = "/console/forget-node";
    const AREA: &'static str = links::NODES;
    const TITLE: &'static str = "Remove a node";

    fn fields(&self, _: &Broker) -> Html {
        field(
            "node",
            "Node",
            &self.node,
            "A node that has no replicas and is permanently shut down.",
        )
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let node = find_node(broker, &self.node).await?;
        if node.alive {
            let detail = format!("{} is running and would register again. Stop it first.", node.node);
            return Err(Problem::conflict(detail));
        }
        if !node.replicas.is_empty() {
            let detail = format!("{} still has replicas. Evacuate it first.", node.node);
            return Err(Problem::conflict(detail));
        }
        Ok(Preview::new(
            html! { "Node " (text(&node.node)) " will be removed from the cluster. It has no replicas." },
        ))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        nodes::remove(broker, self.node.trim().to_owned()).await?;
        Ok(Self::AREA.to_owned())
    }
}
