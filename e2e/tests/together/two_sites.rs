//! Links two Flotilla clusters: forwarded sends, the way back, and the commands of `docs/standby-site.md`.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_e2e::client::{self, Client, SUCCESS};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::guide::Guide;
use flotilla_e2e::http::Http;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::{links, moves, wait};
use serde_json::{Value, json};

mod completeness;

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
/// A second consumer group, for a gRPC consumer.
const GRPC_GROUP: &str = "audit";
const LIMIT: Duration = Duration::from_secs(60);

fn bodies(client: &mut Client) -> Result<Vec<String>> {
    let messages = links::read(client, TOPIC, 0)?.into_iter();
    Ok(messages
        .map(|message| String::from_utf8_lossy(&message.body).into_owned())
        .collect())
}

fn await_bodies(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the queue has {expected:?}"), LIMIT, || {
        let bodies = bodies(&mut cluster.client(0)?)?;
        ensure!(bodies == expected, "{bodies:?}");
        Ok(Some(()))
    })
}

/// Repeats a send while it is rejected with nothing stored, as it is until a queue's new leader has started its mirror.
fn send(cluster: &Cluster, body: &str) -> Result<i64> {
    let answer = wait::until(&format!("{body} is accepted"), LIMIT, || {
        let request = client::send_request(TOPIC, 0, body.to_owned());
        let answer = cluster.client(0)?.call(request)?;
        ensure!(answer.code != response::SERVICE_NOT_AVAILABLE, "{:?}", answer.remark);
        Ok(Some(answer))
    })?;
    client::expect(&answer, &[SUCCESS])?;
    client::number(&answer, "queueOffset")
}

fn await_offset(cluster: &Cluster, group: &str, offset: i64) -> Result<()> {
    wait::until(&format!("the consumer offset is {offset}"), LIMIT, || {
        let stored = cluster.client(0)?.consumer_offset(group, TOPIC, 0)?;
        ensure!(stored == Some(offset), "{stored:?}");
        Ok(Some(()))
    })
}

/// Starts a cluster whose topic has these messages, of which the consumer group has consumed the first.
fn source_with(messages: &[&str]) -> Result<Cluster> {
    let source = Cluster::start(1)?;
    source.http(0).create_topic(TOPIC, 1)?;
    for body in messages {
        send(&source, body)?;
    }
    source.client(0)?.set_consumer_offset(GROUP, TOPIC, 0, 1)?;
    Ok(source)
}

/// Starts a main site and its standby site, which has copied the message `a`.
fn two_sites() -> Result<(Cluster, Cluster)> {
    let main = source_with(&["a"])?;
    let standby = standby_of(&main)?;
    Ok((main, standby))
}

fn standby_of(main: &Cluster) -> Result<Cluster> {
    let standby = Cluster::standalone_named("standby")?;
    let settings = json!({ "source": [main.name_servers()], "read_only": true });
    links::put(&standby.http(0), &settings)?;
    await_bodies(&standby, &["a"])?;
    Ok(standby)
}

/// Pauses, resumes or promotes the link.
fn post(http: &Http, action: &str, body: &Value) -> Result<()> {
    http.post_ok(&format!("{}/{action}", links::PATH), body).map(drop)
}

#[test]
fn sends_are_forwarded_to_the_source_and_consumer_group_switches_over_and_back() -> Result<()> {
    let source = source_with(&["a"])?;
    let cluster = Cluster::start(3)?;
    let guide = Guide {
        page: include_str!("../../../docs/migration.md"),
        values: vec![("rocketmq:9876", source.name_servers())],
    };
    guide.run(&cluster, "2. Copy", 0)?;
    assert_eq!((send(&cluster, "b")?, send(&source, "c")?), (1, 2));

    // The delayed message waits in the old Raft group, and its outbox leads through the new one.
    let mut delayed = client::send_request(TOPIC, 0, "d");
    delayed.fields.set("properties", "TIMER_DELAY_SEC\u{1}2\u{2}");
    client::expect(&cluster.client(0)?.call(delayed)?, &[SUCCESS])?;
    moves::move_elsewhere(&cluster.http(0), TOPIC, 0, LIMIT)?;
    await_bodies(&cluster, &["a", "b", "c", "d"])?;
    assert_eq!(send(&cluster, "e")?, 4);
    assert_eq!(bodies(&mut source.client(0)?)?, ["a", "b", "c", "d", "e"]);

    post(&cluster.http(0), "pause", &json!({}))?;
    let refused = cluster.client(0)?.call(client::send_request(TOPIC, 0, "paused"))?;
    assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE, "{:?}", refused.remark);
    assert_eq!(source.client(0)?.max_offset(TOPIC, 0)?, 5);
    post(&cluster.http(0), "resume", &json!({}))?;

    await_offset(&cluster, GROUP, 1)?;
    let mut popper = Popper::over(cluster.client(0)?);
    let mut ask = PopAsk::new(TOPIC, GROUP);
    ask.max = 1;
    assert!(popper.pop(&ask)?.is_empty(), "the group is active at the source");
    let popped = wait::until("the group is active here", LIMIT, || Ok(popper.pop(&ask)?.pop()))?;
    assert_eq!(popped.body, "b");
    popper.ack(&popped)?;

    guide.run(&cluster, "The way back", 0)?;
    assert_eq!(source.client(0)?.consumer_offset(GROUP, TOPIC, 0)?, Some(2));
    source.client(0)?.set_consumer_offset(GROUP, TOPIC, 0, 5)?;
    await_offset(&cluster, GROUP, 5)?;
    let unknown = json!({"topics": ["other"]});
    let (status, problem) = cluster.http(0).post(&format!("{}/promote", links::PATH), &unknown)?;
    assert_eq!(status, 409, "{problem}");
    cluster.await_alike(LIMIT)
}

/// Sends `remoting` and then `<grpc>-0`, each with that protocol's official client. Returns the remoting clients.
fn send_with_both(cluster: &Cluster, remoting: &str, grpc: &str) -> Result<SignedClients> {
    let (java, home) = (Java::build(VERSIONS[1])?, cluster.folder());
    let mut clients = SignedClients::java(&java, home, [&cluster.name_servers(), TOPIC, GROUP])?;
    clients.execute("send", "-", remoting)?;
    let task = format!("send topic={TOPIC} body={grpc}");
    links::grpc(home, &links::grpc_addresses(cluster), &task, "sent ", 1)?;
    Ok(clients)
}

fn restart_leaders(main: &mut Cluster, standby: &mut Cluster) -> Result<()> {
    links::restart_leader(main, TOPIC)?;
    links::restart_leader(standby, TOPIC)
}

#[test]
fn lagging_standby_site_fails_over_drains_remaining_messages_once_and_fails_back() -> Result<()> {
    let mut main = source_with(&["a", "b"])?;
    main.client(0)?.set_consumer_offset(GRPC_GROUP, TOPIC, 0, 1)?;
    let mut standby = Cluster::start(3)?;
    let guide = Guide {
        page: include_str!("../../../docs/standby-site.md"),
        values: vec![
            ("main:9876", main.name_servers()),
            ("standby:9876", standby.name_servers().replace(';', ",")),
        ],
    };
    guide.run(&standby, "Set up", 0)?;
    restart_leaders(&mut main, &mut standby)?;
    await_bodies(&standby, &["a", "b"])?;
    await_offset(&standby, GROUP, 1)?;
    await_offset(&standby, GRPC_GROUP, 1)?;
    let refused = standby.client(0)?.call(client::send_request(TOPIC, 0, "refused"))?;
    assert_eq!(refused.code, response::NO_PERMISSION, "{:?}", refused.remark);

    // The standby site misses the last messages, because it is down until the main site is.
    standby.kill_all()?;
    send_with_both(&main, "c", "d")?;
    main.kill_all()?;
    standby.launch_all()?;
    standby.await_whole()?;
    let (status, problem) = standby.http(0).post("/v1/links/main/promote", &json!({}))?;
    assert_eq!(status, 409, "{problem}");
    guide.run(&standby, "Fail over", 0)?;
    let detach = standby.http(0).request("DELETE", "/v1/links/main", None)?;
    assert_eq!(detach.status, 409, "the main site still has messages");
    links::restart_leader(&mut standby, TOPIC)?;
    assert_eq!(send(&standby, "e")?, 1_000_000_002);
    let mut puller = send_with_both(&standby, "f", "g")?;
    puller.consume("-")?;
    let task = format!("push topic={TOPIC} group={GRPC_GROUP}");
    let popper = links::grpc(standby.folder(), &links::grpc_addresses(&standby), &task, "got ", 4)?;

    main.launch_all()?;
    let all = ["a", "b", "e", "f", "g-0", "c", "d-0", "h"];
    assert_eq!(bodies(&mut standby.client(0)?)?, all[..5]);
    guide.run(&standby, "Fetch what was left behind", 0)?;
    restart_leaders(&mut main, &mut standby)?;
    await_bodies(&standby, &all[..7])?;
    let popped = links::await_received(&popper, 6)?;
    wait::until("the remoting consumer has the same messages", LIMIT, || {
        Ok(popped.iter().all(|body| puller.has_got(body)).then_some(()))
    })?;
    assert!(!puller.has_got("a"), "a consumer group lost its offset");
    drop((puller, popper));

    guide.run(&standby, "Fail back", 0)?;
    guide.try_run(&main, "Fail back", 1)?;
    await_bodies(&main, &all[..7])?;
    assert_eq!(
        main.http(0).get_ok("/v1/links/standby")?["topics"][0]["skipped_messages"],
        0
    );
    assert_eq!(main.http(0).metrics()?.sum("flotilla_link_skipped_messages_total"), 0.0);
    assert_eq!(send(&main, "h")?, 1_000_000_007);
    restart_leaders(&mut main, &mut standby)?;
    await_bodies(&main, &all)?;
    await_bodies(&standby, &all)?;
    standby.await_alike(LIMIT)
}

#[test]
fn failback_with_the_old_link_in_place_causes_no_replication_loop() -> Result<()> {
    let (main, standby) = two_sites()?;
    let http = standby.http(0);
    post(&http, "promote", &json!({ "force": true }))?;
    post(&http, "resume", &json!({}))?;
    send(&standby, "b")?;

    let guide = Guide {
        page: include_str!("../../../docs/standby-site.md"),
        values: vec![("standby:9876", standby.name_servers())],
    };
    guide.try_run(&main, "Fail back", 1)?;
    await_bodies(&main, &["a", "b"])?;
    wait::until("draining stops", LIMIT, || {
        let topic = links::topic(&http, TOPIC)?;
        let error = topic["error"].as_str().unwrap_or_default();
        ensure!(error.contains("now mirrors this topic"), "{topic}");
        Ok(Some(()))
    })?;
    assert_eq!(bodies(&mut standby.client(0)?)?, ["a", "b"]);

    completeness::replace_dead_letters(&main, &["dead"])?;
    // Two of the rounds in which dead letters are copied. No event shows that nothing happens.
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(http.get(&format!("/v1/topics/%25DLQ%25{GROUP}"))?.0, 404);
    Ok(())
}
