//! Tests compatibility with earlier releases: this binary reads all their data, accepts their configuration files, and
//! keeps their routes, commands, metrics and chart values.

mod api;
mod chart;
mod commands;
mod kinds;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message;
use flotilla_e2e::client::{self, Client};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds;
use flotilla_e2e::history::{Dump, Place};
use flotilla_e2e::http::Http;
use flotilla_e2e::moves::move_elsewhere;
use flotilla_e2e::released::{self, Release};
use flotilla_e2e::requests::{consumer_data, heartbeat_request};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{clock, retry, time_bound, wait};
use serde_json::json;

/// When the delayed messages are due, which were sent 300 days before.
const DUE: Duration = Duration::from_millis(1_823_850_206_535);
const DELAYED: usize = 10;
const DELIVERED_WITHIN: Duration = Duration::from_secs(20);
const MOVED_WITHIN: Duration = Duration::from_secs(30);
const EXPORTED_WITHIN: Duration = Duration::from_secs(10);
const CHART_VALUES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/flotilla/values.yaml");
/// What was in flight when the data was written: it comes again, and its group knows that it does.
const IN_FLIGHT: (u32, std::ops::Range<i64>) = (1, 0..5);

/// Topics with the queues that they have.
const TOPICS: [(&str, u32); 2] = [("orders", 4), ("fifo", 2)];

/// A message as the fixtures list it: topic, queue, offset and body.
type Listed = (String, u32, i64, String);
/// By topic and place.
type Messages = BTreeMap<(String, Place), String>;

fn expected(release: &Release) -> Result<Messages> {
    let expected = release.json("expected.json")?;
    let listed: Vec<Listed> = serde_json::from_value(expected["messages"].clone())?;
    Ok(by_place(listed))
}

fn by_place(listed: impl IntoIterator<Item = Listed>) -> Messages {
    let placed = |(topic, queue, offset, body): Listed| ((topic, Place { queue, offset }), body);
    listed.into_iter().map(placed).collect()
}

fn messages(topic: &str, dump: &Dump) -> Messages {
    by_place(dump.0.iter().flat_map(|(queue, read)| {
        let messages = read.messages.iter();
        messages.map(move |(offset, body)| (topic.to_owned(), *queue, *offset, body.clone()))
    }))
}

/// All delayed messages come, each once.
fn delayed_messages_come(cluster: &Cluster) -> Result<()> {
    let bodies = wait::until("the delayed messages come", DELIVERED_WITHIN, || {
        let dump = cluster.client(0)?.dump("later", 2)?;
        let bodies: Vec<String> = messages("later", &dump).into_values().collect();
        Ok((bodies.len() >= DELAYED).then_some(bodies))
    })?;
    let once: BTreeSet<String> = (0..DELAYED).map(|number| format!("timer {number}")).collect();
    ensure!(bodies.len() == DELAYED && bodies.into_iter().collect::<BTreeSet<_>>() == once);
    Ok(())
}

/// The group gets every message, and of those that it had before it is told so.
fn popping_goes_on(http: &Http, all: usize) -> Result<()> {
    let request = json!({ "group": "poppers", "max": 32, "invisible": "1h" });
    let (queue, offsets) = IN_FLIGHT;
    let mut received = BTreeSet::new();
    // A request that times out in a stall may have made messages invisible without returning them.
    let mut has_timed_out = false;
    while received.len() < all {
        let receive = || {
            let (status, response) = http.post_retrying("/v1/topics/orders/receive", &request)?;
            has_timed_out |= status == 503;
            Ok((status, response))
        };
        let (status, response) = retry::while_transient(receive, |(status, _)| *status == 503)?;
        let items = response["items"].as_array().filter(|_| status == 200);
        let items = items.with_context(|| format!("{} of {all}, then {status} {response}", received.len()))?;
        if items.is_empty() {
            ensure!(has_timed_out, "only {} of {all} were received", received.len());
            break;
        }
        for item in items {
            let offset = item["offset"].as_i64().context("an offset")?;
            ensure!(received.insert((item["queue"].as_u64(), offset)), "twice: {item}");
            let was_in_flight = item["queue"] == queue && offsets.contains(&offset);
            ensure!(item["attempts"] == if was_in_flight { 2 } else { 1 }, "{item}");
        }
    }
    Ok(())
}

/// The next message of a queue is stored at `offset`.
fn sending_goes_on(client: &mut Client, topic: &str, queue: u32, offset: i64) -> Result<()> {
    const BODY: &str = "one more";
    // A retry after a stall may store a second copy, behind the first.
    let response = client.call_ok(client::send_request(topic, queue.into(), BODY))?;
    let (acked, stored) = (
        client::number(&response, "queueOffset")?,
        client.pull(topic, queue, offset)?,
    );
    let copies: Vec<_> = (offset..=acked).map(|at| (at, BODY.to_owned())).collect();
    ensure!(
        acked >= offset && stored == copies,
        "{topic} {queue} goes on at {acked}, not {offset}: {stored:?}"
    );
    time_bound!(acked == offset, "{topic} {queue}: the send was repeated");
    Ok(())
}

/// Runs transactions, makes a dead letter, and registers the client. Their metrics have no series before that.
fn cause_series(client: &mut Client, http: &Http) -> Result<()> {
    const NAME: &str = "measured";
    http.create_topic(NAME, 1)?;
    for commits in [Some(true), Some(false), None] {
        let half = Half::sent(&client.call_ok(half_request(NAME, 0, "half", NAME))?)?;
        if let Some(commits) = commits {
            client.call_ok(half.end(NAME, commits, false))?;
        }
    }
    let (consumer, producer) = (consumer_data(NAME, NAME, "*"), json!({ "groupName": NAME }));
    client.call_ok(heartbeat_request(NAME, &[consumer], &[producer]))?;
    let pulled = wait::until("the committed message arrives", DELIVERED_WITHIN, || {
        client
            .call_ok(client::pull_request(NAME, 0, 0, Duration::ZERO))
            .map(Some)
    })?;
    let committed = message::records(&pulled.body).next().context("no message")??;
    client
        .call_ok(client::send_back_request(NAME, &committed, -1))
        .map(drop)
}

/// Call it last: some metrics appear only after the first request or queue move.
fn metrics_are_exported(release: &Release, http: &Http) -> Result<()> {
    let names: Vec<String> = serde_json::from_value(release.json("metrics.json")?)?;
    wait::until("every released metric is exported", EXPORTED_WITHIN, || {
        let metrics = http.metrics()?;
        let is_missing = |name: &&String| !metrics.has(name) && !metrics.has(&format!("{name}_count"));
        let missing: Vec<_> = names.iter().filter(is_missing).collect();
        ensure!(missing.is_empty(), "missing: {missing:?}");
        Ok(Some(()))
    })
}

/// Removes the ports of the process that wrote a data directory.
fn remove_ports(directory: &Path) -> Result<()> {
    fs::remove_file(directory.join("ports.json")).context("remove the ports")
}

/// Starts a standalone cluster on the data of a release, with its clock at `now`.
fn start_on_data(release: &Release, now: SystemTime) -> Result<Cluster> {
    let unpack = |directory: &Path| {
        release.unpack_data(directory)?;
        remove_ports(directory)
    };
    Cluster::standalone_on(unpack, clock::at(now)?)
}

fn open(release: &Release) -> Result<()> {
    let now = SystemTime::UNIX_EPOCH + DUE + Duration::from_secs(60);
    let cluster = start_on_data(release, now)?;
    let mut client = cluster.client(0)?;
    let mut found = Messages::new();
    for (topic, queues) in TOPICS {
        found.extend(messages(topic, &client.dump(topic, queues)?));
    }
    let expected = expected(release)?;
    ensure!(found == expected, "found {found:?}\nexpected {expected:?}");
    delayed_messages_come(&cluster)?;
    let orders = expected.keys().filter(|(topic, _)| topic == "orders");
    popping_goes_on(&cluster.http(0), orders.count())?;
    for (topic, queues) in TOPICS {
        for queue in 0..queues {
            let places = expected
                .keys()
                .filter(|(of, place)| of == topic && place.queue == queue);
            sending_goes_on(&mut client, topic, queue, i64::try_from(places.count())?)?;
        }
    }
    let missing = api::missing(
        &release.json("openapi.json")?,
        &cluster.http(0).get_ok("/openapi.json")?,
    );
    ensure!(missing.is_empty(), "the admin API lacks\n{}", missing.join("\n"));
    move_elsewhere(&cluster.http(0), "orders", 0, MOVED_WITHIN)?;
    // The fixtures of the first release have no list of metrics.
    if release.name != released::FIRST {
        cause_series(&mut client, &cluster.http(0))?;
        metrics_are_exported(release, &cluster.http(0))?;
    }
    Ok(())
}

#[test]
fn earlier_release_data_is_intact_and_routes_and_metrics_are_still_served() {
    for release in Release::all().expect("releases") {
        open(&release).unwrap_or_else(|error| panic!("{}: {error:#}", release.name));
    }
}

fn page_out(release: &Release) -> Result<()> {
    let due = SystemTime::UNIX_EPOCH + DUE;
    let mut cluster = start_on_data(release, due - Duration::from_secs(3_600))?;
    wait::until("the delayed messages are on disk", DELIVERED_WITHIN, || {
        cluster.http(0).post("/v1/cluster/finish-upgrade", &json!({}))?;
        Ok((cluster.http(0).metrics()?.sum("flotilla_waiting_on_disk") == DELAYED as f64).then_some(()))
    })?;
    cluster.terminate(0)?;
    let take_over = |directory: &Path| {
        fs::rename(cluster.nodes()[0].data(), directory)?;
        remove_ports(directory)
    };
    delayed_messages_come(&Cluster::standalone_on(
        take_over,
        clock::at(due + Duration::from_secs(60))?,
    )?)
}

#[test]
fn delayed_messages_of_release_0_3_0_move_to_disk_and_arrive() -> Result<()> {
    page_out(
        Release::all()?
            .iter()
            .find(|release| release.name == "cfbff32")
            .context("release 0.3.0")?,
    )
}

#[test]
fn commands_and_config_files_of_earlier_releases_are_accepted() {
    for release in Release::all().expect("releases") {
        let missing = commands::missing(&release.json("cli.json").expect("commands")).expect("help");
        assert!(missing.is_empty(), "{}:\n{}", release.name, missing.join("\n"));
        for (file, kind) in [("broker.toml", "node"), ("controller.toml", "controller")] {
            let file = release.file(file).display().to_string();
            let said = succeeds(&format!("validate {file}"), "");
            assert_eq!(said, format!("{file}: valid for a {kind}\n"), "{}", release.name);
        }
    }
}

#[test]
fn chart_values_of_earlier_releases_still_exist() {
    let current = fs::read_to_string(CHART_VALUES).expect("the chart's values");
    let releases = Release::all().expect("releases");
    // The fixtures of the first release have no chart values.
    for release in releases.iter().filter(|release| release.name != released::FIRST) {
        let values = fs::read_to_string(release.file("values.yaml")).expect("the released values");
        assert_eq!(chart::missing(&values, &current), [""; 0], "{}", release.name);
    }
}
