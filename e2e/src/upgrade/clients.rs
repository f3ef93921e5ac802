//! Runs official clients of both versions against all nodes during an upgrade, and checks their results.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::checking_program::CheckingProgram;
use crate::cluster::Cluster;
use crate::java::{Java, VERSIONS};
use crate::load_run::LoadRun;
use crate::{history, progress, time_bound};

/// The topic. Producers use default retries, and both client versions share the consumer group of the same name.
pub const TOPIC: &str = "upgrade";
const QUEUES: u32 = 6;
/// What is seen acknowledged in each state of the cluster.
const ACKS: u64 = 60;
const ACKS_WITHIN: Duration = Duration::from_secs(45);
/// As in production, 35 s and 30 s, a node serves on until clients have looked at their routes again. Without that a send may
/// cross the end of its connection, and with 0.1.0 the client then waits until its timeout.
pub(super) const LEAVE_SECONDS: u64 = 2;
const ROUTES: (&str, &str) = ("routes.ms", "500");
const SENT_WITHIN: Duration = Duration::from_secs(30);
const JUDGED_WITHIN: Duration = Duration::from_secs(210);
const TIMEOUT_MS: &str = "150000";

/// The running client processes.
pub struct Clients {
    load: LoadRun,
    programs: Vec<(String, CheckingProgram)>,
}

impl Clients {
    /// Starts a producer and a consumer of each client version, and `programs`: [`CheckingProgram`]s by name and index into
    /// [`VERSIONS`]. Returns once sends are acknowledged.
    pub fn start(cluster: &Cluster, programs: &[(&str, usize)]) -> Result<Self> {
        let java = VERSIONS.map(Java::build).into_iter().collect::<Result<Vec<_>>>()?;
        let http = cluster.http(0);
        let nodes: Vec<usize> = (0..cluster.len()).collect();
        http.create_topic(TOPIC, QUEUES)?;
        // A send by key has one try by the client's own rule; what retries is what is promised here.
        let senders = [("ordered", "0"), ("plain", "2"), ("pause.micros", "20000"), ROUTES];
        let mut load = LoadRun::start(cluster, &java[0], TOPIC, QUEUES, &senders)?;
        load.join(cluster, &java[1], &senders)?;
        load.watch_offsets(cluster);
        let start = |(program, line): (&str, usize)| {
            let java = &java[line];
            let topic = format!("{program}-{}", java.version.replace('.', "-"));
            http.create_topic(&topic, QUEUES)?;
            http.create_topic(&format!("{topic}-requests"), 2)?;
            let further = [("pause.ms", "100"), ("patience.ms", TIMEOUT_MS), ROUTES];
            let started = CheckingProgram::start(program, java, cluster, &nodes, &topic, &further);
            started.with_context(|| topic.clone()).map(|started| (topic, started))
        };
        let start = &start;
        let programs = std::thread::scope(|scope| {
            let starting = programs.iter().map(|program| scope.spawn(move || start(*program)));
            let starting: Vec<_> = starting.collect();
            let started = starting.into_iter().map(|one| one.join().expect("returns its errors"));
            started.collect::<Result<Vec<_>>>()
        })?;
        let clients = Self { load, programs };
        clients.await_progress()?;
        Ok(clients)
    }

    /// Waits until every program has acknowledged sends that began after this call.
    pub fn await_progress(&self) -> Result<()> {
        for load in self.load.loads() {
            load.await_more_acks(ACKS, ACKS_WITHIN)?;
        }
        Ok(())
    }

    /// Lets everybody come to an end, and holds what they say against what is promised. Sends may have failed only where
    /// processes were `killed`.
    pub(super) fn finish(self, cluster: &Cluster, killed: bool) -> Result<usize> {
        let Self { load, mut programs } = self;
        for (_, program) in &mut programs {
            program.stop_sending()?;
        }
        let history = load.finish(cluster)?;
        let report = history::check(&history);
        let mut broken = Vec::new();
        // A stall or a kill makes the clients repeat the few sends in flight, never a tenth of all.
        let sends = report.acked + report.unknown;
        if !report.violations.is_empty() || report.stored > sends + sends / 10 {
            broken.push(report.to_string());
        }
        // After a stall a send can fail, or be stored twice because the client retried it.
        let mut disturbed = Vec::new();
        if report.stored > sends || report.unknown + report.failed > 0 {
            disturbed.push(report.to_string());
        }
        progress::line(format!(
            "{report}{} looks at consumer offsets",
            history.consumer_offsets.len()
        ));
        for (name, program) in &programs {
            program.await_sent(SENT_WITHIN).with_context(|| name.clone())?;
            let outcome = program.outcome(JUDGED_WITHIN).with_context(|| name.clone())?;
            if !outcome.keeps_promises() {
                broken.push(format!("{name}: {outcome:?}"));
            } else if !outcome.is_clean() {
                disturbed.push(format!("{name}: {outcome:?}"));
            }
        }
        ensure!(broken.is_empty(), "{}", broken.join("\n"));
        time_bound!(
            killed || disturbed.is_empty(),
            "sends failed or were repeated: {}",
            disturbed.join("\n")
        );
        Ok(report.acked)
    }
}
