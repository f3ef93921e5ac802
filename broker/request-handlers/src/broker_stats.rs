//! Handles VIEW_BROKER_STATS_DATA, which reports recent traffic. Topic and consumer group statistics cover the whole
//! cluster; broker statistics cover this node. Tools add up the results of all brokers.

use flotilla_api::remoting::bodies::{BrokerStats, BrokerStatsItem};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::StatsHeader;
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_leader_requests::remoting::admin::stats_request;

use super::aggregate;
use super::node_stats::local_stats;
use crate::route;

/// Returns the requested statistic, or code 1 if it is unsupported or has no samples yet.
pub async fn view(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = StatsHeader::decode(&request.fields)?;
    let counted = if header.name.starts_with("BROKER_") {
        local_stats(broker, header)
    } else if route::reports_totals(broker) {
        cluster_stats(broker, header.name, header.key).await
    } else {
        None
    };
    let body =
        counted.ok_or_else(|| Failure::refused(format!("The stats <{}> <{}> not exist", header.name, header.key)))?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Returns the sum of a statistic over all nodes, or `None` if no node has it.
pub async fn cluster_stats(broker: &Broker, name: &str, key: &str) -> Option<BrokerStats> {
    let header = StatsHeader { name, key };
    let parts = aggregate::from_nodes(broker, local_stats(broker, header), &stats_request(header)).await;
    parts.into_iter().reduce(|one, other| BrokerStats {
        day: add_items(one.day, other.day),
        hour: add_items(one.hour, other.hour),
        minute: add_items(one.minute, other.minute),
    })
}

fn add_items(one: BrokerStatsItem, other: BrokerStatsItem) -> BrokerStatsItem {
    BrokerStatsItem {
        avgpt: 0.0,
        sum: one.sum + other.sum,
        tps: one.tps + other.tps,
    }
}
