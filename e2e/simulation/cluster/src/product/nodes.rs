//! Changes the nodes of the main site: they join, are down for long or never return, and get more replicas. Each incident
//! returns whether it has happened.

use anyhow::Result;

use super::coverage::Event;
use super::plan::REPLICAS;
use super::stage::Stage;
use super::world::Site;
use crate::cluster::process_number;
use crate::http::items;

const NODES_MAX: usize = 5;

pub fn join(stage: &mut Stage<'_>) -> Result<bool> {
    let has_room = stage.cluster.present_nodes().len() < NODES_MAX;
    if has_room {
        add(stage)?;
    }
    Ok(has_room)
}

fn add(stage: &mut Stage<'_>) -> Result<()> {
    stage.cluster.add_node()?;
    stage.publish_nodes();
    Ok(())
}

/// Adds nodes until there is one for each replica.
pub fn replenish(stage: &mut Stage<'_>) -> Result<()> {
    while stage.cluster.present_nodes().len() < stage.cluster.controller_policy.replicas {
        add(stage)?;
    }
    Ok(())
}

/// A node never returns, mostly one that is receiving a replica. That takes the place of the round's lost disk.
pub fn lose(stage: &mut Stage<'_>) -> Result<bool> {
    if !stage.faults.may_lose_disk() {
        return Ok(false);
    }
    stage.faults.allow_disk_loss(false);
    let groups = stage.get(Site::Main, "/v1/groups").unwrap_or_default();
    let members = items(&groups["items"]).flat_map(|group| items(&group["members"]));
    let mut learners = members.filter(|member| member["role"] == "learner");
    let target = learners.find_map(|member| process_number(&member["node"]).ok());
    stage.world.note(Event::LostMoveTarget, target.is_some());
    let node = target.unwrap_or_else(|| stage.world.node(Site::Main));
    stage.cluster.trace.add("incident", format!("n{node} never returns"));
    stage.in_outage.take_if(|down| *down == node);
    stage.lost.push(node);
    take_down(stage, node)?;
    Ok(true)
}

/// Takes a node down until the next call, or brings it back.
pub fn toggle_outage(stage: &mut Stage<'_>) -> Result<bool> {
    if stage.in_outage.is_some() || stage.cluster.present_nodes().len() < REPLICAS {
        end_outage(stage)?;
        return Ok(false);
    }
    let node = stage.world.node(Site::Main);
    stage.cluster.trace.add("incident", format!("n{node} is down for long"));
    stage.in_outage = Some(node);
    take_down(stage, node)?;
    Ok(true)
}

pub fn end_outage(stage: &mut Stage<'_>) -> Result<()> {
    if let Some(node) = stage.in_outage.take() {
        stage.cluster.absent.remove(&node);
        stage.cluster.start(node)?;
        stage.publish_nodes();
    }
    Ok(())
}

fn take_down(stage: &mut Stage<'_>, node: u16) -> Result<()> {
    stage.cluster.absent.insert(node);
    stage.cluster.kill(node, true)?;
    stage.publish_nodes();
    Ok(())
}

/// Restarts the controllers with a higher `policy.replicas`, before or after the nodes for it have joined.
pub fn raise_replicas(stage: &mut Stage<'_>) -> Result<bool> {
    if stage.cluster.controller_policy.replicas == REPLICAS {
        return Ok(false);
    }
    stage.cluster.trace.add("incident", "policy.replicas is raised");
    stage.cluster.controller_policy.replicas = REPLICAS;
    replenish(stage)?;
    stage.wait_up_to(2)?;
    for controller in stage.cluster.controllers.clone() {
        stage.cluster.kill(controller, false)?;
        stage.cluster.start(controller)?;
        stage.wait_up_to(1)?;
    }
    Ok(true)
}
