//! Renders the Raft group pages.

use std::sync::Arc;

use flotilla_api::http::{Member, RaftGroup, RaftGroupPath, Role};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::raft_groups;
use maud::{Html, html};

use super::actions::{self, Drain, ReopenGroup, TransferLeadership};
use super::humanize::{count, message_rate, size, timestamp};
use super::labels::{leader, role};
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, table};
use super::text::text;

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let groups = raft_groups::all_groups(&broker).await;
    Ok(groups.map(|groups| {
        let (groups, all) = query.rows(groups, |group| &group.name);
        let columns = [
            "Raft group",
            "Leader",
            "Replicas",
            "#Queues",
            "#Messages/s",
            "#Bytes/s",
            "#Log",
            "#Waiting",
        ];
        let body = html! {
            p { "Each Raft group is a replicated log that stores the messages of a set of queues." }
            (query.search(links::RAFT_GROUPS, "Raft group"))
            (table("Raft groups", &columns, &html! { @for group in &groups { (row(group)) } }))
            (query.pager(links::RAFT_GROUPS, all))
        };
        Page::live(links::RAFT_GROUPS, "Raft groups", body)
    }))
}

fn row(group: &RaftGroup) -> Html {
    let healthy = group
        .members
        .iter()
        .filter(|member| member.alive && member.closed.is_none())
        .count();
    html! {
        tr {
            th scope="row" { (links::raft_group(&group.name)) }
            td { (leader(group.leader.as_deref())) }
            td {
                @if healthy == group.members.len() { (healthy) }
                @else { span.state.weak { (healthy) " of " (group.members.len()) } }
            }
            td.number { (count(group.open_queues)) }
            td.number { (group.rate.map_or("–".to_owned(), message_rate)) }
            td.number { (group.rate.map_or("–".to_owned(), |rate| size(rate.bytes))) }
            td.number { (size(group.commitlog.bytes)) }
            td.number { (group.waiting.map_or("–".to_owned(), |waiting| count(waiting.messages))) }
        }
    }
}

pub async fn one(broker: Arc<Broker>, PathParams(RaftGroupPath { group }): PathParams<RaftGroupPath>) -> PageResult {
    let group = raft_groups::group(&broker, &group).await?;
    Ok(group.map(|group| {
        let state = match &group {
            RaftGroup { leader: None, .. } => "unavailable: no leader",
            RaftGroup { ending: true, .. } => "retiring once its messages have expired",
            RaftGroup { draining: true, .. } => "draining",
            _ => "accepting writes",
        };
        let index = |index: Option<u64>| index.map_or("–".to_owned(), count);
        let columns = ["Node", "Role", "State", "#Lag", "#Match index", "#Applied index", ""];
        let body = html! {
            dl {
                div { dt { "State" } dd { (state) } }
                div { dt { "Leader" } dd { (leader(group.leader.as_deref())) } }
                div { dt { "Preferred leader" } dd { (text(group.preferred_leader.as_deref().unwrap_or("–"))) } }
                div { dt { "Term" } dd { (count(group.term)) } }
                div { dt { "Queues" } dd { (count(group.open_queues)) } }
                div { dt { "Log size" } dd { (size(group.commitlog.bytes)) } }
                div { dt { "Commit index" } dd { (index(group.committed_index)) } }
                @if let Some(until) = group.kept_until {
                    div { dt { "Sealed segments retained until" } dd { (timestamp(until)) } }
                }
            }
            p {
                @if group.draining { (actions::link::<ReopenGroup>("Reopen", &[("group", &group.name)])) }
                @else { (actions::link::<Drain>("Drain", &[("group", &group.name)])) }
            }
            h2 { "Replicas" }
            (table("Replicas", &columns, &html! { @for member in &group.members { (member_row(&group.name, member)) } }))
        };
        Page::live(links::RAFT_GROUPS, format!("Raft group {}", group.name), body)
    }))
}

fn member_row(group: &str, member: &Member) -> Html {
    let index = |index: Option<u64>| index.map_or("–".to_owned(), count);
    html! {
        tr {
            th scope="row" { (links::node(&member.node)) }
            td { (role(member.role)) }
            td {
                @if let Some(reason) = &member.closed { span.state.weak { "stopped" } " " (text(reason)) }
                @else if !member.alive { span.state.weak { "unreachable" } }
                @else if member.leaving { span.state.open { "leaving" } }
                @else if member.joining { span.state.open { "joining" } }
                @else { span.state.well { "running" } }
            }
            td.number { (member.lag_bytes.map_or("–".to_owned(), size)) }
            td.number { (index(member.matched_index)) }
            td.number { (index(member.applied_index)) }
            td {
                @if member.role == Role::Follower && member.alive && !member.leaving {
                    (actions::link::<TransferLeadership>("Make leader", &[("group", group), ("node", &member.node)]))
                }
            }
        }
    }
}
