//! Ends the incidents of the main site with the steps of the manual only, and checks that everything else ends by itself.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use flotilla_controller::features;
use serde_json::{Value, json};

use super::plan::REPLICAS;
use super::stage::Stage;
use super::world::Site;
use super::{Feature, controllers, disks, nodes, operations};
use crate::cluster::process_number;
use crate::http::items;

/// Afterwards each Raft group has all its replicas, no node is lost, and the disks have room.
pub fn settle(stage: &mut Stage<'_>) -> Result<()> {
    stage.cluster.trace.add("incident", "the site settles");
    // Nothing expires while the clocks disagree.
    for process in &mut stage.cluster.machines.processes {
        process.wall_offset = 0;
    }
    nodes::end_outage(stage)?;
    if nodes::raise_replicas(stage)? {
        stage.world.reach(Feature::RaiseReplicas);
    }
    nodes::replenish(stage)?;
    if stage.world.plan.has(Feature::ForeignData) {
        disks::remove_foreign_data(stage)?;
    }
    if let Err(error) = complete_replicas(stage) {
        if !enlarge_disks_for_quorum(stage)? && !make_room_for_replicas(stage)? {
            return Err(error);
        }
        complete_replicas(stage)?;
    }
    stage.lost.clear();
    (stage.is_redundant, stage.has_lost_disk) = (true, false);
    disks::end_backlogs(stage)?;
    stage.with_placement_paused(|stage| stage.eventually("the cluster is healthy", check_health))
}

fn complete_replicas(stage: &mut Stage<'_>) -> Result<()> {
    disks::shrink_backlogs(stage)?;
    stage.with_placement_paused(|stage| {
        stage.eventually("the replicas are complete", |stage| {
            follow_runbook(stage)?;
            check_replicas(stage)
        })
    })
}

/// A Raft group that has lost one replica, while another lacks space, has no quorum to expire anything. The manual then asks for a
/// larger disk. Enlarges only those that the cluster reports, and returns whether there were any.
fn enlarge_disks_for_quorum(stage: &mut Stage<'_>) -> Result<bool> {
    if !stage.has_lost_disk && !stage.faults.has_erased_disk() && stage.lost.is_empty() {
        return Ok(false);
    }
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    let is_over_limit = |node: &Value| {
        items(&cluster["warnings"]).any(|warning| warning["kind"] == "disk_over_limit" && warning["subject"] == *node)
    };
    let mut short = BTreeSet::new();
    for group in items(&cluster["groups"]) {
        let voters = || items(&group["members"]).filter(|member| member["role"] != "learner");
        let lacks_space = |member: &Value| member["refill_lacking_bytes"] != 0;
        let working = voters().filter(|member| member["alive"] == true && !lacks_space(member));
        if group["leader"].is_null() || 2 * working.count() <= voters().count() {
            for member in voters().filter(|member| lacks_space(member) || is_over_limit(&member["node"])) {
                short.insert(process_number(&member["node"])?);
            }
        }
    }
    for node in &short {
        stage
            .cluster
            .trace
            .add("operator", format!("enlarges the disk of n{node}"));
        stage.cluster.machines.process(*node).volume.enlarge()?;
    }
    Ok(!short.is_empty())
}

/// Applies the remedy for a disk over its limit, if the cluster also reports that a replica has nowhere to go.
fn make_room_for_replicas(stage: &mut Stage<'_>) -> Result<bool> {
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    let mut messages = items(&cluster["warnings"]).filter_map(|warning| warning["message"].as_str());
    let lacks_room = messages.any(|message| message.contains("no node has room"));
    Ok(lacks_room && disks::release_if_over_limit(stage, &stage.backlogs.clone())?)
}

/// Takes the steps that the state of the cluster calls for. Fails while a lost node is still a member.
fn follow_runbook(stage: &mut Stage<'_>) -> Result<()> {
    // Replicas are added, controllers removed, and delayed messages delivered without a second copy, only from feature level 5 on.
    let is_complete = stage.is_redundant && stage.leaving.is_empty() && stage.lost.is_empty();
    let is_complete = is_complete && !disks::keeps_delayed_backlog(stage);
    let needs_upgrade = stage.world.plan.has(Feature::Upgrade) && !is_complete;
    if needs_upgrade {
        remove_lost_targets(stage)?;
    }
    recover_unstarted(stage)?;
    let shown = stage.get(Site::Main, "/v1/nodes")?;
    let mut remaining = Vec::new();
    let mut nodes: Vec<&Value> = items(&shown["items"]).collect();
    // A lost node's replicas may have nowhere to go until the other nodes are reopened.
    nodes.sort_by_key(|node| process_number(&node["node"]).is_ok_and(|number| stage.lost.contains(&number)));
    for node in nodes {
        let number = process_number(&node["node"])?;
        let path = format!("/v1/nodes/n{number}");
        if !stage.lost.contains(&number) {
            // The operator's request to reopen it may have failed.
            if node["evacuating"] == true {
                stage.admin(Site::Main, "POST", &format!("{path}/reopen"), json!({}))?;
            }
            continue;
        }
        remaining.push(node);
        if items(&node["replicas"]).count() == 0 {
            stage.admin(Site::Main, "DELETE", &path, Value::Null)?;
        } else if node["evacuating"] == false && stage.cluster.controller_policy.replace_after.is_empty() {
            stage.admin(Site::Main, "POST", &format!("{path}/evacuate"), json!({}))?;
        }
    }
    ensure!(remaining.is_empty(), "lost nodes remain: {}", json!(remaining));
    if needs_upgrade {
        stage.run(|world| async move { operations::finish_upgrade(&world).await })?;
    }
    if stage.world.plan.has(Feature::RaiseReplicas) {
        undo_removals(stage)?;
    }
    controllers::complete(stage)
}

/// Cancelling a replica that was added without a source counts as its removal. The health warning then asks for another.
fn undo_removals(stage: &mut Stage<'_>) -> Result<()> {
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    for warning in items(&cluster["warnings"]) {
        if warning["message"]
            .as_str()
            .is_some_and(|text| text.contains("an operator has removed one"))
        {
            let path = format!("/v1/groups/{}/members", warning["subject"].as_str().unwrap_or_default());
            // Refused unless the node lacks a replica.
            let mut nodes = stage.cluster.present_nodes().into_iter();
            let added = nodes.any(|node| {
                let change = json!({ "node": format!("n{node}") });
                stage.admin(Site::Main, "POST", &path, change).is_ok()
            });
            ensure!(added, "{warning}");
        }
    }
    Ok(())
}

/// Below feature level 5 a move to a lost node is not cancelled, and that node keeps the upgrade from finishing.
fn remove_lost_targets(stage: &mut Stage<'_>) -> Result<()> {
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    for group in items(&cluster["groups"]).filter(|_| cluster["feature_level"] != features::NEWEST) {
        let is_moving = items(&group["members"]).any(|member| member["leaving"] == true);
        for target in items(&group["members"]).filter(|member| is_moving && member["role"] == "learner") {
            let (name, node) = (
                group["name"].as_str().unwrap_or_default(),
                process_number(&target["node"])?,
            );
            if stage.lost.contains(&node) {
                stage.admin(
                    Site::Main,
                    "DELETE",
                    &format!("/v1/groups/{name}/members/n{node}"),
                    Value::Null,
                )?;
            }
        }
    }
    Ok(())
}

/// Recovers a new Raft group that never had a leader, because its bootstrap replica is lost. Nothing else may be lost by that.
fn recover_unstarted(stage: &mut Stage<'_>) -> Result<()> {
    let groups = stage.get(Site::Main, "/v1/groups")?;
    let Some(group) = items(&groups["items"]).find(|group| group["leader"].is_null() && group["term"] == 0) else {
        return Ok(());
    };
    if group["quorum_lost"] == true {
        let lost: Vec<String> = stage.lost.iter().map(|node| format!("n{node}")).collect();
        let accepted = json!({ "accept_data_loss": true, "offset_gap": 1_000_000_000, "lost_nodes": lost });
        stage.admin(Site::Main, "POST", "/v1/cluster/recover", accepted)?;
    }
    bail!("a Raft group has never had a leader: {group}")
}

/// Fails while `flotilla cluster health --strict` would report a risk.
fn check_health(stage: &mut Stage<'_>) -> Result<()> {
    let cluster = stage.get(Site::Main, "/v1/cluster")?;
    let findings: Vec<&Value> = items(&cluster["problems"]).chain(items(&cluster["warnings"])).collect();
    ensure!(findings.is_empty(), "{}", json!(findings));
    Ok(())
}

/// Fails unless each Raft group has enough equal replicas, and no change of them pending. It has more than three if an
/// operator has replaced one replica twice.
fn check_replicas(stage: &mut Stage<'_>) -> Result<()> {
    let groups = stage.get(Site::Main, "/v1/groups")?;
    for group in items(&groups["items"]) {
        let is_settled =
            |member: &Value| member["role"] != "learner" && member["leaving"] != true && member["joining"] != true;
        let members = &group["members"];
        ensure!(
            items(members).count() >= REPLICAS && items(members).all(is_settled),
            "{} has {members}",
            group["name"]
        );
    }
    stage.replicated_indexes().map(drop)
}
