//! Checks the requests that APISIX, rocketmq-streams and the MQTT proxy send before their first message.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use flotilla_api::remoting::bodies::{TopicRouteData, with_quoted_keys};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{Client, expect};
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::raw::Raw;

/// The name server ports of all nodes and controllers.
fn name_servers(cluster: &Cluster) -> Vec<u16> {
    let nodes = cluster.nodes().iter().map(|node| node.ports.name_server);
    let controllers = cluster.controllers().iter();
    nodes
        .chain(controllers.map(|controller| controller.ports.name_server))
        .collect()
}

/// Sends a request that must succeed, and returns the response's body.
fn call(port: u16, request: RemotingCommand) -> Result<Bytes> {
    let response = Client::connect(port)?.call_idempotent(request)?;
    expect(&response, &[response::SUCCESS])?;
    Ok(response.body)
}

/// Sends a request with the header of lua-resty-rocketmq 0.3.0, and returns the response's body.
fn call_as_lua(port: u16, code: i32, version: i32, fields: &str) -> Result<String> {
    let header = format!(
        r#"{{"code":{code},"language":"other","flag":0,"opaque":1,"serializeTypeCurrentRPC":"JSON","version":{version},"extFields":{{{fields}}}}}"#
    );
    let length = u32::try_from(header.len())?;
    let mut frame = [length + 4, length].map(u32::to_be_bytes).concat();
    frame.extend_from_slice(header.as_bytes());
    let mut connection = Raw::connect(port)?;
    assert!(connection.send(&frame)?, "the server closed the connection");
    let response = connection.answer()?;
    expect(&response, &[response::SUCCESS])?;
    Ok(String::from_utf8(response.body.to_vec())?)
}

#[test]
fn clients_before_4_9_4_get_unquoted_broker_ids() -> Result<()> {
    const ROUTE: i32 = request::GET_ROUTEINFO_BY_TOPIC;
    const LOGS: &str = r#""topic":"apisix-logs""#;
    const UNQUOTED: &str = r#""brokerAddrs":{0:"127.0.0.1:"#;
    const QUOTED: &str = r#""brokerAddrs":{"0":"127.0.0.1:"#;
    let cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic("apisix-logs", 4)?;
    let template = format!(r#""topic":"{CLUSTER_NAME}""#);
    let standard_only = format!(r#"{LOGS},"acceptStandardJsonOnly":"true""#);
    let any_json = format!(r#"{LOGS},"acceptStandardJsonOnly":"false""#);
    let cases = [
        (ROUTE, 317, LOGS, UNQUOTED),
        (ROUTE, 373, LOGS, UNQUOTED),
        (ROUTE, 400, any_json.as_str(), UNQUOTED),
        (ROUTE, 373, template.as_str(), UNQUOTED),
        (request::GET_BROKER_CLUSTER_INFO, 373, "", UNQUOTED),
        (ROUTE, 317, standard_only.as_str(), QUOTED),
        (ROUTE, 401, LOGS, QUOTED),
        (request::GET_BROKER_CLUSTER_INFO, 401, "", QUOTED),
    ];
    for port in name_servers(&cluster) {
        for (code, version, fields, expected) in cases {
            let body = call_as_lua(port, code, version, fields)?;
            let brokers = body.matches("brokerAddrs").count();
            assert!(
                brokers > 0 && body.matches(expected).count() == brokers,
                "request {code} of version {version} with {fields}: {body}"
            );
        }
    }

    // The library sends to every broker name in the route.
    let body = call_as_lua(cluster.nodes()[0].ports.name_server, ROUTE, 373, LOGS)?;
    let route = TopicRouteData::from_bytes(&with_quoted_keys(body.as_bytes()))?;
    for (offset, broker) in (0..).zip(&route.brokers) {
        let address = broker.addresses.get(&0).context("no address with id 0")?;
        let mut producer = Client::stall_tolerant(address.parse()?)?;
        assert_eq!(producer.send("apisix-logs", 3, "[{}]")?, offset);
    }
    Ok(())
}
