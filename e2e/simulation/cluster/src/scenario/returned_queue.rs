//! A queue returns to its first Raft group, and its earlier segments expire.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::response::PULL_OFFSET_MOVED;
use flotilla_e2e::client::{expect, number, pull_request, send_request};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::ask;
use crate::caller::Caller;

/// Leaders look once a minute for what is too old; then segments without messages go, one after the other.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(180);

pub async fn play(nodes: u16) -> Result<()> {
    let topic = "returns";
    let settings = json!({ "queues": 1, "retention": { "time": "1s" } });
    ask("PUT", &format!("/v1/topics/{topic}"), settings).await?;
    let mut sender = Caller::new(1);
    let home = open_segment(topic).await?["group"].clone();
    let other = if home == "g1" { json!("g2") } else { json!("g1") };
    for group in [&other, &home] {
        let sent = sender.call(send_request(topic, 0, "old".to_owned())).await?;
        expect(&sent, &[0])?;
        let path = format!("/v1/topics/{topic}/queues/0/move");
        ask("POST", &path, json!({ "group": group })).await?;
        while open_segment(topic).await?["group"] != *group {
            // Simulated time, which passes only when it is waited for; the move goes on meanwhile.
            sleep(Duration::from_millis(50)).await;
        }
    }
    sleep(FORGOTTEN_WITHIN).await;
    let left = queue(topic).await?["segments"].as_array().map(Vec::len);
    ensure!(left == Some(1), "{left:?} segments are left");
    for node in 1..=nodes {
        let mut reader = Caller::new(node);
        let request = pull_request(topic, 0, 0, Duration::ZERO);
        let pulled = reader.call(request).await;
        let pulled = pulled.with_context(|| format!("pull through n{node}"))?;
        expect(&pulled, &[PULL_OFFSET_MOVED]).with_context(|| format!("pull through n{node}"))?;
        ensure!(number(&pulled, "nextBeginOffset")? == 2, "n{node}: {pulled:?}");
    }
    Ok(())
}

async fn queue(topic: &str) -> Result<Value> {
    let document = ask("GET", &format!("/v1/topics/{topic}/queues"), Value::Null).await?;
    Ok(document["queues"][0].clone())
}

async fn open_segment(topic: &str) -> Result<Value> {
    let queue = queue(topic).await?;
    let segments = queue["segments"].as_array().context("segments")?;
    segments.last().cloned().context("an open segment")
}
