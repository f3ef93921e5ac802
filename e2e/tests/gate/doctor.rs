//! Runs `flotilla doctor` on a trial install, and on a cluster that follows the manual's production checklist.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use flotilla_e2e::admin::at;
use flotilla_e2e::certificates::Certificates;
use flotilla_e2e::cluster::{ADMINS_PASSWORD, Cluster, Shape, users};
use flotilla_e2e::process::{READY, program};
use flotilla_e2e::{storage, wait};
use serde_json::Value;

/// These depend on the machine that runs the test.
const OF_THE_MACHINE: &str = "file_system,fsync";

/// Waits until `doctor` prints exactly these kinds of findings, and exits accordingly. Returns its output.
fn await_findings(doctor: impl Fn() -> Result<Command>, ignored: &str, expected: &[&str]) -> Result<String> {
    wait::until(&format!("the findings {expected:?}"), READY, || {
        let output = doctor()?.args(["--ignore", ignored]).output()?;
        let printed = String::from_utf8(output.stdout)?;
        let findings = printed
            .lines()
            .filter(|line| line.contains(" Risk: ") && line.contains(" Remedy: "));
        let kinds: BTreeSet<&str> = findings.filter_map(|line| line.split(':').next()).collect();
        let is_expected = kinds == expected.iter().copied().collect() && output.status.success() == expected.is_empty();
        ensure!(is_expected, "{printed}{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(printed))
    })
}

#[test]
fn a_trial_install_has_findings() -> Result<()> {
    let cluster = Cluster::standalone()?;
    let doctor = || {
        let mut command = Command::new(program()?);
        command.args(["doctor", "--http", &at(cluster.nodes()[0].ports.http)]);
        Ok(command)
    };
    let risks = [
        "replicas",
        "controllers",
        "zones",
        "authentication",
        "client_tls",
        "peer_tls",
        "home_address",
        "backup",
    ];
    await_findings(doctor, &format!("{OF_THE_MACHINE},open_files"), &risks).map(drop)
}

#[test]
fn a_production_cluster_has_none_until_a_node_is_killed_or_misconfigured() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (tls, bucket) = (directory.path().join("tls"), directory.path().join("bucket"));
    std::fs::create_dir(&bucket)?;
    let mut variables = storage::directory_environment(&bucket);
    variables.extend(Certificates::new(&tls)?.environment("enforcing"));
    variables.extend(users(true));
    variables.push(("FLOTILLA_TLS_MODE", "enforcing".to_owned()));
    variables.push((
        "FLOTILLA_CONSOLE_METRICS_ADDRESS",
        "https://grafana/?token=hunter2".to_owned(),
    ));
    let mut cluster = Shape::of(3).zoned().configure(variables.clone())?;
    let machine = |number: usize| ("FLOTILLA_MACHINE", format!("m{number}"));
    for number in 0..3 {
        let home = ("FLOTILLA_HOME_ADDRESS", cluster.remoting(0).to_string());
        let connections = ("FLOTILLA_POLICY_CONNECTIONS_MAX", "100".to_owned());
        cluster.nodes_mut()[number].add_environment([machine(number), home, connections]);
        cluster.controllers_mut()[number].add_environment([machine(number)]);
    }
    cluster.launch_stopped()?;
    let doctor_at = |port: u16| {
        let mut command = Command::new(program()?);
        command
            .args(["doctor", "--http", &at(port), "--trust"])
            .arg(tls.join("ca.crt"));
        command.env("FLOTILLA_TRUST_NAME", "flotilla");
        command.envs([("FLOTILLA_USER", "admin"), ("FLOTILLA_PASSWORD", ADMINS_PASSWORD)]);
        Ok(command)
    };
    let (node, controller) = (cluster.nodes()[0].ports.http, cluster.controllers()[0].ports.http);
    let doctor = || doctor_at(node);
    await_findings(doctor, OF_THE_MACHINE, &[])?;
    await_findings(|| doctor_at(controller), OF_THE_MACHINE, &[])?;

    cluster.kill(2)?;
    let printed = await_findings(doctor, OF_THE_MACHINE, &["unchecked"])?;
    assert!(printed.contains("no report from n3"), "{printed}");
    let bundle = String::from_utf8(doctor()?.args(["--bundle", "-"]).output()?.stdout)?;
    let keys = variables.iter().filter(|(name, _)| name.ends_with("AUTH_KEY"));
    for secret in keys
        .map(|(_, key)| key.as_str())
        .chain([ADMINS_PASSWORD, "hunter2", "PRIVATE KEY"])
    {
        assert!(!bundle.contains(secret), "the bundle has {secret}");
    }
    let bundle: Value = serde_json::from_str(&bundle)?;
    for (path, setting) in [
        ("/v1/nodes/n2/report", "home_address"),
        ("/v1/controllers/c2/report", "replicas"),
    ] {
        let has = |field: &str, part: &str| bundle[path][field].as_str().is_some_and(|text| text.contains(part));
        assert!(
            has("settings", setting) && has("metrics", "flotilla_"),
            "{}",
            bundle[path]
        );
    }
    assert!(bundle["/v1/nodes/n3/report"]["error"].is_string());

    cluster.nodes_mut()[2].add_environment([machine(0), ("FLOTILLA_HOME_ADDRESS", String::new())]);
    cluster.launch_stopped()?;
    await_findings(doctor, OF_THE_MACHINE, &["machines", "home_address"]).map(drop)
}
