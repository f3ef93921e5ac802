//! Checks the requests that APISIX, rocketmq-streams and the MQTT proxy send before their first message.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use flotilla_api::remoting::bodies::{KvTable, TopicRouteData, with_quoted_keys};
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
    Ok(Client::connect(port)?.call_ok(request)?.body)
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

/// Builds the request of `mqadmin updateStaticTopic` for a broker that gets `share` of the `total` queues.
fn static_topic(topic: &str, share: i32, total: i32) -> RemotingCommand {
    let item =
        |queue: i32| format!(r#"{queue}:[{{"bname":"n1","endOffset":-1,"gen":0,"logicOffset":0,"queueId":{queue}}}]"#);
    let hosted = (0..share).map(item).collect::<Vec<_>>().join(",");
    let body = format!(
        r#"{{"bname":"n1","currIdMap":{{}},"dirty":false,"epoch":1700000000000,"hostedQueues":{{{hosted}}},"scope":"__global__","topic":"{topic}","totalQueues":{total}}}"#
    );
    RemotingCommand::request(request::UPDATE_AND_CREATE_STATIC_TOPIC)
        .with_field("topic", topic)
        .with_field("readQueueNums", share)
        .with_field("writeQueueNums", share)
        .with_field("perm", 6)
        .with_field("force", false)
        .with_body(body)
}

fn route(port: u16, topic: &str) -> Result<TopicRouteData> {
    let request = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", topic);
    Ok(TopicRouteData::from_bytes(&call(port, request)?)?)
}

#[test]
fn a_static_topic_gets_the_total_number_of_queues() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    let queues = |port: u16| -> Result<u32> {
        let route = route(port, "shuffle")?;
        Ok(route.queues.iter().map(|queues| queues.read_queues).sum())
    };
    for (node, share) in cluster.nodes().iter().zip([0, 5, 3]) {
        call(node.ports.remoting, static_topic("shuffle", share, 8))?;
        assert_eq!(queues(node.ports.name_server)?, 8);
    }
    let ports = cluster.nodes()[0].ports;
    let mut client = cluster.client(0)?;
    assert_eq!(client.send("shuffle", 7, "first")?, 0);
    call(ports.remoting, static_topic("shuffle", 4, 12))?;
    assert_eq!(client.send("shuffle", 7, "second")?, 1);

    let invalid = [
        static_topic("shuffle", 2, 6),
        static_topic("empty", 0, 0),
        static_topic("huge", 1, i32::MAX),
        static_topic("SCHEDULE_TOPIC_XXXX", 1, 1),
    ];
    for request in invalid {
        expect(&client.call_idempotent(request)?, &[response::INVALID_PARAMETER])?;
    }
    assert_eq!(queues(ports.name_server)?, 12);
    Ok(())
}

fn entry(code: i32, namespace: &str, key: &str) -> RemotingCommand {
    let request = RemotingCommand::request(code);
    request.with_field("namespace", namespace).with_field("key", key)
}

fn put(namespace: &str, key: &str, value: &str) -> RemotingCommand {
    entry(request::PUT_KV_CONFIG, namespace, key).with_field("value", value)
}

fn get(port: u16, namespace: &str, key: &str) -> Result<Option<String>> {
    let response = Client::connect(port)?.call(entry(request::GET_KV_CONFIG, namespace, key))?;
    expect(&response, &[response::SUCCESS, response::QUERY_NOT_FOUND])?;
    Ok(response.fields.get("value").map(str::to_owned))
}

fn list(namespace: &str) -> RemotingCommand {
    RemotingCommand::request(request::GET_KVLIST_BY_NAMESPACE).with_field("namespace", namespace)
}

#[test]
fn all_name_servers_share_a_durable_key_value_configuration() -> Result<()> {
    const WILDCARDS: &str = "cars/+/\"é\",cars/#";
    const ORDER: &str = "ORDER_TOPIC_CONFIG";
    let mut cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic("cars", 4)?;
    let ports = name_servers(&cluster);
    let (node, controller) = (ports[0], ports[ports.len() - 1]);
    assert_eq!(get(node, "LMQ", "cars")?, None);
    call(node, put("LMQ", "cars", "replaced"))?;
    for port in &ports {
        call(*port, put("LMQ", "cars", WILDCARDS))?;
    }
    call(controller, put("LMQ", "ALL_FIRST_TOPICS", "cars"))?;
    call(node, put(ORDER, "cars", "elsewhere:2"))?;
    for port in &ports {
        assert_eq!(get(*port, "LMQ", "cars")?.as_deref(), Some(WILDCARDS));
        assert_eq!(get(*port, ORDER, "cars")?.as_deref(), Some("elsewhere:2"));
        assert_eq!(route(*port, "cars")?.order_topic_conf, None);
    }

    let too_long = "x".repeat(16 * 1024 + 1);
    for request in [
        put("", "k", "v"),
        put("n", &too_long[..256], "v"),
        put("n", "k", &too_long),
    ] {
        expect(&Client::connect(node)?.call(request)?, &[response::INVALID_PARAMETER])?;
    }
    for port in &ports {
        call(*port, entry(request::DELETE_KV_CONFIG, ORDER, "cars"))?;
        assert_eq!(get(*port, ORDER, "cars")?, None);
    }

    cluster.await_copies_on_disk()?;
    cluster.kill_everything()?;
    cluster.launch_all()?;
    let expected = [("ALL_FIRST_TOPICS", "cars"), ("cars", WILDCARDS)];
    let expected = BTreeMap::from(expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
    for port in &ports {
        assert_eq!(KvTable::from_bytes(&call(*port, list("LMQ"))?)?.table, expected);
        expect(
            &Client::connect(*port)?.call(list(ORDER))?,
            &[response::QUERY_NOT_FOUND],
        )?;
    }
    Ok(())
}

fn route_of(cluster: &Cluster, topic: &str) -> Result<RemotingCommand> {
    let route = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", topic);
    cluster.client(0)?.call_ok(route)
}

/// `producer.createTopic` needs such a route for its key. Reported as alibaba/rocketmq#277.
#[test]
fn every_broker_name_has_a_template_route() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let mut names = cluster.nodes().iter().map(|node| &node.name);
    names.try_for_each(|name| route_of(&cluster, name).map(drop))
}

/// Reported as apache/rocketmq#3258.
#[test]
fn operator_can_limit_and_stop_traces() -> Result<()> {
    const TRACES: &str = "RMQ_SYS_TRACE_TOPIC";
    let cluster = Cluster::start(1)?;
    route_of(&cluster, TRACES)?;
    let mut client = cluster.client(0)?;
    client.send(TRACES, 0, "trace")?;

    let settings = serde_json::json!({ "retention": { "time": "1h" }, "limits": { "messages": 1_000 } });
    cluster.http(0).update_topic(TRACES, &settings)?;
    client.call_ok(flotilla_e2e::requests::topic_request(TRACES, 8, 4))?;
    route_of(&cluster, TRACES)?;
    let refused = client.send(TRACES, 0, "trace").expect_err("the topic is read-only");
    assert!(format!("{refused:#}").contains("code 16"), "{refused:#}");
    Ok(())
}
