//! Tests the ways out for messages that wait: they can be read by their ids, an operator can resolve a transaction, and
//! dead letters can return to one consumer group.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::at;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::grpc_clients::{Language, Program, long_timeout};
use flotilla_e2e::http::Http;
use flotilla_e2e::{grpc_flows, wait};
use serde_json::{Value, json};

use super::console::Browser;

const TOPIC: &str = "payments";
const TIMEOUT: Duration = Duration::from_secs(90);

fn waiting(http: &Http) -> Result<Vec<Value>> {
    let list = http.get_ok(&format!("/v1/topics/{TOPIC}/waiting"))?;
    Ok(list["items"].as_array().context("items")?.clone())
}

/// Returns the body of the message with this id.
fn body(http: &Http, id: &str) -> Result<String> {
    let message = http.get_ok(&format!("/v1/messages?topic={TOPIC}&id={id}"))?;
    let encoded = message["body_base64"].as_str().context("no body")?;
    Ok(String::from_utf8(BASE64.decode(encoded)?)?)
}

#[test]
fn an_operator_reads_and_resolves_transactions_whose_checks_are_exhausted() -> Result<()> {
    let settings = [
        ("FLOTILLA_POLICY_TRANSACTION_CHECKS_MAX", "2".to_owned()),
        ("FLOTILLA_POLICY_TRANSACTION_CHECK_SECONDS", "1".to_owned()),
    ];
    let mut cluster = Shape::of(3).start_with_environment(settings.into())?;
    grpc_flows::topic(&cluster, TOPIC, "transaction", Some("g1"))?;
    grpc_flows::group(&cluster, "ledger", TOPIC, &json!({}))?;
    let (java, address, timeout) = (
        Program::install(Language::Java)?,
        grpc_flows::address(&cluster, 0),
        long_timeout(),
    );
    let unsure = java.start(cluster.folder(), &address, None)?;
    // The long pause keeps the producer, whose checker never decides.
    for name in ["resumed", "tool", "committed", "dropped"] {
        unsure.tell(&format!(
            "send as={name} topic={TOPIC} count=1 end=none pause=600000 {timeout}"
        ))?;
    }
    let http = cluster.http(0);
    let parked = wait::until("the checks are exhausted", TIMEOUT, || {
        let all = waiting(&http)?;
        ensure!(
            all.len() == 4 && all.iter().all(|half| half["waits_for"] == "nobody"),
            "{all:?}"
        );
        Ok(Some(all))
    })?;
    assert!(parked.iter().all(|half| half["checks"] == 2), "{parked:?}");
    let ids = |name: &str| -> Result<(String, String)> {
        let sent = unsure.told(name, "sent ").pop().context("not sent")?;
        let key = sent.split(' ').nth(1).context("no id")?;
        let half = parked
            .iter()
            .find(|half| half["unique_key"] == key)
            .context("not listed")?;
        Ok((key.to_owned(), half["message_id"].as_str().context("no id")?.to_owned()))
    };
    let [resumed, tool, committed, dropped] = [ids("resumed")?, ids("tool")?, ids("committed")?, ids("dropped")?];
    drop(unsure);
    let sure = java.start_for_failover(cluster.folder(), &address, None)?;
    sure.tell(&format!("push as=c topic={TOPIC} group=ledger {timeout}"))?;
    sure.tell(&format!("send as=p topic={TOPIC} count=1 end=check {timeout}"))?;
    sure.await_told("c", "got p-0", 1, TIMEOUT)?;

    cluster.kill(cluster.leader_but_first("g1")?)?;
    cluster.leader("g1")?;
    for id in [&committed.0, &committed.1] {
        assert_eq!(body(&http, id)?, "committed-0");
    }
    let admin = format!("{} waiting {TOPIC}", cluster.admin_command(0));
    succeeds(&format!("{admin} --resume {}", resumed.0), "");
    let resume = RemotingCommand::request(request::RESUME_CHECK_HALF_MESSAGE).with_field("topic", TOPIC);
    cluster.client(0)?.call_ok(resume.with_field("msgId", &tool.1))?;
    succeeds(&format!("{admin} --rollback {}", dropped.1), "");
    fails(&format!("{admin} --commit {}", dropped.1), 1, &["409"]);
    let form = [("topic", TOPIC), ("id", &committed.1), ("decision", "commit")];
    Browser::at(cluster.nodes()[0].ports.http).act("/console/resolve-transaction", &form, "will be delivered", || ());

    for name in ["resumed", "tool", "committed"] {
        sure.await_told("c", &format!("got {name}-0"), 1, TIMEOUT)?;
    }
    wait::until("nothing waits", TIMEOUT, || {
        Ok(waiting(&http)?.is_empty().then_some(()))
    })?;
    assert!(sure.told("c", "got dropped").is_empty());
    assert_eq!(body(&http, &committed.1)?, "committed-0");
    Ok(())
}

#[test]
fn a_delayed_message_has_the_delay_of_its_configured_level_and_is_found_before_and_after_delivery() -> Result<()> {
    let levels = format!("2s {}1d", "1h ".repeat(17));
    let cluster = Shape::of(1).start_with_environment(vec![("FLOTILLA_POLICY_DELAY_LEVELS", levels)])?;
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1)?;
    let send = |body: &str, level: &str| -> Result<String> {
        let message = json!({ "body": body, "properties": { "DELAY": level } });
        let receipt = http.post_ok(&format!("/v1/topics/{TOPIC}/messages"), &message)?;
        Ok(receipt["message_id"].as_str().context("no id")?.to_owned())
    };
    let tomorrow = send("tomorrow", "19")?;
    let listed = &waiting(&http)?[0];
    let delay_ms = listed["due_at"]
        .as_i64()
        .zip(listed["born_at"].as_i64())
        .map(|(due, born)| due - born);
    assert_eq!(delay_ms.map(|ms| (ms + 1_800_000) / 3_600_000), Some(24), "{listed}");
    for id in [&tomorrow, listed["message_id"].as_str().context("no id")?] {
        assert_eq!(body(&http, id)?, "tomorrow");
    }
    let soon = send("soon", "1")?;
    wait::until("the message is delivered", TIMEOUT, || {
        Ok(cluster.client(0)?.pull(TOPIC, 0, 0)?.pop())
    })?;
    assert_eq!(body(&http, &soon)?, "soon");
    Ok(())
}

#[test]
fn dead_letters_are_resent_to_the_failing_group_alone() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    grpc_flows::topic(&cluster, TOPIC, "normal", None)?;
    let client = Program::install(Language::Java)?.start(cluster.folder(), &grpc_flows::address(&cluster, 0), None)?;
    let timeout = long_timeout();
    for (group, failures) in [("failing", 1), ("healthy", 0)] {
        grpc_flows::group(&cluster, group, TOPIC, &json!({ "retryMaxTimes": 0 }))?;
        client.tell(&format!(
            "push as={group} topic={TOPIC} group={group} fail={failures} {timeout}"
        ))?;
    }
    client.tell(&format!("send as=refund topic={TOPIC} count=1 {timeout}"))?;
    let admin = format!("{} dead-letters failing", cluster.admin_command(1));
    wait::until("the dead letter is shown as text", TIMEOUT, || {
        Ok(succeeds(&admin, "").contains("refund-0").then_some(()))
    })?;
    succeeds(&format!("{admin} --offset 0 --resend --only-group"), "");
    client.await_told("failing", "got refund-0", 2, TIMEOUT)?;
    client.await_told("healthy", "got refund-0", 1, TIMEOUT)?;
    let stored = (0..grpc_flows::QUEUES).map(|queue| cluster.client(0)?.max_offset(TOPIC, queue));
    assert_eq!(stored.sum::<Result<i64>>()?, 1, "the topic got a copy");
    Ok(())
}

/// Reported as apache/rocketmq#3296 and apache/rocketmq#1583.
#[test]
fn list_of_delayed_messages_says_when_it_is_cut_and_shows_the_key_for_a_recall() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1)?;
    let message = json!({ "body": "later", "properties": { "DELAY": "18" } });
    for _ in 0..3 {
        http.post_ok(&format!("/v1/topics/{TOPIC}/messages"), &message)?;
    }
    let address = at(cluster.nodes()[0].ports.http);
    let list = |max| {
        succeeds_with_progress(
            &format!("message list-waiting {TOPIC} --http {address} --max {max}"),
            "",
        )
    };
    let ((cut, notice), (all, no_notice)) = (list(2), list(3));
    assert_eq!((cut.lines().count(), all.lines().count()), (3, 4), "{cut}{all}");
    assert!(
        notice.contains("the list is incomplete") && no_notice.is_empty(),
        "{notice}{no_notice}"
    );
    for listed in waiting(&http)? {
        assert!(
            all.contains(listed["unique_key"].as_str().context("no unique key")?),
            "{all}"
        );
    }
    Ok(())
}
