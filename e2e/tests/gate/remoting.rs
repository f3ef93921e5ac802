//! The official Java remoting client sends and consumes plain, ordered, delayed and transactional messages.
//!
//! A stall can fail a send or make the client repeat it. The checks allow for both, and for nothing else.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::checking_program::CheckingProgram;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::history;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::timing::HANG;

const QUEUES: u32 = 4;
const ACKS: u64 = 200;
/// The kinds of message that the `Waits` program sends in turn.
const DEFERRED: [&str; 6] = ["timer", "level", "commit", "rollback", "asked-commit", "asked-rollback"];
/// The program waits as long as [`HANG`] for missing messages before it reports them.
const VERDICT_TIMEOUT: Duration = HANG.saturating_mul(2);

/// Every acknowledged message is stored and consumed at the offset of its acknowledgement, and in order by key.
fn plain_and_ordered(cluster: &Cluster, java: &Java) -> Result<()> {
    cluster.http(0).create_topic("plain", QUEUES)?;
    let run = LoadRun::start(cluster, java, "plain", QUEUES, &[("pause.micros", "20000")])?;
    run.load.await_more_acks(ACKS, HANG)?;
    let report = history::check(&run.finish(cluster)?);
    ensure!(report.violations.is_empty(), "{report}");
    ensure!(
        report.acked as u64 >= ACKS && report.received >= report.acked,
        "{report}"
    );
    Ok(())
}

/// Every acknowledged message arrives under its id and not before it is due, unless it was rolled back.
fn delayed_and_transactional(cluster: &Cluster, java: &Java) -> Result<()> {
    cluster.http(0).create_topic("deferred", QUEUES)?;
    let settings = [("count", "60"), ("span.ms", "2000")];
    let outcome =
        CheckingProgram::start("Waits", java, cluster, &[0], "deferred", &settings)?.outcome(VERDICT_TIMEOUT)?;
    ensure!(outcome.keeps_promises(), "{outcome:?}");
    for kind in DEFERRED {
        let acknowledged = outcome.kinds.get(kind).map_or(0, |counts| counts["messages"]);
        ensure!(acknowledged > 0, "no {kind} message was acknowledged: {outcome:?}");
    }
    Ok(())
}

#[test]
fn the_official_java_client_sends_and_consumes_every_message_type() {
    let java = Java::build("5.3.3").expect("the client is installed");
    let cluster = Cluster::standalone().expect("standalone starts");
    // Both programs mostly wait, so they run side by side.
    std::thread::scope(|scope| {
        scope.spawn(|| plain_and_ordered(&cluster, &java).expect("plain and ordered messages"));
        delayed_and_transactional(&cluster, &java).expect("delayed and transactional messages");
    });
}
