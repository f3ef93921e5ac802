//! A node's wall clock jumps ahead by more than the retention time.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::properties;
use flotilla_broker::wall_ms;
use flotilla_e2e::client::{SUCCESS, expect};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{LEADERS_LOOK_WITHIN, ask, driver, steps};
use crate::clients::delayed_request;
use crate::cluster::Cluster;

/// How far the clock is off: further than messages are kept.
const DAYS_OFF: i64 = 10;
/// Clocks that are right differ by less, and so does what was stored from what time it was.
const SOON_MS: i64 = 2_000;
/// A node that led before leads again when it was level for ten seconds.
const LEADS_WITHIN: Duration = Duration::from_secs(60);

/// Topics that keep less than others in the same Raft groups: for a minute, and one message in each queue.
const OLD_GO: &str = "old-go";
const FEW_STAY: &str = "few-stay";

pub fn play(cluster: &mut Cluster) -> Result<()> {
    let topic = "kept";
    steps(cluster, async move {
        let shorter = [(OLD_GO, json!({ "time": "60s" })), (FEW_STAY, json!({ "bytes": 300 }))];
        for (topic, retention) in shorter.into_iter().chain([(topic, json!({}))]) {
            let settings = json!({ "queues": 3, "retention": retention });
            ask("PUT", &format!("/v1/topics/{topic}"), settings).await?;
        }
        await_leader("n1", true).await?;
        for queue in 0..3 {
            store(topic, queue, 0).await?;
            for offset in 0..3 {
                store(OLD_GO, queue, offset).await?;
                store(FEW_STAY, queue, offset).await?;
            }
        }
        Ok(())
    })?;
    cluster.machines.process(1).wall_offset = DAYS_OFF * 24 * 3_600 * 1_000_000_000;
    steps(cluster, async move {
        for queue in 0..3 {
            store(topic, queue, 1).await?;
        }
        let begun = tokio::time::Instant::now();
        for queue in 0..3 {
            let delayed = json!({ "queue": queue, "body": "later", "properties": { "TIMER_DELAY_SEC": "5" } });
            ask("POST", &format!("/v1/topics/{topic}/messages"), delayed).await?;
        }
        while !lengths(topic).await?.iter().all(|(_, end)| *end == 3) {
            let waited = begun.elapsed();
            ensure!(waited < Duration::from_secs(8), "a delay of 5 s lasts {waited:?}");
            sleep(Duration::from_millis(50)).await;
        }
        let waited = begun.elapsed();
        ensure!(waited >= Duration::from_secs(5), "a delay of 5 s lasts {waited:?}");
        await_leader("n1", false).await?;
        let node = ask("GET", "/v1/nodes/n1", Value::Null).await?;
        let ahead_ms = node["clock_ahead_ms"].as_i64().unwrap_or(0);
        ensure!(ahead_ms > (DAYS_OFF - 1) * 24 * 3_600 * 1_000, "{node}");
        sleep(LEADERS_LOOK_WITHIN).await;
        for (topic, expected) in [(topic, (0, 3)), (OLD_GO, (3, 3)), (FEW_STAY, (2, 3))] {
            let lengths = lengths(topic).await?;
            ensure!(lengths.iter().all(|length| *length == expected), "{topic}: {lengths:?}");
        }
        Ok(())
    })?;
    cluster.machines.process(1).wall_offset = 0;
    steps(cluster, await_leader("n1", true))?;
    all_clocks_are_set_back(cluster)
}

/// Many delayed messages are sent while all clocks are an hour ahead. Their delay starts again at the correction.
fn all_clocks_are_set_back(cluster: &mut Cluster) -> Result<()> {
    const MESSAGES: i64 = 2_500;
    const DELAY: Duration = Duration::from_secs(20);
    const NOTICED_WITHIN: Duration = Duration::from_secs(10);
    let set_ahead = |cluster: &mut Cluster, seconds: i64| {
        for server in cluster.servers() {
            cluster.machines.process(server).wall_offset = seconds * 1_000_000_000;
        }
    };
    set_ahead(cluster, 3_600);
    steps(cluster, async {
        ask("PUT", "/v1/topics/many", json!({ "queues": 1 })).await?;
        sleep(NOTICED_WITHIN).await;
        let mut producer = driver::caller(1);
        for _ in 0..MESSAGES / 100 {
            for _ in 0..100 {
                let delay = (properties::TIMER_DELAY_SEC, DELAY.as_secs());
                producer.tell(delayed_request("many", 0, "x", delay)).await?;
            }
            for _ in 0..100 {
                expect(&producer.next().await?, &[SUCCESS])?;
            }
        }
        Ok(())
    })?;
    set_ahead(cluster, 0);
    steps(cluster, async {
        sleep(DELAY + NOTICED_WITHIN).await;
        let lengths = lengths("many").await?;
        ensure!(lengths == [(0, MESSAGES)], "{lengths:?}");
        Ok(())
    })
}

/// Sends a message to a queue, where it must have this offset and the time it is.
async fn store(topic: &str, queue: u32, offset: i64) -> Result<()> {
    let message = json!({ "queue": queue, "body": "x" });
    let sent = ask("POST", &format!("/v1/topics/{topic}/messages"), message).await?;
    ensure!(sent["offset"] == offset, "{sent}");
    let path = format!("/v1/messages?topic={topic}&queue={queue}&offset={offset}");
    let stored = ask("GET", &path, Value::Null).await?;
    let late_ms = wall_ms() - stored["stored_at"].as_i64().unwrap_or(0);
    ensure!(late_ms.abs() < SOON_MS, "stored {late_ms} ms ago: {stored}");
    Ok(())
}

/// Where each queue begins and ends.
async fn lengths(topic: &str) -> Result<Vec<(i64, i64)>> {
    let document = ask("GET", &format!("/v1/topics/{topic}/queues"), Value::Null).await?;
    let queues = document["queues"].as_array().context("queues")?;
    let length = |queue: &Value| Some((queue["min_offset"].as_i64()?, queue["max_offset"].as_i64()?));
    queues.iter().map(length).collect::<Option<_>>().context("offsets")
}

/// Waits until a node leads a Raft group, or none.
async fn await_leader(node: &str, leads: bool) -> Result<()> {
    let begun = tokio::time::Instant::now();
    loop {
        let groups = ask("GET", "/v1/groups", Value::Null).await?;
        let groups = groups["items"].as_array().context("groups")?;
        if groups.iter().any(|group| group["leader"] == node) == leads {
            return Ok(());
        }
        ensure!(begun.elapsed() < LEADS_WITHIN, "{node} leads: {}", !leads);
        sleep(Duration::from_millis(500)).await;
    }
}
