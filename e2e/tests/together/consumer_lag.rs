//! Tests consumer lag as autoscalers read it: as a sum over brokers, or over the series of a metric.

use anyhow::{Context as _, Result};
use flotilla_api::remoting::bodies::{BrokerData, ClusterInfo, TopicRouteData};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::{SOON, at, one, steady_three};
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::succeeds_with_progress;
use flotilla_e2e::consumer::Consumer;
use flotilla_e2e::wait;

/// Starts three nodes on which the consumer group `readers` has a lag of 32.
fn start() -> Result<Cluster> {
    let cluster = steady_three();
    cluster.http(0).create_topic("t", 4)?;
    cluster.client(0)?.fill("t", 4, "readers", 16, "message")?;
    Ok(cluster)
}

/// Adds up the lag that the brokers report for the consumer group `readers`.
fn total_lag<'a>(brokers: impl IntoIterator<Item = &'a BrokerData>) -> Result<i64> {
    let mut lag = 0;
    for broker in brokers {
        let address = broker.addresses.get(&0).context("no master")?;
        let stats = RemotingCommand::request(request::GET_CONSUME_STATS).with_field("consumerGroup", "readers");
        let stats = Client::stall_tolerant(address.parse()?)?.call_ok(stats)?;
        // The body is not JSON, because its keys are objects.
        let body = String::from_utf8_lossy(&stats.body);
        let sum = |field: &str| -> Result<i64> {
            let values = body.split(field).skip(1).filter_map(|rest| rest.split(',').next());
            values.map(|value| Ok(value.parse::<i64>()?)).sum()
        };
        lag += sum("\"brokerOffset\":")? - sum("\"consumerOffset\":")?;
    }
    Ok(lag)
}

#[test]
fn the_consume_statistics_of_all_brokers_add_up_to_the_lag() -> Result<()> {
    let mut cluster = start()?;
    // The first node is the one that reports the lag, so another must take over when it is gone.
    for first_live in [0, 1] {
        for node in &cluster.nodes()[first_live..] {
            let lags = wait::until("the brokers are the live nodes", SOON, || {
                let mut names = Client::connect(node.ports.name_server)?;
                let info = names.call(RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO))?;
                let route = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", "t");
                let route = TopicRouteData::from_bytes(&names.call(route)?.body)?;
                let brokers = ClusterInfo::from_bytes(&info.body)?.brokers;
                let lags = (total_lag(brokers.values())?, total_lag(&route.brokers)?);
                // Nodes notice a failure at different times, and until then none may report.
                let is_settled = brokers.len() == 3 - first_live && lags.0 > 0 && lags.1 > 0;
                Ok(is_settled.then_some(lags))
            })?;
            assert_eq!(lags, (32, 32), "the cluster list and the route at {}", node.name);
        }
        if first_live == 0 {
            cluster.kill(0)?;
        }
    }
    Ok(())
}

/// Reported for Redpanda as redpanda-data/console#2573.
#[test]
fn lag_without_one_raft_group_is_shown_as_partial() -> Result<()> {
    let mut cluster = Shape::of(3).replicas(1).fixed_replicas().start()?;
    let http = cluster.http(0);
    http.create_topic("t", 3)?;
    cluster.client(0)?.fill("t", 3, "readers", 16, "message")?;
    http.put_ok("/v1/consumer-groups/readers", &serde_json::json!({}))?;
    cluster.kill(2)?;
    wait::until("the queues with a leader are reported", SOON, || {
        let mut names = Client::connect(cluster.nodes()[0].ports.name_server)?;
        let info = names.call(RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO))?;
        let lag = total_lag(ClusterInfo::from_bytes(&info.body)?.brokers.values())?;
        Ok((lag == 16).then_some(()))
    })?;
    let page = http.request("GET", "/console/consumers", None)?.text;
    assert!(page.contains("at least 16"), "{page}");
    let list = format!("consumer-group list --http {}", at(cluster.nodes()[0].ports.http));
    let (table, _) = succeeds_with_progress(&list, "");
    assert!(table.contains(">=16"), "{table}");
    Ok(())
}

/// Routes list several brokers here, as they do while a node shuts down.
#[test]
fn a_node_behind_a_home_address_always_reports_the_lag() -> Result<()> {
    let mut cluster = start()?;
    let home = cluster.remoting(2).to_string();
    cluster.nodes_mut()[2].set_environment([("FLOTILLA_HOME_ADDRESS", home.clone())]);
    cluster.restart(2)?;
    let cached = BrokerData {
        addresses: [(0, home)].into(),
        ..BrokerData::default()
    };
    assert_eq!(total_lag([&cached])?, 32);
    Ok(())
}

#[test]
fn the_series_limit_omits_the_least_lag_and_counts_it() -> Result<()> {
    let cluster = one();
    let (http, port) = (cluster.http(0), cluster.nodes()[0].ports.remoting);
    http.create_topic("idle", 1_000)?;
    http.create_topic("busy", 1)?;
    cluster.client(0)?.send("busy", 0, "unread")?;
    let idle: Vec<String> = (0..11).map(|number| format!("a{number}")).collect();
    let _idle = Consumer::clustering("c1", &idle, "idle", &[port])?;
    // The last name, which a limit in name order would omit.
    let _behind = Consumer::clustering("c2", &["z".to_owned()], "busy", &[port])?;
    let metrics = wait::until("the omitted series are counted", SOON, || {
        let metrics = http.metrics()?;
        let omitted = metrics.get("flotilla_consumer_lag_omitted_series", &[]);
        Ok((omitted == Some(1_001.0)).then_some(metrics))
    })?;
    let labels = [("consumer_group", "z"), ("topic", "busy"), ("queue", "0")];
    assert_eq!(metrics.get("flotilla_consumer_lag", &labels), Some(1.0));
    Ok(())
}
