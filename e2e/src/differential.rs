//! Runs `e2e/clients/differential`, which plays generated scenarios against Apache RocketMQ and Flotilla with official
//! clients, and compares what they see.

use std::fs::File;
use std::ops::Range;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};

use crate::apache::{self, ApacheCluster, Edition};
use crate::cluster::{CLUSTER_NAME, Cluster};
use crate::java::Java;

/// Scenarios mostly wait for retries and timeouts, so many run at a time.
const PARALLEL: usize = 20;
/// Turns on the features that Flotilla always has. With more frequent checks, Apache commits a transaction again before it
/// has recorded the first commit.
const APACHE_SETTINGS: &str = "enablePropertyFilter=true\nrecallMessageEnable=true\ntransactionCheckInterval=10000\n";

/// Plays the scenarios of these seeds against `cluster` and a new Apache cluster. Returns the report, or fails with it if
/// a difference is not listed.
pub fn play(cluster: &Cluster, seeds: Range<u64>) -> Result<String> {
    let java = Java::differential()?;
    let mut source = ApacheCluster::start_edition(Edition::Current, 1, false, APACHE_SETTINGS)?;
    let proxy = source.start_proxy()?.context("this edition has no proxy")?;
    let node = &cluster.nodes()[0];
    let properties = [
        ("seeds", format!("{seeds:?}")),
        ("parallel", PARALLEL.to_string()),
        ("apache.cluster", apache::CLUSTER.to_owned()),
        ("apache.namesrv", source.name_server()),
        ("apache.grpc", proxy),
        ("flotilla.cluster", CLUSTER_NAME.to_owned()),
        ("flotilla.namesrv", cluster.name_servers()),
        ("flotilla.grpc", format!("{}:{}", node.host.address, node.ports.grpc)),
        ("rocketmq.client.rebalance.waitInterval", "5000".to_owned()),
    ];
    let errors = cluster.folder().join("differential.stderr");
    let mut command = java.command("Main", cluster.folder(), &properties)?;
    command.stdin(Stdio::null()).stderr(File::create(&errors)?);
    let output = command.output().context("run java")?;
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let passed = report.lines().filter(|line| line.starts_with("PASS ")).count();
    ensure!(
        output.status.success() && passed == seeds.count(),
        "{report}\n{passed} scenarios passed, and the program ended with {}. Its errors are in {}. Repeat a seed with \
         DIFFERENTIAL_SEED=N; then fix the difference, or add it to Listed.java if it is intended",
        output.status,
        errors.display()
    );
    Ok(report)
}

/// Returns the tables of listed differences, in Markdown.
pub fn tables() -> Result<String> {
    let home = tempfile::tempdir()?;
    let mut command = Java::differential()?.command("Listed", home.path(), &[])?;
    let output = command.output().context("run java")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
