//! The test fixture: the clients, the faults injected under them, and their final checks.

use std::collections::HashMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::checking_program::CheckingProgram;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::disturb::drain_and_refill;
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program};
use flotilla_e2e::grpc_flows::{Flow, Kind};
use flotilla_e2e::history::{self, Dump, Place};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::pop::Popper;
use flotilla_e2e::pop_consumers::{Got, PopConsumers};
use flotilla_e2e::progress;
use flotilla_e2e::{links, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::memory::Memory;

const QUEUES: u32 = 6;
/// Sent plainly and by key; pulled by one group and popped by another.
const TOPIC: &str = "mixed";
const POPPERS: &str = "mixed-poppers";
const POP_MEMBERS: usize = 2;
/// Messages of one pop.
const POP_BATCH: usize = 32;
/// What a member has not acknowledged comes back after so long.
const INVISIBLE: Duration = Duration::from_secs(15);
/// A dead process is started again after at most so long.
const DEAD_MAX: Duration = Duration::from_secs(8);
/// After a kill some clients learn of another node only when they next look at their routes: every 30 s.
const GOES_ON_WITHIN: Duration = Duration::from_secs(45);
const MOVED_WITHIN: Duration = Duration::from_secs(30);
/// From the last send to the last word of a program: a route, a question about a transaction, three retries. A client that
/// could not send back the last of them puts it off by two minutes.
const JUDGED_WITHIN: Duration = Duration::from_secs(210);
const TIMEOUT_MS: &str = "150000";
/// Every so many rounds queues move as well.
const ROUNDS_PER_MOVE: usize = 3;

/// How long a run is.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How often something dies.
    pub rounds: usize,
    /// From one death to the next.
    pub round: Duration,
}

struct Clients {
    load: LoadRun,
    poppers: PopConsumers,
    /// By name.
    programs: Vec<(&'static str, CheckingProgram)>,
    grpc: GrpcClient,
    flows: Vec<Flow>,
}

/// Plain and ordered messages over gRPC, from a client that knows all nodes: any of them may die.
fn start_grpc(cluster: &Cluster) -> Result<(GrpcClient, Vec<Flow>)> {
    let home = cluster.folder().join("grpc");
    let mut client = Program::install(Language::Java)?.start(&home, &links::grpc_addresses(cluster), None)?;
    let mut flows = Vec::new();
    for kind in [Kind::Normal, Kind::Fifo] {
        let flow = Flow::start(cluster, &mut client, kind, None)?;
        flow.await_more(&client, GOES_ON_WITHIN)?;
        flows.push(flow);
    }
    Ok((client, flows))
}

impl Clients {
    fn start(cluster: &Cluster, length: Duration, random: &mut StdRng) -> Result<Self> {
        let mut versions = VERSIONS;
        versions.shuffle(random);
        let java = [Java::build(versions[0])?, Java::build(versions[1])?];
        let newest = java.iter().find(|java| java.version.starts_with('5'));
        // Before the others: their time runs from their start, and a gRPC client has 3 s for its first answer.
        let (grpc, flows) = start_grpc(cluster).context("start the gRPC clients")?;
        let http = cluster.http(0);
        http.create_topic(TOPIC, QUEUES)?;
        Popper::over(cluster.client(0)?).set_mode(TOPIC, POPPERS, "POP")?;
        let poppers = [
            ("namesrv", cluster.name_servers()),
            ("topic", TOPIC.to_owned()),
            ("group", POPPERS.to_owned()),
            ("members", POP_MEMBERS.to_string()),
            ("invisible.ms", INVISIBLE.as_millis().to_string()),
        ];
        let home = cluster.folder().join("poppers");
        let poppers = PopConsumers::start(newest.context("only 5.x can pop")?, &home, &poppers)?;

        let nodes: Vec<usize> = (0..cluster.len()).collect();
        let seconds = length.as_secs().to_string();
        let mut programs = Vec::new();
        for (program, java, pause_ms) in [
            ("Waits", &java[0], "100"),
            ("Retries", &java[1], "200"),
            ("Ways", &java[0], "100"),
        ] {
            let topic = format!("mixed-{program}");
            http.create_topic(&topic, QUEUES)?;
            http.create_topic(&format!("{topic}-requests"), 2)?;
            let further = [
                ("seconds", &*seconds),
                ("pause.ms", pause_ms),
                ("patience.ms", TIMEOUT_MS),
            ];
            let started = CheckingProgram::start(program, java, cluster, &nodes, &topic, &further)?;
            programs.push((program, started));
        }
        let load = LoadRun::start(cluster, &java[1], TOPIC, QUEUES, &[("pause.micros", "50000")])?;
        load.load.await_more_acks(100, GOES_ON_WITHIN)?;
        Ok(Self {
            load,
            poppers,
            programs,
            grpc,
            flows,
        })
    }

    /// Lets everybody come to an end, and holds what they say against what is promised.
    fn finish(mut self, cluster: &Cluster, kills: usize) -> Result<()> {
        for flow in &self.flows {
            flow.stop(&mut self.grpc)?;
        }
        let mut broken = Vec::new();
        for (name, program) in &self.programs {
            let outcome = program
                .outcome(JUDGED_WITHIN)
                .with_context(|| format!("the outcome of {name}"))?;
            if !outcome.keeps_promises() {
                broken.push(format!("{name}: {outcome:?}"));
            }
        }
        let history = self.load.finish(cluster)?;
        let report = history::check(&history);
        progress::line(format!("sent plainly and by key: {report}"));
        if !report.violations.is_empty() {
            broken.push(report.to_string());
        }
        let stored = history.dumps.last().context("a whole read")?;
        let again = popped_again(&self.poppers, stored)?;
        progress::line(format!("popped: {again} deliveries again"));
        if again > kills * POP_MEMBERS * POP_BATCH {
            broken.push(format!("{again} messages were popped again after {kills} kills"));
        }
        for flow in &self.flows {
            if let Err(error) = flow.check(&self.grpc, JUDGED_WITHIN) {
                broken.push(format!("{error:#}"));
            }
            progress::line(format!("over gRPC, {}", flow.counts(&self.grpc)));
        }
        ensure!(broken.is_empty(), "{}", broken.join("\n"));
        Ok(())
    }
}

/// Waits until everything stored was popped as it is stored; how many deliveries there were beyond one each.
fn popped_again(poppers: &PopConsumers, stored: &Dump) -> Result<usize> {
    let mut left: HashMap<Place, &str> = HashMap::new();
    for (queue, read) in &stored.0 {
        let places = read.messages.iter().map(|(offset, value)| {
            let place = Place {
                queue: *queue,
                offset: *offset,
            };
            (place, value.as_str())
        });
        left.extend(places);
    }
    let messages = left.len();
    let (mut seen, mut wrong) = (0, Vec::new());
    wait::until("everything stored is popped", JUDGED_WITHIN, || {
        let got: Vec<Got> = poppers.got_since(seen);
        seen += got.len();
        for one in got {
            let place = Place {
                queue: one.queue,
                offset: one.offset,
            };
            if let Some(value) = left.remove(&place).filter(|value| *value != one.body) {
                wrong.push(format!("{place:?} holds {value}, popped was {}", one.body));
            }
        }
        Ok(left.is_empty().then_some(()))
    })
    .with_context(|| format!("{} are left of {messages}", left.len()))?;
    ensure!(wrong.is_empty(), "{wrong:?}");
    Ok(seen - messages)
}

/// Kills something at random and starts it again; says what.
fn kill(cluster: &mut Cluster, random: &mut StdRng) -> Result<String> {
    let node = random.random_range(0..cluster.len());
    let controller = random.random_range(0..cluster.controllers().len());
    let (with_node, with_controller) =
        [(true, false), (true, false), (true, true), (false, true)][random.random_range(0..4)];
    let dead = random.random_range(Duration::ZERO..DEAD_MAX);
    let mut killed = Vec::new();
    if with_node {
        killed.push(cluster.nodes()[node].name.clone());
        cluster.kill(node)?;
    }
    if with_controller {
        killed.push(cluster.controllers()[controller].name.clone());
        cluster.controllers_mut()[controller].kill()?;
    }
    sleep(dead);
    cluster.launch_all()?;
    Ok(format!("{} dead for {:.1} s", killed.join(" and "), dead.as_secs_f64()))
}

pub fn play(cluster: &mut Cluster, plan: Plan, random: &mut StdRng) -> Result<()> {
    let begin = Instant::now();
    let length = plan.round * u32::try_from(plan.rounds)?;
    let clients = Clients::start(cluster, length, random)?;
    let mut memory = Memory::default();
    let groups = cluster.groups()?;
    for round in 0..plan.rounds {
        let next = Instant::now() + plan.round;
        let what = kill(cluster, random)?;
        let load = &clients.load.load;
        load.await_more_acks(100, GOES_ON_WITHIN)
            .with_context(|| format!("round {round}: {what}"))?;
        for flow in &clients.flows {
            flow.await_more(&clients.grpc, GOES_ON_WITHIN)
                .with_context(|| format!("round {round}: {what}"))?;
        }
        if round % ROUNDS_PER_MOVE == 1 {
            let group = &groups[random.random_range(0..groups.len())];
            drain_and_refill(cluster, group, MOVED_WITHIN).with_context(|| format!("round {round}: move queues"))?;
        }
        progress::line(format!(
            "after {} s: {what}; {}{:?}",
            begin.elapsed().as_secs(),
            memory.look(cluster)?,
            load.state()
        ));
        let counts: Vec<String> = clients.flows.iter().map(|flow| flow.counts(&clients.grpc)).collect();
        progress::line(format!("over gRPC, {}", counts.join("; ")));
        sleep(next.saturating_duration_since(Instant::now()));
    }
    clients.finish(cluster, plan.rounds)?;
    progress::line(format!(
        "the largest node grew by {:?} bytes from the second quarter to the last",
        memory.growth_bytes()
    ));
    ensure!(memory.is_flat(), "memory grows");
    Ok(())
}
