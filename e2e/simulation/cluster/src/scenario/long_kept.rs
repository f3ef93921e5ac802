//! A topic with a long retention time shares its Raft groups with busy topics.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::filler;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{LEADERS_LOOK_WITHIN, STEPS_WITHIN, ask, steps};
use crate::cluster::Cluster;

/// Kept messages of each queue, and busy ones beside each.
const KEPT: usize = 12;
const BUSY: usize = 4;
const BUSY_BYTES: usize = 8 << 10;
/// A log file, what is written to and what is allocated ahead of it; what came was several times as much.
const LOG_BYTES_MAX: u64 = 160 << 10;

pub fn play(cluster: &mut Cluster) -> Result<()> {
    let topic = "kept";
    let stored = cluster.ask(STEPS_WITHIN, async move {
        let busy = "busy";
        for (topic, retention) in [(topic, json!({})), (busy, json!({ "time": "5s" }))] {
            let settings = json!({ "queues": 3, "retention": retention });
            ask("PUT", &format!("/v1/topics/{topic}"), settings).await?;
        }
        let mut stored = Vec::new();
        for number in 0..KEPT {
            for queue in 0..3 {
                let key = format!("k{number}");
                let message = json!({ "queue": queue, "body": format!("{queue} {number}"), "keys": [key] });
                let sent = ask("POST", &format!("/v1/topics/{topic}/messages"), message).await?;
                stored.push(message_at(topic, queue, number).await?);
                ensure!(sent["offset"] == number, "{sent}");
                for copy in 0..BUSY {
                    let message = json!({ "queue": queue, "body": filler::text((number, queue, copy), BUSY_BYTES) });
                    ask("POST", &format!("/v1/topics/{busy}/messages"), message).await?;
                }
            }
        }
        Ok::<_, anyhow::Error>(stored)
    });
    let stored = stored.context("the messages are not stored")??;
    // Leaders look every ten seconds; each node dies at another moment of that.
    for round in 0..12 {
        cluster.machines.run_for(Duration::from_millis(2_300));
        let node = 1 + round % cluster.nodes;
        cluster.kill(node, round % 2 == 0)?;
        cluster.machines.run_for(Duration::from_millis(300));
        cluster.start(node)?;
    }
    steps(cluster, async move {
        let begun = tokio::time::Instant::now();
        while let Err(error) = few_bytes().await {
            ensure!(begun.elapsed() < LEADERS_LOOK_WITHIN, "{error:#}");
            sleep(Duration::from_secs(1)).await;
        }
        let mut stored = stored.iter();
        for number in 0..KEPT {
            let key = format!("/v1/messages?topic={topic}&key=k{number}");
            let with_key = ask("GET", &key, Value::Null).await?;
            ensure!(with_key["items"].as_array().map(Vec::len) == Some(3), "{with_key}");
            for queue in 0..3 {
                let before = stored.next().context("a message")?;
                let message = message_at(topic, queue, number).await?;
                ensure!(message == *before, "{message} was {before}");
                let id = before["message_id"].as_str().context("an id")?;
                let by_id = ask("GET", &format!("/v1/messages?id={id}&topic={topic}"), Value::Null).await?;
                ensure!(by_id == *before, "{by_id} was {before}");
            }
        }
        let groups = ask("GET", "/v1/groups", Value::Null).await?;
        for group in groups["items"].as_array().context("groups")? {
            let name = group["name"].as_str().context("a name")?;
            let digests = ask("POST", &format!("/v1/groups/{name}/digest"), Value::Null).await?;
            let members = digests["members"].as_array().context("members")?;
            let all = members.iter().all(|member| member["digest"].is_object());
            ensure!(all && digests["equal"] == true, "{digests}");
        }
        Ok(())
    })
}

/// Fails while a log takes the room of what nobody keeps.
async fn few_bytes() -> Result<()> {
    let groups = ask("GET", "/v1/groups", Value::Null).await?;
    for group in groups["items"].as_array().context("groups")? {
        let bytes = group["commitlog"]["bytes"].as_u64().context("bytes")?;
        ensure!(bytes <= LOG_BYTES_MAX, "the log of {} has {bytes} bytes", group["name"]);
    }
    Ok(())
}

async fn message_at(topic: &str, queue: u32, offset: usize) -> Result<Value> {
    let path = format!("/v1/messages?topic={topic}&queue={queue}&offset={offset}");
    ask("GET", &path, Value::Null).await
}
