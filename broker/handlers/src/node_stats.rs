//! Reports this node's share of a cluster-wide response ([`super::aggregate`]).

use std::time::Instant;

use bytes::Bytes;
use flotilla_api::remoting::bodies::{BrokerStats, BrokerStatsItem, Connection, ProducerConnection};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::StatsHeader;
use flotilla_api::remoting::headers::consumer::ProducerGroupHeader;
use flotilla_api::remoting::language;
use flotilla_base::error::Failure;
use flotilla_cluster::clients::Clients;
use flotilla_cluster::clients::traffic::{RecentTraffic, TrafficAmount, TrafficStats, WindowTotal};
use flotilla_cluster::context::Broker;
use flotilla_service::leader::{not_applicable, partial_response};

/// Serves another node's request. The result is empty if there is nothing to report.
pub fn serve(broker: &Broker, request: &RemotingCommand) -> Bytes {
    local_part(broker, request).map_or_else(|_| Bytes::new(), |response| response.body)
}

pub(super) fn local_part(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    match request.code {
        codes::VIEW_BROKER_STATS_DATA => local_stats(broker, request),
        codes::GET_PRODUCER_CONNECTION_LIST => local_producers(&broker.clients, request),
        code => Err(not_applicable::failure(code)),
    }
}

fn local_producers(clients: &Clients, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let group = ProducerGroupHeader::decode(&request.fields)?.producer_group;
    let producers = clients.connections.producers_of(group).into_iter();
    let connections = producers.map(|producer| Connection {
        client_addr: producer.peer.to_string(),
        client_id: producer.client_id,
        language: language::name(producer.language).to_owned(),
        version: producer.version,
    });
    let body = ProducerConnection {
        connections: connections.collect(),
    };
    Ok(partial_response(request, &body))
}

pub(super) fn stats_not_found(header: &StatsHeader<'_>) -> Failure {
    let remark = format!("The stats <{}> <{}> not exist", header.name, header.key);
    Failure::with_code(response::SYSTEM_ERROR, remark)
}

pub(super) fn local_stats(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = StatsHeader::decode(&request.fields)?;
    let counted = stats_by_name(
        &broker.clients.traffic,
        &broker.cluster,
        header.name,
        header.key,
        Instant::now(),
    );
    Ok(partial_response(
        request,
        &counted.ok_or_else(|| stats_not_found(&header))?,
    ))
}

fn stats_by_name(counters: &TrafficStats, cluster: &str, name: &str, key: &str, now: Instant) -> Option<BrokerStats> {
    let messages = |amount: TrafficAmount| amount.messages;
    let bytes = |amount: TrafficAmount| amount.bytes;
    let group = || {
        let (topic, group) = key.split_once('@')?;
        counters.group_outgoing(group, topic, now)
    };
    let sent_back = || {
        let (topic, group) = key.split_once('@')?;
        counters.sent_back_by(group, topic, now)
    };
    Some(match name {
        "TOPIC_PUT_NUMS" => stats(counters.topic_incoming(Some(key), now)?, messages),
        "TOPIC_PUT_SIZE" => stats(counters.topic_incoming(Some(key), now)?, bytes),
        "GROUP_GET_NUMS" => stats(group()?, messages),
        "GROUP_GET_SIZE" => stats(group()?, bytes),
        "SNDBCK_PUT_NUMS" => stats(sent_back()?, messages),
        "BROKER_PUT_NUMS" if key == cluster => stats(counters.topic_incoming(None, now)?, messages),
        "BROKER_GET_NUMS" if key == cluster => stats(counters.total_outgoing(now), messages),
        _ => return None,
    })
}

fn stats(recent: RecentTraffic, select: impl Fn(TrafficAmount) -> u64) -> BrokerStats {
    let item = |counted: WindowTotal| {
        let sum = select(counted.amount);
        BrokerStatsItem {
            avgpt: 0.0,
            sum: i64::try_from(sum).unwrap_or(i64::MAX),
            tps: per_second(sum, counted.seconds),
        }
    };
    BrokerStats {
        day: item(recent.day),
        hour: item(recent.hour),
        minute: item(recent.minute),
    }
}

/// Returns a rate per second, or 0 for an empty interval.
fn per_second(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { count as f64 / seconds } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flotilla_cluster::clients::totals::MessageType;

    use super::*;

    #[test]
    fn stats_by_name_returns_sums_and_rates() {
        let begun = Instant::now();
        let counters = TrafficStats::new(begun);
        let amount = TrafficAmount {
            messages: 30,
            bytes: 900,
        };
        counters.record_incoming("T", &[(MessageType::Normal, 30); 30], begun);
        counters.record_outgoing("CG", "T", amount, TrafficAmount::default(), begun);
        let now = begun + Duration::from_secs(29);
        let view = |name, key| stats_by_name(&counters, "c1", name, key, now);
        let put = view("TOPIC_PUT_NUMS", "T").unwrap();
        assert_eq!((put.minute.sum, put.day.sum, put.minute.tps), (30, 30, 1.0));
        assert_eq!(view("TOPIC_PUT_SIZE", "T").unwrap().hour.sum, 900);
        assert_eq!(view("GROUP_GET_NUMS", "T@CG").unwrap().minute.sum, 30);
        assert_eq!(view("BROKER_PUT_NUMS", "c1").unwrap().minute.sum, 30);
        counters.record_send_back("CG", "T", begun);
        assert_eq!(view("SNDBCK_PUT_NUMS", "T@CG").unwrap().minute.sum, 1);
        for (name, key) in [
            ("TOPIC_PUT_NUMS", "U"),
            ("GROUP_GET_NUMS", "T"),
            ("BROKER_PUT_NUMS", "c2"),
            ("X", "T"),
        ] {
            assert_eq!(view(name, key), None, "{name} {key}");
        }
    }
}
