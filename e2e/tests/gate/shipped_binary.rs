//! Tests what depends on how the binary is built: fail points and log levels.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::wait;
use rustix::net::sockopt::set_socket_linger;

/// Returns the features of the workspace's crates in a build of this selection of packages.
fn features(selection: &str) -> Result<String> {
    let output = Command::new(env!("CARGO"))
        .args("tree --locked --offline --prefix=none --format={lib}={f}".split(' '))
        .args(selection.split(' '))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let crates = String::from_utf8(output.stdout)?;
    Ok(crates.lines().filter(|line| line.starts_with("flotilla_")).collect())
}

/// `make build` also searches the binary itself.
#[test]
fn only_builds_with_tests_have_fail_points_and_test_doubles() -> Result<()> {
    for feature in ["fail-points", "testing"] {
        assert!(features("--workspace --edges=normal,dev")?.contains(feature));
        // `make build`, and `cargo install`.
        for selection in ["--workspace", "--package=flotilla-broker"] {
            let features = features(&format!("{selection} --edges=normal"))?;
            assert!(!features.contains(feature), "{selection}: {features}");
        }
    }
    Ok(())
}

#[test]
fn log_debug_prints_debug_lines_but_not_those_of_openraft() -> Result<()> {
    let cluster = Cluster::standalone_with(&["--log", "debug"], |_| Ok(()), [])?;
    cluster.http(0).create_topic("orders", 1)?;
    cluster.client(0)?.send("orders", 0, "one")?;
    let log = wait::until("a debug line", Duration::from_secs(20), || {
        // A node logs at `debug` that a client has reset its connection.
        set_socket_linger(TcpStream::connect(cluster.remoting(0))?, Some(Duration::ZERO))?;
        let log = cluster.nodes()[0].logged()?;
        Ok(log.contains("DEBUG flotilla_protocol_servers").then_some(log))
    })?;
    assert!(!log.contains("DEBUG openraft"), "{log}");
    Ok(())
}
