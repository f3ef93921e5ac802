//! Fuzzes the whole admin API with schemathesis, which generates valid and invalid requests from `/openapi.json`. No
//! request may cause a server error or an undocumented response.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::packages::{run, schemathesis};
use flotilla_e2e::settings::sized;
use flotilla_e2e::timing;

/// What is looked for.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
/// Settings for runs without time bounds: a node responds with 503 when a stall uses up its own timeout.
const STALL_TOLERANT: &str = r#"
request-timeout = 120
suppress-health-check = ["too_slow"]

[checks.not_a_server_error]
expected-statuses = ["2xx", "3xx", "4xx", "503"]
"#;

fn try_api(tester: &Path, cluster: &Cluster) -> Result<()> {
    let document = format!("http://127.0.0.1:{}/openapi.json", cluster.nodes()[0].ports.http);
    // Requests made up for each operation, beside those at the borders of its schema.
    let examples = sized("10", "50");
    if !timing::enforced() {
        std::fs::write(cluster.folder().join("schemathesis.toml"), STALL_TOLERANT)?;
    }
    run(Command::new(tester)
        .current_dir(cluster.folder())
        .args(["run", &document, "--no-color", "--seed", "1"])
        // These connect to the addresses in the request, which could name any host.
        .args([
            "--exclude-operation-id",
            "putLink",
            "--exclude-operation-id",
            "checkLink",
        ])
        .args(["--checks", CHECKS, "--max-examples", examples]))?;
    println!("figure: A1 requests made up for each operation: {examples}");
    Ok(())
}

#[test]
fn fuzzed_requests_get_only_documented_responses() {
    let tester = schemathesis().expect("schemathesis installs");
    let cluster = Cluster::steady(3).expect("three nodes start");
    cluster.http(0).create_topic("tried", 4).expect("a topic to find");
    try_api(&tester, &cluster).expect("every answer is as documented");
    for node in 0..cluster.len() {
        assert!(cluster.http(node).is_ready().expect("the node answers"), "node {node}");
    }
}
