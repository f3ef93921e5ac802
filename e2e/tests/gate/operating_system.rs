//! Tests how processes cope with the signals and kernel settings of users' machines.

use std::fs;
use std::io::Write as _;

use anyhow::{Context as _, Result};
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::process::READY;
use flotilla_e2e::resources::Usage;
use flotilla_e2e::wait;
use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn processes_have_no_huge_pages_and_survive_sighup() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    let (node, controller) = (&cluster.nodes()[0], &cluster.controllers()[0]);
    for name in [&node.name, &controller.name] {
        let pid = Usage::of(&cluster, name)?.pid();
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        assert!(status.contains("THP_enabled:\t0"), "{status}");
        kill_process(Pid::from_raw(pid.try_into()?).context("a process id")?, Signal::HUP)?;
    }
    wait::until("both have logged the signal", READY, || {
        let logs = [node.logged()?, controller.logged()?];
        Ok(logs.iter().all(|log| log.contains("ignoring SIGHUP")).then_some(()))
    })?;
    cluster.http(0).create_topic("orders", 1)?;
    cluster.client(0)?.send("orders", 0, "after the signal")?;
    cluster.terminate(0)
}

/// Reported for etcd as etcd-io/etcd#22326.
#[test]
fn node_starts_serves_and_stops_while_nobody_reads_its_output() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    cluster.http(0).create_topic("orders", 1)?;
    cluster.kill(0)?;
    let log = cluster.nodes()[0].data().with_extension("log");
    fs::remove_file(&log)?;
    mkfifoat(CWD, &log, Mode::RWXU)?;
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut pipe = fs::File::from(open(&log, flags, Mode::empty())?);
    while pipe.write(b"\n").is_ok() {}
    cluster.launch(0)?;
    // The harness reads the log, which must not drain the pipe.
    fs::remove_file(&log)?;
    fs::write(&log, "")?;

    cluster.await_ready()?;
    wait::until("a send succeeds", READY, || {
        cluster.client(0)?.send("orders", 0, "unlogged").map(Some)
    })?;
    cluster.terminate(0)
}
