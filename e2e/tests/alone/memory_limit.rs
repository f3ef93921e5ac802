//! A node stays within a small memory limit while it takes writes at full rate and consumers read the whole backlog,
//! most of which is only on disk.
//!
//! The limit is set with a cgroup (v1 or v2), which requires root.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::fault;
use flotilla_e2e::memory_group::{MemoryGroup, SMALL_POD};
use flotilla_e2e::process::{READY, program};
use flotilla_e2e::progress;
use flotilla_e2e::resources::mib;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{skip, time_bound, timing, wait};
use serde_json::Value;

use crate::alone;

/// The replicas that a node has by default.
const GROUPS: &str = "3";
const BODY: &str = "4096";
/// At least so much is read from disk, several times what fits into memory.
const STORED_MIN: u64 = 1 << 30;
/// The default timeout of `flotilla bench`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Ours, and must not outlive the test.
        let _ = fault::kill(&mut self.0);
    }
}

/// Runs `flotilla bench` and returns what it measured.
fn bench(directory: &Path, name_server: &str, mode: &str, arguments: &[&str]) -> Result<Value> {
    let report = directory.join(format!("{mode}.json"));
    let done = Command::new(program()?)
        .args(["bench", mode, "--name-server", name_server, "--quiet", "--json"])
        .arg(&report)
        .args(["--timeout", &timing::timeout(REQUEST_TIMEOUT).as_millis().to_string()])
        .args(arguments)
        .output()?;
    ensure!(
        done.status.success(),
        "bench {mode}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
    Ok(serde_json::from_slice(&fs::read(report)?)?)
}

#[test]
fn node_stays_within_memory_limit_under_load_with_cold_reads() -> Result<()> {
    let _alone = alone();
    let directory = tempfile::Builder::new().prefix("flotilla-memory-").tempdir()?;
    let group = match MemoryGroup::new("node", SMALL_POD) {
        Ok(group) => group,
        Err(error) => {
            skip::unexpected(format!("{error:#}"));
            return Ok(());
        }
    };
    let data = directory.path().join("data");
    let log = fs::File::create(directory.path().join("log"))?;
    let child = group
        .command(&program()?)
        .args(["standalone", "--ports", "0", "--groups", GROUPS, "--data"])
        .arg(&data)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()?;
    let mut node = Running(child);
    let ports: Value = wait::until("ports.json", READY, || {
        Ok(Some(serde_json::from_slice(&fs::read(data.join("ports.json"))?)?))
    })?;
    let server = format!("127.0.0.1:{}", ports["name_server"]);

    let send = [
        "--topic",
        "load",
        "--create-topic",
        "6",
        "--size",
        BODY,
        "--duration",
        sized("5", "15"),
    ];
    let (mut stored, mut last_stored) = (0, Instant::now());
    while stored < STORED_MIN {
        let sent = bench(directory.path(), &server, "send", &send)?;
        time_bound!(sent["errors"] == serde_json::json!({}), "sends failed: {sent}");
        ensure!(node.0.try_wait()?.is_none(), "the node ended");
        let messages = sent["messages"].as_u64().context("messages")?;
        if messages > 0 {
            last_stored = Instant::now();
        }
        ensure!(last_stored.elapsed() < timing::HANG, "no send succeeds: {sent}");
        stored += messages * BODY.parse::<u64>()?;
    }
    let read = std::thread::scope(|scope| {
        let read = scope.spawn(|| {
            let all = [
                "--topic",
                "load",
                "--from-start",
                "--stop-at-end",
                "--duration",
                // It stops at the end of the topic, so this is only a limit.
                if timing::enforced() { "120" } else { "1200" },
                "--warmup",
                "0",
            ];
            bench(directory.path(), &server, "consume", &all)
        });
        bench(directory.path(), &server, "send", &send)?;
        read.join().expect("the reader ends")
    })?;
    ensure!(read["offset_faults"] == 0, "{read}");
    let bytes = read["messages"].as_u64().context("messages")? * BODY.parse::<u64>()?;
    progress::line(format!(
        "{} stored, {} read from the beginning",
        mib(stored),
        mib(bytes)
    ));
    ensure!(bytes >= STORED_MIN, "too little was read: {read}");
    ensure!(node.0.try_wait()?.is_none(), "the node ended");
    ensure!(group.killed()? == 0, "it ran out of memory");
    println!("figure: G4 MiB read from disk by a small container: {}", bytes >> 20);
    Ok(())
}
