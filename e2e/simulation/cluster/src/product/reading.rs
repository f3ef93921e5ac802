//! Reads every topic of a site as a tool would, and compares it with the model.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message;
use flotilla_api::remoting::codes::response::{PULL_NOT_FOUND, PULL_OFFSET_MOVED, PULL_RETRY_IMMEDIATELY, SUCCESS};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{GET_MAX_OFFSET, expect, number};
use flotilla_e2e::links::pull_request;
use serde_json::Value;

use super::coverage::Event;
use super::history::Stored;
use super::model::{Kind, Topic, TopicReading};
use super::world::{Site, World};
use crate::clients::{bound, now};
use crate::cluster::SmallSite;

/// Returns the messages in the response to a pull of a queue.
pub fn messages_of(response: &RemotingCommand, queue: u32) -> Result<Vec<Stored>> {
    let codes = [SUCCESS, PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY, PULL_OFFSET_MOVED];
    expect(response, &codes)?;
    let mut messages = Vec::new();
    for record in message::records(&response.body) {
        let record = record?;
        let (offset, body) = (record.queue_offset, str::from_utf8(record.body)?.to_owned());
        messages.push(Stored { queue, offset, body });
    }
    Ok(messages)
}

/// Fails unless the site holds what was acknowledged before `as_of` in the topics that `matches` selects.
pub async fn check(world: &World, site: Site, as_of: u64, matches: fn(&Topic) -> bool) -> Result<()> {
    let count = world.state.lock().topics.len();
    for index in 0..count {
        let expected = || {
            let mut topic = world.with_topic(index, |topic| topic.clone());
            topic.cut_off(as_of);
            // A drill is a restore, which repeats a message that was on its way to another Raft group.
            if site == Site::Small(SmallSite::DRILL) {
                topic.forgive_messages(as_of);
            }
            // A derived topic exists only once it has a message.
            let exists = topic.kind != Kind::Derived || topic.required(now()).next().is_some();
            (topic.exists_since.is_some() && exists && matches(&topic)).then_some(topic)
        };
        let Some(topic) = expected() else { continue };
        let reading = read(world, site, &topic).await;
        // Again, because clients and operators have gone on meanwhile.
        if let Some(topic) = expected() {
            if let Ok(reading) = &reading {
                world.observe(site, index, &reading.messages);
                // Unlike the other checks it is not repeated until it passes: expiry and compaction would remove the evidence.
                let sequence = topic.check_sequence(&reading.messages);
                world.report(sequence.with_context(|| format!("topic {} at {site:?}", topic.name)));
                let is_shorter = topic.lacks_acknowledged(reading);
                world.note(Event::CompactedMessage, is_shorter && topic.kind == Kind::Compacted);
                world.note(Event::ExpiredMessage, is_shorter && topic.kind == Kind::Expiring);
            }
            let checked = reading.and_then(|reading| topic.check(&reading, now()));
            checked.with_context(|| format!("topic {} at {site:?}", topic.name))?;
        }
    }
    Ok(())
}

pub async fn read(world: &World, site: Site, topic: &Topic) -> Result<TopicReading> {
    let (name, mut reading) = (topic.name.as_str(), TopicReading::default());
    if topic.kind != Kind::Derived {
        let path = format!("/v1/topics/{name}");
        reading.description = world.admin(site, "GET", &path, &Value::Null).await?;
    }
    let mut caller = world.caller(site);
    for queue in 0..reading.description["queues"].as_u64().unwrap_or(1) as u32 {
        let (end, mut offset) = (bound(&mut caller, GET_MAX_OFFSET, name, queue).await?, 0);
        while offset < end {
            let pull = pull_request(name, queue, offset, Duration::ZERO);
            let response = caller.call(pull).await?;
            reading.messages.extend(messages_of(&response, queue)?);
            let next = number(&response, "nextBeginOffset")?;
            ensure!(next > offset, "queue {queue} stays at {offset} of {end}: {response:?}");
            offset = next;
        }
    }
    Ok(reading)
}
