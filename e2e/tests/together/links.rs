//! Mirrors topics from another Flotilla cluster: under faults, with bad input, and through the command line and the console.

mod apache;
mod every_kind;
mod old_sources;

use anyhow::{Result, ensure};
use flotilla_e2e::admin::{SOON, ask, at, is_problem, topics};
use flotilla_e2e::certificates::Certificates;
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::links::{self, LINK, PATH};
use flotilla_e2e::ports::Reserved;
use flotilla_e2e::wait;
use serde_json::{Value, json};

const TOPIC: &str = "orders";

impl every_kind::Source for Cluster {
    fn address(&self) -> String {
        self.name_servers()
    }

    fn grpc_address(&mut self) -> Result<Option<String>> {
        Ok(Some(links::grpc_addresses(self)))
    }

    fn create(&self, topic: &str, queues: u32) -> Result<()> {
        self.http(0).create_topic(topic, queues)
    }

    fn connect(&self) -> Result<Vec<Client>> {
        Ok(vec![self.client(0)?])
    }

    fn crash(&mut self) -> Result<()> {
        self.kill_and_restart(0)
    }
}

/// Starts a source with ten messages in each of two queues, half of them consumed, and an empty cluster.
fn pair() -> Result<(Cluster, Cluster)> {
    let source = Cluster::standalone_named("source")?;
    source.http(0).create_topic(TOPIC, 2)?;
    source.client(0)?.fill(TOPIC, 2, "billing", 10, "old")?;
    Ok((source, Cluster::standalone()?))
}

/// Replaces the source's topic with one that has twenty messages in each queue.
fn recreate_topic(source: &Cluster) -> Result<()> {
    source.http(0).delete_topic(TOPIC)?;
    source.http(0).create_topic(TOPIC, 2)?;
    source.client(0)?.fill(TOPIC, 2, "billing", 20, "new")
}

fn await_error(cluster: &Cluster) -> Result<String> {
    wait::until("the link reports an error", SOON, || {
        let link = cluster.http(0).get_ok(PATH)?;
        Ok(link["error"]
            .as_str()
            .filter(|_| link["up"] == false)
            .map(str::to_owned))
    })
}

fn await_gauge(cluster: &Cluster, name: &str, value: f64) -> Result<()> {
    wait::until(name, SOON, || {
        let found = cluster.http(0).metrics()?.get(name, &[("link", LINK)]);
        ensure!(found == Some(value), "it is {found:?}");
        Ok(Some(()))
    })
}

/// The source has three nodes, so its routes repeat the queues under broker names that are only writable.
#[test]
fn mirror_matches_source_for_every_message_kind_despite_kills_and_a_move() -> Result<()> {
    every_kind::check(&mut Cluster::start(3)?)
}

#[test]
fn recreated_source_topic_is_diverged_until_its_mirror_is_deleted() -> Result<()> {
    let (source, target) = pair()?;
    let (http, mut here) = (target.http(0), target.client(0)?);
    links::put(&http, &json!({ "source": [source.name_servers()] }))?;
    links::await_ends(&http, TOPIC, &[10, 10])?;
    let copied = links::read(&mut here, TOPIC, 0)?;

    // Paused, so that the mirror sees only the new topic, whose queues are longer than the old ones.
    assert_eq!(ask(&http, "POST", &format!("{PATH}/pause"), "").status, 200);
    recreate_topic(&source)?;
    assert_eq!(ask(&http, "POST", &format!("{PATH}/resume"), "").status, 200);
    await_gauge(&target, "flotilla_link_diverged", 2.0)?;
    let row = links::await_topic(&http, TOPIC, "state", "diverged")?;
    assert!(row["error"].to_string().contains("created again"), "{row}");
    assert_eq!(links::read(&mut here, TOPIC, 0)?, copied);
    assert!(
        ask(&http, "GET", "/console/links", "")
            .text
            .contains("flotilla link promote old --topics orders --force")
    );

    http.delete_topic(TOPIC)?;
    links::await_ends(&http, TOPIC, &[20, 20])?;
    let originals = links::read(&mut source.client(0)?, TOPIC, 0)?;
    links::ensure_copied(&originals, &links::read(&mut target.client(0)?, TOPIC, 0)?)
}

#[test]
fn source_topic_recreated_between_two_pulls_diverges() -> Result<()> {
    let (source, target) = pair()?;
    let http = target.http(0);
    // At this rate a mirror holds the eleventh message for several seconds, during which it does not pull.
    let settings = json!({ "source": [source.name_servers()], "bytes_per_second": 400 });
    links::put(&http, &settings)?;
    links::await_ends(&http, TOPIC, &[10, 10])?;
    for queue in 0..2 {
        source.client(0)?.send(TOPIC, queue, "last")?;
    }
    recreate_topic(&source)?;
    await_gauge(&target, "flotilla_link_diverged", 2.0)
}

#[test]
fn link_copies_new_topics_queues_and_groups_and_skips_consumed_messages() -> Result<()> {
    let (source, target) = pair()?;
    let (http, there) = (target.http(0), source.http(0));
    let (status, body) = there.put("/v1/consumer-groups/billing", &json!({}))?;
    ensure!(status / 100 == 2, "{body}");
    let settings = json!({ "source": [source.name_servers()], "topics": ["order*"], "start": "consumed" });
    links::put(&http, &settings)?;
    links::await_ends(&http, TOPIC, &[10, 10])?;
    let copies = links::read(&mut target.client(0)?, TOPIC, 0)?;
    links::ensure_copied(&links::read(&mut source.client(0)?, TOPIC, 0)?[5..], &copies)?;
    assert_eq!(
        links::await_topic(&http, TOPIC, "lag_messages", 0)?["skipped_messages"],
        0
    );
    let group = &http.get_ok(PATH)?["consumer_groups"][0];
    assert_eq!(
        (&group["group"], &group["active"]),
        (&json!("billing"), &json!("source"))
    );

    assert_eq!(
        http.put(&format!("/v1/topics/{TOPIC}"), &json!({ "queues": 3 }))?.0,
        409
    );
    for (topic, queues) in [("payments", 1), ("orders-2", 1), (TOPIC, 3)] {
        there.create_topic(topic, queues)?;
    }
    source.client(0)?.send(TOPIC, 2, "in a new queue")?;
    links::await_ends(&http, TOPIC, &[10, 10, 1])?;
    let attributes = &http.get_ok(&format!("/v1/topics/{TOPIC}"))?["attributes"];
    assert_eq!(attributes["flotilla.earlier.queues"], "2");
    links::await_ends(&http, "orders-2", &[0])?;
    assert!(!topics(&http).contains(&json!("payments")));
    Ok(())
}

#[test]
fn invalid_link_settings_report_a_reason_and_change_no_topic() -> Result<()> {
    let source = Shape::of(1).auth().start()?;
    let target = Shape::of(1).start()?;
    let http = target.http(0);
    for cluster in [&source, &target] {
        cluster.http(0).create_topic(TOPIC, 1)?;
    }
    target.client(0)?.send(TOPIC, 0, "ours")?;
    source.http(0).create_topic("payments", 1)?;
    assert!(is_problem(
        &ask(&http, "PUT", PATH, r#"{"source":["no port"]}"#),
        400,
        true
    ));
    assert!(is_problem(&ask(&http, "POST", &format!("{PATH}/pause"), ""), 404, true));

    let settings = |topic: &str, password: &str| {
        let credentials = json!({ "user": "admin", "password": password });
        json!({ "source": [source.name_servers()], "topics": [topic], "credentials": credentials })
    };
    let refused = ask(&http, "PUT", PATH, &settings("*", ADMINS_PASSWORD).to_string());
    assert!(
        is_problem(&refused, 409, true) && refused.text.contains(TOPIC),
        "{refused:?}"
    );
    let (_, check) = http.post(&format!("{PATH}/check"), &settings("*", ADMINS_PASSWORD))?;
    let first = &check["findings"][0];
    assert_eq!(
        (&first["severity"], &first["subject"]),
        (&json!("error"), &json!("topic orders"))
    );
    assert_eq!(http.get(PATH)?.0, 404);

    let mut reserved = Reserved::default();
    links::put(&http, &json!({ "source": [at(reserved.node()?.name_server)] }))?;
    assert!(await_error(&target)?.contains("unreachable"));
    await_gauge(&target, "flotilla_link_up", 0.0)?;
    links::put(&http, &settings("payments", "wrong"))?;
    wait::until("a refusal", SOON, || {
        Ok(await_error(&target)?.contains("refused with code").then_some(()))
    })?;
    assert!(!topics(&http).contains(&json!("payments")));

    let shown = links::put(&http, &settings("payments", ADMINS_PASSWORD))?;
    assert_eq!(shown["credentials"], json!({ "user": "admin" }));
    links::await_ends(&http, "payments", &[0])?;
    await_gauge(&target, "flotilla_link_up", 1.0)?;
    assert_eq!(target.client(0)?.pull(TOPIC, 0, 0)?, [(0, "ours".to_owned())]);
    Ok(())
}

#[test]
fn a_link_with_tls_copies_only_from_a_source_that_it_trusts() -> Result<()> {
    let target = Cluster::standalone()?;
    let own = Certificates::new(&target.folder().join("source"))?;
    let foreign = Certificates::new(&target.folder().join("foreign"))?;
    let variables = own.environment("disabled").into_iter();
    let variables = variables.filter(|(name, _)| !name.contains("PEER"));
    let source = Shape::of(1).start_with_environment(variables.collect())?;
    source.http(0).create_topic(TOPIC, 1)?;
    source.client(0)?.send(TOPIC, 0, "encrypted")?;
    let http = target.http(0);
    let settings = |trust: &str| json!({ "source": [source.name_servers()], "tls": true, "trust": trust });

    links::put(&http, &settings(&foreign.authority))?;
    let error = await_error(&target)?;
    assert!(error.contains("--source-trust"), "{error}");
    assert!(!topics(&http).contains(&json!(TOPIC)));
    links::put(&http, &settings(&own.authority))?;
    links::await_ends(&http, TOPIC, &[1])
}

#[test]
fn cli_checks_creates_pauses_resumes_and_deletes_a_link() -> Result<()> {
    let (source, target) = pair()?;
    let command = |rest: &str| format!("{} links {LINK} {rest}", target.admin_command(0));
    let from = format!("--source {} --topics orders,pay*", source.name_servers());
    assert!(succeeds(&command(&format!("--check {from}")), "").contains("1 topic with 2 queues"));
    fails(&command("--put"), 2, &["--source"]);
    fails(&command("--pause"), 1, &["does not exist"]);

    let (shown, _) = succeeds_with_progress(&command(&format!("--put {from} --wait -o json")), "");
    let shown: Value = serde_json::from_str(&shown)?;
    assert_eq!(shown["topics"][0]["lag_messages"], 0, "{shown}");
    links::await_ends(&target.http(0), TOPIC, &[10, 10])?;

    succeeds(&command("--pause"), "");
    source.client(0)?.send(TOPIC, 0, "while paused")?;
    links::await_topic(&target.http(0), TOPIC, "paused", true)?;
    succeeds_with_progress(&command("--resume --wait"), "");
    links::await_ends(&target.http(0), TOPIC, &[11, 10])?;
    fails(&command("--delete"), 1, &["not promoted"]);
    assert!(succeeds(&command("--delete --force"), "").contains("detached"));
    Ok(())
}
