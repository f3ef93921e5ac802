//! A cluster in three zones grows from three nodes, loses a zone and shrinks, while clients send.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::{pull_request, pulled};
use flotilla_virtual_os as os;
use serde_json::json;

use super::driver::{Driver, TOPIC, ms};
use super::traffic::Sends;
use crate::cluster::{process_number, zone_of};
use crate::http::items;

/// Moves run one at a time, and a large cluster needs dozens.
const BALANCED_WITHIN: Duration = Duration::from_secs(600);

/// The nodes of each Raft group, and whether the group is ending.
type Layout = Vec<(Vec<u16>, bool)>;

pub fn play(driver: &mut Driver, nodes: u16) -> Result<()> {
    let queues = driver.queues.clone();
    let growing = Sends::record(driver, &queues[..1], |driver| {
        while driver.cluster.nodes < nodes {
            driver.cluster.add_node()?;
        }
        await_balance(driver, nodes)
    })?;
    growing.all_acked()?;

    let lost: Vec<u16> = (1..=nodes).filter(|node| zone_of(*node) == zone_of(3)).collect();
    let before = layout(driver)?;
    let losing = Sends::record(driver, &queues[..1], |driver| {
        driver.cluster.kill_all(lost.clone(), true)?;
        driver.run_for(ms(5_000));
        Ok(())
    })?;
    let pause = losing.select(|send| !lost.contains(&send.node))?.pause()?;
    driver.at_most("pause after the loss of a zone", pause, ms(2_000));
    let groups = driver.get("/v1/groups")?;
    ensure!(
        items(&groups["items"]).all(|group| group["leader"].is_string()),
        "{groups}"
    );
    driver.cluster.start_all(lost)?;
    await_balance(driver, nodes)?;
    ensure!(layout(driver)? == before, "replicas moved because a zone was down");

    let remaining = nodes / 3 * 2;
    for node in remaining + 1..=nodes {
        driver.http("POST", &format!("/v1/nodes/n{node}/evacuate"), json!({}))?;
    }
    await_balance(driver, remaining)?;
    check_stored(driver, &[growing, losing])
}

fn layout(driver: &mut Driver) -> Result<Layout> {
    let groups = driver.get("/v1/groups")?;
    let groups = items(&groups["items"]).map(|group| {
        let members = items(&group["members"]).map(|member| process_number(&member["node"]));
        Ok((members.collect::<Result<_>>()?, group["ending"] == true))
    });
    groups.collect()
}

/// Checks that the nodes up to `nodes` have all replicas, one per zone and Raft group, and nearly equally many.
fn check_balance(layout: &Layout, nodes: u16) -> Result<()> {
    let mut counts: BTreeMap<u16, usize> = (1..=nodes).map(|node| (node, 0)).collect();
    for (members, is_ending) in layout {
        let zones: BTreeSet<&str> = members.iter().map(|node| zone_of(*node)).collect();
        ensure!(members.len() == 3 && zones.len() == 3, "a Raft group is on {members:?}");
        ensure!(
            members.iter().all(|node| *node <= nodes),
            "a Raft group is on {members:?}"
        );
        for node in members.iter().filter(|_| !is_ending) {
            *counts.entry(*node).or_default() += 1;
        }
    }
    let is_uneven = |(node, count): (&u16, &usize)| {
        let mut others = counts.iter();
        *count == 0 || others.any(|(other, fewer)| zone_of(*other) == zone_of(*node) && fewer + 1 < *count)
    };
    ensure!(!counts.iter().any(is_uneven), "replicas per node: {counts:?}");
    Ok(())
}

fn await_balance(driver: &mut Driver, nodes: u16) -> Result<()> {
    let begin = os::now();
    loop {
        driver.run_for(ms(2_000));
        match layout(driver).and_then(|layout| check_balance(&layout, nodes)) {
            Ok(()) => break,
            Err(error) if os::now() - begin > BALANCED_WITHIN => return Err(error),
            Err(_) => {}
        }
    }
    driver.at_most(&format!("balancing {nodes} nodes"), os::now() - begin, BALANCED_WITHIN);
    Ok(())
}

fn check_stored(driver: &mut Driver, all: &[Sends]) -> Result<()> {
    let mut stored = BTreeMap::new();
    for ((queue, offset), send) in all.iter().flat_map(Sends::acked) {
        if !stored.contains_key(&offset) {
            let response = driver.call(1, pull_request(TOPIC, queue.into(), offset, Duration::ZERO))?;
            stored.extend(pulled(&response, TOPIC, queue)?);
        }
        ensure!(stored.get(&offset) == Some(&send.body), "lost: {send:?}");
    }
    Ok(())
}
