//! Checks that a background task which keeps failing is reported, until its cause is removed.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use flotilla_e2e::cluster::{SECRETS_KEY, Shape};
use flotilla_e2e::wait;

/// A task counts as failing after 30 s.
const REPORTED_WITHIN: Duration = Duration::from_secs(120);

#[test]
fn failing_task_is_reported_by_every_node_until_it_recovers() -> Result<()> {
    let mut cluster = Shape::of(3).start()?;
    let key_file = cluster.folder().join("key");
    fs::write(&key_file, SECRETS_KEY)?;
    cluster.nodes_mut()[0].set_environment([("FLOTILLA_AUTH_KEY_FILE", key_file.display().to_string())]);
    cluster.kill_and_restart(0)?;

    fs::write(&key_file, "")?;
    let gauge = || -> Result<Option<f64>> {
        let metrics = cluster.http(0).metrics()?;
        Ok(metrics.get("flotilla_task_failing", &[("task", "key-file")]))
    };
    wait::until("the gauge", REPORTED_WITHIN, || {
        Ok(gauge()?.filter(|tasks| *tasks >= 1.0))
    })?;
    let error_at = |node| -> Result<Option<String>> {
        let shown = cluster.http(node).get_ok("/v1/nodes/n1")?;
        Ok(shown["failing_tasks"]["key-file"].as_str().map(str::to_owned))
    };
    for node in 0..cluster.len() {
        let error = wait::until("the failing task", REPORTED_WITHIN, || error_at(node))?;
        assert!(error.contains("the file contains no key"), "{error}");
    }
    let overview = cluster.http(1).request("GET", "/", None)?.text;
    assert!(
        overview.contains("The background task key-file keeps failing on n1"),
        "{overview}"
    );
    assert!(cluster.nodes()[0].logged()?.contains("background task failed"));

    fs::write(&key_file, SECRETS_KEY)?;
    wait::until("the task's recovery", REPORTED_WITHIN, || {
        Ok(error_at(1)?.is_none().then_some(()))
    })?;
    assert_eq!(gauge()?, Some(0.0));
    Ok(())
}
