//! Runs one seed: clients write and read while faults are injected ([`super::faults`]). Then all faults are healed, and
//! the clients' observations are checked against every replica.
//!
//! At most one replica of a log is corrupt at a time. A corrupt replica must either stop or cause no harm. The
//! corrupted bytes are then restored, as a repair from a good copy would do.
//!
//! All sleeps here are in virtual time and only schedule the faults.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_e2e::filler;
use flotilla_e2e::history::{
    Dump, EndSample, History, Outcome, Place, QueueDump, Receive, Send, check as check_history,
};
use flotilla_raft_store::error::ProposeError;
use flotilla_raft_store::group::Proposed;
use flotilla_raft_store::invariant::enable_full_checks;
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::runtime::AsyncRuntime;
use futures_util::future::join_all;
use openraft_rt::Instant;
use parking_lot::Mutex;

use super::cluster::{Node, SimGroup};
use super::faults::Mix;
use super::random::Random;
use super::runtime::{SimInstant, SimRuntime};
use super::world::{Running, Served, World};

/// The parameters of a trial.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// Simulated time with faults.
    pub duration: Duration,
    /// The kinds of faults to inject.
    pub mix: Mix,
}

/// The counters and violations of a trial.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Frames acknowledged to clients.
    pub acked: usize,
    /// Frames with an unknown outcome.
    pub unknown: usize,
    /// Power losses of single nodes, which drop unsynced data.
    pub power_losses: usize,
    /// Power losses of all nodes at once.
    pub power_losses_of_all: usize,
    /// Processes killed.
    pub kills: usize,
    /// Times that a live leader's connections were cut.
    pub cuts: usize,
    /// Requested leadership transfers.
    pub hand_overs: usize,
    /// Periods of high network latency.
    pub slow_networks: usize,
    /// Injected fsync failures.
    pub failed_syncs: usize,
    /// Log corruptions injected, and how many of them the replica detected.
    pub damaged: (usize, usize),
    /// Times that a bare quorum had to serve alone.
    pub majorities_alone: usize,
    /// Times a replica stopped because its leader lacked committed entries.
    pub diverged: usize,
    /// Confirmed reads.
    pub reads: usize,
    /// Highest term reached.
    pub term: u64,
    /// Invariant violations.
    pub violations: Vec<String>,
    /// Digest of the history: equal for equal seeds and builds.
    pub digest: u64,
    /// Simulated time.
    pub simulated_ms: u64,
}

impl Summary {
    /// Returns the counters by name.
    pub fn counts(&self) -> [(&'static str, usize); 15] {
        [
            ("acked", self.acked),
            ("unknown", self.unknown),
            ("power loss", self.power_losses),
            ("power loss of all nodes", self.power_losses_of_all),
            ("kill", self.kills),
            ("cut", self.cuts),
            ("hand-over", self.hand_overs),
            ("bad weather", self.slow_networks),
            ("failed sync", self.failed_syncs),
            ("damaged log", self.damaged.0),
            ("damage noticed", self.damaged.1),
            ("majority alone", self.majorities_alone),
            ("diverged", self.diverged),
            ("reads", self.reads),
            ("terms", self.term as usize),
        ]
    }

    /// Adds the counters of another trial.
    pub fn add(&mut self, other: &Self) {
        self.acked += other.acked;
        self.unknown += other.unknown;
        self.power_losses += other.power_losses;
        self.power_losses_of_all += other.power_losses_of_all;
        self.kills += other.kills;
        self.cuts += other.cuts;
        self.hand_overs += other.hand_overs;
        self.slow_networks += other.slow_networks;
        self.failed_syncs += other.failed_syncs;
        self.damaged.0 += other.damaged.0;
        self.damaged.1 += other.damaged.1;
        self.majorities_alone += other.majorities_alone;
        self.diverged += other.diverged;
        self.reads += other.reads;
        self.simulated_ms += other.simulated_ms;
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "violation: {violation}")?;
        }
        let counts = self.counts().map(|(name, count)| format!("{name} {count}"));
        writeln!(f, "{}", counts.join(", "))?;
        write!(f, "digest {:016x}", self.digest)
    }
}

/// What clients saw, with the entries in which their frames were acknowledged.
#[derive(Default)]
struct Seen {
    history: History,
    /// By their index in the history's sends.
    acked: BTreeMap<usize, (LogId, Place)>,
    /// Acknowledged frames of one client that were sent one right after the other and stand the other way round.
    overtaken: Vec<String>,
    stop: bool,
}

impl Seen {
    /// With async flush, a power loss may undo what was acknowledged or read shortly before it. Everything else must hold.
    fn allow_tail_losses(&mut self, losses: &[u64]) {
        let is_at_risk = |begin, end| losses.iter().any(|at| (begin..end + FSYNCED_WITHIN_US).contains(at));
        for (number, send) in self.history.sends.iter_mut().enumerate() {
            if is_at_risk(send.begin, send.end) && self.acked.remove(&number).is_some() {
                send.outcome = Outcome::Unknown;
            }
        }
        // A leader also shows entries that a follower has just lost, and that it has not sent again yet.
        self.history
            .ends
            .retain(|read| !is_at_risk(read.begin.saturating_sub(FSYNCED_WITHIN_US), read.end));
    }
}

/// With async flush an entry is on disk after this many microseconds: the log's fsync interval, and some slow fsyncs.
const FSYNCED_WITHIN_US: u64 = 1_000_000;
/// Replicas of the group.
const REPLICAS: u64 = 3;
/// Clients writing at the same time.
const CLIENTS: u64 = 3;
/// Frames that a client sends without waiting for answers in between.
const BURST_MAX: u64 = 3;
/// The frame that is written last.
const LAST: &str = "last";
/// The longest a healed cluster may take to serve and converge.
const CONVERGENCE_LIMIT: Duration = Duration::from_secs(20);
/// The longest a majority may take to serve without the rest.
const MAJORITY_LIMIT: Duration = Duration::from_secs(10);

/// How long a client waits for the outcome of a write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs one trial. A panic counts as a violation.
pub fn run(settings: Settings) -> Summary {
    enable_full_checks();
    let trial = || SimRuntime::with_seed(settings.seed).block_on(trial(settings));
    std::panic::catch_unwind(AssertUnwindSafe(trial)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Summary {
            violations: vec![format!("panic: {}", text.unwrap_or_default())],
            ..Summary::default()
        }
    })
}

async fn trial(settings: Settings) -> Summary {
    let begun = SimInstant::now();
    let random = Random::new(settings.seed);
    let mut world = World::new(REPLICAS, &random);
    for node in &mut world.nodes {
        node.flush_sync = settings.mix != Mix::AsyncFlush;
        node.packs_blocks = settings.seed % 2 == 1;
    }
    world.start_all().await;
    let members = world.nodes.iter().map(|node| (node.replica, node.name.clone()));
    let members = members.collect();
    if let Some(group) = world.nodes[0].group()
        && let Err(error) = group.initialize(members).await
    {
        let text = format!("the group was not founded: {error}");
        world.summary.violations.push(text);
    }
    let history = Arc::new(Mutex::new(Seen::default()));
    for client in 0..CLIENTS {
        let running = world.running.clone();
        drop(SimRuntime::spawn(write(
            client,
            running,
            history.clone(),
            random.fork(),
        )));
    }
    for _ in 0..2 {
        let running = world.running.clone();
        drop(SimRuntime::spawn(read(running, history.clone(), random.fork())));
    }
    world.suffer(settings.mix, settings.duration, &random).await;
    if random.one_in(2) {
        world.heal_majority(&random).await;
        if SimRuntime::timeout(MAJORITY_LIMIT, serve(&mut world)).await.is_err() {
            let text = format!("a majority alone does not serve: {:?}", statuses(&world.nodes));
            world.summary.violations.push(text);
        }
    }
    world.heal().await;
    world.reopen_closed().await;
    // Clients write on for a while, then stop; the last write comes after all of theirs.
    SimRuntime::sleep(WRITE_TIMEOUT).await;
    history.lock().stop = true;
    SimRuntime::sleep(WRITE_TIMEOUT * 2).await;
    converge(&mut world).await;
    history.lock().allow_tail_losses(&world.tail_losses);
    let World { nodes, mut summary, .. } = world;
    for node in &nodes {
        summary.violations.extend(check_blocks(node).await);
    }
    check(&nodes, &history.lock(), &mut summary);
    summary.simulated_ms = u64::try_from((SimInstant::now() - begun).as_millis()).unwrap_or(u64::MAX);
    summary
}

/// Tries until a write succeeds; returns its entry.
async fn serve(world: &mut World) -> LogId {
    loop {
        world.reopen_diverged().await;
        for group in world.nodes.iter().filter_map(Node::group) {
            let written = group.propose(vec![Bytes::from_static(LAST.as_bytes())]);
            if let Ok(Ok(written)) = SimRuntime::timeout(Duration::from_secs(2), written).await {
                return written.log_id;
            }
        }
        SimRuntime::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until a write succeeds and every replica has applied it.
async fn converge(world: &mut World) {
    let converged = async {
        let written = serve(world).await;
        while !world.nodes.iter().all(|node| node.image().applied >= Some(written)) {
            world.reopen_diverged().await;
            SimRuntime::sleep(Duration::from_millis(20)).await;
        }
    };
    if SimRuntime::timeout(CONVERGENCE_LIMIT, converged).await.is_err() {
        let text = format!("a healed cluster did not converge: {:?}", statuses(&world.nodes));
        world.summary.violations.push(text);
    }
}

fn statuses(nodes: &[Node]) -> Vec<String> {
    let status = |node: &Node| format!("{}: {:?}", node.name, node.group().map(SimGroup::status));
    nodes.iter().map(status).collect()
}

pub(super) fn now() -> u64 {
    u64::try_from(SimInstant::now().since_begin().as_micros()).unwrap_or(u64::MAX)
}

/// A replica that believes it leads; sometimes two do.
fn leader(running: &Running, random: &Random) -> Served {
    let mut leaders: Vec<_> = running.lock().iter().flatten().cloned().collect();
    leaders.retain(|(group, _)| group.is_leader());
    if leaders.is_empty() {
        return None;
    }
    let chosen = random.below(leaders.len() as u64) as usize;
    Some(leaders.swap_remove(chosen))
}

/// Each client keeps to one kind of proposal, because only different kinds may overtake each other.
async fn propose(group: &SimGroup, client: u64, frame: Bytes) -> Result<Proposed<u64>, ProposeError> {
    match client % 3 {
        0 => group.propose_sends(vec![frame]).await,
        1 => group.propose_ahead(vec![frame]).await,
        _ => group.propose(vec![frame]).await,
    }
}

/// One client: a few values at a time, to the current leader.
async fn write(client: u64, running: Running, seen: Arc<Mutex<Seen>>, random: Random) {
    let mut number = 0_u64;
    while !seen.lock().stop {
        SimRuntime::sleep(Duration::from_micros(500 + random.below(3_000))).await;
        let Some((group, _)) = leader(&running, &random) else {
            continue;
        };
        let values = (0..1 + random.below(BURST_MAX)).map(|_| {
            number += 1;
            let (label, bytes) = (format!("{client}-{number}."), 20 + random.below(400) as usize);
            // Runs of each kind, so that some entries have nothing to compress.
            match (number / 16).is_multiple_of(2) {
                true => filler::padded(&label, bytes),
                false => format!("{label:.<bytes$}"),
            }
        });
        let sent = values.map(|value| {
            let (begin, frame) = (now(), Bytes::from(value.clone()));
            let proposed = SimRuntime::timeout(WRITE_TIMEOUT, propose(&group, client, frame));
            async move { (value, begin, proposed.await, now()) }
        });
        let mut last = None;
        for (value, begin, outcome, end) in join_all(sent).await {
            let mut seen = seen.lock();
            let outcome = match outcome {
                Ok(Ok(written)) => {
                    let offset = i64::try_from(written.replies[0]).expect("offsets are small");
                    if last.replace(offset).is_some_and(|last| last > offset) {
                        let label = value.split('.').next().unwrap_or_default();
                        seen.overtaken.push(format!("{label} at {offset}"));
                    }
                    let place = Place { queue: 0, offset };
                    let number = seen.history.sends.len();
                    seen.acked.insert(number, (written.log_id, place));
                    Outcome::Stored(place)
                }
                Ok(Err(ProposeError::Unknown(_))) | Err(_) => Outcome::Unknown,
                Ok(Err(_)) => Outcome::Failed,
            };
            seen.history.sends.push(Send {
                value,
                outcome,
                tries_max: 1,
                begin,
                end,
            });
        }
    }
}

/// Asks how long the history is, as fresh as an answered write.
async fn read(running: Running, seen: Arc<Mutex<Seen>>, random: Random) {
    while !seen.lock().stop {
        // Virtual time: spreads the reads over the faults.
        SimRuntime::sleep(Duration::from_micros(500 + random.below(20_000))).await;
        let Some((group, state)) = leader(&running, &random) else {
            continue;
        };
        let begin = now();
        if let Ok(Ok(())) = SimRuntime::timeout(WRITE_TIMEOUT, group.read_index()).await {
            let end_offset = state.lock().frames.len() as i64;
            seen.lock().history.ends.push(EndSample {
                queue: 0,
                end_offset,
                begin,
                end: now(),
            });
        }
    }
}

/// Reads the last frame of every entry through its block, from memory and from its file. Either read may find nothing,
/// because of corruption or eviction, but must not find anything other than what was applied. Returns a violation.
async fn check_blocks(node: &Node) -> Option<String> {
    let (image, mut reader, mut found) = (node.image(), node.group()?.block_reader(), 0);
    for entry in image.frames.chunk_by(|one, next| one.0 == next.0) {
        let (slot, (log_id, frame)) = (entry.len() - 1, entry.last()?);
        let in_file = reader.read_file(log_id.index, slot, || None).await;
        found += usize::from(in_file.is_some());
        let mut blocks = in_file.into_iter().chain(reader.read_memory(log_id.index, slot));
        if blocks.any(|block| block.get(slot).as_ref() != Some(frame)) {
            return Some(format!("{} reads another frame in slot {slot} of {log_id}", node.name));
        }
    }
    (found == 0).then(|| format!("{} reads no block from its files", node.name))
}

/// Every replica has the same history, entry by entry, and it matches what clients were told.
fn check(nodes: &[Node], seen: &Seen, summary: &mut Summary) {
    let images: Vec<_> = nodes.iter().map(Node::image).collect();
    let mut history = seen.history.clone();
    let mut dumps = Vec::new();
    for (node, image) in nodes.iter().zip(&images) {
        for (log_id, place) in seen.acked.values() {
            let found = usize::try_from(place.offset)
                .ok()
                .and_then(|offset| image.frames.get(offset));
            if found.is_none_or(|(found, _)| found != log_id) {
                let text = format!("{} has another entry than {log_id} at {}", node.name, place.offset);
                summary.violations.push(text);
            }
        }
        let common = image.frames.len().min(images[0].frames.len());
        if image.frames[..common] != images[0].frames[..common] {
            summary
                .violations
                .push(format!("{} and {} hold different histories", node.name, nodes[0].name));
        }
        let messages = (0..).zip(&image.frames);
        let messages = messages.map(|(offset, (_, frame))| (offset, String::from_utf8_lossy(frame).into_owned()));
        let read = QueueDump {
            first_offset: 0,
            end_offset: image.frames.len() as i64,
            messages: messages.collect(),
        };
        history
            .receives
            .extend(read.messages.iter().map(|(offset, value)| Receive {
                place: Place {
                    queue: 0,
                    offset: *offset,
                },
                value: value.clone(),
            }));
        dumps.push(Dump([(0, read)].into()));
    }
    dumps.sort_by_key(|dump| dump.0[&0].end_offset);
    history.dumps = dumps;
    history.sends.push(Send {
        value: LAST.to_owned(),
        outcome: Outcome::Unknown,
        tries_max: usize::MAX,
        begin: 0,
        end: u64::MAX,
    });
    let report = check_history(&history);
    let violations = report.violations.iter().map(|violation| format!("{violation:?}"));
    summary.violations.extend(violations);
    let overtaken = seen
        .overtaken
        .iter()
        .map(|value| format!("overtook what was sent before it: {value}"));
    summary.violations.extend(overtaken);
    summary.violations.truncate(5);
    summary.acked = report.acked;
    summary.unknown = report.unknown;
    summary.reads = history.ends.len();
    summary.term = nodes
        .iter()
        .filter_map(Node::group)
        .map(|group| group.status().term)
        .max()
        .unwrap_or(0);
    summary.digest = images[0]
        .frames
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |digest, (id, frame)| {
            let mixed = [id.term, id.index]
                .into_iter()
                .chain(frame.iter().map(|byte| u64::from(*byte)));
            mixed.fold(digest, |digest, word| {
                (digest ^ word).wrapping_mul(0x0000_0100_0000_01b3)
            })
        });
}
