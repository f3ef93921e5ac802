//! A pipelining client: it keeps many numbered sends per queue in flight on one connection. They must be stored in send
//! order.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_api::remoting::frame;
use flotilla_client::blocking::{self, BlockingClient};

use crate::client::{Client, send_request};
use crate::cluster::Cluster;
use crate::history::Dump;
use crate::{progress, time_bound, timing};

/// How long nothing may come while answers are due.
const TIMEOUT: Duration = Duration::from_secs(10);
const LONG_BYTES: usize = 5_000;

/// The workload of one connection.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The node.
    pub address: SocketAddr,
    /// Distinguishes this connection's messages from those of other connections.
    pub name: String,
    pub topic: String,
    /// Number of queues, starting at queue 0.
    pub queues: u32,
    /// Sends in flight per queue.
    pub window: u64,
    /// Maximum sends per queue; the pipeline may be stopped earlier.
    pub messages_max: u64,
    /// Makes every n-th send too large for a bundle, so that it takes another path through the node.
    pub long_every: Option<u64>,
}

/// The sends of one connection to one queue.
#[derive(Clone, Debug, Default)]
pub struct Sent {
    /// Number of sends, which are numbered from 0.
    pub count: u64,
    /// Unacknowledged sends by number, with the response code and remark.
    pub refused: BTreeMap<u64, String>,
}

/// A running pipeline.
pub struct Pipeline {
    plan: Plan,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    work: JoinHandle<Result<BTreeMap<u32, Sent>>>,
}

impl Pipeline {
    /// Starts the pipeline.
    pub fn start(plan: Plan) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let work = {
            let (plan, stop, answered) = (plan.clone(), stop.clone(), answered.clone());
            std::thread::spawn(move || run(&plan, &stop, &answered))
        };
        Self {
            plan,
            stop,
            answered,
            work,
        }
    }

    /// One pipeline to every node, so that both a leader and a non-leader of the queues are covered.
    pub fn to_every_node(cluster: &Cluster, (topic, queues): (&str, u32), window: u64, messages_max: u64) -> Vec<Self> {
        let plan = |node| Plan {
            address: cluster.remoting(node),
            name: format!("c{node}"),
            topic: topic.to_owned(),
            queues,
            window,
            messages_max,
            long_every: None,
        };
        (0..cluster.len()).map(|node| Self::start(plan(node))).collect()
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the number of responses so far.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Waits for the responses to all sends. With `stop`, stops sending first.
    pub fn finish(self, stop: bool) -> Result<(Plan, BTreeMap<u32, Sent>)> {
        self.stop.fetch_or(stop, Ordering::Relaxed);
        let sent = self.work.join().expect("a pipeline does not panic");
        let sent = sent.with_context(|| format!("connection {}", self.plan.name))?;
        Ok((self.plan, sent))
    }
}

fn body(plan: &Plan, queue: u32, number: u64) -> String {
    let is_long = plan.long_every.is_some_and(|every| (number + 1).is_multiple_of(every));
    let digits = if is_long { LONG_BYTES } else { 0 };
    format!("{} {queue} {number:0digits$}", plan.name)
}

fn run(plan: &Plan, stop: &AtomicBool, answered: &AtomicU64) -> Result<BTreeMap<u32, Sent>> {
    let timeout = timing::timeout(TIMEOUT);
    let mut client = BlockingClient::new(blocking::connect(plan.address, timeout).context("connect")?, None);
    let mut sent: BTreeMap<u32, Sent> = (0..plan.queues).map(|queue| (queue, Sent::default())).collect();
    let mut in_flight: HashMap<i32, (u32, u64)> = HashMap::new();
    let mut room = vec![plan.window; plan.queues as usize];
    loop {
        let (mut requests, mut numbers) = (Vec::new(), Vec::new());
        for (queue, sent) in &mut sent {
            let room = &mut room[*queue as usize];
            while *room > 0 && sent.count < plan.messages_max && !stop.load(Ordering::Relaxed) {
                requests.push(send_request(
                    &plan.topic,
                    (*queue).into(),
                    body(plan, *queue, sent.count),
                ));
                numbers.push((*queue, sent.count));
                sent.count += 1;
                *room -= 1;
            }
        }
        let ids = client.send_all(requests).context("write requests")?;
        in_flight.extend(ids.into_iter().zip(numbers));
        if in_flight.is_empty() {
            return Ok(sent);
        }
        client.fill(timeout).context("wait for answers")?;
        while let Some(answer) = frame::decode(&mut client.input).context("read an answer")? {
            let Some((queue, number)) = in_flight.remove(&answer.opaque) else {
                continue;
            };
            room[queue as usize] += 1;
            answered.fetch_add(1, Ordering::Relaxed);
            if answer.code != 0 {
                let told = format!("{}: {}", answer.code, answer.remark.unwrap_or_default());
                sent.entry(queue).or_default().refused.insert(number, told);
            }
        }
    }
}

/// The comparison of stored messages with those that the pipelines sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// Messages sent.
    pub sent: u64,
    /// Messages that were not acknowledged.
    pub refused: u64,
    /// Messages stored after a later message of the same connection and queue.
    pub late: u64,
    /// Acknowledged messages that are missing.
    pub lost: u64,
    /// Messages stored more than once.
    pub doubled: u64,
    /// The first few violations.
    pub examples: Vec<String>,
}

impl Order {
    const EXAMPLES_MAX: usize = 8;

    /// Finishes the pipelines of one topic, immediately if `stop` is set, and checks the stored messages.
    pub fn of(pipelines: Vec<Pipeline>, stop: bool) -> Result<Self> {
        let ended = pipelines.into_iter().map(|one| one.finish(stop));
        let ended = ended.collect::<Result<Vec<_>>>()?;
        let (plan, _) = ended.first().context("a pipeline")?;
        let dump = Client::stall_tolerant(plan.address)?.dump(&plan.topic, plan.queues)?;
        let mut order = Self::default();
        for (plan, sent) in &ended {
            order.check(&dump, plan, sent);
        }
        progress::line(order.to_string());
        Ok(order)
    }

    /// Returns whether every message is stored once, in order.
    pub fn holds(&self) -> bool {
        self.refused == 0 && self.late == 0 && self.lost == 0 && self.doubled == 0
    }

    /// Asserts [`Order::holds`]. Outside `make soak` a stall may make sends fail, and order is promised only if none did.
    #[track_caller]
    pub fn assert_holds(&self) {
        assert!(self.lost == 0 && self.doubled == 0, "{self}");
        assert!(self.late == 0 || self.refused > 0, "{self}");
        time_bound!(self.refused == 0, "{self}");
    }

    fn example(&mut self, text: String) {
        if self.examples.len() < Self::EXAMPLES_MAX {
            self.examples.push(text);
        }
    }

    /// Holds a whole read of the topic against what one connection sent.
    fn check(&mut self, dump: &Dump, plan: &Plan, sent: &BTreeMap<u32, Sent>) {
        let prefix = format!("{} ", plan.name);
        for (queue, sent) in sent {
            self.sent += sent.count;
            self.refused += sent.refused.len() as u64;
            for (number, told) in &sent.refused {
                self.example(format!("{prefix}{queue} {number} was answered {told}"));
            }
            let mut seen = vec![0_u32; sent.count as usize];
            let mut newest = None;
            let messages = dump
                .0
                .get(queue)
                .map(|read| read.messages.as_slice())
                .unwrap_or_default();
            for (offset, text) in messages.iter().filter(|(_, text)| text.starts_with(&prefix)) {
                let Some(number) = text.rsplit(' ').next().and_then(|number| number.parse::<u64>().ok()) else {
                    continue;
                };
                if newest > Some(number) {
                    self.late += 1;
                    self.example(format!(
                        "{prefix}{queue} {number} at {offset} stands behind number {newest:?}"
                    ));
                }
                newest = newest.max(Some(number));
                seen[number as usize] += 1;
            }
            for (number, times) in (0..).zip(&seen) {
                self.doubled += u64::from(*times > 1);
                if *times == 0 && !sent.refused.contains_key(&number) {
                    self.lost += 1;
                    self.example(format!("{prefix}{queue} {number} is not there"));
                }
            }
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sent,
            refused,
            late,
            lost,
            doubled,
            examples,
        } = self;
        write!(
            f,
            "{sent} sent, {refused} refused, {late} out of order, {lost} lost, {doubled} doubled"
        )?;
        examples.iter().try_for_each(|example| write!(f, "\n  {example}"))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::history::QueueDump;

    fn checked(numbers: &[u64], count: u64, refused: &[u64]) -> Order {
        let plan = Plan {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
            name: "c1".to_owned(),
            topic: "T".to_owned(),
            queues: 1,
            window: 1,
            messages_max: 1,
            long_every: None,
        };
        let mut messages: Vec<_> = (0..)
            .zip(numbers.iter().map(|number| body(&plan, 0, *number)))
            .collect();
        messages.push((99, "c10 0 7".to_owned()));
        let read = QueueDump {
            first_offset: 0,
            end_offset: 100,
            messages,
        };
        let sent = Sent {
            count,
            refused: refused.iter().map(|number| (*number, "14".to_owned())).collect(),
        };
        let mut order = Order::default();
        order.check(&Dump([(0, read)].into()), &plan, &[(0, sent)].into());
        order
    }

    #[test]
    fn late_lost_duplicate_and_rejected_messages_are_counted() {
        assert!(checked(&[0, 1, 2], 3, &[]).holds());
        let counted = |order: Order| (order.late, order.lost, order.doubled, order.refused);
        assert_eq!(counted(checked(&[0, 2, 1], 3, &[])), (1, 0, 0, 0));
        assert_eq!(counted(checked(&[0, 2], 3, &[])), (0, 1, 0, 0));
        assert_eq!(counted(checked(&[0, 2], 3, &[1])), (0, 0, 0, 1));
        assert_eq!(counted(checked(&[0, 1, 1, 2], 3, &[])), (0, 0, 1, 0));
    }
}
