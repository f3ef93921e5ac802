//! Simulated clients for delayed messages, half messages and pop consumers, on a dedicated topic. Their history is
//! checked by [`flotilla_e2e::kinds_history`].
//!
//! Each message body encodes its intended outcome, so every producer resolves a transaction check the same way. All
//! sleeps here are in simulated time and only pace the clients.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, properties};
use flotilla_e2e::history::{Dump, Outcome};
use flotilla_e2e::kinds_history::{Delivery, Fate, Seen, Sent, check_deliveries, check_stored};
use flotilla_e2e::pop::{PopAsk, ack_request, popped};
use flotilla_e2e::transaction::{Half, half_request};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use crate::caller::Caller;
use crate::clients::{self, Clients, delayed_request, now};
use crate::cluster::Cluster;
use crate::summary::Summary;

/// The topic that these clients use.
pub const TOPIC: &str = "waits";
/// The number of queues of [`TOPIC`].
pub const QUEUES: u32 = 4;
const PRODUCERS: &str = "producers";
const CONSUMERS: &str = "consumers";
/// Clients that send, each for itself.
const SENDERS: u64 = 2;
/// How often a producer says its word without being heard.
const WORDS: usize = 3;
/// Between two heartbeats of a producer that can be asked.
const BEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a healed cluster may take until everything came: a producer is asked again after half a minute.
const COMES_WITHIN: Duration = Duration::from_secs(100);
/// How long a whole read may take then.
const READ_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Kinds {
    clients: Clients,
    seen: Arc<Mutex<Seen>>,
}

impl Kinds {
    /// Creates the clients, to run alongside `clients`.
    pub fn new(clients: &Clients) -> Self {
        Self {
            clients: clients.clone(),
            seen: Arc::default(),
        }
    }

    /// Creates the topic and starts all clients on the current runtime.
    pub async fn start(self) {
        clients::create_topic(TOPIC, QUEUES).await;
        for sender in 0..SENDERS {
            tokio::spawn(self.clone().send(sender));
        }
        for node in 1..=self.clients.nodes {
            tokio::spawn(self.clone().be_asked(node));
            tokio::spawn(self.clone().pop(node));
        }
    }

    /// Waits until all expected messages are delivered and acknowledged, and records violations in `summary`.
    /// `clocks_apart` is the largest clock skew in milliseconds.
    pub fn settle(&self, cluster: &mut Cluster, clocks_apart: u64, summary: &mut Summary) {
        let waiting = self.clone();
        let over = cluster.ask(COMES_WITHIN, async move { waiting.all_consumed().await });
        if over.is_none() {
            summary
                .violations
                .push(format!("not all that waits is consumed within {COMES_WITHIN:?}"));
        }
        for node in 1..=cluster.nodes {
            match cluster.ask(READ_WITHIN, clients::dump(node, TOPIC, QUEUES)) {
                Some(Ok(dump)) => {
                    let seen = self.seen.lock();
                    summary.violations.extend(check_stored(&seen, &dump));
                    if node == 1 && over.is_some() {
                        summary.violations.extend(check_deliveries(&seen, &dump, clocks_apart));
                    }
                }
                other => summary
                    .violations
                    .push(format!("{TOPIC} at n{node} could not be read: {other:?}")),
            }
        }
        let seen = self.seen.lock();
        for (fate, name) in [
            (Fate::Later, "delayed"),
            (Fate::Commit, "committed"),
            (Fate::RollBack, "rolled back"),
        ] {
            let of_fate = seen.sent.iter().filter(|sent| sent.fate == fate);
            summary.count(name, of_fate.count() as u64);
        }
        summary.count("popped", seen.deliveries.len() as u64);
        summary.count("acknowledged one by one", seen.acknowledged.len() as u64);
    }

    fn note(&self, who: &str, what: impl Display) {
        self.clients.trace.add(who, what);
    }

    /// Sends messages that wait to one queue after another.
    async fn send(self, sender: u64) {
        let (who, random) = (format!("producer {sender}"), &self.clients.random);
        let mut caller = self.clients.caller();
        for number in 0_u64.. {
            sleep(random.millis(10..110)).await;
            if self.clients.stopped() {
                return;
            }
            let queue = random.below(QUEUES.into()) as u32;
            let fate = random.pick(&Fate::ALL);
            let text = format!("{}/{sender}/{number}", fate.name());
            let request = match fate {
                Fate::Later => {
                    let delay_ms = 100 + random.below(8_000);
                    self.seen.lock().may_come(&text, now() + delay_ms);
                    delayed_request(TOPIC, queue, &text, (properties::TIMER_DELAY_MS, delay_ms))
                }
                Fate::Commit | Fate::RollBack => half_request(TOPIC, queue.into(), text.clone(), PRODUCERS),
            };
            let answer = caller.call(request).await;
            let half = answer.as_ref().ok().and_then(|answer| Half::sent(answer).ok());
            let failed = answer.is_err();
            let (outcome, told) = flotilla_e2e::traffic::outcome(queue, answer);
            self.note(&who, format!("sent {text} to {queue}: {told}"));
            self.seen.lock().sent.push(Sent {
                text: text.clone(),
                fate,
                outcome,
            });
            if failed {
                caller = self.clients.caller();
            }
            // Some never say their word: they are asked.
            if let (Some(half), Outcome::Stored(_)) = (half, outcome)
                && fate != Fate::Later
                && !random.one_in(8)
            {
                self.decide(&mut caller, half, &text).await;
            }
        }
    }

    /// Says what becomes of a half message, until that is heard.
    async fn decide(&self, caller: &mut Caller, half: Half, text: &str) {
        for _ in 0..WORDS {
            let word = self.word(half, text, false);
            let answer = caller.call(word).await;
            self.note(
                "producer",
                format!("word on {text}: {:?}", answer.as_ref().map(|answer| answer.code)),
            );
            if answer.is_ok_and(|answer| answer.code == response::SUCCESS) {
                return;
            }
        }
    }

    fn word(&self, half: Half, text: &str, was_asked: bool) -> RemotingCommand {
        let commits = Fate::of(text) == Some(Fate::Commit);
        if commits {
            self.seen.lock().may_come(text, now());
        }
        half.end(PRODUCERS, commits, was_asked)
    }

    /// A producer at one node that can be asked about half messages, to the end.
    async fn be_asked(self, node: u16) {
        loop {
            let mut caller = Caller::new(node);
            while let Ok(()) = self.beat_and_answer(&mut caller, node).await {}
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sends a heartbeat, and answers questions until the next one is due.
    async fn beat_and_answer(&self, caller: &mut Caller, node: u16) -> Result<()> {
        let until = Instant::now() + BEAT_INTERVAL;
        let body = json!({
            "clientID": format!("producer@{node}"), "consumerDataSet": [], "producerDataSet": [{ "groupName": PRODUCERS }],
        });
        let beat = RemotingCommand::request(request::HEART_BEAT).with_body(body.to_string());
        timeout_at(until, caller.tell(beat)).await??;
        let mut heard = false;
        while let Ok(frame) = timeout_at(until, caller.next()).await {
            let frame = frame?;
            heard = true;
            if frame.is_response() || frame.code != request::CHECK_TRANSACTION_STATE {
                continue;
            }
            let asked = message::records(&frame.body).next().context("no message")??;
            let text = String::from_utf8(asked.body.to_vec())?;
            self.note("producer", format!("n{node} asks about {text}"));
            let word = self.word(Half::asked_about(&frame)?, &text, true);
            caller.tell(word).await?;
        }
        ensure!(heard, "the node is silent");
        Ok(())
    }

    /// Pops through one node, to the end: what is not acknowledged comes back.
    async fn pop(self, node: u16) {
        let mut caller = Caller::new(node);
        loop {
            sleep(self.clients.random.millis(20..220)).await;
            if let Err(error) = self.pop_once(&mut caller).await {
                self.note("consumer", format!("at n{node}: {error:#}"));
            }
        }
    }

    async fn pop_once(&self, caller: &mut Caller) -> Result<()> {
        let random = &self.clients.random;
        let ask = PopAsk {
            max: 8,
            invisible: random.millis(1_000..4_000),
            ..PopAsk::new(TOPIC, CONSUMERS)
        };
        let begin = now();
        let answer = caller.call(ask.request()).await?;
        match answer.code {
            response::SUCCESS => {}
            response::POLLING_TIMEOUT => return Ok(()),
            code => bail!("pop: {code}: {:?}", answer.remark),
        }
        let (messages, end) = (popped(&ask, &answer)?, now());
        for message in &messages {
            self.note("consumer", format!("popped {}", message.body));
            let text = message.body.clone();
            self.seen.lock().deliveries.push(Delivery { text, begin, end });
        }
        for message in messages {
            if random.one_in(4) && !self.clients.stopped() {
                continue;
            }
            let answer = caller.call(ack_request(&message, &message.handle)).await?;
            if answer.code == response::SUCCESS {
                self.note("consumer", format!("acknowledged {}", message.body));
                self.seen.lock().acknowledged.entry(message.body).or_insert(now());
            }
        }
        Ok(())
    }

    /// Returns once everything that must come is there, and the consumer group has come to the end of every queue.
    async fn all_consumed(&self) {
        loop {
            if let Ok(true) = self.is_consumed().await {
                // What comes twice comes soon.
                sleep(Duration::from_secs(5)).await;
                if let Ok(true) = self.is_consumed().await {
                    return;
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    async fn is_consumed(&self) -> Result<bool> {
        let read: Dump = clients::dump(1, TOPIC, QUEUES).await?;
        if self.seen.lock().is_missing_some(&read) {
            return Ok(false);
        }
        let mut caller = Caller::new(1);
        for (queue, read) in &read.0 {
            let offset = clients::committed(&mut caller, CONSUMERS, TOPIC, *queue).await?;
            if offset.unwrap_or(0) < read.end_offset {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
