//! Reports the load of a Raft group, as measured by its leader.

use std::collections::BTreeMap;
use std::time::Instant;

use flotilla_api::http;
use flotilla_controller::planning::Rate;
use flotilla_replica::Replica;
use flotilla_replica::load_meter::GroupRates;
use serde::{Deserialize, Serialize};

/// Maximum number of queues that a leader reports individually, busiest first. The rest are summed.
const REPORTED_QUEUES_MAX: usize = 10_000;

/// The load that a leader reports.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LoadReport {
    /// Rates by topic id (as assigned by the controllers) and queue number.
    pub queues: Vec<(u64, u32, Rate)>,
    pub others: Rate,
}

/// Rounds a rate for the API.
pub fn to_api_rate(rate: Rate) -> http::Rate {
    http::Rate::per_second(rate.messages, rate.bytes)
}

/// Returns the measured rates if the replica has been the leader long enough for them to settle.
fn measured(replica: &Replica) -> Option<GroupRates> {
    let rates = replica.load.rates(Instant::now())?;
    rates.is_settled().then_some(rates)
}

/// Returns the total incoming rate of a replica's Raft group; `None` unless it has been the leader long enough.
pub fn of_group(replica: &Replica) -> Option<Rate> {
    measured(replica).map(|rates| rates.all())
}

/// Returns the incoming rate of each queue of a topic that is open in a replica's Raft group. Empty on a follower.
pub fn of_topic(replica: &Replica, topic: &str) -> BTreeMap<u32, Rate> {
    let rates = replica.load.rates_of(topic, Instant::now());
    let Some(rates) = rates else { return BTreeMap::new() };
    let open = replica.state.queues_of(topic).into_iter();
    open.map(|queue| (queue, rates.get(&queue).copied().unwrap_or_default()))
        .collect()
}

/// Returns the load report for the planner; `None` if the replica has no settled measurements.
pub fn report(replica: &Replica) -> Option<LoadReport> {
    let rates = measured(replica)?;
    let mut report = LoadReport {
        others: rates.others,
        ..LoadReport::default()
    };
    replica.state.with(|state| {
        for (name, queue, rate) in rates.queues {
            // Skip queues that have been deleted or moved since.
            if let Some(topic) = state.topics.get(&name)
                && state.topics.queue(&name, queue).is_some()
            {
                report.queues.push((topic.uid, queue, rate));
            }
        }
    });
    if report.queues.len() > REPORTED_QUEUES_MAX {
        report.queues.sort_by_key(|(_, _, rate)| std::cmp::Reverse(rate.load()));
        for (_, _, rate) in report.queues.drain(REPORTED_QUEUES_MAX..) {
            report.others += rate;
        }
    }
    Some(report)
}
