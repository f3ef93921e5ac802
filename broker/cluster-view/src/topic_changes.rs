//! Creates, changes and deletes topics: the controllers decide, the owning Raft groups open the queues, and all nodes
//! are notified.
//!
//! [`create`] and [`change`] return once every queue is open in its Raft group and the live nodes know the topic, so
//! that the caller can use it anywhere. A node that was unreachable checks with a controller before it reports a topic
//! as missing ([`confirmed_topic`]).
//!
//! The leader of each Raft group reconciles its log with the metadata ([`Assignments`]), so after any crash
//! the next leader continues. A group never regresses, because assignments carry the metadata epoch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Topic;
use flotilla_controller::protocol::Request;
use flotilla_controller::state::{Command as ControllerCommand, Refusal, Reply as ControllerReply};
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::Failure;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::Replica;
use flotilla_state::key_queues;
use flotilla_state::{Assignment, Command, OpenQueue, Reply};
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::topic_rules::{self, SettingsRefused};
use super::{Broker, OnReplica, RoutingKey, metadata_copy};
use crate::calls::{self, PeerCall};
use crate::leader_retry::LeaderRetry;
use crate::replies::is_yes;

/// How long the owners of a topic's queues may take to open them.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for other nodes to learn of a change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long this node's metadata may take to reach a known epoch.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Attempts at a change that conflicts with concurrent changes.
const CHANGE_ATTEMPTS: usize = 5;
/// How long to wait for a change to arrive before fetching it.
const FETCH_DELAY: Duration = Duration::from_millis(150);
/// Backoff before a failed assignment is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// How often a group is compared with the entire metadata, even if no change was seen.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// Assignments proposed in one entry.
const ASSIGNMENTS_PER_ENTRY: usize = 128;
/// Bytes of assignments proposed in one entry. A single assignment may be longer.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// Changes or creates a topic. `change` is applied to its newest settings, even under concurrent changes. Binds the
/// topic to `groups` if they are given; an empty list removes the binding. Returns whether the topic is new, and the
/// epoch.
pub async fn change<E: From<ControllerError> + From<SettingsRefused>>(
    broker: &Arc<Broker>,
    name: &str,
    groups: Option<Vec<u16>>,
    change: impl Fn(Option<TopicConfig>) -> Result<TopicConfig, E>,
) -> Result<(bool, u64), E> {
    for _ in 0..CHANGE_ATTEMPTS {
        catch_up(broker).await;
        let present = broker.directory.topic(name);
        let expected = present.as_ref().map_or(0, |topic| topic.epoch);
        let present = present.as_ref().map(|topic| &topic.config);
        let mut config = change(present.cloned())?;
        topic_rules::check(broker, present, &config).map_err(SettingsRefused)?;
        let keeps_order = broker.directory.allows(Feature::OrderedGrowth);
        key_queues::record_growth(present.filter(|_| keeps_order), &mut config);
        match put(broker, config, false, Some(expected), groups.clone()).await {
            Err(ControllerError::Refused(Refusal::Changed)) => {}
            outcome => return Ok(outcome?),
        }
    }
    Err(ControllerError::Refused(Refusal::Changed).into())
}

/// Creates a topic if it does not exist. Returns whether it is new, and the epoch.
pub async fn create(broker: &Arc<Broker>, config: TopicConfig) -> Result<(bool, u64), ControllerError> {
    put(broker, config, true, None, None).await
}

async fn put(
    broker: &Arc<Broker>,
    config: TopicConfig,
    if_absent: bool,
    expected: Option<u64>,
    groups: Option<Vec<u16>>,
) -> Result<(bool, u64), ControllerError> {
    let name = config.name.clone();
    let command = ControllerCommand::PutTopic {
        config,
        if_absent,
        expected,
        groups,
        now_ms: broker.clock.now_ms(),
    };
    let (created, epoch) = match broker.controllers.propose(command).await? {
        ControllerReply::Topic { created, epoch } => (created, epoch),
        other => return Err(ControllerError::Unknown(format!("unexpected reply {other:?}"))),
    };
    if !wait_for_epoch(broker, epoch).await {
        return Err(ControllerError::Unknown(format!(
            "timed out waiting for metadata epoch {epoch} to reach this node"
        )));
    }
    let Some(topic) = broker.directory.topic(&name) else {
        // Deleted again in the meantime.
        return Ok((created, epoch));
    };
    if let Err(group) = wait_for_change(broker, topic.open_groups(), &name, topic.epoch, epoch).await {
        let group = broker.directory.group_name(group);
        return Err(ControllerError::Unknown(format!(
            "{group} did not open its queues in time"
        )));
    }
    Ok((created, epoch))
}

/// Deletes a topic. Returns the epoch once the live nodes know and the owners have removed its queues. An owner without
/// a leader is awaited only briefly: it cannot serve the queues either, and removes them once it has a leader.
pub async fn delete(broker: &Arc<Broker>, name: &str) -> Result<u64, ControllerError> {
    let groups = broker
        .directory
        .topic(name)
        .map(|topic| topic.groups())
        .unwrap_or_default();
    let command = ControllerCommand::DeleteTopic { name: name.to_owned() };
    let epoch = match broker.controllers.propose(command).await? {
        ControllerReply::Done { epoch } => epoch,
        other => return Err(ControllerError::Unknown(format!("unexpected reply {other:?}"))),
    };
    wait_for_epoch(broker, epoch).await;
    if let Err(group) = wait_for_change(broker, groups, name, epoch, epoch).await {
        debug!(
            group = broker.directory.group_name(group),
            topic = name,
            "Raft group has not removed the deleted topic's queues yet"
        );
    }
    Ok(epoch)
}

/// Waits until the `owners` have applied `version` of a topic, and the other live nodes have reached `epoch`. Fails with
/// the first owner that is late.
async fn wait_for_change(
    broker: &Arc<Broker>,
    owners: Vec<u16>,
    name: &str,
    version: u64,
    epoch: u64,
) -> Result<(), u16> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    let applied = owners
        .into_iter()
        .map(|group| wait_for_assignment(broker, group, name, version, deadline));
    let (applied, ()) = tokio::join!(join_all(applied), wait_for_propagation(broker, epoch));
    applied.into_iter().collect()
}

/// Looks up a topic. If it is unknown here, first catches up with the controllers, if one is reachable.
pub async fn confirmed_topic(broker: &Arc<Broker>, name: &str) -> Option<Arc<Topic>> {
    if let Some(topic) = broker.directory.topic(name) {
        return Some(topic);
    }
    catch_up(broker).await;
    broker.directory.topic(name)
}

/// Looks up the Raft group that owns `key`. If it is unknown here, first catches up like [`confirmed_topic`].
pub async fn confirmed_owner(broker: &Arc<Broker>, key: RoutingKey<'_>) -> Option<u16> {
    if let Some(group) = broker.directory.owner(key) {
        return Some(group);
    }
    catch_up(broker).await;
    broker.directory.owner(key)
}

/// Updates this node's metadata to the newest epoch. Returns false if that fails.
pub async fn catch_up(broker: &Arc<Broker>) -> bool {
    let (broker, requested_at) = (broker.clone(), Instant::now());
    // In its own task, so that a request whose client does not read cannot block the other callers.
    let caught_up = tokio::spawn(async move { sync_epoch(&broker, requested_at).await });
    caught_up.await.unwrap_or(false)
}

async fn sync_epoch(broker: &Broker, requested_at: Instant) -> bool {
    let mut last = broker.last_catch_up.lock().await;
    if let Some((begun, succeeded)) = *last
        && begun >= requested_at
    {
        return succeeded;
    }
    let begun = Instant::now();
    let succeeded = match broker.controllers.epoch().await {
        Ok(epoch) => wait_for_epoch(broker, epoch).await,
        Err(error) => {
            debug!(%error, "failed to fetch the newest metadata epoch");
            false
        }
    };
    *last = Some((begun, succeeded));
    succeeded
}

/// Waits until this process's metadata has reached `epoch`, and fetches the changes if they do not arrive. Returns
/// false on a timeout.
pub async fn wait_for_epoch(broker: &Broker, epoch: u64) -> bool {
    let mut known = broker.metadata.subscribe();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        if timeout(FETCH_DELAY, known.wait_for(|known| *known >= epoch))
            .await
            .is_ok()
        {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        let request = metadata_copy::changes_request(broker, Duration::ZERO, true);
        match metadata_copy::send_fetch(&broker.controllers, &request).await {
            Ok(Some(update)) => drop(metadata_copy::apply_update(broker, update)),
            Ok(None) => {}
            Err(reason) => debug!(reason, epoch, "failed to fetch missing metadata changes"),
        }
    }
}

/// Waits briefly until the other live nodes have reached `epoch`. A node that does not respond checks with a controller
/// before it reports anything as missing.
pub async fn wait_for_propagation(broker: &Broker, epoch: u64) {
    let nodes = calls::other_live_nodes(&broker.peers).into_iter();
    let others = nodes.map(|node| async move {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        if let Err(error) = calls::call_node(broker, &node, &PeerCall::HasEpoch(epoch), deadline).await {
            debug!(node, %error, epoch, "node has not confirmed a metadata change yet");
        }
    });
    join_all(others).await;
}

/// Waits briefly until every controller has reached `epoch`. A follower applies a change after its leader has responded.
pub async fn wait_for_controllers(broker: &Broker, epoch: u64) {
    let (cluster, controllers) = broker
        .metadata
        .read(|metadata| (metadata.cluster.id.clone(), metadata.controllers.clone()));
    // A controller responds once it has anything newer than the given epoch.
    let request = &Request::Watch {
        epoch: epoch.saturating_sub(1),
        cluster,
        wait_ms: u64::try_from(PROPAGATION_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
        at_leader: false,
    };
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    let confirmations = controllers.into_iter().map(|(name, controller)| async move {
        if let Err(error) = broker.controllers.send_to(&controller.address, request, deadline).await {
            debug!(controller = name, %error, epoch, "controller has not confirmed a metadata change yet");
        }
    });
    join_all(confirmations).await;
}

/// Waits until the leader of `raft_group` has opened or removed its queues of a topic, as of `version` or later.
async fn wait_for_assignment(
    broker: &Arc<Broker>,
    raft_group: u16,
    name: &str,
    version: u64,
    deadline: Instant,
) -> Result<(), u16> {
    let attempt = |raft_group, seen: Leadership| async move {
        let has = match seen.leader.as_deref() {
            Some(leader) if *leader == *broker.node => wait_for_topic_version(broker, raft_group, name, version).await,
            Some(leader) => {
                let call = PeerCall::HasTopic {
                    group: raft_group,
                    version,
                    topic: name,
                };
                let until = deadline.min(Instant::now() + PROPAGATION_TIMEOUT);
                calls::call_node(broker, leader, &call, until)
                    .await
                    .is_ok_and(|response| is_yes(&response))
            }
            // The Raft group was empty and has been removed.
            None => !broker
                .metadata
                .read(|metadata| metadata.groups.contains_key(&raft_group)),
        };
        has.then_some(())
            .ok_or_else(|| Failure::Unavailable("the Raft group has not applied the topic change yet".to_owned()))
    };
    let retry = LeaderRetry::until(deadline.into()).without_fail_fast();
    retry
        .run(broker, RoutingKey::Group(raft_group), attempt)
        .await
        .map_err(|_| raft_group)
}

/// Waits until the local leader has applied a topic's assignment of `version` or later, or its deletion. Returns false
/// on a timeout or if this node does not lead.
pub async fn wait_for_topic_version(broker: &Broker, raft_group: u16, topic: &str, version: u64) -> bool {
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    while Instant::now() < deadline {
        let Some(replica) = broker.leaderships.led(raft_group) else {
            return false;
        };
        let has = match replica.state.topic_version(topic) {
            Some(known) => known >= version,
            // Deleted: nothing will be opened any more.
            None => broker.metadata.epoch() >= version && broker.directory.any_topic(topic).is_none(),
        };
        if has {
            return true;
        }
        // Poll often, because the topic's creator is waiting.
        sleep(Duration::from_millis(2)).await;
    }
    false
}

/// Logs the assignments that the metadata gives to the leader's Raft group.
#[derive(Default)]
pub struct Assignments {
    /// The epoch up to which the group was reconciled during this leadership, and when it was last compared in full.
    compared: Option<(u64, tokio::time::Instant)>,
}

impl Task<OnReplica> for Assignments {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("assignments")
        .on_leader()
        .during_restore()
        .backoff(RETRY_BACKOFF)
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let term = replica.group.leadership().term;
        let compared = self.compared.take().filter(|(_, at)| at.elapsed() < COMPARE_INTERVAL);
        let full_at = compared.map_or_else(tokio::time::Instant::now, |(_, at)| at);
        if compared.is_none() {
            // Stale metadata would restore deleted topics. Without a controller it is still the best available.
            catch_up(broker).await;
        }
        let epoch = broker.metadata.epoch();
        if compared.is_none_or(|(since, _)| since != epoch) {
            let changed = compared.and_then(|(since, _)| broker.metadata.changed_topics_since(since));
            let reconciled = reconcile_topics(&broker.metadata, replica, changed).await;
            reconciled.map_err(|reason| format!("failed to assign queues: {reason}"))?;
            *replica.reconciled_term.lock() = Some(term);
        }
        self.compared = Some((epoch, full_at));
        Ok(Next::Within(COMPARE_INTERVAL.saturating_sub(full_at.elapsed())))
    }

    fn suspend(&mut self, scope: &OnReplica) {
        self.compared = None;
        // A leader can regain its quorum in the same term.
        *scope.replica.reconciled_term.lock() = None;
    }
}

/// Logs what the group lacks, for all topics or only for the changed ones.
async fn reconcile_topics(feed: &Feed, replica: &Replica, changed: Option<Vec<String>>) -> Result<(), String> {
    if changed.is_none() {
        // A new leader may not have applied its log yet, and would overlook the deleted topics in it.
        replica.group.read_index().await.map_err(|error| error.to_string())?;
    }
    propose_commands(replica, missing_commands(feed, replica, changed)).await
}

fn missing_commands(feed: &Feed, replica: &Replica, changed: Option<Vec<String>>) -> Vec<Command> {
    let metadata = feed.snapshot();
    let names: BTreeSet<String> = match changed {
        Some(names) => names.into_iter().collect(),
        None => {
            let here = replica.state.topic_names();
            metadata.topics.keys().cloned().chain(here).collect()
        }
    };
    let lacking = names.iter().flat_map(|name| {
        let topic = metadata.topics.get(name).map(Arc::as_ref);
        let here = replica.state.topic_identity(name);
        lacking(name, (topic, metadata.epoch), replica.number, here)
    });
    lacking.collect()
}

/// Returns the commands that bring a Raft group in line with a topic in the metadata of `epoch`. `here` is the id and
/// version of the topic of this name that the group has, if any.
pub fn lacking(
    name: &str,
    (topic, epoch): (Option<&Topic>, u64),
    raft_group: u16,
    here: Option<(u64, u64)>,
) -> Vec<Command> {
    if topic.is_some_and(|topic| here == Some((topic.id, topic.epoch))) {
        return Vec::new();
    }
    let delete = |uid| Command::DeleteTopic {
        topic: name.to_owned(),
        uid,
    };
    let is_same = |uid| topic.is_some_and(|topic| topic.id == uid);
    let mut commands = Vec::new();
    match (topic.and_then(|topic| assignment(topic, raft_group)), here) {
        (None, None) => {}
        // Stale metadata must not delete a newer topic.
        (None, Some((uid, version))) if !is_same(uid) && epoch > version => commands.push(delete(uid)),
        // The settings still apply to segments that remain here, and to queues that move back.
        (None, Some((_, version))) => {
            if let Some(topic) = topic.filter(|topic| topic.epoch > version) {
                commands.push(Command::AssignTopic(settings_of(topic)));
            }
        }
        (Some(wanted), None) => commands.push(Command::AssignTopic(wanted)),
        (Some(wanted), Some((uid, version))) if wanted.version > version => {
            if wanted.uid != uid {
                commands.push(delete(uid));
            }
            commands.push(Command::AssignTopic(wanted));
        }
        (Some(_), Some(_)) => {}
    }
    commands
}

/// Returns the assignment of a topic's queues that are open in `raft_group`, or `None` if there are none.
pub fn assignment(topic: &Topic, raft_group: u16) -> Option<Assignment> {
    let open: Vec<OpenQueue> = topic
        .queues
        .iter()
        .zip(0..)
        .filter_map(|(segments, queue)| {
            let segment = segments.last().filter(|segment| segment.group == raft_group)?;
            Some(OpenQueue {
                queue,
                generation: segment.generation,
                start: segment.start,
            })
        })
        .collect();
    (!open.is_empty()).then(|| Assignment {
        open,
        ..settings_of(topic)
    })
}

/// Returns an assignment with only a topic's settings, for a group in which none of its queues is open.
pub fn settings_of(topic: &Topic) -> Assignment {
    Assignment {
        config: topic.config.clone(),
        uid: topic.id,
        version: topic.epoch,
        created_ms: topic.created_ms,
        open: Vec::new(),
    }
}

/// Proposes idempotent commands in order, in entries of bounded size. A rejection is only logged.
pub async fn propose_commands(replica: &Replica, commands: Vec<Command>) -> Result<(), String> {
    let mut frames: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    for command in &commands {
        let frame = command.encode();
        if bytes + frame.len() > ENTRY_BYTES_MAX || frames.len() == ASSIGNMENTS_PER_ENTRY {
            propose_entry(replica, std::mem::take(&mut frames)).await?;
            bytes = 0;
        }
        bytes += frame.len();
        frames.push(frame);
    }
    propose_entry(replica, frames).await
}

async fn propose_entry(replica: &Replica, frames: Vec<Bytes>) -> Result<(), String> {
    if frames.is_empty() {
        return Ok(());
    }
    let proposed = replica.group.propose(frames).await.map_err(|error| error.to_string())?;
    for reply in proposed.replies {
        if let Reply::Refused(refusal) = reply {
            warn!(group = replica.name, %refusal, "Raft group rejected a topic assignment");
        }
    }
    Ok(())
}
