//! What worked with an earlier release works with this program: it opens the data that the other wrote and finds
//! everything in it, takes its configuration files, and has its routes and commands.

mod api;
mod commands;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::clock;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds;
use flotilla_e2e::history::{Dump, Place};
use flotilla_e2e::http::Http;
use flotilla_e2e::released::Release;
use flotilla_e2e::wait;
use serde_json::json;

/// When the delayed messages are due, which were sent 300 days before.
const DUE: Duration = Duration::from_millis(1_823_850_206_535);
const DELAYED: usize = 10;
const DELIVERED_WITHIN: Duration = Duration::from_secs(20);
/// What was in flight when the data was written: it comes again, and its group knows that it does.
const IN_FLIGHT: (u32, std::ops::Range<i64>) = (1, 0..5);

/// Topics with the queues that they have.
const TOPICS: [(&str, u32); 2] = [("orders", 4), ("fifo", 2)];

/// By topic and place.
type Messages = BTreeMap<(String, Place), String>;

fn expected(release: &Release) -> Result<Messages> {
    let expected = release.json("expected.json")?;
    let messages: Vec<(String, u32, i64, String)> = serde_json::from_value(expected["messages"].clone())?;
    let placed = messages.into_iter().map(|(topic, queue, offset, body)| {
        let place = Place { queue, offset };
        ((topic, place), body)
    });
    Ok(placed.collect())
}

fn messages(topic: &str, dump: &Dump) -> Messages {
    let queues = dump.0.iter().flat_map(|(queue, read)| {
        read.messages.iter().map(move |(offset, body)| {
            let (queue, offset) = (*queue, *offset);
            ((topic.to_owned(), Place { queue, offset }), body.clone())
        })
    });
    queues.collect()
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
    let mut again = BTreeSet::new();
    let mut places = BTreeSet::new();
    while places.len() < all {
        let path = "/v1/topics/orders/receive";
        let (status, answer) = http.post(path, &json!({ "group": "poppers", "max": 32 }))?;
        let items = answer["items"]
            .as_array()
            .filter(|items| status == 200 && !items.is_empty());
        for item in items.with_context(|| format!("{} of {all}, then {status} {answer}", places.len()))? {
            let place = (item["queue"].as_u64(), item["offset"].as_i64());
            ensure!(places.insert(place), "twice: {item}");
            if item["attempts"] != 1 {
                ensure!(item["attempts"] == 2, "{item}");
                again.insert(place);
            }
        }
    }
    let (queue, offsets) = IN_FLIGHT;
    let in_flight = offsets.map(|offset| (Some(queue.into()), Some(offset)));
    ensure!(again == in_flight.collect(), "in flight were {again:?}");
    Ok(())
}

fn open(release: &Release) -> Result<()> {
    let now = SystemTime::UNIX_EPOCH + DUE + Duration::from_secs(60);
    let cluster = Cluster::standalone_on(
        |folder| {
            release.unpack_data(folder)?;
            // Those of the process that wrote it.
            fs::remove_file(folder.join("ports.json")).context("remove the ports")
        },
        clock::at(now)?,
    )?;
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
            let offset = client.send(topic, queue, "one more")?;
            ensure!(
                offset == i64::try_from(places.count())?,
                "{topic} {queue} goes on at {offset}"
            );
        }
    }
    let missing = api::missing(
        &release.json("openapi.json")?,
        &cluster.http(0).get_ok("/openapi.json")?,
    );
    ensure!(missing.is_empty(), "the admin API lacks\n{}", missing.join("\n"));
    Ok(())
}

#[test]
fn data_of_earlier_releases_is_whole_and_their_routes_are_served() {
    for release in Release::all().expect("releases") {
        open(&release).unwrap_or_else(|error| panic!("{}: {error:#}", release.name));
    }
}

#[test]
fn commands_and_configuration_files_of_earlier_releases_are_taken() {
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
