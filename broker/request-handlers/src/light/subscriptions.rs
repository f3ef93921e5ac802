//! Registers the light queues that a client subscribes to with their leaders, and again when those change.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use flotilla_api::limits::LIGHT_SUBSCRIPTIONS_PER_CLIENT_MAX;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::leader_call::call;
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_connected_clients::light::{ClientKey, SetChange};
use flotilla_controller::light::LightGroupSettings;
use flotilla_controller::metadata::Topic;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::members::client_calls;
use flotilla_leader_requests::requests::light::{InTopic, Start, Subscription, calls};
use futures_util::future::join_all;
use tracing::debug;

use super::{call_all, queue_of};

/// The highest quota that a consumer group can set.
pub const QUOTA_MAX: usize = 10_000;
/// The field of NOTIFY_UNSUBSCRIBE_LITE that holds the name.
pub const LOST_NAME: &str = "liteTopic";
/// Sets that are registered again at a time.
const SETS_AT_ONCE: usize = 64;

/// Returns a consumer group's settings for light queues.
pub fn settings(broker: &Broker, consumer_group: &str) -> LightGroupSettings {
    let config = broker.directory.subscription_group(consumer_group);
    config.map(|config| config.light()).unwrap_or_default()
}

/// Returns how many names each client of a consumer group may subscribe to.
pub fn quota(settings: &LightGroupSettings) -> usize {
    settings
        .quota
        .unwrap_or(LIGHT_SUBSCRIPTIONS_PER_CLIENT_MAX)
        .min(QUOTA_MAX)
}

/// Changes a client's set of valid names. `start` applies to names that are added.
pub async fn sync(
    broker: &Arc<Broker>,
    topic: &Topic,
    client: &ClientKey,
    change: SetChange,
    names: BTreeSet<String>,
    start: Option<Start>,
) -> Result<(), Failure> {
    let settings = settings(broker, &client.consumer_group);
    let group = client.consumer_group.clone();
    if settings.is_wildcard {
        let recheck = calls::Recheck {
            group,
            is_urgent: false,
        };
        // The first receive scans all names anyway.
        if let Err(failure) = call_all(broker, topic, recheck).await {
            debug!(?client, ?failure, "failed to recheck light queues");
        }
        return Ok(());
    }
    let (sets, quota) = (&broker.clients.light_sets, quota(&settings));
    let size = sets.size_after(client, change, &names)?;
    if size > quota && change != SetChange::Remove {
        let remark = format!("the client would subscribe to {size} light queues, at most {quota} are allowed");
        return Err(Failure::new(ErrorKind::TooManySubscriptions, remark));
    }
    let wanted = Subscription {
        group,
        client_id: client.client_id.clone(),
        change,
        names,
        synced_ms: broker.clock.now_ms(),
        start: start.filter(|_| change == SetChange::Add),
    };
    let leaders = leaders(broker, topic);
    let registered = match register(broker, topic, &wanted).await {
        Ok(()) => Some(leaders),
        // Registering the whole set later would neither take a name over nor move an offset.
        Err(failure) if wanted.start.is_some() || (change == SetChange::Add && settings.is_exclusive) => {
            return Err(failure);
        }
        Err(failure) => {
            debug!(?client, ?failure, "failed to register light queues; retrying");
            None
        }
    };
    sets.change(client, change, wanted.names, wanted.synced_ms, registered);
    Ok(())
}

/// Registers every set of this node's clients that the present leaders do not know.
pub async fn register_with_new_leaders(broker: &Arc<Broker>) {
    let mut topics: BTreeMap<String, Option<(Arc<Topic>, u64)>> = BTreeMap::new();
    let mut outdated = Vec::new();
    for (client, registered) in broker.clients.light_sets.live() {
        let known = topics.entry(client.topic.clone()).or_insert_with(|| {
            let topic = broker.directory.topic(&client.topic)?;
            let leaders = leaders(broker, &topic);
            topic.config.is_lite().then_some((topic, leaders))
        });
        if let Some((topic, leaders)) = known.as_ref().filter(|(_, leaders)| registered != Some(*leaders)) {
            outdated.push((client, topic.clone(), *leaders));
        }
    }
    for some in outdated.chunks(SETS_AT_ONCE) {
        let mut calls = Vec::with_capacity(some.len());
        for (client, topic, leaders) in some {
            calls.push(register_again(broker, topic, client, *leaders));
        }
        join_all(calls).await;
    }
}

async fn register_again(broker: &Arc<Broker>, topic: &Topic, client: &ClientKey, leaders: u64) {
    let sets = &broker.clients.light_sets;
    let Some((names, synced_ms)) = sets.get(client) else {
        return;
    };
    let whole = Subscription {
        group: client.consumer_group.clone(),
        client_id: client.client_id.clone(),
        change: SetChange::Replace,
        names,
        synced_ms,
        start: None,
    };
    match register(broker, topic, &whole).await {
        Ok(()) => sets.set_registered(client, synced_ms, leaders),
        Err(failure) => debug!(?client, ?failure, "failed to register light queues; retrying"),
    }
}

/// Returns a value that changes whenever a queue of the topic gets another owner or leader.
fn leaders(broker: &Broker, topic: &Topic) -> u64 {
    let mut hasher = DefaultHasher::new();
    topic.id.hash(&mut hasher);
    for queue in 0..topic.config.queues {
        broker.directory.owner_of_queue(topic, queue).hash(&mut hasher);
    }
    for raft_group in broker.directory.open_groups_of(&topic.config.name) {
        let leadership = broker.leaderships.of(raft_group);
        (leadership.term, leadership.leader).hash(&mut hasher);
    }
    hasher.finish()
}

/// Sends each leader its part of a change, and tells the clients that lost an exclusive name.
async fn register(broker: &Arc<Broker>, topic: &Topic, wanted: &Subscription) -> Result<(), Failure> {
    let name = topic.config.name.as_str();
    let mut by_queue: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
    for one in &wanted.names {
        by_queue.entry(queue_of(topic, one)).or_default().insert(one.clone());
    }
    let mut parts = Vec::new();
    if wanted.change == SetChange::Replace {
        // Every owner gets a set, even an empty one, which replaces what it has.
        let owners = broker.directory.open_groups_of(name).into_iter();
        let mut by_owner: BTreeMap<u16, BTreeSet<String>> = owners.map(|owner| (owner, BTreeSet::new())).collect();
        for (queue, names) in by_queue {
            let owner = broker.directory.owner_of_queue(topic, queue);
            let owner = owner.ok_or_else(|| Failure::not_open(name, queue))?;
            by_owner.entry(owner).or_default().extend(names);
        }
        for (owner, names) in by_owner {
            parts.push((RoutingKey::Group(owner), names));
        }
    } else {
        for (queue, names) in by_queue {
            parts.push((RoutingKey::Queue(name, queue), names));
        }
    }
    let mut calls = Vec::with_capacity(parts.len());
    for (key, names) in parts {
        let part = Subscription {
            group: wanted.group.clone(),
            client_id: wanted.client_id.clone(),
            names,
            ..*wanted
        };
        let action = calls::Subscribe { request: part };
        calls.push(call(broker, key, InTopic(&topic.config.name, action)));
    }
    let (mut lost, mut failed) = (Vec::new(), None);
    for outcome in join_all(calls).await {
        match outcome {
            Ok(more) => lost.extend(more),
            Err(failure) => failed = Some(failure),
        }
    }
    if !lost.is_empty() {
        tokio::spawn(notify_losers(broker.clone(), lost));
    }
    failed.map_or(Ok(()), Err)
}

/// A client that misses this gets no messages of the name either, and is told again after its next whole set.
async fn notify_losers(broker: Arc<Broker>, lost: Vec<(String, String)>) {
    for (client_id, name) in lost {
        let request = RemotingCommand::request(codes::NOTIFY_UNSUBSCRIBE_LITE).with_field(LOST_NAME, name);
        client_calls::push_to_client(&broker, &client_id, request).await;
    }
}
