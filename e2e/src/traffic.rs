//! Generates traffic on a topic and records it as a [`History`], which can be inspected during the run. Each pair of
//! node and queue is a *lane* that sends one message at a time, and each node has a reader.
//!
//! A lane attempts every message once, with the default timeout of the official clients. It never fails over, so its
//! results reflect the behavior of its node.

mod lane;
mod reader;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use lane::Lane;
pub use lane::outcome;
use parking_lot::Mutex;
use reader::Reader;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::history::{History, Outcome, Receive, Send};
use crate::wait;

/// The request timeout; the default of the official clients.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Between two sends of a lane, and two looks at a node that has nothing new.
const PAUSE: Duration = Duration::from_millis(20);
/// How long whole reads and the readers' catching up may take at the end.
const FINISH: Duration = Duration::from_secs(60);

/// One send.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Index of the node that it was sent to.
    pub node: usize,
    pub queue: u32,
    /// The message value.
    pub value: String,
    /// When the call began.
    pub begin: Instant,
    /// When it ended.
    pub end: Instant,
    /// The outcome.
    pub outcome: Outcome,
    /// The response code and remark, or the error.
    pub told: String,
}

impl Attempt {
    /// Returns the duration of the call.
    pub fn time(&self) -> Duration {
        self.end - self.begin
    }

    /// Returns whether the send was acknowledged.
    pub const fn is_acked(&self) -> bool {
        matches!(self.outcome, Outcome::Stored(_))
    }
}

/// The client kept from the last call, or a new client; none while the node cannot be reached.
fn connected(kept: &mut Option<Client>, address: SocketAddr) -> Option<&mut Client> {
    if kept.is_none() {
        *kept = Client::connect_to(address, CLIENT_TIMEOUT).ok();
    }
    kept.as_mut()
}

pub struct Traffic {
    topic: String,
    queues: u32,
    /// Places of the nodes that it goes through.
    nodes: Vec<usize>,
    begun: Instant,
    log: Arc<Mutex<Vec<Attempt>>>,
    stop: Arc<AtomicBool>,
    read_to: Arc<Mutex<BTreeMap<(usize, u32), i64>>>,
    ends: Arc<OnceLock<Vec<i64>>>,
    lanes: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<Vec<Receive>>>,
}

impl Traffic {
    /// Starts traffic on a topic with `queues` queues, through all nodes.
    pub fn start(cluster: &Cluster, topic: &str, queues: u32) -> Self {
        Self::of(cluster, 0..cluster.len(), (topic, queues), |_| PAUSE)
    }

    /// Starts traffic through the given nodes only.
    pub fn through(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>, topic: &str, queues: u32) -> Self {
        Self::of(cluster, nodes, (topic, queues), |_| PAUSE)
    }

    /// Starts traffic through all nodes. `pause` gives the interval between sends for each queue.
    pub fn paced(cluster: &Cluster, topic: &str, queues: u32, pause: impl Fn(u32) -> Duration) -> Self {
        Self::of(cluster, 0..cluster.len(), (topic, queues), pause)
    }

    fn of(
        cluster: &Cluster,
        nodes: impl IntoIterator<Item = usize>,
        (topic, queues): (&str, u32),
        pause: impl Fn(u32) -> Duration,
    ) -> Self {
        let mut traffic = Self {
            topic: topic.to_owned(),
            queues,
            nodes: nodes.into_iter().collect(),
            begun: Instant::now(),
            log: Arc::default(),
            stop: Arc::default(),
            read_to: Arc::default(),
            ends: Arc::default(),
            lanes: Vec::new(),
            readers: Vec::new(),
        };
        for node in traffic.nodes.clone() {
            let address = cluster.remoting(node);
            for queue in 0..queues {
                let lane = Lane {
                    node,
                    queue,
                    address,
                    topic: topic.to_owned(),
                    pause: pause(queue),
                };
                let (log, stop) = (traffic.log.clone(), traffic.stop.clone());
                traffic.lanes.push(std::thread::spawn(move || lane.run(&log, &stop)));
            }
            let reader = Reader {
                node,
                address,
                topic: topic.to_owned(),
                read_to: traffic.read_to.clone(),
                ends: traffic.ends.clone(),
            };
            traffic.readers.push(std::thread::spawn(move || reader.run(queues)));
        }
        traffic
    }

    /// Returns the completed sends that began after `begin`.
    pub fn since(&self, begin: Instant) -> Vec<Attempt> {
        let log = self.log.lock();
        log.iter().filter(|attempt| attempt.begin > begin).cloned().collect()
    }

    /// Waits for a matching send that began after the given time, and returns the first one.
    pub fn await_send(
        &self,
        what: &str,
        limit: Duration,
        begin: Instant,
        asked: impl Fn(&Attempt) -> bool,
    ) -> Result<Attempt> {
        wait::until(what, limit, || {
            let log = self.log.lock();
            let found = log.iter().filter(|attempt| attempt.begin > begin && asked(attempt));
            Ok(found.min_by_key(|attempt| attempt.end).cloned())
        })
    }

    /// Waits until every lane has an acknowledged send that began after `begin`. Returns the time that the slowest lane
    /// needed.
    pub fn await_all_lanes(&self, nodes: usize, limit: Duration, begin: Instant) -> Result<Duration> {
        let mut last = Duration::ZERO;
        for node in 0..nodes {
            for queue in 0..self.queues {
                let what = format!("an acknowledged send to queue {queue} through node {node}");
                let mine = |attempt: &Attempt| (attempt.node, attempt.queue) == (node, queue) && attempt.is_acked();
                last = last.max(self.await_send(&what, limit, begin, mine)?.end - begin);
            }
        }
        Ok(last)
    }

    /// Waits until a node's reader has received the message of `sent`.
    pub fn await_read(&self, node: usize, sent: &Attempt, limit: Duration) -> Result<()> {
        let Outcome::Stored(place) = sent.outcome else {
            bail!("not acknowledged: {sent:?}");
        };
        wait::until(&format!("{place:?} is read at node {node}"), limit, || {
            let read_to = self.read_to.lock().get(&(node, place.queue)).copied();
            Ok((read_to > Some(place.offset)).then_some(()))
        })
    }

    /// Returns a lane's longest gap between acknowledgements from `begin` to `end`.
    pub fn pause(&self, node: usize, queue: u32, begin: Instant, end: Instant) -> Duration {
        let log = self.log.lock();
        let acked = log
            .iter()
            .filter(|attempt| (attempt.node, attempt.queue) == (node, queue) && attempt.is_acked())
            .map(|attempt| attempt.end)
            .filter(|at| (begin..end).contains(at));
        // A lane's own sends are in the order of their ends.
        let mut before = begin;
        let mut longest = Duration::ZERO;
        for at in acked.chain([end]) {
            longest = longest.max(at - before);
            before = at;
        }
        longest
    }

    /// Stops the sends, waits for the readers to reach the end, and reads the whole topic through each of the traffic's
    /// nodes.
    pub fn finish(mut self, cluster: &Cluster) -> Result<History> {
        self.stop.store(true, Ordering::Relaxed);
        for lane in self.lanes.drain(..) {
            lane.join().expect("a lane does not panic");
        }
        let mut history = History::default();
        for node in self.nodes.clone() {
            history
                .dumps
                .push(cluster.await_dump(node, &self.topic, self.queues, FINISH)?);
        }
        let last = history.dumps.last().context("no node")?;
        let ends = last.0.values().map(|queue| queue.end_offset).collect();
        self.ends.set(ends).expect("a traffic ends once");
        wait::until("readers that read everything", FINISH, || {
            Ok(self.readers.iter().all(JoinHandle::is_finished).then_some(()))
        })?;
        for reader in self.readers.drain(..) {
            history.receives.extend(reader.join().expect("a reader does not panic"));
        }
        let log = std::mem::take(&mut *self.log.lock());
        history.sends.extend(log.into_iter().map(|attempt| Send {
            begin: self.clock(attempt.begin),
            end: self.clock(attempt.end),
            value: attempt.value,
            outcome: attempt.outcome,
            tries_max: 1,
        }));
        Ok(history)
    }

    fn clock(&self, at: Instant) -> u64 {
        u64::try_from((at - self.begun).as_nanos()).expect("a run of less than five hundred years")
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        // A failed test does not wait for them; they end by themselves.
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.ends.set(vec![0; self.queues as usize]);
    }
}
