//! Sends steadily during a fault, and records the pauses and latencies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use flotilla_e2e::client::send_request;
use flotilla_e2e::history::Outcome;
use flotilla_virtual_os as os;
use tokio::time::sleep;

use super::driver::{self, Driver, Queue, TOPIC, ms};

/// Between a response and the producer's next send.
const SEND_INTERVAL: Duration = ms(50);
/// Between the starts of two producers, so that some send is in flight whenever a fault begins.
pub const STAGGER: Duration = ms(7);
/// A send that no fault affects: a few network hops of up to 2 ms each, and disk writes.
pub const UNDISTURBED: Duration = ms(100);
/// A node holds a send for 2.5 s while it looks for a leader. Official clients time out after 3 s.
pub const RESPONSE_MAX: Duration = ms(2_800);

/// One send, which the producer did not retry.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The node that the producer is connected to.
    pub node: u16,
    pub queue: u32,
    /// Unique within the queue.
    pub body: String,
    pub begin: Duration,
    pub end: Duration,
    pub outcome: Outcome,
    /// The response code and remark, or the connection error.
    pub response: String,
}

impl Attempt {
    pub fn is_acked(&self) -> bool {
        matches!(self.outcome, Outcome::Stored(_))
    }
}

/// Acknowledged sends by queue and queue offset.
pub type Acked = BTreeMap<(u32, i64), Attempt>;

/// At least one send, in order for each producer.
pub struct Sends(Vec<Attempt>);

impl Sends {
    /// Runs `during` while one producer for each node and each of these queues sends.
    pub fn record<'a>(
        driver: &mut Driver<'a>,
        queues: &[Queue],
        during: impl FnOnce(&mut Driver<'a>) -> Result<()>,
    ) -> Result<Self> {
        let nodes = 1..=driver.cluster.nodes;
        let targets = nodes.flat_map(|node| queues.iter().map(move |queue| (node, queue.id)));
        driver.with_producers(targets, STAGGER, produce, during).map(Self)
    }

    /// The acknowledged sends, each with its queue and queue offset.
    pub fn acked(&self) -> impl Iterator<Item = ((u32, i64), Attempt)> {
        self.0.iter().filter_map(|send| match send.outcome {
            Outcome::Stored(place) => Some(((place.queue, place.offset), send.clone())),
            _ => None,
        })
    }

    /// The sends that match. Fails if none does, because every bound would hold for them.
    pub fn select(&self, matches: impl Fn(&Attempt) -> bool) -> Result<Self> {
        let selected: Vec<Attempt> = self.0.iter().filter(|send| matches(send)).cloned().collect();
        ensure!(!selected.is_empty(), "no send to measure");
        Ok(Self(selected))
    }

    pub fn all(&self, what: &str, holds: impl Fn(&Attempt) -> bool) -> Result<&Self> {
        match self.0.iter().find(|send| !holds(send)) {
            Some(send) => bail!("not every send {what}: {send:?}"),
            None => Ok(self),
        }
    }

    pub fn all_acked(&self) -> Result<&Self> {
        self.all("was acknowledged", Attempt::is_acked)
    }

    /// The longest wait for a response, successful or not.
    pub fn slowest(&self) -> Duration {
        let latencies = self.0.iter().map(|send| send.end - send.begin);
        latencies.max().unwrap_or_default()
    }

    /// The longest time that a producer tried to send until it got an acknowledgement. Fails if one never got it.
    pub fn pause(&self) -> Result<Duration> {
        let (mut longest, mut unacked) = (Duration::ZERO, BTreeMap::new());
        for send in &self.0 {
            let first = *unacked.entry((send.node, send.queue)).or_insert(send);
            if send.is_acked() {
                longest = longest.max(send.end - first.begin);
                unacked.remove(&(send.node, send.queue));
            }
        }
        ensure!(unacked.is_empty(), "no acknowledgement since {:?}", unacked.values());
        Ok(longest)
    }
}

async fn produce((node, queue): (u16, u32), stop: Arc<AtomicBool>) -> Result<Vec<Attempt>> {
    let (mut caller, mut attempts) = (driver::caller(node), Vec::new());
    loop {
        // One more send after the stop, so that every producer shows whether it has recovered.
        let (begin, is_last) = (os::now(), stop.load(Ordering::Relaxed));
        let body = format!("n{node} at {begin:?}");
        let response = caller.call(send_request(TOPIC, queue.into(), body.clone())).await;
        let (outcome, response) = flotilla_e2e::traffic::outcome(queue, response);
        attempts.push(Attempt {
            node,
            queue,
            body,
            begin,
            end: os::now(),
            outcome,
            response,
        });
        if is_last {
            return Ok(attempts);
        }
        sleep(SEND_INTERVAL).await;
    }
}
