//! The tiered, compacted and lite topics of earlier releases are complete, in their data directory and after a restore
//! from their bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::compaction::{check_value, key_path};
use flotilla_e2e::http::Http;
use flotilla_e2e::light_queues::{check_order, read_lmq, receive_until};
use flotilla_e2e::released::Release;
use flotilla_e2e::{clock, retry};
use serde::Deserialize;
use serde_json::json;

use super::{Listed, Messages, by_place, messages, remove_ports};

const ARCHIVE: &str = "kinds.tar.zst";
/// An hour after the fixtures were written. The LMQ keeps its message only for the default retention.
const NOW: Duration = Duration::from_secs(1_798_669_000);
/// The topics whose messages are listed, with their numbers of queues.
const TOPICS: [(&str, u32); 3] = [("tiered", 2), ("chat", 2), ("plain", 1)];

/// The contents of `kinds.json`.
#[derive(Deserialize)]
struct Expected {
    cluster_id: String,
    messages: Vec<Listed>,
    /// The values in the compacted topic `prices`. `None` is a deleted key.
    keys: BTreeMap<String, Option<String>>,
    /// The bodies in each light queue of the topic `chat`.
    light_queues: BTreeMap<String, Vec<String>>,
    /// The only message of each LMQ. It was sent to the topic `plain`, after the message that is listed there.
    lmq: BTreeMap<String, String>,
    /// The deduplication key of the first message in the topic `plain`.
    unique_key: String,
}

fn check_messages(cluster: &Cluster, expected: &Expected) -> Result<()> {
    let mut client = cluster.client(0)?;
    let mut found = Messages::new();
    for (topic, queues) in TOPICS {
        found.extend(messages(topic, &client.dump(topic, queues)?));
    }
    let dispatched = (1..).zip(expected.lmq.values());
    let dispatched = dispatched.map(|(offset, body)| ("plain".to_owned(), 0, offset, body.clone()));
    let listed = by_place(expected.messages.iter().cloned().chain(dispatched));
    ensure!(found == listed, "found {found:?}\nexpected {listed:?}");
    for (name, body) in &expected.lmq {
        let bodies = read_lmq(&mut client, name, "plain")?;
        ensure!(bodies == [body.as_str()], "{name} has {bodies:?}");
    }
    Ok(())
}

fn check_keys(http: &Http, expected: &Expected) -> Result<()> {
    for (key, value) in &expected.keys {
        let response = retry::while_transient(|| http.get(&key_path("prices", key)), |(status, _)| *status == 503)?;
        check_value(key, value.as_deref(), response)?;
    }
    let repeat = json!({ "body": "again", "unique_key": expected.unique_key });
    let (status, stored) = http.post_retrying("/v1/topics/plain/messages", &repeat)?;
    ensure!(
        stored["offset"] == 0,
        "a repeated key was not deduplicated: {status} {stored}"
    );
    Ok(())
}

fn check_light_queues(http: &Http, expected: &Expected) -> Result<()> {
    for (name, bodies) in &expected.light_queues {
        let last = bodies.last().context("an empty light queue")?;
        let delivered = receive_until(http, "chat", "readers", name, last)?;
        check_order(name, bodies, &delivered)?;
        ensure!(
            BTreeSet::from_iter(&delivered) == BTreeSet::from_iter(bodies),
            "{name} has {delivered:?}"
        );
    }
    Ok(())
}

/// Checks the cluster that `start` runs on a copy of the bucket, for each release that has these fixtures.
fn check_releases(start: impl Fn(&Release, &str, &Expected) -> Result<Cluster>) -> Result<()> {
    let mut releases = Release::all()?;
    releases.retain(|release| release.file(ARCHIVE).exists());
    ensure!(!releases.is_empty(), "no release has {ARCHIVE}");
    for release in releases {
        let expected: Expected = serde_json::from_value(release.json("kinds.json")?)?;
        let bucket = tempfile::tempdir()?;
        release.unpack(ARCHIVE, "bucket", bucket.path())?;
        let cluster = start(&release, &bucket.path().display().to_string(), &expected)?;
        check_messages(&cluster, &expected)
            .and_then(|()| check_keys(&cluster.http(0), &expected))
            .and_then(|()| check_light_queues(&cluster.http(0), &expected))
            .with_context(|| format!("release {}", release.name))?;
    }
    Ok(())
}

#[test]
fn every_topic_kind_of_earlier_releases_is_readable() -> Result<()> {
    check_releases(|release, bucket, _| {
        let unpack = |directory: &Path| {
            release.unpack(ARCHIVE, "data", directory)?;
            remove_ports(directory)
        };
        Cluster::standalone_with(&["--storage", bucket], unpack, clock::at(SystemTime::UNIX_EPOCH + NOW)?)
    })
}

#[test]
fn every_topic_kind_of_earlier_releases_is_restored() -> Result<()> {
    check_releases(|_, bucket, expected| {
        Cluster::standalone_with(
            &["--storage", bucket, "--restore", &expected.cluster_id],
            |_| Ok(()),
            clock::at(SystemTime::UNIX_EPOCH + NOW)?,
        )
    })
}
