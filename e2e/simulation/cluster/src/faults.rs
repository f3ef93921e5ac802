//! Injects overlapping faults, each healed after its own duration. Meanwhile, simulated operators move queues and
//! leaders.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use serde_json::json;

use crate::cluster::{CLIENTS, Cluster};
use crate::http;

/// Faults at a time.
const AT_A_TIME_MAX: usize = 3;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    PowerLoss,
    Kill,
    PowerLossOfNodes,
    PowerLossOfAll,
    Pause,
    Cut,
    Reset,
    LossyNetwork,
    SlowDisk,
    ClockJump,
    Stop,
    DiskLoss,
    UnheardRestart,
}

impl Fault {
    /// Every kind, with its relative frequency unless a run chooses its own.
    pub const USUAL: [(Self, u64); 13] = [
        (Self::PowerLoss, 3),
        (Self::Kill, 1),
        (Self::PowerLossOfNodes, 1),
        (Self::PowerLossOfAll, 1),
        (Self::Pause, 2),
        (Self::Cut, 3),
        (Self::Reset, 1),
        (Self::LossyNetwork, 1),
        (Self::SlowDisk, 1),
        (Self::ClockJump, 1),
        (Self::Stop, 2),
        (Self::DiskLoss, 1),
        (Self::UnheardRestart, 1),
    ];
}

/// How a fault ends.
#[derive(Clone, Debug)]
enum Remedy {
    Start(Vec<u16>),
    Join(Vec<(u16, u16)>),
    FairWeather,
    FastDisk(u16),
    None,
}

pub struct Faults {
    random: Random,
    weights: Vec<(Fault, u64)>,
    /// Whose queues are moved, and how many they have.
    topics: &'static [(&'static str, u32)],
    /// How far off a clock may be, either way.
    clocks_wrong: Duration,
    /// How far the slowest and the fastest clock of a node were off, in nanoseconds.
    clocks: (i64, i64),
    remedies: Vec<(Duration, Remedy)>,
    /// At most one disk is lost: what a majority has is promised to survive, not what a single disk is left with.
    may_lose_disk: bool,
    /// The process whose disk was lost.
    disk_lost: Option<u16>,
    /// Number of injected faults by kind.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Faults {
    /// Creates an injector that moves the queues of `topics` and skews clocks by `clocks_wrong`.
    pub fn new(random: Random, topics: &'static [(&'static str, u32)], clocks_wrong: Duration) -> Self {
        Self {
            random,
            weights: Fault::USUAL.into(),
            topics,
            clocks_wrong,
            clocks: (0, 0),
            remedies: Vec::new(),
            may_lose_disk: true,
            disk_lost: None,
            counts: BTreeMap::new(),
        }
    }

    /// Injects only these faults, with these relative frequencies.
    #[must_use]
    pub fn with_weights(self, weights: Vec<(Fault, u64)>) -> Self {
        Self { weights, ..self }
    }

    /// Allows the loss of one disk from now on, or of none.
    pub fn allow_disk_loss(&mut self, is_allowed: bool) {
        self.may_lose_disk = is_allowed;
    }

    pub fn has_erased_disk(&self) -> bool {
        self.disk_lost.is_some()
    }

    /// Advances time by one step, possibly injecting a fault.
    pub fn step(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        cluster.machines.run_for(self.random.millis(20..400));
        self.remedy(cluster, os::now())?;
        if !self.topics.is_empty() && self.random.one_in(3) {
            let kind = self.operate(cluster);
            *self.counts.entry(kind).or_default() += 1;
        }
        if self.remedies.len() < AT_A_TIME_MAX
            && self.random.one_in(2)
            && let Some(fault) = self.random.weighted(&self.weights)
        {
            let (kind, remedy) = self.inflict(cluster, fault)?;
            *self.counts.entry(kind).or_default() += 1;
            let until = os::now() + self.duration();
            self.remedies.push((until, remedy));
        }
        Ok(())
    }

    /// Heals all faults.
    pub fn heal(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        self.remedy(cluster, Duration::MAX)?;
        cluster.end_stopping()?;
        cluster.revive_servers()?;
        cluster.trace.add("faults", "all is healed");
        Ok(())
    }

    /// Kills one node and one controller, so that a bare quorum must serve, and returns their numbers. Prefers a
    /// process that lost its disk, because only the others may have all the data.
    pub fn leave_a_majority(&self, cluster: &mut Cluster) -> io::Result<Vec<u16>> {
        let (nodes, controllers): (Vec<u16>, Vec<u16>) = cluster
            .servers()
            .into_iter()
            .partition(|server| *server <= cluster.nodes);
        let lost = [nodes, controllers].map(|kind| {
            let without_disk = self.disk_lost.filter(|lost| kind.contains(lost));
            without_disk.unwrap_or_else(|| self.random.pick(&kind))
        });
        cluster.kill_all(lost, true)?;
        Ok(lost.into())
    }

    /// Returns the largest clock skew between two nodes, in milliseconds.
    pub fn clocks_apart_ms(&self) -> u64 {
        let (behind, ahead) = self.clocks;
        (ahead - behind).unsigned_abs() / 1_000_000
    }

    /// Faster than any election, or slower.
    fn duration(&self) -> Duration {
        match self.random.below(3) {
            0 => self.random.millis(5..100),
            1 => self.random.millis(100..1_500),
            _ => self.random.millis(1_500..6_000),
        }
    }

    fn remedy(&mut self, cluster: &mut Cluster, upto: Duration) -> io::Result<()> {
        let due = self.remedies.extract_if(.., |(at, _)| *at <= upto);
        for (_, remedy) in due {
            match remedy {
                Remedy::Start(numbers) => cluster.start_all(numbers)?,
                Remedy::Join(pairs) => {
                    cluster.trace.add("network", format!("heals between {pairs:?}"));
                    cluster.wires.heal(&pairs);
                }
                Remedy::FairWeather => cluster.wires.change(|weather| {
                    weather.loses_one_in = 0;
                    weather.delay_max_ms = 2;
                }),
                Remedy::FastDisk(number) => cluster.machines.process(number).slow_ms = 0,
                Remedy::None => {}
            }
        }
        Ok(())
    }

    fn server(&self, cluster: &Cluster) -> u16 {
        // Mostly nodes: that is where messages are.
        if self.random.one_in(4) {
            self.random.pick(&cluster.servers())
        } else {
            self.random.one_to(cluster.nodes)
        }
    }

    fn inflict(&mut self, cluster: &mut Cluster, fault: Fault) -> io::Result<(&'static str, Remedy)> {
        let one = self.server(cluster);
        let name = cluster.machines.process(one).name.clone();
        Ok(match fault {
            Fault::PowerLoss => {
                cluster.kill(one, true)?;
                ("power loss", Remedy::Start(vec![one]))
            }
            Fault::Kill => {
                cluster.kill(one, false)?;
                ("kill", Remedy::Start(vec![one]))
            }
            Fault::PowerLossOfNodes => {
                let nodes = 1..=cluster.nodes;
                cluster.kill_all(nodes.clone(), true)?;
                ("power loss of all nodes", Remedy::Start(nodes.collect()))
            }
            Fault::PowerLossOfAll => {
                cluster.kill_all(cluster.servers(), true)?;
                ("power loss of everything", Remedy::Start(cluster.servers()))
            }
            Fault::Pause => {
                let until = os::now() + self.duration();
                cluster.trace.add(&name, format!("is stopped until {until:?}"));
                cluster.machines.process(one).paused_until = Some(until);
                ("pause", Remedy::None)
            }
            Fault::Cut => ("cut", self.cut(cluster, one)),
            Fault::Reset => {
                cluster.trace.add(&name, "loses its connections");
                cluster.wires.reset(one);
                ("connections reset", Remedy::None)
            }
            Fault::LossyNetwork => {
                let (loses_one_in, delay_max_ms) = (3 + self.random.below(30), 2 + self.random.below(100));
                cluster.trace.add(
                    "network",
                    format!("loses 1/{loses_one_in}, takes up to {delay_max_ms} ms"),
                );
                cluster.wires.change(|weather| {
                    weather.loses_one_in = loses_one_in;
                    weather.delay_max_ms = delay_max_ms;
                });
                ("bad weather", Remedy::FairWeather)
            }
            Fault::SlowDisk => {
                let slow_ms = 10 + self.random.below(400);
                cluster.trace.add(&name, format!("syncs take up to {slow_ms} ms"));
                cluster.machines.process(one).slow_ms = slow_ms;
                ("slow disk", Remedy::FastDisk(one))
            }
            Fault::ClockJump => {
                let wrong = i64::try_from(self.clocks_wrong.as_nanos()).unwrap_or(i64::MAX);
                let offset = (self.random.below(3) as i64 - 1) * wrong;
                cluster
                    .trace
                    .add(&name, format!("clock is {} s off", offset / 1_000_000_000));
                cluster.machines.process(one).wall_offset = offset;
                if one <= cluster.nodes {
                    let (behind, ahead) = self.clocks;
                    self.clocks = (behind.min(offset), ahead.max(offset));
                }
                ("clock jump", Remedy::None)
            }
            Fault::Stop => {
                cluster.stop(one);
                ("stop", Remedy::None)
            }
            Fault::DiskLoss if self.may_lose_disk => {
                (self.may_lose_disk, self.disk_lost) = (false, Some(one));
                cluster.kill(one, true)?;
                cluster.trace.add(&name, "loses its disk");
                cluster.machines.process(one).volume.erase()?;
                ("disk lost", Remedy::Start(vec![one]))
            }
            Fault::DiskLoss | Fault::UnheardRestart => {
                self.restart_unheard(cluster);
                ("restart of all others, unheard", Remedy::None)
            }
        })
    }

    /// A node hears nothing for a moment and loses its connections, while all others restart in order: what it passed on to
    /// them is done, and it passes it on again, to processes that know no more than they had written down.
    fn restart_unheard(&self, cluster: &mut Cluster) {
        let one = self.random.one_to(cluster.nodes);
        let others: Vec<u16> = (1..=cluster.nodes).filter(|other| *other != one).collect();
        let pairs: Vec<(u16, u16)> = others.iter().map(|other| (*other, one)).collect();
        cluster
            .trace
            .add("faults", format!("n{one} hears nothing of {others:?}, which restart"));
        cluster.wires.cut(&pairs);
        cluster.machines.run_for(self.random.millis(10..120));
        cluster.wires.reset(one);
        // What was held up by the cut is lost before it ends.
        cluster.machines.run_for(Duration::from_millis(1));
        cluster.wires.heal(&pairs);
        for other in others {
            cluster.stop(other);
        }
    }

    fn cut(&self, cluster: &mut Cluster, one: u16) -> Remedy {
        let others = cluster.servers().into_iter().filter(|other| *other != one);
        // From one other, or from all of them.
        let others: Vec<u16> = match self.random.one_in(3) {
            true => others.filter(|_| self.random.one_in(2)).collect(),
            false => others.collect(),
        };
        let ways = self.random.below(4);
        let mut pairs = Vec::new();
        for other in others {
            if ways != 0 {
                pairs.push((one, other));
            }
            if ways != 1 {
                pairs.push((other, one));
            }
        }
        cluster.trace.add("network", format!("is cut between {pairs:?}"));
        cluster.wires.cut(&pairs);
        Remedy::Join(pairs)
    }

    /// What operators do meanwhile.
    fn operate(&self, cluster: &mut Cluster) -> &'static str {
        let node = self.random.one_to(cluster.nodes);
        let group = format!("g{}", self.random.one_to(cluster.nodes));
        let (kind, path, body) = match self.random.below(4) {
            0 => {
                let to = format!("n{}", self.random.one_to(cluster.nodes));
                ("hand-over", format!("/v1/groups/{group}/leader"), json!({ "node": to }))
            }
            _ => {
                let (topic, queues) = match self.topics {
                    [only] => *only,
                    several => self.random.pick(several),
                };
                let queue = self.random.below(queues.into());
                let path = format!("/v1/topics/{topic}/queues/{queue}/move");
                ("queue move", path, json!({ "group": group }))
            }
        };
        let trace = cluster.trace.clone();
        cluster.machines.process(CLIENTS).spawn(async move {
            let told = http::request(node, "POST", &path, &body).await;
            let told = told.map(|(status, _)| status).map_err(|error| error.to_string());
            trace.add("operator", format!("{path} {body}: {told:?}"));
        });
        kind
    }
}
