//! Follows the recipes of `docs/disaster-recovery.md`, with the commands and settings that the page shows.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use flotilla_e2e::admin::at;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::process::{self, READY};
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::{storage, wait};

const PAGE: &str = include_str!("../../../docs/disaster-recovery.md");
const TOPIC: &str = "orders";

/// Returns the code blocks of a section.
fn blocks(heading: &str, language: &str) -> Vec<&'static str> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading));
    let blocks = section.unwrap().split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)).collect()
}

/// Runs commands in `directory` against the first controller, until they succeed: processes may still be starting.
fn run(cluster: &Cluster, directory: &Path, commands: &str) -> Result<String> {
    let program = process::program()?;
    wait::until(commands, READY, || {
        let output = Command::new("sh")
            .args(["-ec", &format!("flotilla() {{ \"$PROGRAM\" \"$@\"; }}\n{commands}")])
            .env("PROGRAM", &program)
            .env("FLOTILLA_HTTP", at(cluster.controllers()[0].ports.http))
            .current_dir(directory)
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(String::from_utf8(output.stdout)?))
    })
}

/// Gives the controllers the `restore` table of a section, with `placeholder` replaced.
fn configure(cluster: &mut Cluster, heading: &str, placeholder: &str, value: &str) {
    let table = blocks(heading, "toml")[0].replace(placeholder, value);
    for line in table.strip_prefix("\n[restore]\n").unwrap().lines() {
        let (key, value) = line.split_once(" = ").unwrap();
        let name: &'static str = format!("FLOTILLA_RESTORE_{}", key.to_uppercase()).leak();
        for controller in cluster.controllers_mut() {
            controller.add_environment([(name, value.trim_matches('"').to_owned())]);
        }
    }
}

/// Sends a message, and checks that the queue holds exactly the earlier ones and this one.
fn send_and_check(cluster: &Cluster, sent: &mut Vec<String>, body: &str) -> Result<()> {
    cluster.client(0)?.send(TOPIC, 0, body)?;
    sent.push(body.to_owned());
    let dump = cluster.client(0)?.dump(TOPIC, 1)?;
    let bodies: Vec<&String> = dump.0[&0].messages.iter().map(|(_, body)| body).collect();
    assert_eq!(bodies, sent.iter().collect::<Vec<_>>());
    Ok(())
}

fn await_lost_quorums(cluster: &Cluster) -> Result<()> {
    wait::until("every Raft group has lost its quorum", READY, || {
        let metrics = cluster.controllers()[0].http().metrics()?;
        let lost = metrics.get("flotilla_raft_groups_quorum_lost", &[]);
        let groups = cluster.controllers()[0].http().get_ok("/v1/groups")?;
        ensure!(lost == metrics.get("flotilla_groups", &[]), "{lost:?} of {groups}");
        Ok(lost.map(drop))
    })
}

#[test]
fn runbook_recovers_a_cluster_from_every_disaster() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (here, bucket) = (directory.path(), directory.path().join("bucket"));
    fs::create_dir(&bucket)?;
    let variables = storage::directory_environment(&bucket);
    let mut cluster = Shape::of(3).start_with_environment(variables.clone())?;
    let mut sent = Vec::new();
    cluster.http(0).create_topic(TOPIC, 1)?;
    send_and_check(&cluster, &mut sent, "before")?;
    cluster.await_alike(READY)?;

    let recover = blocks("Recover Raft groups", "sh");
    for node in [1, 2] {
        cluster.kill(node)?;
        cluster.wipe(node)?;
    }
    cluster.launch_stopped()?;
    await_lost_quorums(&cluster)?;
    run(&cluster, here, recover[0])?;
    cluster.await_whole()?;
    run(&cluster, here, "flotilla cluster health")?;
    send_and_check(&cluster, &mut sent, "after the recovery")?;

    let rebuild = "Rebuild the controllers";
    cluster.await_copies_on_disk()?;
    cluster.kill_controllers()?;
    cluster.controllers().iter().try_for_each(|one| one.wipe())?;
    let peer = at(cluster.nodes()[0].ports.peer);
    configure(&mut cluster, rebuild, "n1:10912", &peer);
    cluster.launch_stopped()?;
    assert!(run(&cluster, here, blocks(rebuild, "sh")[0])?.contains(TOPIC));
    cluster.await_whole()?;
    send_and_check(&cluster, &mut sent, "after the rebuild")?;
    cluster.await_alike(READY)?;

    cluster.kill(1)?;
    cluster.kill(2)?;
    await_lost_quorums(&cluster)?;
    run(&cluster, here, recover[1])?;
    send_and_check(&cluster, &mut sent, "on one node")?;
    let point = RestorePoint::take(&cluster.http(0))?;
    let page = cluster.http(0).request("GET", "/console/backup", None)?.text;
    assert!(page.contains(&point.point) && page.contains("recovered"), "{page}");
    drop(cluster);

    let restore = blocks("Restore a backup", "sh");
    let mut cluster = Shape::of(1).configure(variables)?;
    let settings = format!("[storage]\nurl = \"file://{}\"\n", bucket.display());
    fs::write(here.join("controller.toml"), settings)?;
    let listed = run(&cluster, here, restore[0])?;
    assert!(
        listed.contains(&point.cluster_id) && listed.contains(&point.point),
        "{listed}"
    );
    configure(&mut cluster, "Restore a backup", "CLUSTER_ID", &point.cluster_id);
    cluster.launch_stopped()?;
    run(&cluster, here, restore[1])?;
    cluster.await_whole()?;
    let page = cluster.http(0).request("GET", "/console/backup", None)?.text;
    assert!(page.contains("Finish the restore"), "{page}");
    assert!(run(&cluster, here, restore[2])?.contains("finished"));
    send_and_check(&cluster, &mut sent, "after the restore")
}
