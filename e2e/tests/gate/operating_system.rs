//! Tests how processes cope with the signals and kernel settings of users' machines.

use std::fs;

use anyhow::{Context as _, Result};
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::process::READY;
use flotilla_e2e::resources::Usage;
use flotilla_e2e::wait;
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
