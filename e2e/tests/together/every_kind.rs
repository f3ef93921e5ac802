//! Checks the guarantees of every kind of message and way of consuming while leaders die and queues move. Official Java
//! clients of both versions each connect to a node that leads some of the queues. Covers delay levels and arbitrary
//! delays, transactions decided immediately or on a check, retries and dead letters, tag and SQL92 filters, ordered,
//! broadcasting and pull consumers, single, keyed, batched and compressed messages, and request-reply.
//!
//! The programs of `e2e/clients/java` know exactly which messages must arrive, how often, and their earliest delivery times.
//! All run concurrently in one cluster. In the short form, each program uses one client version for leader failures and
//! the other for queue moves; the long form uses both. Pop consumers are tested in `pop.rs` and `pop_java.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::checking_program::{CheckingProgram, Outcome};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::disturb::{kill_in_turn, move_in_turn};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::settings::is_full;
use flotilla_e2e::{progress, time_bound};
use parking_lot::Mutex;

/// One cluster at a time in the long form, whose six programs fill the machine.
static ALONE: Mutex<()> = Mutex::new(());

/// What a program sends, and its kinds: each line of `ways` with each of `sends`.
struct Program {
    name: &'static str,
    count: &'static str,
    pause_ms: &'static str,
    ways: &'static [&'static str],
    sends: &'static [&'static str],
}

const PROGRAMS: [Program; 3] = [
    Program {
        name: "Waits",
        count: "600",
        pause_ms: "30",
        ways: &["timer", "level", "commit", "rollback", "asked-commit", "asked-rollback"],
        sends: &[""],
    },
    Program {
        name: "Retries",
        count: "450",
        pause_ms: "40",
        ways: &["tries", "dead-letters"],
        sends: &[""],
    },
    Program {
        name: "Ways",
        count: "600",
        pause_ms: "30",
        ways: &["tags", "sql", "in-order", "broadcast-0", "broadcast-1", "pulled"],
        sends: &["/plain", "/by-key", "/batch", "/compressed"],
    },
];

const QUEUES: u32 = 6;
/// A client that cannot send a message back puts it off by itself: the longer, the more retries there were.
const RETRIES: &str = "1";
/// Fewer messages of a kind show nothing about it.
const MESSAGES_MIN: i64 = 10;
const SENT_WITHIN: Duration = Duration::from_secs(90);
const JUDGED_WITHIN: Duration = Duration::from_secs(150);
const MOVED_WITHIN: Duration = Duration::from_secs(30);
/// The node that clients ask for routes; it stays.
const HOME: usize = 2;

type Runs = Vec<(&'static Program, CheckingProgram)>;

/// Starts the programs one after the other, since a client that starts waits for no busy machine; those of both versions
/// at once. In the short form the versions take turns, beginning with number `first`.
fn start(cluster: &Cluster, first: usize) -> Result<Runs> {
    let java = VERSIONS.iter().map(|version| Java::build(version));
    let java = java.collect::<Result<Vec<_>>>()?;
    let mut runs = Vec::new();
    for (turn, program) in (first..).zip(&PROGRAMS) {
        let java = match is_full() {
            true => &java[..],
            false => std::slice::from_ref(&java[turn % java.len()]),
        };
        let started = std::thread::scope(|scope| {
            let starting: Vec<_> = java
                .iter()
                .map(|java| scope.spawn(move || run(cluster, program, java)))
                .collect();
            let started = starting.into_iter().map(|run| run.join().expect("returns its errors"));
            started.collect::<Result<Vec<_>>>()
        })?;
        runs.extend(started.into_iter().map(|run| (program, run)));
    }
    Ok(runs)
}

fn run(cluster: &Cluster, program: &Program, java: &Java) -> Result<CheckingProgram> {
    let topic = format!("{}-{}", program.name, java.version.replace('.', "-"));
    let http = cluster.http(0);
    http.create_topic(&topic, QUEUES)?;
    if program.name == "Ways" {
        http.create_topic(&format!("{topic}-requests"), 2)?;
    }
    let further = [
        ("count", program.count),
        ("pause.ms", program.pause_ms),
        ("retries", RETRIES),
    ];
    CheckingProgram::start(program.name, java, cluster, &[HOME], &topic, &further).context(topic)
}

/// Every kind was there and kept its promise; returns the sums of what the programs say of themselves.
fn judge(runs: &Runs) -> Result<BTreeMap<String, i64>> {
    for (_, run) in runs {
        run.await_sent(SENT_WITHIN)?;
    }
    let mut sums = BTreeMap::new();
    for (program, run) in runs {
        let outcome: Outcome = run.outcome(JUDGED_WITHIN).context(program.name)?;
        ensure!(outcome.keeps_promises(), "{}: {outcome:?}", program.name);
        time_bound!(outcome.is_clean(), "{}: a send failed: {outcome:?}", program.name);
        for kind in program
            .ways
            .iter()
            .flat_map(|way| program.sends.iter().map(move |send| format!("{way}{send}")))
        {
            let messages = outcome.kinds.get(&kind).and_then(|kind| kind.get("messages"));
            ensure!(
                messages.is_some_and(|messages| *messages >= MESSAGES_MIN),
                "{kind}: {messages:?} messages"
            );
        }
        for (name, figure) in outcome.all {
            *sums.entry(name).or_default() += figure;
        }
    }
    progress::line(format!("all: {sums:?}"));
    ensure!(sums["checks"] > 0, "no producer was asked about a transaction");
    ensure!(sums["answered"] > 0, "no request was answered");
    println!("figure: J2 programs that kept every promise: {}", runs.len());
    Ok(sums)
}

#[test]
fn every_message_kind_survives_leader_kills() {
    let _alone = is_full().then(|| ALONE.lock());
    let mut cluster = Shape::of(3).configure(Vec::new()).expect("three nodes are configured");
    // Most delayed messages and retries then wait on disk.
    for node in cluster.nodes_mut() {
        node.add_environment([("FLOTILLA_POLICY_DELAY_MEMORY_SECONDS", "1".to_owned())]);
    }
    cluster
        .launch_all()
        .and_then(|()| cluster.await_whole())
        .expect("three nodes start");
    let runs = start(&cluster, 0).expect("the programs start");
    let deposed = kill_in_turn(&mut cluster, HOME).expect("killed and started again");
    assert!(deposed >= 2, "{deposed} leaders died");
    judge(&runs).expect("every kind keeps its promise");
    cluster.await_alike(MOVED_WITHIN).expect("replicas are alike");
}

#[test]
fn every_message_kind_survives_queue_moves() {
    let _alone = is_full().then(|| ALONE.lock());
    let cluster = Cluster::steady(3).expect("three nodes start");
    let runs = start(&cluster, 1).expect("the programs start");
    move_in_turn(&cluster, MOVED_WITHIN).expect("moved");
    let sums = judge(&runs).expect("every kind keeps its promise");
    time_bound!(sums["answered"] == sums["asked"], "a request timed out: {sums:?}");
    time_bound!(sums["failed_by_key"] == 0, "a send by key failed: {sums:?}");
    cluster.await_alike(MOVED_WITHIN).expect("replicas are alike");
}
