//! Tests the responses that are shaped for one official gRPC client, with that client.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::{self, address};
use flotilla_e2e::wait;
use serde_json::{Value, json};

const TOPIC: &str = "orders";
/// Clients refresh their routes every 30 s.
const SOON: Duration = Duration::from_secs(120);

fn start_client(cluster: &Cluster, language: Language) -> Result<GrpcClient> {
    let home = cluster.folder().join(language.name());
    Program::install(language)?.start(&home, &address(cluster, 0), None)
}

/// Starts a push consumer in a new consumer group that has the task's name.
fn start_consumer(cluster: &Cluster, client: &GrpcClient, name: &str, settings: &Value, failures: usize) -> Result<()> {
    grpc_flows::group(cluster, name, TOPIC, settings)?;
    client.tell(&format!(
        "push as={name} topic={TOPIC} group={name} fail={failures} {}",
        long_timeout()
    ))?;
    client.await_told(name, "ready", 1, SOON)
}

/// Restarts the first node so that it advertises the second one's gRPC port. Clients then use the first only to query routes.
fn advertise_second_node(cluster: &mut Cluster) -> Result<()> {
    let advertised = ("FLOTILLA_GRPC_ADDRESS", address(cluster, 1));
    cluster.nodes_mut()[0].set_environment([advertised]);
    cluster.kill_and_restart(0)
}

#[test]
fn push_consumers_follow_nodes_to_new_addresses() -> Result<()> {
    let mut cluster = Shape::of(2).controllers(1).replicas(1).start()?;
    grpc_flows::topic(&cluster, TOPIC, "normal", None)?;
    advertise_second_node(&mut cluster)?;
    let mut clients = Vec::new();
    for language in [Language::NodeJs, Language::Python] {
        let client = start_client(&cluster, language)?;
        start_consumer(&cluster, &client, language.name(), &json!({}), 0)?;
        clients.push(client);
    }
    let deliver = |cluster: &Cluster, body: &str| -> Result<()> {
        cluster.client(0)?.send(TOPIC, 0, body)?;
        let line = format!("got {body}");
        clients
            .iter()
            .try_for_each(|client| client.await_told(client.language.name(), &line, 1, SOON))
    };
    deliver(&cluster, "before")?;
    cluster.kill(1)?;
    cluster.readdress(1)?;
    cluster.launch(1)?;
    advertise_second_node(&mut cluster)?;
    deliver(&cluster, "after")
}

/// Fails a message twice under a policy whose first two delays add up to at least 12 s.
fn waits_for_retries(language: Language, settings: &Value) -> Result<()> {
    let cluster = Cluster::start(1)?;
    grpc_flows::topic(&cluster, TOPIC, "normal", None)?;
    let client = start_client(&cluster, language)?;
    start_consumer(&cluster, &client, "failing", settings, 2)?;
    let begin = Instant::now();
    cluster.client(0)?.send(TOPIC, 0, "retried")?;
    client.await_told("failing", "got retried", 3, SOON)?;
    let elapsed = begin.elapsed();
    ensure!(elapsed >= Duration::from_secs(12), "retried twice within {elapsed:?}");
    Ok(())
}

fn exponential_policy() -> Value {
    json!({ "type": "EXPONENTIAL", "exponentialRetryPolicy": { "initial": 4_000, "multiplier": 2, "max": 60_000 } })
}

#[test]
fn nodejs_follows_a_list_of_retry_delays() -> Result<()> {
    // No exponential policy comes close to this list.
    let policy = json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": [1_000, 11_000, 1_000, 12_000] } });
    waits_for_retries(Language::NodeJs, &json!({ "groupRetryPolicy": policy }))
}

#[test]
fn ordered_nodejs_follows_an_exponential_retry_policy() -> Result<()> {
    let settings = json!({ "groupRetryPolicy": exponential_policy(), "consumeMessageOrderly": true });
    waits_for_retries(Language::NodeJs, &settings)
}

#[test]
fn python_follows_an_exponential_retry_policy() -> Result<()> {
    waits_for_retries(Language::Python, &json!({ "groupRetryPolicy": exponential_policy() }))
}

/// With four nodes, some clients send their settings only to other nodes than their access point.
fn reports_refused_settings(language: Language) -> Result<()> {
    let cluster = Shape::of(4).controllers(1).replicas(1).auth().start()?;
    grpc_flows::topic(&cluster, TOPIC, "normal", None)?;
    let rule = |resource: &str| json!({ "resource": resource, "actions": ["Sub"], "decision": "allow" });
    let rules = json!({ "rules": [rule("Topic:orders"), rule("Group:readers")] });
    let http = cluster.http(0);
    http.put_ok("/v1/users/reader", &json!({ "password": "readers-own-secret" }))?;
    http.put_ok("/v1/acls/reader", &rules)?;
    let client = start_client(&cluster, language)?;
    let consumers = [
        ("push group=others", "no permission to access Group:others"),
        ("simple group=readers sql=number>", "ILLEGAL_FILTER_EXPRESSION"),
    ];
    let producers = [("send", "no permission to access Topic:orders"); 8];
    for (number, (task, reason)) in producers.into_iter().chain(consumers).enumerate() {
        let name = format!("refused{number}");
        client.tell(&format!(
            "{task} as={name} topic={TOPIC} user=reader:readers-own-secret {}",
            long_timeout()
        ))?;
        let error = wait::until(task, SOON, || Ok(client.told(&name, "error").pop()))?;
        ensure!(error.contains(reason), "{task}: {error}");
    }
    Ok(())
}

#[test]
fn java_reports_why_its_settings_were_refused() -> Result<()> {
    reports_refused_settings(Language::Java)
}

#[test]
fn nodejs_reports_why_its_settings_were_refused() -> Result<()> {
    reports_refused_settings(Language::NodeJs)
}
