//! Tells remoting push consumers of an offset reset that they have not adopted.
//!
//! A pull is redirected to the new offset, but a consumer whose listener is stuck has a full buffer and does not pull. The
//! request that reaches it (RESET_CONSUMER_CLIENT_OFFSET) pauses all its topics for 10 s, and would repeat messages if it
//! were adopting the reset already. So it goes only to members that have had time for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{Connection, ConsumeType, MessageModel};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ResetOffsetHeader;
use flotilla_base::error::Failure;
use flotilla_base::process::runner::{Next, Outcome, Schedule, Task};
use flotilla_cluster::context::{Broker, OnReplica, Origin};
use flotilla_controller::subscription_group::RequestMode;
use flotilla_handlers::{consumer_stats, reset_offset};
use flotilla_service::members::client_calls;
use flotilla_state::State;
use tokio::time::Instant;
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client takes to adopt a reset, either way: Go and older Java clients sleep for 10 s.
const ADOPTION_TIME: Duration = Duration::from_secs(12);
/// After this many requests, the pauses do more harm than good. The reset stays pending.
const REQUESTS_MAX: u32 = 3;
/// Consumer groups and topics that one round looks at.
const LOOKS_MAX: usize = 64;

/// The pending resets of a consumer group in a topic.
#[derive(Default)]
struct Pending {
    /// Queues with their targets.
    offsets: Vec<(u32, i64)>,
    /// The time of the latest reset.
    at_ms: i64,
    /// The clients that lock these queues, or `None` if any member may have one of them.
    holders: Option<Vec<String>>,
}

struct Watch {
    at_ms: i64,
    next_look: Instant,
    /// The members that were there at the last look, and those that were sent a request then.
    present: Vec<Connection>,
    told: Vec<Connection>,
    requests: u32,
    next_request: Instant,
}

/// By consumer group and topic.
#[derive(Default)]
pub struct StuckResets(BTreeMap<(String, String), Watch>);

impl Task<OnReplica> for StuckResets {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "stuck-resets").on_leader().quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (now_ms, now) = (replica.clock.now_ms(), Instant::now());
        let pending = replica.state.with(|state| pending(state, now_ms));
        self.0
            .retain(|key, watch| pending.contains_key(key) || !watch.told.is_empty());
        for (key, resets) in &pending {
            if self.0.get(key).is_none_or(|watch| watch.at_ms != resets.at_ms) {
                let watch = Watch {
                    at_ms: resets.at_ms,
                    next_look: now,
                    present: Vec::new(),
                    told: Vec::new(),
                    requests: 0,
                    next_request: now,
                };
                self.0.insert(key.clone(), watch);
            }
        }
        let mut due: Vec<_> = self.0.iter_mut().filter(|(_, watch)| watch.next_look <= now).collect();
        due.sort_by_key(|(_, watch)| watch.next_look);
        for (key @ (group, topic), watch) in due.into_iter().take(LOOKS_MAX) {
            watch.next_look = Instant::now() + ADOPTION_TIME;
            // A client that has dropped a queue takes it again with its next rebalance, up to 20 s later.
            for member in std::mem::take(&mut watch.told) {
                let notice =
                    RemotingCommand::request(codes::NOTIFY_CONSUMER_IDS_CHANGED).with_field("consumerGroup", group);
                client_calls::push_to_member(broker, group, &member.client_id, notice).await;
            }
            if let Some(resets) = pending
                .get(key)
                .filter(|_| watch.requests < REQUESTS_MAX && watch.next_request <= now)
            {
                look(broker, (group, topic), resets, watch)
                    .await
                    .map_err(|failure| failure.to_string())?;
            }
        }
        Ok(Next::Interval)
    }
}

fn pending(state: &State, now_ms: i64) -> BTreeMap<(String, String), Pending> {
    let mut all: BTreeMap<_, Pending> = BTreeMap::new();
    for (group, topic, queue) in state.resets.keys() {
        let reset = state
            .resets
            .get(group, topic, queue)
            .filter(|reset| !reset.is_overdue(now_ms));
        let Some(reset) = reset.filter(|_| state.topics.queue(topic, queue).is_some()) else {
            continue;
        };
        let pending = all
            .entry((group.to_owned(), topic.to_owned()))
            .or_insert_with(|| Pending {
                holders: Some(Vec::new()),
                ..Pending::default()
            });
        pending.offsets.push((queue, reset.offset));
        pending.at_ms = pending.at_ms.max(reset.at_ms);
        match state
            .locks
            .get(group, topic, queue)
            .filter(|lock| !lock.is_expired(now_ms))
        {
            Some(lock) => pending
                .holders
                .iter_mut()
                .for_each(|holders| holders.push(lock.client_id.clone())),
            None => pending.holders = None,
        }
    }
    all
}

/// Sends the request to the members that were already there at the last look.
async fn look(
    broker: &Arc<Broker>,
    (group, topic): (&str, &str),
    resets: &Pending,
    watch: &mut Watch,
) -> Result<(), Failure> {
    let config = broker.directory.subscription_group(group);
    let pulls = config.is_none_or(|config| config.request_mode(topic) == RequestMode::Pull);
    let members = consumer_stats::members(broker, group, &Origin::local(broker)).await?;
    let members = members.filter(|members| {
        let pushes =
            members.consume_type == ConsumeType::Passively && members.message_model == MessageModel::Clustering;
        pulls && pushes && members.subscriptions.contains_key(topic)
    });
    let mut members = members.map_or_else(Vec::new, |members| members.connections);
    members.retain(|member| {
        resets
            .holders
            .as_ref()
            .is_none_or(|holders| holders.contains(&member.client_id))
    });
    let was_present = |member: &Connection| watch.present.iter().any(|other| other.client_id == member.client_id);
    (watch.told, watch.present) = members.into_iter().partition(was_present);
    if !watch.told.is_empty() {
        let header = ResetOffsetHeader {
            topic,
            consumer_group: group,
            timestamp: resets.at_ms,
            force: true,
            queue: None,
            offset: None,
        };
        // After a failover, a member is connected again only with its next heartbeat.
        if !reset_offset::notify_members(broker, &header, &watch.told, &resets.offsets).await {
            watch.present.append(&mut watch.told);
            return Ok(());
        }
        watch.requests += 1;
        // Every Raft group of the topic may send a request, and a client handles one after the other.
        let senders = broker.directory.open_groups_of(topic).len();
        watch.next_request = Instant::now() + ADOPTION_TIME * senders as u32;
        info!(
            consumer_group = group,
            topic, "consumers have not adopted an offset reset; told them directly"
        );
    }
    Ok(())
}
