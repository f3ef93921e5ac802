//! Unmodified Java clients of both versions, with both header encodings, behave as they do against RocketMQ: every case
//! of `e2e/clients/java` passes on a standalone cluster and on three nodes. The short form runs the newer version with JSON on
//! the standalone cluster, and both versions with the binary encoding on three nodes. The newest client runs once, with
//! JSON on three nodes.
//!
//! Each failing case prints one line; `e2e/clients/java/src/main/java/flotilla/e2e/Matrix.java` lists the cases.

use anyhow::Result;
use flotilla_api::remoting::bodies::ClusterInfo;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::java::{Encoding, Java, NEWEST_VERSION, VERSIONS};
use flotilla_e2e::progress;
use flotilla_e2e::settings::sized;

/// Fewest cases that a run must have passed: less means that cases were lost, not that all is well.
const CASES_MIN: usize = 60;

/// The client versions side by side, one encoding after the other.
fn run_matrix(
    cluster: &Cluster,
    versions: &[&str],
    encodings: &[Encoding],
    creates_topics: bool,
    tls: &[(&str, String)],
) -> Result<()> {
    let builds = versions
        .iter()
        .map(|version| Java::build(version))
        .collect::<Result<Vec<_>>>()?;
    for encoding in encodings {
        let run = |java: &Java| -> Result<usize> {
            // The client's logs stay with those of the nodes when a case fails.
            let home = cluster.folder().join(format!("client-{}-{encoding:?}", java.version));
            std::fs::create_dir_all(&home)?;
            let mut properties = vec![
                ("namesrv", cluster.name_servers()),
                ("http", format!("127.0.0.1:{}", cluster.nodes()[0].ports.http)),
                ("newest.client", (java.version == NEWEST_VERSION).to_string()),
                ("auto.create", creates_topics.to_string()),
                (
                    "template.topic",
                    if creates_topics { "TBW102" } else { CLUSTER_NAME }.to_owned(),
                ),
            ];
            properties.extend_from_slice(tls);
            let passed = java.matrix(*encoding, &home, &properties).map_err(|error| {
                progress::line(format!("client {} {encoding:?}: {error:#}", java.version));
                error.context(format!("client {} {encoding:?}", java.version))
            })?;
            progress::line(format!("client {} {encoding:?}: {passed} cases passed", java.version));
            Ok(passed)
        };
        let passed = std::thread::scope(|scope| {
            let runs: Vec<_> = builds.iter().map(|java| scope.spawn(|| run(java))).collect();
            runs.into_iter()
                .map(|run| run.join().expect("a run returns its errors"))
                .collect::<Vec<_>>()
        });
        for passed in passed {
            let passed = passed?;
            assert!(passed >= CASES_MIN, "only {passed} cases ran");
            println!("figure: J1 cases that official clients passed: {passed}");
        }
    }
    Ok(())
}

#[test]
fn standalone_serves_every_official_java_client_over_tls() {
    let cluster = Cluster::standalone_named("DefaultCluster").expect("standalone starts");
    let question = RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO);
    let answer = cluster.client(0).expect("connect").call(question).expect("an answer");
    let info = ClusterInfo::from_bytes(&answer.body).expect("the cluster's brokers");
    assert_eq!(info.clusters.keys().collect::<Vec<_>>(), ["DefaultCluster"]);
    let certificate = cluster.nodes()[0].data().join("nodes/n1/certificate.pem");
    let plain = || {
        let metrics = cluster.http(0).metrics().expect("metrics");
        metrics.get("flotilla_plain_connections_total", &[("port", "remoting")])
    };
    let before = plain();
    // They take no other certificate.
    let tls = [
        ("tls.enable", "true".to_owned()),
        ("tls.test.mode.enable", "false".to_owned()),
        ("tls.client.authServer", "true".to_owned()),
        ("tls.client.trustCertPath", certificate.display().to_string()),
    ];
    let versions = sized(&VERSIONS[1..], &VERSIONS);
    run_matrix(&cluster, versions, &[Encoding::Json], true, &tls).expect("every case passes");
    assert_eq!(plain(), before, "a client spoke without TLS");
}

#[test]
fn three_nodes_serve_every_official_java_client() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    let encodings: &[Encoding] = sized(&[Encoding::Binary], &Encoding::ALL);
    run_matrix(&cluster, &VERSIONS, encodings, false, &[]).expect("every case passes");
}

#[test]
fn three_nodes_serve_the_newest_official_java_client() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    run_matrix(&cluster, &[NEWEST_VERSION], &[Encoding::Json], false, &[]).expect("every case passes");
}
