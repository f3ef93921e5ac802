//! Reports this node's share of a cluster-wide response ([`super::aggregate`]).

use std::time::Instant;

use bytes::Bytes;
use flotilla_api::remoting::bodies::{BrokerStats, BrokerStatsItem, Connection, ProducerConnection};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::StatsHeader;
use flotilla_api::remoting::headers::consumer::ProducerGroupHeader;
use flotilla_api::remoting::language;
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::Clients;
use flotilla_connected_clients::traffic::{RecentTraffic, TrafficAmount, TrafficStats, WindowTotal};

/// Serves another node's request. The result is empty if there is nothing to report.
pub fn serve(broker: &Broker, request: &RemotingCommand) -> Bytes {
    let body = match request.code {
        codes::VIEW_BROKER_STATS_DATA => {
            let counted = StatsHeader::decode(&request.fields)
                .ok()
                .and_then(|header| local_stats(broker, header));
            counted.map(|counted| counted.to_bytes())
        }
        codes::GET_PRODUCER_CONNECTION_LIST => {
            let header = ProducerGroupHeader::decode(&request.fields).ok();
            header.map(|header| local_producers(&broker.clients, header.producer_group).to_bytes())
        }
        _ => None,
    };
    body.unwrap_or_default()
}

pub(super) fn local_producers(clients: &Clients, group: &str) -> ProducerConnection {
    let producers = clients.connections.producers_of(group).into_iter();
    let connections = producers.map(|producer| Connection {
        client_addr: producer.peer.to_string(),
        client_id: producer.client_id,
        language: language::name(producer.language).to_owned(),
        version: producer.version,
    });
    ProducerConnection {
        connections: connections.collect(),
    }
}

pub(super) fn local_stats(broker: &Broker, header: StatsHeader<'_>) -> Option<BrokerStats> {
    stats_by_name(
        &broker.clients.traffic,
        &broker.cluster,
        header.name,
        header.key,
        Instant::now(),
    )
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

    use flotilla_connected_clients::totals::MessageType;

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
