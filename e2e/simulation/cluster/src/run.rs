//! Runs one seed: clients work while faults are injected; then all faults are healed and the history is checked.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use flotilla_broker::open_files;
use flotilla_e2e::history::{History, Place, Receive, check};
use flotilla_group_simulator::random::Random;
use flotilla_raft_store::{blocking, invariant};
use flotilla_virtual_os as os;
use parking_lot::Mutex;

use crate::clients::{self, Clients};
use crate::cluster::{Cluster, Layout};
use crate::faults::Faults;
use crate::kinds::{self, Kinds};
use crate::many::folder_of;
use crate::process::disk_takes;
use crate::product::{self, Plan};
use crate::scenario::Scenario;
use crate::summary::Summary;
use crate::trace::Trace;

const NODES: u16 = 3;
/// How long the cluster may take until its first topic is there.
const FOUNDED_WITHIN: Duration = Duration::from_secs(30);
/// How long a healed cluster may take until it acknowledges.
const SERVES_WITHIN: Duration = Duration::from_secs(10);
/// How long a whole read, or the digests of a group, may take then.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);
/// How far off a clock may be.
const CLOCKS_VERY_WRONG: Duration = Duration::from_secs(3_600);
const CLOCKS_WRONG: Duration = Duration::from_secs(2);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// Simulated time with faults.
    pub duration: Duration,
    /// Whether to also send and pop waiting messages. Clocks are then skewed by seconds instead of hours, because these
    /// messages depend on them.
    pub kinds: bool,
    /// Whether to print the event trace.
    pub trace: bool,
    /// A scenario to play instead of random clients and faults.
    pub scenario: Option<Scenario>,
    /// The plan of a simulation of the whole product, to run instead of them.
    pub product: Option<Plan>,
}

/// Panics of tasks: whatever catches them, there must be none.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Bytes of the stack of the thread in which everything runs: futures of whole processes are polled on it.
const STACK_BYTES: usize = 64 << 20;

/// Runs one seed. Call it only once per operating-system process: it needs fresh statics, and it changes the working
/// directory to the simulated processes' data directory, so that their output does not contain that path.
pub fn run(settings: Settings) -> io::Result<Summary> {
    open_files::raise_limit();
    invariant::enable_full_checks();
    if settings
        .product
        .as_ref()
        .is_some_and(|plan| plan.layout().disk_bytes.is_some())
    {
        os::mounts::enter_namespace().map_err(|error| {
            let advice = "run as root, allow user namespaces, or pass --without backlog,foreign-data";
            io::Error::other(format!(
                "failed to create a mount namespace for small disks: {error}; {advice}"
            ))
        })?;
    }
    // A new thread: hash maps take their randomness from where their thread began.
    let thread = Builder::new().name("simulation".to_owned()).stack_size(STACK_BYTES);
    let simulation = thread.spawn(move || simulate(settings))?;
    simulation
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("the simulation panicked")))
}

fn simulate(settings: Settings) -> io::Result<Summary> {
    os::begin(settings.seed);
    blocking::stay_on_this_thread(disk_takes);
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        PANICS.lock().push(panic.to_string());
    }));
    let trace = Trace::new(settings.trace);
    let random = Random::new(settings.seed);
    let mut summary = Summary::default();
    let layout = settings.product.as_ref().map_or(Layout::of(NODES), Plan::layout);
    let layout = settings.scenario.map_or(layout, Scenario::layout);
    let mut cluster = Cluster::new(layout, &folder_of(std::process::id()), trace.clone(), &random)?;
    if let Some(plan) = settings.product {
        product::play(&mut cluster, plan, settings.duration, &random, &mut summary);
        return Ok(finished(summary, &trace));
    }
    if cluster
        .ask(FOUNDED_WITHIN, clients::create_topic(clients::TOPIC, clients::QUEUES))
        .is_none()
    {
        summary.violations.push("no cluster was founded".to_owned());
    }
    if let Some(scenario) = settings.scenario {
        if let Err(error) = scenario.play(&mut cluster) {
            summary.violations.push(format!("{error:#}"));
        }
        return Ok(finished(summary, &trace));
    }
    let clients = Clients {
        history: Arc::default(),
        stop: Arc::default(),
        nodes: NODES,
        trace: trace.clone(),
        random: random.fork(),
    };
    let starting = clients.clone();
    cluster.ask(Duration::from_secs(1), async move { starting.start() });
    let kinds = settings.kinds.then(|| Kinds::new(&clients));
    if let Some(kinds) = kinds.clone() {
        cluster.ask(FOUNDED_WITHIN, kinds.start());
    }

    const PLAIN: (&str, u32) = (clients::TOPIC, clients::QUEUES);
    let mut faults = match settings.kinds {
        true => Faults::new(random.fork(), &[PLAIN, (kinds::TOPIC, kinds::QUEUES)], CLOCKS_WRONG),
        false => Faults::new(random.fork(), &[PLAIN], CLOCKS_VERY_WRONG),
    };
    let end = os::now() + settings.duration;
    while os::now() < end {
        faults.step(&mut cluster)?;
        for reason in cluster.supervise()? {
            summary.count(&format!("ended ({})", kind_of(&reason)), 1);
        }
    }
    faults.heal(&mut cluster)?;
    if random.one_in(2) {
        // Before those two have run for a moment.
        let lost = faults.leave_a_majority(&mut cluster)?;
        serves_again(&mut cluster, &clients, &mut summary)?;
        cluster.start_all(lost)?;
        summary.count("majority alone", 1);
    }
    serves_again(&mut cluster, &clients, &mut summary)?;
    *clients.stop.lock() = true;
    cluster.machines.run_for(Duration::from_secs(4));
    if let Some(kinds) = &kinds {
        kinds.settle(&mut cluster, faults.clocks_apart_ms(), &mut summary);
    }
    settle(&mut cluster, &clients, &mut summary);

    let history = clients.history.lock();
    let report = check(&history);
    summary.violations.extend(
        report
            .violations
            .iter()
            .take(10)
            .map(|violation| format!("{violation:?}")),
    );
    let mut count = |name: &str, count: u64| summary.count(name, count);
    count("acked", report.acked as u64);
    count("unknown", report.unknown as u64);
    count("refused", report.failed as u64);
    count("received", report.received as u64);
    count("turns", cluster.machines.turns);
    count("connections", cluster.wires.connections());
    for (kind, times) in &faults.counts {
        count(kind, *times);
    }
    Ok(finished(summary, &trace))
}

fn finished(mut summary: Summary, trace: &Trace) -> Summary {
    summary
        .violations
        .extend(PANICS.lock().iter().map(|panic| format!("panic: {panic}")));
    summary.simulated_ms = clients::now();
    trace.add("run", format!("{:?} {:?}", summary.counts, summary.violations));
    summary.digest = trace.digest();
    summary
}

fn kind_of(reason: &str) -> String {
    reason.split(':').next().unwrap_or_default().to_owned()
}

/// Waits until every queue has taken a message since now.
fn serves_again(cluster: &mut Cluster, clients: &Clients, summary: &mut Summary) -> io::Result<()> {
    let begin = clients::now();
    let acked = |history: &History| {
        let since = history.sends.iter().filter(|send| send.begin >= begin);
        let queues: BTreeSet<u32> = since
            .filter_map(|send| match send.outcome {
                flotilla_e2e::history::Outcome::Stored(place) => Some(place.queue),
                _ => None,
            })
            .collect();
        queues.len() == clients::QUEUES as usize
    };
    let deadline = os::now() + SERVES_WITHIN;
    while !acked(&clients.history.lock()) {
        if os::now() > deadline {
            summary.violations.push(format!(
                "a healed cluster does not serve every queue within {SERVES_WITHIN:?}"
            ));
            break;
        }
        cluster.machines.run_for(Duration::from_millis(50));
        cluster.supervise()?;
    }
    Ok(())
}

/// Reads everything at every node, and compares the replicas.
fn settle(cluster: &mut Cluster, clients: &Clients, summary: &mut Summary) {
    for node in 1..=cluster.nodes {
        match cluster.ask(SETTLES_WITHIN, clients::dump(node, clients::TOPIC, clients::QUEUES)) {
            Some(Ok(dump)) => {
                let mut history = clients.history.lock();
                for (queue, read) in &dump.0 {
                    let received = read.messages.iter().map(|(offset, value)| Receive {
                        place: Place {
                            queue: *queue,
                            offset: *offset,
                        },
                        value: value.clone(),
                    });
                    history.receives.extend(received);
                }
                history.dumps.push(dump);
            }
            other => summary.violations.push(format!("n{node} could not be read: {other:?}")),
        }
        match cluster.ask(SETTLES_WITHIN, clients::check_segments(node)) {
            Some(Ok(())) => {}
            other => summary.violations.push(format!("segments at n{node}: {other:?}")),
        }
    }
    if cluster.ask(SETTLES_WITHIN, clients::await_controllers()).is_none() {
        summary.violations.push("not all controllers vote again".to_owned());
    }
    for group in 1..=cluster.nodes {
        let group = format!("g{group}");
        let name = group.clone();
        match cluster.ask(SETTLES_WITHIN, async move { clients::digests(&name).await }) {
            Some(Ok(digests)) => {
                let values: BTreeSet<String> = digests.values().map(|digest| format!("{digest:?}")).collect();
                if values.len() != 1 || digests.len() != 3 {
                    summary
                        .violations
                        .push(format!("replicas of {group} differ: {digests:?}"));
                }
            }
            other => summary.violations.push(format!("no digests of {group}: {other:?}")),
        }
    }
}
