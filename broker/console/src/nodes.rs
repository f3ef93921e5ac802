//! Renders the list of nodes and controllers.

use std::sync::Arc;

use flotilla_api::http::{Controller, Node, Role};
use flotilla_cluster_view::Broker;
use flotilla_http::cluster;
use flotilla_http::input::QueryParams;
use maud::{Html, html};

use super::layout::{Page, PageResult};
use super::links;
use super::list::{ListQuery, table};
use super::node;
use super::text::text;

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let cluster = cluster::cluster(&broker).await;
    Ok(cluster.map(|cluster| {
        let (nodes, all) = query.rows(cluster.nodes, |node| &node.node);
        let columns = ["Node", "State", "#Leaders", "#Replicas", "Zone", "Client address", "HTTP address", "Clock skew", "Version"];
        let body = html! {
            (query.search(links::NODES, "Node"))
            (table("Nodes", &columns, &html! { @for node in &nodes { (row(node)) } }))
            (query.pager(links::NODES, all))
            h2 { "Controllers" }
            p { "Controllers manage the cluster metadata. Messaging works without them; topic changes and queue moves need a quorum." }
            (table("Controllers", &["Controller", "State", "Address", "Version"], &html! {
                @for controller in &cluster.controllers { (controller_row(controller)) }
            }))
        };
        Page::live(links::NODES, "Nodes", body)
    }))
}

fn row(node: &Node) -> Html {
    let leads = node
        .replicas
        .iter()
        .filter(|replica| replica.role == Some(Role::Leader))
        .count();
    html! {
        tr {
            th scope="row" { (links::node(&node.node)) }
            td { (node::state(node)) }
            td.number { (leads) }
            td.number { (node.replicas.len()) }
            td { (text(&node.zone)) }
            td { (text(node.address.as_deref().unwrap_or("–"))) }
            td { (text(node.http.as_deref().unwrap_or("–"))) }
            td { (node::clock_skew(node)) }
            td { (text(node.version.as_deref().unwrap_or("–"))) }
        }
    }
}

fn controller_row(controller: &Controller) -> Html {
    let (kind, state) = match controller {
        Controller { alive: false, .. } => ("weak", "unreachable"),
        Controller { leaving: true, .. } => ("weak", "being removed"),
        Controller { leader: true, .. } => ("well", "leader"),
        Controller { voter: true, .. } => ("well", "follower"),
        _ => ("weak", "not yet a voter"),
    };
    html! {
        tr {
            th scope="row" { (text(&controller.node)) }
            td { span.state.(kind) { (state) } }
            td { (text(&controller.address)) }
            td { (text(controller.version.as_deref().unwrap_or("–"))) }
        }
    }
}
