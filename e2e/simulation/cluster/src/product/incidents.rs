//! Causes the events that outlast a fault, in any order and overlapping: the main site's [`nodes`] and [`controllers`] come and go,
//! and its [`disks`] fill.

use std::time::Duration;

use anyhow::Result;

use super::stage::Stage;
use super::{Feature, controllers, disks, nodes, settling};

const INCIDENTS: [Feature; 7] = [
    Feature::ChangeControllers,
    Feature::Join,
    Feature::LostNode,
    Feature::Outage,
    Feature::RaiseReplicas,
    Feature::Backlog,
    Feature::ForeignData,
];
const INCIDENTS_MAX: u64 = 7;

/// Mixes incidents with faults that last for `duration` in all, and then lets the site settle.
pub fn round(stage: &mut Stage<'_>, duration: Duration) -> Result<()> {
    let (plan, random) = (stage.world.plan.clone(), stage.world.random.clone());
    stage
        .faults
        .allow_disk_loss(stage.is_redundant && !stage.has_damaged_tables);
    let count = if plan.has_any(&INCIDENTS) {
        2 + random.below(INCIDENTS_MAX - 1)
    } else {
        1
    };
    for _ in 0..count {
        if let Some(incident) = plan.pick(&random, &INCIDENTS, 0) {
            begin(stage, incident)?;
        }
        stage.disturb(duration / count as u32)?;
        // Long enough for a backlog to grow, and for logs to be trimmed.
        if plan.has_any(&[Feature::Backlog, Feature::Outage]) && random.one_in(2) {
            stage.idle(random.millis(2_000..20_000))?;
        }
    }
    stage.faults.allow_disk_loss(false);
    // Under dense faults few operations succeed.
    stage.wait(duration / 2)?;
    settling::settle(stage)
}

fn begin(stage: &mut Stage<'_>, incident: Feature) -> Result<()> {
    let has_begun = match incident {
        Feature::ChangeControllers => controllers::change(stage)?,
        Feature::Join => nodes::join(stage)?,
        Feature::LostNode => nodes::lose(stage)?,
        Feature::Outage => nodes::toggle_outage(stage)?,
        Feature::RaiseReplicas => nodes::raise_replicas(stage)?,
        Feature::Backlog => disks::change_backlog(stage)?,
        Feature::ForeignData => disks::change_foreign_data(stage)?,
        other => unreachable!("{other:?} is no incident"),
    };
    if has_begun {
        stage.world.reach(incident);
    }
    Ok(())
}
