//! Changes the nodes of the main site: they join, are down for long or never return, and get more replicas. Each incident
//! returns whether it has happened.

use anyhow::Result;

use super::coverage::Event;
use super::plan::REPLICAS;
use super::stage::Stage;
use super::world::Site;
use super::{disks, operations};
use crate::http::items;

const NODES_MAX: usize = 5;
/// Most random moves are refused, because their target has a replica.
const MOVE_ATTEMPTS: usize = 12;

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

/// A node never returns, mostly one that is receiving a replica.
pub fn lose(stage: &mut Stage<'_>) -> Result<bool> {
    if !std::mem::take(&mut stage.may_lose_node) {
        return Ok(false);
    }
    let target = if stage.world.random.one_in(4) {
        None
    } else {
        start_move(stage)?
    };
    let node = target.filter(|node| !stage.cluster.absent.contains(node));
    let node = node.unwrap_or_else(|| stage.world.node(Site::Main));
    let groups = stage.get(Site::Main, "/v1/groups").unwrap_or_default();
    let mut members = items(&groups["items"]).flat_map(|group| items(&group["members"]));
    let is_target = members.any(|member| member["role"] == "learner" && member["node"] == format!("n{node}"));
    stage.world.note(Event::LostMoveTarget, is_target);
    stage.cluster.trace.add("incident", format!("n{node} never returns"));
    stage.in_outage.take_if(|down| *down == node);
    stage.lost.push(node);
    take_down(stage, node)?;
    Ok(true)
}

/// Tries to start a replica move, and lets it run for a moment. Returns its target.
fn start_move(stage: &mut Stage<'_>) -> Result<Option<u16>> {
    if stage.cluster.present_nodes().len() <= REPLICAS {
        add(stage)?;
    }
    for _ in 0..MOVE_ATTEMPTS {
        let started = stage.run(|world| async move { operations::move_replica(&world, Site::Main, false).await });
        let random = &stage.world.random;
        stage.wait(random.millis(0..500) / random.pick(&[1, 10]))?;
        if let Ok(target) = started {
            return Ok(Some(target));
        }
    }
    Ok(None)
}

pub fn lose_disk(stage: &mut Stage<'_>) -> Result<bool> {
    let may_lose = std::mem::take(&mut stage.may_lose_node);
    if may_lose {
        empty_disk(stage)?;
    }
    Ok(may_lose)
}

/// A node without flipped bits returns with an empty disk, and is refilled.
pub fn empty_disk(stage: &mut Stage<'_>) -> Result<()> {
    let mut nodes = stage.cluster.present_nodes();
    nodes.retain(|node| Some(*node) != stage.damage.node);
    let node = stage.world.random.pick(&nodes);
    stage.cluster.trace.add("incident", format!("n{node} loses its disk"));
    stage.has_lost_disk = true;
    stage.cluster.wipe(&[node])?;
    stage.cluster.start(node)?;
    Ok(stage.wait_up_to(3)?)
}

/// Takes a node down until the next call, or brings it back.
pub fn toggle_outage(stage: &mut Stage<'_>) -> Result<bool> {
    if stage.in_outage.is_some() || stage.cluster.present_nodes().len() < REPLICAS {
        end_outage(stage)?;
        return Ok(false);
    }
    disks::await_producers(stage)?;
    let node = stage.world.node(Site::Main);
    stage.cluster.trace.add("incident", format!("n{node} is down for long"));
    stage.in_outage = Some(node);
    take_down(stage, node)?;
    // The others mostly replace what it has.
    if !stage.backlogs.is_empty() && !stage.world.random.one_in(4) {
        disks::change_backlog(stage)?;
        disks::await_producers(stage)?;
    }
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

/// Raises `policy.replicas`, or sometimes lowers it again.
pub fn change_replicas(stage: &mut Stage<'_>) -> Result<bool> {
    if stage.is_redundant
        && stage.lost.is_empty()
        && stage.cluster.controller_policy.replicas == REPLICAS
        && stage.world.random.one_in(2)
    {
        stage.cluster.trace.add("incident", "policy.replicas is lowered");
        // The Raft group of a node that joins now does not survive a lost disk.
        stage.forbid_losses();
        stage.is_redundant = false;
        stage.cluster.controller_policy.replicas = REPLICAS - 1;
        stage.world.note(Event::LoweredReplicas, true);
        restart_controllers(stage)?;
        return Ok(false);
    }
    raise_replicas(stage)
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
    restart_controllers(stage)?;
    Ok(true)
}

fn restart_controllers(stage: &mut Stage<'_>) -> Result<()> {
    for controller in stage.cluster.controllers.clone() {
        stage.cluster.kill(controller, false)?;
        stage.cluster.start(controller)?;
        stage.wait_up_to(1)?;
    }
    Ok(())
}
