//! The load of all Raft groups, which plans go by.

use std::sync::Arc;
use std::time::Duration;

use flotilla_controller::planning::{GroupLoad, Loads};
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout_at;

use super::execute::at_leader;
use super::leader_part::load::Report;
use super::part::{Part, ReadPart};
use crate::cluster::Broker;

/// How long the leaders of all groups may take together.
const GATHER_MAX: Duration = Duration::from_secs(3);
/// Leaders asked at a time.
const ASKED_MAX: usize = 64;

/// Asks the leaders of all Raft groups. Leaders that do not answer in time are missing.
pub async fn gather(broker: &Arc<Broker>) -> Loads {
    let deadline = tokio::time::Instant::now() + GATHER_MAX;
    let asked = broker.directory.groups().into_iter().map(|(group, _)| async move {
        let answer = at_leader(broker, group, &Part::Read(ReadPart::Load)).await.ok()?;
        let report: Report = serde_json::from_value(answer.body).ok()?;
        Some((group, report))
    });
    let mut answers = stream::iter(asked).buffer_unordered(ASKED_MAX);
    let mut loads = Loads::default();
    while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
        let Some((group, report)) = answer else { continue };
        let queues = report.queues.into_iter();
        let load = GroupLoad {
            queues: queues.map(|(topic, queue, rate)| ((topic, queue), rate)).collect(),
            others: report.others,
        };
        loads.insert(group, load);
    }
    loads
}
