//! Enables TLS and authentication on a running cluster, under load from an official producer that uses TLS, signatures
//! and default retries. No send fails, and the history holds.
//!
//! All processes are restarted twice, one at a time, and each node transfers its leaderships before it stops. The first
//! round enables TLS between processes; the second enforces it and requires authentication. In between, all
//! certificates and their CA are rotated without a restart and without closing client connections. A process that
//! returns with another cluster's certificate is rejected.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::certificates::Certificates;
use flotilla_e2e::cluster::{Cluster, users};
use flotilla_e2e::history::Report;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::{progress, time_bound, verify, wait};
use serde_json::json;

use crate::alone;

const TOPIC: &str = "rolling";
const QUEUES: u32 = 8;
/// Acknowledgements seen before, during and after each restart.
const ACKS: u64 = 300;
const ACKS_WITHIN: Duration = Duration::from_secs(45);
/// How long a process may take to say what is wrong, or what is new.
const SAID_WITHIN: Duration = Duration::from_secs(30);
/// Who sends and consumes.
const SHOP: (&str, &str) = ("shop", "shops-own-secret");

fn run(cluster: &mut Cluster) -> Result<Report> {
    let java = Java::build("5.3.3")?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let certificates = Certificates::new(&cluster.folder().join("certificates"))?;
    let next = Certificates::new(&cluster.folder().join("next"))?;
    let trusted = trusted(cluster, &[&certificates, &next])?.display().to_string();
    let credentials = format!("{}:{}", SHOP.0, SHOP.1);
    let run = LoadRun::start(
        cluster,
        &java,
        TOPIC,
        QUEUES,
        &[
            // A send by key has one try by the client's own rule; what retries is what is promised here.
            ("ordered", "0"),
            ("plain", "4"),
            ("credentials", credentials.as_str()),
            ("tls.enable", "true"),
            ("tls.test.mode.enable", "false"),
            ("tls.client.authServer", "true"),
            ("tls.client.trustCertPath", trusted.as_str()),
        ],
    )?;
    run.load
        .await_more_acks(ACKS, ACKS_WITHIN)
        .context("before any restart")?;
    restart_all(cluster, &run, &certificates, "permissive")?;
    replace(cluster, &run, &certificates, &next)?;
    let_in(cluster)?;
    restart_all(cluster, &run, &certificates, "enforcing")?;
    Ok(verify::history(&run.finish(cluster)?))
}

/// A file with all that a client will be shown from now on: at first each node has a certificate of its own.
fn trusted(cluster: &Cluster, authorities: &[&Certificates]) -> Result<PathBuf> {
    let mut all: String = authorities.iter().map(|one| one.authority.as_str()).collect();
    for node in cluster.nodes() {
        all += &fs::read_to_string(node.data().join("certificate.pem"))?;
    }
    let file = cluster.folder().join("trusted.pem");
    fs::write(&file, all)?;
    Ok(file)
}

/// Restarts all processes with these certificates. Clients must authenticate once `mode` is enforcing.
fn restart_all(cluster: &mut Cluster, run: &LoadRun, certificates: &Certificates, mode: &str) -> Result<()> {
    let load = &run.load;
    let told = certificates.environment(mode).into_iter();
    let told: Vec<_> = told.chain(users(mode == "enforcing")).collect();
    for controller in 0..cluster.controllers().len() {
        let controller = &mut cluster.controllers_mut()[controller];
        controller.set_environment(told.clone());
        controller.terminate()?;
        controller.launch()?;
        cluster.await_ready()?;
    }
    for node in 0..cluster.len() {
        cluster.nodes_mut()[node].set_environment(told.clone());
        cluster.terminate(node)?;
        load.await_more_acks(ACKS, ACKS_WITHIN)
            .with_context(|| format!("while node {node} is down, {mode}"))?;
        cluster.launch(node)?;
        cluster.await_ready()?;
        load.await_more_acks(ACKS, ACKS_WITHIN)
            .with_context(|| format!("with node {node} back, {mode}"))?;
        progress::line(format!("{} restarted, {:?}", cluster.nodes()[node].name, load.state()));
    }
    Ok(())
}

/// Replaces the files with those of another authority, as the manual says: first it is trusted beside the old one, in the end alone.
fn replace(cluster: &Cluster, run: &LoadRun, certificates: &Certificates, next: &Certificates) -> Result<()> {
    let before = connections(cluster)?;
    let taken_over = |times: usize| await_said(cluster, "reloaded peer TLS certificate", times);
    certificates.trust(&[certificates, next])?;
    taken_over(1)?;
    certificates.show(next)?;
    taken_over(2)?;
    await_said(cluster, "reloaded client TLS certificate", 1)?;
    certificates.trust(&[next])?;
    taken_over(3)?;
    run.load
        .await_more_acks(ACKS, ACKS_WITHIN)
        .context("with new certificates")?;
    let after = connections(cluster)?;
    let ended: Vec<_> = before.difference(&after).collect();
    progress::line(format!(
        "certificates replaced under {} connections, ended: {ended:?}",
        before.len()
    ));
    ensure!(!before.is_empty(), "no client is connected");
    // A client closes a connection itself when a request on it times out.
    time_bound!(ended.is_empty(), "connections ended: {ended:?}");
    Ok(())
}

/// Waits until all processes have said something so often.
fn await_said(cluster: &Cluster, line: &str, times: usize) -> Result<()> {
    let nodes = cluster.nodes().iter().map(|node| node.data());
    let controllers = cluster.controllers().iter().map(|controller| controller.data());
    nodes
        .chain(controllers)
        .try_for_each(|data| await_line(data, line, times))
}

fn await_line(data: &Path, line: &str, times: usize) -> Result<()> {
    let log = data.with_extension("log");
    wait::until(&format!("{}: {line}", log.display()), SAID_WITHIN, || {
        let said = fs::read_to_string(&log)?.matches(line).count();
        Ok((said >= times).then_some(()))
    })
}

/// Open connections of clients: the ports of both sides. Those between nodes come and go as leadership returns.
fn connections(cluster: &Cluster) -> Result<BTreeSet<(u16, u16)>> {
    let ports: BTreeSet<u16> = cluster.nodes().iter().map(|node| node.ports.remoting).collect();
    let port = |address: &str| u16::from_str_radix(address.split(':').nth(1)?, 16).ok();
    let table = fs::read_to_string("/proc/net/tcp")?;
    let open = table.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, here, there, "01", ..] = words[..] else {
            return None;
        };
        Some((port(here)?, port(there)?)).filter(|(here, _)| ports.contains(here))
    });
    Ok(open.collect())
}

/// Gives the client what it needs once the cluster is closed.
fn let_in(cluster: &Cluster) -> Result<()> {
    let http = cluster.http(0);
    let (user, password) = SHOP;
    let (status, answer) = http.put_retrying(&format!("/v1/users/{user}"), &json!({ "password": password }))?;
    ensure!(status == 201 || status == 200, "{status} {answer}");
    time_bound!(status == 201, "an attempt that timed out created the user: {answer}");
    let allow =
        |resource: &str, actions: &[&str]| json!({ "resource": resource, "actions": actions, "decision": "allow" });
    let rules = [
        allow(&format!("Topic:{TOPIC}"), &["Pub", "Sub"]),
        allow(&format!("Group:{TOPIC}"), &["Sub"]),
    ];
    let (status, answer) = http.put_retrying(&format!("/v1/acls/{user}"), &json!({ "rules": rules }))?;
    ensure!(status == 200, "{status} {answer}");
    Ok(())
}

/// Starts a node anew with a certificate of another cluster; returns once it and another one say so.
fn refuse_a_stranger(cluster: &mut Cluster) -> Result<()> {
    let foreign = Certificates::new(&cluster.folder().join("foreign"))?;
    cluster.nodes_mut()[0].set_environment(foreign.environment("enforcing"));
    cluster.terminate(0)?;
    cluster.launch(0)?;
    for (node, line) in [
        (0, "failed to establish TLS connection to peer"),
        (1, "rejected peer without a valid certificate of this cluster"),
    ] {
        await_line(cluster.nodes()[node].data(), line, 1)?;
    }
    Ok(())
}

#[test]
fn enabling_tls_and_authentication_on_a_running_cluster_fails_no_send() {
    let _alone = alone();
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let report = run(&mut cluster).expect("the run completes");
    time_bound!((report.unknown, report.failed) == (0, 0), "sends failed: {report}");
    assert!(report.acked as u64 > 6 * ACKS, "{report}");
    println!(
        "figure: R5 planned restarts without a failed send: {}",
        2 * (cluster.len() + cluster.controllers().len())
    );
    refuse_a_stranger(&mut cluster).expect("a certificate of another cluster is refused");
}
