//! Transfers the leadership of a Raft group to another node.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::PermissionCheck;
use flotilla_api::http::Role;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::raft_groups;
use maud::{Html, html};
use serde::Deserialize;

use super::super::links;
use super::super::page_url;
use super::super::text::text;
use super::{FormAction, Preview, change_cluster, field, find_raft_group};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct TransferLeadership {
    group: String,
    node: String,
}

impl FormAction for TransferLeadership {
    const PATH: &'static str = "/console/hand-over";
    const AREA: &'static str = links::RAFT_GROUPS;
    const TITLE: &'static str = "Transfer leadership";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("group", "Raft group", &self.group, ""))
            (field("node", "New leader", &self.node, "A node with a voting replica."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        change_cluster(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let node = self.node.trim();
        let group = find_raft_group(broker, &self.group).await?;
        match group.members.iter().find(|member| member.node == node) {
            None => return Err(Problem::conflict(format!("{node} has no replica of {}.", group.name))),
            Some(member) if member.role == Role::Learner => {
                let detail = format!("The replica on {node} is a learner and is still catching up.");
                return Err(Problem::conflict(detail));
            }
            Some(member) if !member.alive => return Err(Problem::conflict(format!("{node} is unreachable."))),
            Some(_) => {}
        }
        Ok(Preview::new(html! {
            (text(node)) " will lead " (links::raft_group(&group.name))
            @if let Some(leader) = group.leader.filter(|leader| leader != node) { " instead of " (text(&leader)) }
            " and become its preferred leader. No messages are lost; clients may pause briefly."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let group = self.group.trim();
        raft_groups::transfer_leader(broker, group, self.node.trim().to_owned()).await?;
        Ok(page_url("groups", group))
    }
}
