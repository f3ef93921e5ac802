//! Renders the page of one node: its status, replicas and evacuation progress.

use std::sync::Arc;

use flotilla_api::http::{Node, NodePath};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::nodes;
use maud::{Html, html};

use super::actions::{self, Evacuate, RemoveNode, ReopenNode};
use super::history_charts::{self, TimeRange};
use super::humanize::{size, span};
use super::labels::role;
use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, table};
use super::page_url;
use super::text::text;

/// Renders the status of a node.
pub fn state(node: &Node) -> Html {
    let (kind, state) = match node {
        Node { evacuated: true, .. } => ("open", "evacuated".to_owned()),
        Node { alive: false, .. } => ("weak", "unreachable".to_owned()),
        Node { evacuating: true, .. } => ("open", format!("evacuating, {} to copy", size(node.remaining_bytes))),
        Node { leaving: true, .. } => ("open", "shutting down".to_owned()),
        Node { ready: false, .. } => ("weak", "starting".to_owned()),
        _ => ("well", "ready".to_owned()),
    };
    html! { span.state.(kind) { (state) } }
}

/// Formats the clock skew of a node.
pub fn clock_skew(node: &Node) -> String {
    match node.clock_ahead_ms {
        Some(ahead @ ..0) => format!("{} behind", span(-ahead)),
        Some(ahead) => format!("{} ahead", span(ahead)),
        None => "–".to_owned(),
    }
}

pub async fn one(
    broker: Arc<Broker>,
    (PathParams(NodePath { node: name }), (QueryParams(query), QueryParams(reach))): (
        PathParams<NodePath>,
        (QueryParams<ListQuery>, QueryParams<TimeRange>),
    ),
) -> PageResult {
    let (node, charts) = tokio::join!(nodes::one(&broker, &name), history_charts::node(&broker, &name, reach));
    Ok(node?.map(|mut node| {
        let (replicas, all) = query.rows(std::mem::take(&mut node.replicas), |replica| &replica.group);
        let own = page_url("nodes", &name);
        let known = |value: &Option<String>| text(value.as_deref().unwrap_or("–"));
        let body = html! {
            @if node.evacuating && !node.evacuated {
                p.health.open {
                    "Its replicas are being rebuilt on other nodes: " (all) " remaining, with " (size(node.remaining_bytes))
                    " to copy. Keep it running until it is empty."
                }
            }
            dl {
                div { dt { "State" } dd { (state(&node)) } }
                div { dt { "Machine" } dd { (text(if node.machine.is_empty() { "–" } else { &node.machine })) } }
                div { dt { "Zone" } dd { (text(if node.zone.is_empty() { "–" } else { &node.zone })) } }
                div { dt { "Client address" } dd { (known(&node.address)) } }
                div { dt { "HTTP address" } dd { (known(&node.http)) } }
                div { dt { "Peer address" } dd { (text(&node.peer)) } }
                div { dt { "Clock skew" } dd { (clock_skew(&node)) } }
                div { dt { "Version" } dd { (known(&node.version)) } }
            }
            p {
                @if node.evacuating { (actions::link::<ReopenNode>("Reopen", &[("node", &name)])) }
                @else { (actions::link::<Evacuate>("Evacuate", &[("node", &name)])) }
                @if all == 0 && !node.alive { " " (actions::link::<RemoveNode>("Remove", &[("node", &name)])) }
            }
            (charts)
            h2 { "Replicas" }
            (table("Replicas", &["Raft group", "Role", "#To copy"], &html! {
                @for replica in &replicas {
                    tr {
                        th scope="row" { (links::raft_group(&replica.group)) }
                        td { (replica.role.map_or("–", role)) @if replica.leaving { ", leaving" } }
                        td.number { (replica.remaining_bytes.map_or("–".to_owned(), size)) }
                    }
                }
            }))
            (query.pager(&own, all))
        };
        Page::live(links::NODES, format!("Node {name}"), body)
    }))
}
