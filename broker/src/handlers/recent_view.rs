//! VIEW_BROKER_STATS_DATA: what came in and went out lately. Of the whole cluster for a topic or a consumer group, of this
//! node for a broker: tools add up what the brokers tell.

use std::time::Instant;

use flotilla_api::remoting::bodies::{BrokerStats, BrokerStatsItem};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::StatsHeader;

use super::node_part::{counted, not_counted};
use super::whole;
use crate::cluster::Broker;
use crate::error::Failure;
use crate::handlers::route;

/// Code 1 for what is not counted, or was not seen yet.
pub async fn view(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = StatsHeader::decode(&request.fields)?;
    let counted = if header.name.starts_with("BROKER_") {
        counted(
            &broker.clients.tallies,
            &broker.cluster,
            header.name,
            header.key,
            Instant::now(),
        )
    } else if route::tells_sums(broker) {
        of_all_nodes(broker, header.name, header.key).await
    } else {
        None
    };
    let body = counted.ok_or_else(|| not_counted(&header))?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// What all nodes counted together; `None` if none did.
pub async fn of_all_nodes(broker: &Broker, name: &str, key: &str) -> Option<BrokerStats> {
    let mut request = RemotingCommand::request(codes::VIEW_BROKER_STATS_DATA);
    StatsHeader { name, key }.encode(&mut request.fields);
    let parts: Vec<BrokerStats> = whole::of_nodes(broker, &request).await;
    parts.into_iter().reduce(|one, other| BrokerStats {
        day: together(one.day, other.day),
        hour: together(one.hour, other.hour),
        minute: together(one.minute, other.minute),
    })
}

fn together(one: BrokerStatsItem, other: BrokerStatsItem) -> BrokerStatsItem {
    BrokerStatsItem {
        avgpt: 0.0,
        sum: one.sum + other.sum,
        tps: one.tps + other.tps,
    }
}
