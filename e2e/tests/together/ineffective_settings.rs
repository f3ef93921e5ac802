//! Settings without effect are stored, and every interface says so.

use anyhow::Result;
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::command::{succeeds, succeeds_with_progress};
use flotilla_e2e::storage;
use serde_json::json;

use super::console::Browser;

#[test]
fn a_local_retention_that_tiers_nothing_is_stored_with_a_warning() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let cluster = Shape::of(1).start_with_environment(storage::directory_environment(bucket.path()))?;
    let (http, admin) = (cluster.http(0), cluster.admin_command(0));
    let assert_warns = |text: &str| assert!(text.contains("tiers nothing"), "{text}");
    let run = |arguments: &str, input: &str| succeeds_with_progress(&format!("{admin} {arguments}"), input).1;

    assert_warns(&run("topics events --put --local-retention 7d", ""));
    let topic = http.get_ok("/v1/topics/events")?;
    assert_eq!(topic["retention"]["local"], "7d");
    assert_warns(&topic["warnings"].to_string());
    assert_warns(&run("topics", ""));
    assert_warns(&http.request("GET", "/console/topics/events", None)?.text);

    succeeds(&format!("{admin} topics events --put --retention 30d"), "");
    assert_eq!(http.get_ok("/v1/topics/events")?.get("warnings"), None);
    let form = [("topic", "events"), ("retention", "1d"), ("local_retention", "7d")];
    Browser::at(cluster.nodes()[0].ports.http).act("/console/change-topic", &form, "tiers nothing", || ());
    let lowered = json!({ "retention": { "time": "7d", "local": "7d" } });
    assert_warns(&http.put_ok("/v1/topics/events", &lowered)?["warnings"].to_string());

    let file = |local: &str| format!("topics: [{{name: declared, retention: {{local: {local}}}}}]");
    // A dry run, the change, and a run without changes.
    for arguments in ["apply -f - --dry-run", "apply -f -", "apply -f -"] {
        assert_warns(&run(arguments, &file("7d")));
    }
    succeeds(&format!("{admin} apply -f -"), &file("1d"));
    Ok(())
}

#[test]
fn retry_queues_for_an_existing_retry_topic_are_stored_with_a_warning() -> Result<()> {
    let cluster = Shape::of(1).start()?;
    let (http, path) = (cluster.http(0), "/v1/consumer-groups/billing");
    assert_eq!(http.put_ok(path, &json!({}))?.get("warnings"), None);
    http.create_topic("%25RETRY%25billing", 1)?;
    let changed = http.put_ok(path, &json!({ "retry_queues": 4 }))?;
    assert!(
        changed["warnings"]
            .to_string()
            .contains("retry_queues (4) has no effect"),
        "{changed}"
    );
    let (_, printed) = succeeds_with_progress(&format!("{} consumers billing", cluster.admin_command(0)), "");
    assert!(printed.starts_with("warning: billing: retry_queues"), "{printed}");
    Ok(())
}
