//! Deny rules and source addresses hold on every protocol, also through a node that forwards the request.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::grpc::Code;
use flotilla_api::message;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_bench::caller::Caller;
use flotilla_e2e::client::{Client, commit_request, expect, pull_request, send_back_request, send_request};
use flotilla_e2e::cluster::{Cluster, Shape, users};
use flotilla_e2e::grpc_requests::{block_on, code, route};
use flotilla_e2e::light_queues::dispatch_request;
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::wait;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::{ANN, BOB, SENT_WITHIN, put_rules, put_user, signer};

const TOPIC: &str = "salary";

/// Returns the cluster and a node that forwards requests for the topic. That node runs with `settings`.
fn start(rules: Value, settings: &[(&'static str, &str)]) -> Result<(Cluster, usize)> {
    let mut cluster = Shape::of(2).controllers(1).replicas(1).auth().start()?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let node = 1 - cluster.queue_leader(TOPIC, 0)?;
    let settings = settings.iter().map(|(name, value)| (*name, (*value).to_owned()));
    cluster.nodes_mut()[node].set_environment(users(true).into_iter().chain(settings));
    cluster.kill_and_restart(node)?;
    // Through each node, so that both know the rules.
    put_user(&cluster.http(node), ANN)?;
    (0..2).try_for_each(|node| put_rules(&cluster.http(node), ANN, rules.clone()))?;
    Ok((cluster, node))
}

fn connect(address: SocketAddr) -> Result<Client> {
    let mut client = Client::stall_tolerant(address)?;
    client.sign_in(ANN.0, ANN.1);
    Ok(client)
}

/// The status of a route query on a gRPC connection that begins with `proxy_header`.
fn query_route(address: SocketAddr, proxy_header: &str) -> Result<Code> {
    block_on(async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(proxy_header.as_bytes()).await?;
        let mut caller = Caller::over(stream, "ann".to_owned()).await?;
        caller.set_signer(signer(ANN));
        code(&caller, "QueryRoute", &route(TOPIC)).await
    })
}

#[test]
fn a_specific_deny_overrides_a_broad_allow_of_an_alternative_action() -> Result<()> {
    let rules = json!([
        { "resource": "*", "actions": ["All"], "decision": "allow" },
        { "resource": "Topic:salary", "actions": ["Pub", "Sub"], "decision": "deny" },
    ]);
    let (cluster, node) = start(rules, &[])?;
    let sent = cluster
        .client(node)?
        .call_idempotent(send_request(TOPIC, 0, "secret"))?;
    let id = sent.fields.get("msgId").context("no message id")?;

    let mut ann = connect(cluster.remoting(node))?;
    for request in [
        RemotingCommand::request(codes::QUERY_MESSAGE)
            .with_field("topic", TOPIC)
            .with_field("key", "k")
            .with_field("maxNum", 1)
            .with_field("beginTimestamp", 0)
            .with_field("endTimestamp", i64::MAX),
        RemotingCommand::request(codes::VIEW_MESSAGE_BY_ID).with_field("offset", Half::sent(&sent)?.position),
        RemotingCommand::request(codes::CONSUME_MESSAGE_DIRECTLY)
            .with_field("consumerGroup", "g")
            .with_field("clientId", "c")
            .with_field("msgId", id),
        commit_request("g", TOPIC, 0, 1),
    ] {
        let code = request.code;
        expect(&ann.call_idempotent(request)?, &[response::NO_PERMISSION]).context(code)?;
    }
    let http = cluster.http(node).signed_in(ANN.0, ANN.1);
    for path in [
        "/v1/messages?topic=salary&queue=0&offset=0",
        &format!("/v1/messages?id={id}"),
        "/v1/topics/salary/waiting",
        "/v1/topics/salary/keys/k",
    ] {
        let (status, body) = http.get(path)?;
        ensure!(status == 403, "{path}: {status} {body}");
    }
    // This needs `Get` alone, which the deny rule does not name.
    http.get_ok("/v1/topics/salary").map(drop)
}

#[test]
fn rules_match_ipv6_and_accept_source_address_only_from_trusted_proxies() -> Result<()> {
    let rules = json!([{ "resource": "*", "actions": ["All"], "decision": "allow", "sources": ["::1", "fd00::/8"] }]);
    let settings = [
        ("FLOTILLA_LISTEN", "::"),
        ("FLOTILLA_ADVERTISE", "127.0.0.1"),
        ("FLOTILLA_GRPC_PROXY_PROTOCOL", "true"),
        ("FLOTILLA_GRPC_TRUSTED_PROXIES", r#"["127.0.0.0/8"]"#),
    ];
    let (cluster, node) = start(rules, &settings)?;
    let ports = cluster.nodes()[node].ports;
    let v4 = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let v6 = |port| SocketAddr::from((Ipv6Addr::LOCALHOST, port));

    let (mut allowed, mut denied) = (connect(v6(ports.remoting))?, connect(v4(ports.remoting))?);
    let send = half_request(TOPIC, 0, "paid", "payers");
    expect(&denied.call(send.clone())?, &[response::NO_PERMISSION])?;
    let sent = allowed.call_ok(send)?;
    // The leader checks this request, with the address that the other node reports.
    let commit = Half::sent(&sent)?.end("payers", true, false);
    let claimed = commit.clone().with_field("clientAddress", "::1");
    expect(&denied.call_idempotent(claimed)?, &[response::NO_PERMISSION])?;
    wait::until("the transaction is committed", SENT_WITHIN, || {
        allowed.call(commit.clone())?;
        Ok((allowed.max_offset(TOPIC, 0)? == 1).then_some(()))
    })?;

    let from = |source: &str| format!("PROXY TCP6 {source} ::1 5000 8081\r\n");
    assert_eq!(query_route(v6(ports.grpc), "")?, Code::Ok);
    assert_eq!(query_route(v4(ports.grpc), &from("fd00::7"))?, Code::Ok);
    assert_eq!(query_route(v4(ports.grpc), &from("2001:db8::7"))?, Code::Unauthorized);
    ensure!(
        query_route(v6(ports.grpc), &from("fd00::7")).is_err(),
        "an untrusted peer named an address"
    );
    ensure!(
        query_route(v4(ports.grpc), "").is_err(),
        "a trusted proxy left out the header"
    );
    Ok(())
}

#[test]
fn lmq_read_and_send_back_require_permission_for_that_lmq() -> Result<()> {
    let rules = json!([
        { "resource": "*", "actions": ["All"], "decision": "allow" },
        { "resource": "Topic:salary", "actions": ["Sub"], "decision": "deny" },
        { "resource": "Topic:%LMQ%bob", "actions": ["Sub"], "decision": "deny" },
    ]);
    let (cluster, node) = start(rules, &[])?;
    let (mut admin, mut ann) = (cluster.client(node)?, connect(cluster.remoting(node))?);
    for (lmq, code) in [("%LMQ%ann", response::SUCCESS), ("%LMQ%bob", response::NO_PERMISSION)] {
        admin.call_ok(dispatch_request(TOPIC, lmq, "secret"))?;
        let pulled = admin.call_idempotent(pull_request(lmq, 0, 0, SENT_WITHIN))?;
        let send_back = send_back_request("g", &message::view(&pulled.body)?, -1);
        expect(&ann.call_idempotent(send_back)?, &[code]).context(lmq)?;
    }
    let http = cluster.http(node).signed_in(ANN.0, ANN.1);
    let (status, body) = http.post(
        "/v1/topics/rmq_sys_lmq/receive",
        &json!({ "group": "g", "light_queue": "%LMQ%bob" }),
    )?;
    ensure!(status == 403, "{status} {body}");
    Ok(())
}

#[test]
fn resolving_a_transaction_and_deleting_offsets_need_update_permission_and_are_audited() -> Result<()> {
    let rule = |resource: &str, actions| json!({ "resource": resource, "actions": actions, "decision": "allow" });
    let everything_else = json!(["Pub", "Sub", "Get"]);
    let (cluster, node) = start(
        json!([
            rule("Topic:salary", everything_else),
            rule("Topic:other", json!(["Update"]))
        ]),
        &[("FLOTILLA_AUDIT_TOPIC", "audit")],
    )?;
    let (admin, ann) = (cluster.http(node), cluster.http(node).signed_in(ANN.0, ANN.1));
    admin.create_topic("other", 1)?;
    admin.put_ok("/v1/consumer-groups/payroll", &json!({}))?;
    let mut client = connect(cluster.remoting(node))?;
    let sent = client.call_ok(half_request(TOPIC, 0, "raise", "payers"))?;
    let id = sent.fields.get("msgId").context("no id")?;
    let commit = format!("/v1/topics/{TOPIC}/waiting/{id}/commit");
    let offsets = format!("/v1/consumer-groups/payroll/offsets/{TOPIC}");

    assert_eq!(ann.request("POST", &commit, None)?.status, 403);
    assert_eq!(ann.request("DELETE", &offsets, None)?.status, 403);
    // The permission for another topic does not reach this message.
    let elsewhere = format!("/v1/topics/other/waiting/{id}/commit");
    assert_eq!(ann.request("POST", &elsewhere, None)?.status, 404);
    for (topic, code) in [(TOPIC, response::NO_PERMISSION), ("other", response::SYSTEM_ERROR)] {
        let resume = RemotingCommand::request(codes::RESUME_CHECK_HALF_MESSAGE)
            .with_field("topic", topic)
            .with_field("msgId", id);
        expect(&client.call_idempotent(resume)?, &[code])?;
    }

    assert_eq!(admin.request("POST", &commit, None)?.status, 204);
    assert_eq!(admin.request("DELETE", &offsets, None)?.status, 204);
    for expected in [
        format!("admin POST {commit} done"),
        format!("admin DELETE {offsets} done"),
    ] {
        wait::until(&expected, SENT_WITHIN, || {
            Ok(super::tools::noted(&cluster, &expected)?.pop())
        })?;
    }
    Ok(())
}

/// The sends of one socket read share the result of the last permission check.
#[test]
fn each_send_of_one_write_needs_its_own_permission() -> Result<()> {
    let rules = json!([{ "resource": format!("Topic:{TOPIC}"), "actions": ["Pub"], "decision": "allow" }]);
    let (cluster, node) = start(rules, &[])?;
    cluster.http(node).create_topic("bonus", 1)?;
    put_user(&cluster.http(node), BOB)?;
    let send = |user, topic| {
        let mut request = RemotingCommand::request(codes::SEND_MESSAGE_V2).with_body("paid");
        let header = SendMessageHeader {
            producer_group: "payroll",
            topic,
            default_topic: "TBW102",
            ..SendMessageHeader::default()
        };
        header.encode(&mut request.fields, true);
        signer(user).sign(&mut request);
        request
    };
    let (allowed, denied) = (response::SUCCESS, response::NO_PERMISSION);
    let sends = [
        (ANN, TOPIC, allowed),
        (ANN, "bonus", denied),
        (ANN, "bonus", denied),
        (ANN, TOPIC, allowed),
        (BOB, TOPIC, denied),
        ((ANN.0, BOB.1), TOPIC, denied),
        (ANN, TOPIC, allowed),
    ];
    let mut client = Client::stall_tolerant(cluster.remoting(node))?;
    let responses = client.call_together(sends.map(|(user, topic, _)| send(user, topic)).into())?;
    let codes: Vec<i32> = responses.iter().map(|response| response.code).collect();
    assert_eq!(codes, sends.map(|(.., code)| code));

    put_rules(&cluster.http(node), ANN, json!([]))?;
    expect(&client.call(send(ANN, TOPIC))?, &[denied])
}
