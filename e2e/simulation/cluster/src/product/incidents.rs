//! Causes the events that outlast a fault, in any order and overlapping: the main site's [`nodes`] and [`controllers`] come and go,
//! and its [`disks`] fill.

use std::time::Duration;

use anyhow::Result;

use super::stage::Stage;
use super::{Feature, controllers, disks, nodes, settling};

const INCIDENTS: [Feature; 8] = [
    Feature::ChangeControllers,
    Feature::Join,
    Feature::LostNode,
    Feature::LostDisk,
    Feature::Outage,
    Feature::RaiseReplicas,
    Feature::Backlog,
    Feature::ForeignData,
];
/// A round has each incident of the plan once, and up to this many again.
const REPEATS_MAX: u16 = 3;

/// Mixes incidents with faults that last for `duration` in all, and then lets the site settle.
pub fn round(stage: &mut Stage<'_>, duration: Duration) -> Result<()> {
    let (plan, random) = (stage.world.plan.clone(), stage.world.random.clone());
    // A round loses at most one copy: by flipped bits, by an incident, or by a fault, which may also hit a controller.
    let may_lose = stage.is_redundant && stage.damage.node.is_none();
    stage.may_lose_node = may_lose && plan.has_any(&[Feature::LostNode, Feature::LostDisk]) && !random.one_in(4);
    stage.faults.allow_disk_loss(may_lose && !stage.may_lose_node);
    let mut incidents: Vec<Feature> = INCIDENTS.into_iter().filter(|incident| plan.has(*incident)).collect();
    incidents.extend((0..random.one_to(REPEATS_MAX)).filter_map(|_| plan.pick(&random, &INCIDENTS, 0)));
    incidents.sort_by_cached_key(|_| random.next());
    // Mostly the others meet disks that hold a backlog.
    let backlog = incidents.iter().position(|incident| *incident == Feature::Backlog);
    if let Some(backlog) = backlog.filter(|_| !random.one_in(4)) {
        incidents[backlog..].rotate_left(1);
    }
    let count = incidents.len().max(1);
    for _ in 0..count {
        if let Some(incident) = incidents.pop() {
            begin(stage, incident)?;
        }
        stage.disturb(duration / count as u32)?;
        // Long enough for logs to be trimmed.
        if stage.in_outage.is_some() && random.one_in(2) {
            stage.idle(random.millis(2_000..20_000))?;
        }
    }
    stage.forbid_losses();
    // Under dense faults few operations succeed.
    stage.wait(duration / 2)?;
    settling::settle(stage)
}

/// Flips bits on one node, and may then empty the disk of another, so that its refills meet the damage.
pub fn corrupt(stage: &mut Stage<'_>) -> Result<()> {
    let has_tables = stage.world.random.one_in(3);
    if !stage.damage.flip_bits(stage.cluster, &stage.world, has_tables)? {
        return Ok(());
    }
    stage.world.reach(Feature::FlippedBit);
    if !has_tables && stage.world.plan.has(Feature::LostDisk) {
        nodes::empty_disk(stage)?;
        stage.world.reach(Feature::LostDisk);
        // Faults wait, because a damaged replica may not survive a restart, and only one would be left.
        stage.with_placement_paused(|stage| stage.eventually("the node is refilled", Stage::replicated_indexes))?;
    }
    Ok(())
}

fn begin(stage: &mut Stage<'_>, incident: Feature) -> Result<()> {
    let has_begun = match incident {
        Feature::ChangeControllers => controllers::change(stage)?,
        Feature::Join => nodes::join(stage)?,
        Feature::LostNode => nodes::lose(stage)?,
        Feature::LostDisk => nodes::lose_disk(stage)?,
        Feature::Outage => nodes::toggle_outage(stage)?,
        Feature::RaiseReplicas => nodes::change_replicas(stage)?,
        Feature::Backlog => disks::change_backlog(stage)?,
        Feature::ForeignData => disks::change_foreign_data(stage)?,
        other => unreachable!("{other:?} is no incident"),
    };
    if has_begun {
        stage.world.reach(incident);
    }
    Ok(())
}
