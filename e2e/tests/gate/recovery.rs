//! Two of three disks are replaced, and `flotilla admin recover` brings the cluster back from the third.

use std::time::Duration;

use anyhow::Result;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds_with_progress;
use flotilla_e2e::process::READY;
use flotilla_e2e::wait;

const TOPIC: &str = "orders";
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(20);

#[test]
fn a_cluster_recovers_from_one_of_three_disks() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    cluster.client(0)?.send(TOPIC, 0, "old")?;
    cluster.await_alike(CAUGHT_UP_WITHIN)?;
    for node in [1, 2] {
        cluster.kill(node)?;
        cluster.wipe(node)?;
    }
    for node in [1, 2] {
        cluster.launch(node)?;
    }
    let http = cluster.http(0);
    wait::until("the plan has all Raft groups", READY, || {
        let (_, plan) = http.post("/v1/cluster/recover", &serde_json::json!({}))?;
        Ok(plan["groups"][2].is_object().then_some(()))
    })?;
    let admin = cluster.admin_command(0);
    let recover = format!("{admin} recover --offset-gap 1000 --accept-data-loss");
    let (table, progress) = succeeds_with_progress(&recover, "");
    assert!(table.ends_with("done\n"), "{table}");
    assert!(progress.contains("g1 continues from n1"), "{progress}");

    cluster.await_whole()?;
    let mut client = cluster.client(1)?;
    client.send(TOPIC, 0, "new")?;
    let expected = [(0, "old".to_owned()), (1_001, "new".to_owned())];
    assert_eq!(client.dump(TOPIC, 1)?.0[&0].messages, expected);
    cluster.await_alike(CAUGHT_UP_WITHIN)
}
