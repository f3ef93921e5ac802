//! Simulates the whole product: `flotilla-sim --product`.
//!
//! A seed chooses a [`plan`] of features and faults. While [`traffic`] and routine [`operations`] run, rounds of faults and
//! [`incidents`] alternate with the procedures of the manual: [`disasters`] and [`links`]. After each round the site must
//! [settle](settling). The [`model`] records what was acknowledged, and a [`reading`] of a site must agree with it.

mod controllers;
pub mod coverage;
mod damage;
mod disasters;
mod disks;
mod ending;
mod failing;
mod history;
mod incidents;
mod links;
mod model;
mod nodes;
mod operations;
mod plan;
mod reading;
mod settling;
mod stage;
mod traffic;
mod world;

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_group_simulator::random::Random;

pub use self::plan::{Feature, Focus, Plan};
use self::stage::Stage;
use crate::cluster::Cluster;
use crate::summary::Summary;

/// Runs a plan. Routine operations and faults last for `duration` before the first procedure.
pub fn play(cluster: &mut Cluster, plan: Plan, duration: Duration, random: &Random, summary: &mut Summary) {
    summary.plan = plan.to_string();
    cluster.trace.add("plan", &summary.plan);
    let mut stage = Stage::new(cluster, plan, random);
    let outcome = run(&mut stage, duration);
    if outcome.is_err() {
        stage.trace_layout();
    }
    stage.report(summary);
    summary
        .violations
        .extend(outcome.err().map(|error| format!("{error:#}")));
}

fn run(stage: &mut Stage<'_>, duration: Duration) -> Result<()> {
    stage.start()?;
    if stage.world.plan.has(Feature::Failover) {
        links::set_up_standby(stage)?;
    }
    incidents::round(stage, duration)?;
    // Bits flip, and nodes are lost, only where every replica has a copy. A second round then meets the damage.
    let plan = stage.world.plan.clone();
    if plan.has(Feature::FlippedBit) {
        incidents::corrupt(stage)?;
    }
    if plan.has_any(&[Feature::FlippedBit, Feature::RaiseReplicas]) {
        incidents::round(stage, duration / 2)?;
    }
    for procedure in stage.world.plan.procedures.clone() {
        // A failover without a failback, or a migration, leaves only the second site.
        if !stage.world.is_main_active() {
            break;
        }
        stage.cluster.trace.add("procedure", format!("{procedure:?}"));
        let outcome = match procedure {
            Feature::Recovery => disasters::recover(stage),
            Feature::Restore => disasters::restore(stage),
            Feature::Drill => disasters::drill(stage),
            Feature::Failover => links::fail_over(stage),
            Feature::Migration => links::migrate_away(stage),
            other => unreachable!("{other:?} is no procedure"),
        };
        outcome.with_context(|| format!("{procedure:?}"))?;
        stage.world.reach(procedure);
        // Routine operations go on with what the procedure has left.
        if procedure == Feature::Recovery || procedure == Feature::Restore {
            stage.keep_busy(stage.world.random.millis(2_000..10_000))?;
            settling::settle(stage)?;
        }
    }
    ending::finish(stage)
}
