//! Probes, through each node, the operations that must work regardless of its version and the versions of the leaders.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::consumer::Consumer;
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::{time_bound, wait};

use crate::requests;

const TOPIC: &str = "probed";
const QUEUES: u32 = 3;
/// Consumes half of each message batch, and nothing else: its offsets stay.
const GROUP: &str = "idle";
const POPPERS: &str = "poppers";
/// Sent to every queue each time.
const MESSAGES: i64 = 4;
/// Members of it are each connected to one node alone.
const MEMBERS: &str = "scattered";
const SOON: Duration = Duration::from_secs(20);

/// What was asked for so far.
pub struct Probes {
    _members: Vec<Consumer>,
    rounds: i64,
    /// The next offset of each queue.
    ends: [i64; QUEUES as usize],
}

impl Probes {
    /// Makes what is looked at later.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        cluster.http(0).create_topic(TOPIC, QUEUES)?;
        let members = cluster.nodes().iter().map(|node| {
            let groups = [MEMBERS.to_owned()];
            Consumer::subscribing(&format!("at-{}", node.name), &groups, TOPIC, &[node.ports.remoting])
        });
        Ok(Self {
            _members: members.collect::<Result<_>>()?,
            rounds: 0,
            ends: [0; QUEUES as usize],
        })
    }

    /// Sends, reads, pops, acknowledges and makes a topic through changing nodes, then compares what all say.
    pub fn round(&mut self, cluster: &Cluster) -> Result<()> {
        let place = |further: i64| usize::try_from((self.rounds + further) % 3);
        let (sender, popper, acker) = (place(0)?, place(1)?, place(2)?);
        let http = cluster.http(popper);
        http.create_topic(&format!("{TOPIC}-{}", self.rounds), QUEUES)?;
        let mut client = cluster.client(sender)?;
        let mut new = BTreeSet::new();
        for (queue, end) in (0..).zip(&mut self.ends) {
            let first = client.max_offset(TOPIC, queue)?;
            ensure!(first == *end, "queue {queue} ends at {first}, not {end}");
            for number in 0..MESSAGES {
                let body = format!("round {} queue {queue} number {number}", self.rounds);
                *end = requests::append(&mut client, TOPIC, queue, *end, &body)? + 1;
            }
            client.set_consumer_offset(GROUP, TOPIC, queue, *end - MESSAGES / 2)?;
            new.extend((first..*end).map(|offset| (queue, offset)));
        }
        self.rounds += 1;
        let views = (0..cluster.len()).map(|node| cluster.client(node)?.view(TOPIC, QUEUES, GROUP));
        let views = views.collect::<Result<Vec<_>>>()?;
        ensure!(views.iter().all(|view| *view == views[0]), "nodes differ: {views:?}");
        let (dump, offsets) = &views[0];
        let ends = dump.0.values().map(|queue| queue.end_offset);
        ensure!(ends.eq(self.ends), "not {:?}: {dump:?}", self.ends);
        ensure!(*offsets == self.ends.map(|end| Some(end - MESSAGES / 2)), "{offsets:?}");
        pop(
            &new,
            &mut Popper::over(cluster.client(popper)?),
            &mut Popper::over(cluster.client(acker)?),
        )?;
        wait::until("every node names the members at all nodes", SOON, || {
            for node in cluster.nodes() {
                let members = node.http().members(MEMBERS)?;
                ensure!(members.len() == cluster.len(), "{} names {members:?}", node.name);
            }
            Ok(Some(()))
        })
    }
}

/// Pops the `new` messages, given by queue and offset, at one node and acknowledges them at another.
fn pop(new: &BTreeSet<(u32, i64)>, popper: &mut Popper, acker: &mut Popper) -> Result<()> {
    let (mut popped, mut acked, mut has_failed) = (Vec::new(), BTreeSet::new(), false);
    wait::until("everything new is popped", SOON, || {
        let messages = popper.pop(&PopAsk::new(TOPIC, POPPERS));
        for message in messages.inspect_err(|_| has_failed = true)? {
            popped.push(message.clone());
            acker.ack(&message).inspect_err(|_| has_failed = true)?;
            acked.insert((message.queue, message.offset));
        }
        Ok(acked.is_superset(new).then_some(()))
    })?;
    ensure!(acked == *new, "acknowledged messages were popped again: {popped:?}");
    // A request that fails in a stall leaves messages in flight, and they are redelivered.
    let once = popped.len() == new.len() && popped.iter().all(|message| message.reconsume_times == 0);
    ensure!(once || has_failed, "popped again: {popped:?}");
    time_bound!(once, "popped again after a failed request: {popped:?}");
    Ok(())
}
