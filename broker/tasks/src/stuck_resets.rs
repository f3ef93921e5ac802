//! Tells remoting push consumers of an offset reset that they have not adopted.
//!
//! A pull is redirected to the new offset, but a consumer whose listener is stuck has a full buffer and does not pull. The
//! request that reaches it (RESET_CONSUMER_CLIENT_OFFSET) pauses all its topics for 10 s, and would repeat messages if it
//! were adopting the reset already. So it goes only to members that have had time for that, and one at a time
//! ([`flotilla_connected_clients::reset_turns`]). A C++ client pauses the listed queues for two minutes instead. It is told all
//! the same, because nothing else makes it discard its buffer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{Connection, ConsumeType, MessageModel};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ResetOffsetHeader;
use flotilla_cluster_view::cutover::consumes_at_source;
use flotilla_cluster_view::{Broker, OnReplica, Origin};
use flotilla_connected_clients::reset_turns::TURN;
use flotilla_controller::features::Feature;
use flotilla_controller::subscription_group::RequestMode;
use flotilla_controller::topic::PERM_READ;
use flotilla_errors::Failure;
use flotilla_leader_requests::members::client_calls;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_request_handlers::{consumer_stats, reset_offset};
use flotilla_state::State;
use tokio::time::Instant;
use tracing::info;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client takes to adopt a reset, either way: Go and older Java clients sleep for 10 s.
const ADOPTION_TIME: Duration = Duration::from_secs(12);
/// How often a Raft group asks for its turn while another one has it.
const TURN_RETRY: Duration = Duration::from_secs(2);
/// After this many requests to a member, the pauses do more harm than good. The reset stays pending.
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
    /// The members that were there at the last look or have been told, by client id.
    members: BTreeMap<String, Member>,
}

struct Member {
    requests: u32,
    next_request: Instant,
}

/// Makes a client rebalance after a reset. It would take its dropped queues again up to 20 s later.
struct Notice {
    due: Instant,
    group: String,
    client_id: String,
}

#[derive(Default)]
pub struct StuckResets {
    /// By consumer group and topic.
    watches: BTreeMap<(String, String), Watch>,
    notices: Vec<Notice>,
}

impl Task<OnReplica> for StuckResets {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "stuck-resets")
        .on_leader()
        .requires(Feature::FailingConsumers)
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (now_ms, now) = (replica.clock.now_ms(), Instant::now());
        for Notice { group, client_id, .. } in Vec::from_iter(self.notices.extract_if(.., |notice| notice.due <= now)) {
            let notice =
                RemotingCommand::request(codes::NOTIFY_CONSUMER_IDS_CHANGED).with_field("consumerGroup", &group);
            client_calls::push_to_member(broker, &group, &client_id, notice).await;
        }
        let mut pending = replica.state.with(|state| pending(state, now_ms));
        pending.retain(|(group, topic), _| may_tell(broker, group, topic));
        self.watches
            .retain(|key, watch| pending.get(key).is_some_and(|resets| resets.at_ms == watch.at_ms));
        for (key, resets) in &pending {
            self.watches.entry(key.clone()).or_insert_with(|| Watch {
                at_ms: resets.at_ms,
                next_look: now,
                members: BTreeMap::new(),
            });
        }
        let mut due = Vec::from_iter(self.watches.iter_mut().filter(|(_, watch)| watch.next_look <= now));
        due.sort_by_key(|(_, watch)| watch.next_look);
        for (key @ (group, topic), watch) in due.into_iter().take(LOOKS_MAX) {
            look(broker, (group, topic), &pending[key], watch, &mut self.notices)
                .await
                .map_err(|failure| failure.to_string())?;
        }
        Ok(Next::Interval)
    }
}

/// Returns false if the group's pulls are refused or held back, so that a pending reset does not mean a stuck consumer. A link
/// keeps resetting the offsets of a group that is still active at its source.
fn may_tell(broker: &Broker, group: &str, topic: &str) -> bool {
    let config = broker.directory.subscription_group(group);
    let is_readable = (broker.directory.queues_and_perm(topic)).is_some_and(|(_, perm)| perm & PERM_READ != 0);
    is_readable
        && config.is_none_or(|config| config.consume_enable && config.request_mode(topic) == RequestMode::Pull)
        && !broker
            .metadata
            .read(|metadata| consumes_at_source(metadata, group, topic))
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

/// Returns the push consumers that may have one of the queues.
async fn push_consumers(
    broker: &Arc<Broker>,
    (group, topic): (&str, &str),
    resets: &Pending,
) -> Result<Vec<Connection>, Failure> {
    let members = consumer_stats::members(broker, group, &Origin::local(broker)).await?;
    let members = members.filter(|members| {
        let pushes =
            members.consume_type == ConsumeType::Passively && members.message_model == MessageModel::Clustering;
        pushes && members.subscriptions.contains_key(topic)
    });
    let mut members = members.map_or_else(Vec::new, |members| members.connections);
    if let Some(holders) = &resets.holders {
        members.retain(|member| holders.contains(&member.client_id));
    }
    Ok(members)
}

/// Sends the request to the members that have had time to adopt the resets.
async fn look(
    broker: &Arc<Broker>,
    (group, topic): (&str, &str),
    resets: &Pending,
    watch: &mut Watch,
    notices: &mut Vec<Notice>,
) -> Result<(), Failure> {
    let now = Instant::now();
    watch.next_look = now + ADOPTION_TIME;
    let connections = push_consumers(broker, (group, topic), resets).await?;
    let is_present = |client_id: &String| connections.iter().any(|one| one.client_id == *client_id);
    watch
        .members
        .retain(|client_id, member| member.requests > 0 || is_present(client_id));
    let header = ResetOffsetHeader {
        topic,
        consumer_group: group,
        timestamp: resets.at_ms,
        force: true,
        queue: None,
        offset: None,
    };
    let mut outcome = Ok(());
    for connection in &connections {
        let client_id = &connection.client_id;
        let member = watch.members.entry(client_id.clone()).or_insert(Member {
            requests: 0,
            next_request: now + ADOPTION_TIME,
        });
        if member.requests >= REQUESTS_MAX || now < member.next_request {
            continue;
        }
        match reset_offset::take_turn(broker, client_id).await {
            Ok(true) => {}
            Ok(false) => {
                watch.next_look = now + TURN_RETRY;
                continue;
            }
            // Other members have other coordinators.
            Err(failure) => {
                outcome = Err(failure);
                continue;
            }
        }
        // After a failover, a member is connected again only with its next heartbeat.
        if reset_offset::notify_members(broker, &header, std::slice::from_ref(connection), &resets.offsets).await {
            member.requests += 1;
            // Every Raft group of the topic may need a turn, and they can delay the client's next pull.
            let senders = broker.directory.open_groups_of(topic).len().max(1);
            member.next_request = now + TURN * senders as u32;
            notices.push(Notice {
                due: Instant::now() + ADOPTION_TIME,
                group: group.to_owned(),
                client_id: client_id.clone(),
            });
            info!(
                consumer_group = group,
                topic, client_id, "a consumer has not adopted an offset reset; told it directly"
            );
        }
    }
    outcome
}
