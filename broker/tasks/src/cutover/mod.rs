//! Moves consumer groups and queues from a link's source to this cluster; `docs/internals/cutover.md` has the design.
//!
//! The node that coordinates a consumer group copies its offsets and switches it over ([`groups`]), and then fetches its
//! retries ([`retries`], [`pops`]). A queue's leader promotes and drains it ([`drain`]). The other modules serve the
//! operator's requests.

pub mod completeness;
mod drain;
mod groups;
mod known_dead_letters;
pub mod pending;
mod pops;
pub mod promotion;
mod retries;
pub mod revert;
mod round;
pub mod status;

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::leader_call;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::link::LinkChange;
use flotilla_controller::state::Command;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::{LinkReport, calls};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::{StreamExt, TryStreamExt, stream};

/// Queues or consumer groups that a task serves at a time.
const CONCURRENCY: usize = 16;
/// How often consumer groups are compared with the source.
const GROUP_INTERVAL: Duration = Duration::from_secs(2);
/// How often promoted queues are checked for late messages.
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);

/// Compares consumer groups with the source, and switches them over.
#[derive(Default)]
pub struct GroupSwitches(groups::Observations);

impl Task<Broker> for GroupSwitches {
    const SCHEDULE: Schedule = Schedule::every(GROUP_INTERVAL, "cutover-groups");

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        // The round after the last link's deletion removes what is left of it.
        if self.0.is_empty() && has_no_links(broker) {
            return wait_for_link(broker).await;
        }
        groups::round(broker, &mut self.0).await;
        Ok(Next::Interval)
    }
}

/// Separate from [`Drains`], which may wait for an unreachable source and must not delay a forced promotion.
pub struct Promotions;

impl Task<Broker> for Promotions {
    const SCHEDULE: Schedule = Schedule::every(DRAIN_INTERVAL, "cutover-promotions").and_on_metadata_change();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        if has_no_links(broker) {
            return Ok(Next::WHEN_WOKEN);
        }
        Next::Interval.despite(drain::promote_queues(broker).await)
    }
}

pub struct Drains;

impl Task<Broker> for Drains {
    const SCHEDULE: Schedule = Schedule::every(DRAIN_INTERVAL, "cutover-drains");

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        if has_no_links(broker) {
            return wait_for_link(broker).await;
        }
        drain::drain_queues(broker).await;
        Ok(Next::Interval)
    }
}

fn has_no_links(broker: &Broker) -> bool {
    broker.metadata.read(|metadata| metadata.links.is_empty())
}

/// Keeps a cluster without links from waking these tasks. Ends the round, so that the next one checks its conditions.
async fn wait_for_link(broker: &Broker) -> Outcome {
    let mut epochs = broker.metadata.subscribe();
    while has_no_links(broker) && epochs.changed().await.is_ok() {}
    Ok(Next::NOW)
}

/// Collects the state of a link from the leaders of all Raft groups.
pub async fn report(broker: &Arc<Broker>, link: &str) -> Result<LinkReport, Failure> {
    let call = calls::Report { link: link.to_owned() };
    let mut whole = LinkReport::default();
    for part in leader_call::call_each(broker, broker.directory.group_numbers(), call).await? {
        whole.promoted.extend(part.promoted);
        whole.groups.extend(part.groups);
    }
    Ok(whole)
}

/// Runs futures with limited concurrency, and returns their results in order.
async fn run_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    stream::iter(futures).buffered(CONCURRENCY).collect().await
}

/// Like [`run_all`], but fails if any future does.
async fn try_all<T, F: Future<Output = Result<T, Failure>>>(futures: Vec<F>) -> Result<Vec<T>, Failure> {
    stream::iter(futures).buffered(CONCURRENCY).try_collect().await
}

/// Changes a link, and waits until the live nodes know.
pub async fn change_link(broker: &Broker, link: &str, change: LinkChange) -> Result<(), ControllerError> {
    let name = link.to_owned();
    let epoch = broker
        .controllers
        .propose(Command::ChangeLink { name, change })
        .await?
        .epoch();
    topic_changes::wait_for_epoch(broker, epoch).await;
    topic_changes::wait_for_propagation(broker, epoch).await;
    Ok(())
}

/// Records on which side a consumer group is active.
async fn set_active(broker: &Broker, link: &str, group: &str, here: bool) -> Result<(), Failure> {
    let group = group.to_owned();
    Ok(change_link(broker, link, LinkChange::SetGroupActive { group, here }).await?)
}
