//! Lists consumer groups with their members and offsets. Members come from the Raft group that has the coordinator
//! slot, offsets from the Raft groups of the queues.
//!
//! While a slot moves, two Raft groups may report it, or neither. Of two reports, the one with the newer segment wins;
//! a slot that no group reported is queried again. A sealed slot is trusted only if all other groups were queried too
//! and none has it open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::http::{ConsumerGroup, ConsumerGroupSettings, ConsumerQueue, Items};
use flotilla_cluster_view::pulled_queues::name_hash;
use flotilla_cluster_view::{Broker, Directory, Origin, RoutingKey};
use flotilla_controller::coordinator_slots::{SLOTS, TOPIC, slot};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_conversions::api_settings::{consumer_group, warnings};
use flotilla_leader_requests::members::{shared_ids, subscriptions};
use flotilla_request_handlers::consumer_stats;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};

use super::LIST_ITEMS_MAX;
use super::execute::{read_all, read_each};
use super::leader_handlers::consumers::{ByGroup, CoordinatedGroup, SlotReport};
use super::leader_handlers::requests::reads;
use super::problem::Problem;
use super::response::ReadResult;

/// How long to keep querying for a slot that no Raft group reported.
const SLOTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Delay between these queries.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Consumer groups whose light queues a list counts concurrently.
const LIGHT_COUNTS_MAX: usize = 8;

/// `GET /v1/consumer-groups`.
pub async fn list(broker: &Arc<Broker>) -> ReadResult<Items<ConsumerGroup>> {
    let found = page(broker, "", 0, LIST_ITEMS_MAX).await;
    found.map(|(groups, all)| Items {
        truncated: all > groups.len(),
        ..Items::all(groups)
    })
}

/// Returns up to `max` consumer groups whose names contain `part`, starting at index `from`, and the total number of
/// matches. Offsets are fetched only for the returned groups.
pub async fn page(
    broker: &Arc<Broker>,
    part: &str,
    from: usize,
    max: usize,
) -> ReadResult<(Vec<ConsumerGroup>, usize)> {
    let recorded = broker
        .metadata
        .read(|metadata| metadata.subscription_groups.keys().cloned().collect::<Vec<_>>());
    let mut found = fetch_members(broker, None).await;
    for name in recorded {
        found.value.entry(name).or_default();
    }
    found.value.retain(|name, _| name.contains(part));
    let all = found.value.len();
    found.value = found.value.into_iter().skip(from).take(max).collect();
    let mut described = describe(broker, None, found).await;
    if !described.stale && broker.directory.allows(Feature::Completeness) {
        let readers = described
            .value
            .iter_mut()
            .filter(|group| reads_lite_topic(&broker.directory, &group.name));
        let readers: Vec<_> = readers.map(|group| add_light_queues(broker, group)).collect();
        stream::iter(readers).buffer_unordered(LIGHT_COUNTS_MAX).count().await;
    }
    described.map(|groups| (groups, all))
}

/// Returns up to `max` consumer groups that have consumed or subscribe to a topic, and their total number.
pub async fn of_topic(
    broker: &Arc<Broker>,
    topic: &str,
    max: usize,
) -> Result<ReadResult<(Vec<ConsumerGroup>, usize)>, Problem> {
    let mut names = consumer_stats::consumer_groups_of(broker, topic, &Origin::local(broker)).await?;
    let all = names.len();
    names.truncate(max);
    let mut known = ReadResult::fresh(ByGroup::new());
    for ReadResult { value, stale } in join_all(names.iter().map(|name| fetch_members(broker, Some(name)))).await {
        known.value.extend(value);
        known.stale |= stale;
    }
    Ok(describe(broker, names, known).await.map(|groups| (groups, all)))
}

/// `GET /v1/consumer-groups/{group}`.
pub async fn with_light_queues(
    broker: &Arc<Broker>,
    consumer_group: &str,
) -> Result<ReadResult<ConsumerGroup>, Problem> {
    let mut group = one(broker, consumer_group).await?;
    if !group.stale && broker.directory.allows(Feature::Completeness) {
        add_light_queues(broker, &mut group.value).await;
    }
    if !group.stale {
        add_shared_client_ids(broker, &mut group.value).await;
    }
    Ok(group)
}

/// Returns a consumer group without its lag in light queues.
pub async fn one(broker: &Arc<Broker>, consumer_group: &str) -> Result<ReadResult<ConsumerGroup>, Problem> {
    let coordinated = fetch_members(broker, Some(consumer_group)).await;
    let recorded = broker
        .directory
        .subscription_group(consumer_group)
        .map(|_| consumer_group.to_owned());
    let mut described = describe(broker, recorded, coordinated).await;
    let mut group = described
        .value
        .pop()
        .ok_or_else(|| Problem::missing("consumer group", consumer_group))?;
    group.subscriptions_differ = Some(subscriptions::differ(broker, consumer_group).await);
    Ok(ReadResult {
        value: group,
        stale: described.stale,
    })
}

/// Broadcasting members are meant to consume the same messages, and Java ones on one host share an id by default.
async fn add_shared_client_ids(broker: &Broker, group: &mut ConsumerGroup) {
    if group.broadcasting || group.members.is_empty() {
        return;
    }
    let shared = shared_ids::find(broker, &group.name).await;
    let ids = group.members.iter().map(|member| &member.client_id);
    group.shared_client_ids = ids.filter(|id| shared.contains(&name_hash(id))).cloned().collect();
}

fn reads_lite_topic(directory: &Directory, consumer_group: &str) -> bool {
    directory.subscription_group(consumer_group).is_some_and(|config| {
        let is_lite = |name: &String| directory.topic(name).is_some_and(|topic| topic.config.is_lite());
        config.light().bound_topic.is_some() || config.topics.keys().any(is_lite)
    })
}

/// Adds the lag in lite topics. The total becomes unknown if a part of it is.
async fn add_light_queues(broker: &Arc<Broker>, group: &mut ConsumerGroup) {
    let has_lite_topics = |metadata: &Metadata| metadata.topics.values().any(|topic| topic.config.is_lite());
    if !broker.metadata.read(has_lite_topics) {
        return;
    }
    let part = reads::LightProgress {
        consumer_group: group.name.clone(),
    };
    for found in read_each(broker, &broker.directory.group_numbers(), &part).await {
        let queues = found.and_then(|found| found.value);
        let lag = queues
            .as_ref()
            .map(|queues| queues.iter().map(|queue| queue.lag).sum::<i64>());
        group.lag = group.lag.zip(lag).map(|(total, more)| total + more);
        group.queues.extend(queues.into_iter().flatten());
    }
    group
        .queues
        .sort_by(|left, right| (&left.topic, left.queue).cmp(&(&right.topic, right.queue)));
}

/// Fetches the members and subscriptions of one consumer group, or of all.
async fn fetch_members(broker: &Arc<Broker>, consumer_group: Option<&str>) -> ReadResult<ByGroup<CoordinatedGroup>> {
    let part = reads::Members {
        consumer_group: consumer_group.map(str::to_owned),
    };
    let wanted = match consumer_group {
        _ if broker.directory.any_topic(TOPIC).is_none() => Vec::new(),
        Some(name) => vec![slot(name)],
        None => (0..SLOTS).collect(),
    };
    let mut owner = consumer_group.and_then(|name| broker.directory.owner(RoutingKey::Members(name)));
    let deadline = Instant::now() + SLOTS_WAIT_MAX;
    loop {
        let raft_groups = owner.map_or_else(|| broker.directory.group_numbers(), |owner| vec![owner]);
        let ReadResult { value, stale } = read_all(broker, &raft_groups, &part).await;
        let (value, complete) = merge_newest(value, &wanted, owner.is_none());
        if complete || stale || Instant::now() >= deadline {
            return ReadResult {
                value,
                stale: stale || !complete,
            };
        }
        // The slot is not where the local metadata says, or it is moving.
        if owner.take().is_none() {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Merges the responses, using the newest segment of each slot, and returns whether all `wanted` slots are covered.
/// Unless `all_queried` is set, a sealed slot may be open elsewhere.
fn merge_newest(responses: Vec<SlotReport>, wanted: &[u32], all_queried: bool) -> (ByGroup<CoordinatedGroup>, bool) {
    let mut newest: BTreeMap<u32, (u32, bool, usize)> = BTreeMap::new();
    for (response, index) in responses.iter().zip(0..) {
        for (slot, (generation, is_open)) in &response.slots {
            let known = newest.entry(*slot).or_default();
            *known = (*known).max((*generation, *is_open, index));
        }
    }
    let is_reported = |slot: &u32| newest.get(slot).is_some_and(|(_, is_open, _)| *is_open || all_queried);
    let complete = wanted.iter().all(is_reported);
    let mut groups = BTreeMap::new();
    for (response, index) in responses.into_iter().zip(0..) {
        let is_newest = |name: &str| newest.get(&slot(name)).is_some_and(|(.., newest)| *newest == index);
        groups.extend(response.groups.into_iter().filter(|(name, _)| is_newest(name)));
    }
    (groups, complete)
}

/// Fetches the offsets and lag of consumer groups from all Raft groups.
async fn fetch_progress(broker: &Arc<Broker>, topics: ByGroup<Vec<String>>) -> ReadResult<ByGroup<Vec<ConsumerQueue>>> {
    let mut table: ByGroup<Vec<ConsumerQueue>> = BTreeMap::new();
    let ReadResult { value, stale } =
        read_all(broker, &broker.directory.group_numbers(), &reads::Progress { topics }).await;
    for (name, queues) in value.into_iter().flatten() {
        table.entry(name).or_default().extend(queues);
    }
    ReadResult { value: table, stale }
}

/// Adds the queues without an offset to each topic in which a consumer group has one. The metadata records such a topic
/// only a few seconds later, and not at all below feature level 5.
async fn add_unread_queues(
    broker: &Arc<Broker>,
    mut progress: ReadResult<ByGroup<Vec<ConsumerQueue>>>,
) -> ReadResult<ByGroup<Vec<ConsumerQueue>>> {
    let mut incomplete: ByGroup<Vec<String>> = BTreeMap::new();
    for (name, queues) in &progress.value {
        let mut listed: BTreeMap<&str, u32> = BTreeMap::new();
        for queue in queues {
            *listed.entry(queue.topic.as_str()).or_default() += 1;
        }
        let lacks_queues = listed.iter().any(|(topic, count)| {
            let topic = broker.directory.topic(topic);
            topic.is_some_and(|topic| *count < topic.config.queues)
        });
        if lacks_queues {
            incomplete.insert(name.clone(), listed.into_keys().map(str::to_owned).collect());
        }
    }
    // If a leader is unreachable, its queues are missing too, and a second request would only time out again.
    if !incomplete.is_empty() && !progress.stale {
        let complete = fetch_progress(broker, incomplete).await;
        progress.value.extend(complete.value);
        progress.stale = complete.stale;
    }
    progress
}

async fn describe(
    broker: &Arc<Broker>,
    recorded: impl IntoIterator<Item = String>,
    mut coordinated: ReadResult<ByGroup<CoordinatedGroup>>,
) -> ReadResult<Vec<ConsumerGroup>> {
    for name in recorded {
        coordinated.value.entry(name).or_default();
    }
    let topics = coordinated.value.iter();
    let topics = topics
        .map(|(name, known)| (name.clone(), known.topics.clone()))
        .collect();
    let progress = fetch_progress(broker, topics).await;
    let mut progress = add_unread_queues(broker, progress).await;
    let described = coordinated.value.into_iter().map(|(name, known)| {
        let mut queues = progress.value.remove(&name).unwrap_or_default();
        queues.sort_by(|left, right| (&left.topic, left.queue).cmp(&(&right.topic, right.queue)));
        ConsumerGroup {
            settings: settings_of(&broker.directory, &name),
            warnings: warnings_of(&broker.directory, &name),
            name,
            members: known.members,
            broadcasting: known.broadcasting,
            subscriptions: known.subscriptions,
            lag: (!progress.stale).then(|| queues.iter().map(|queue| queue.lag).sum()),
            queues,
            ..ConsumerGroup::default()
        }
    });
    ReadResult {
        value: described.collect(),
        stale: coordinated.stale || progress.stale,
    }
}

fn warnings_of(directory: &Directory, name: &str) -> Vec<String> {
    let retry_queues = directory
        .topic(&flotilla_api::names::retry_topic(name))
        .map(|topic| topic.config.queues);
    let config = directory.subscription_group(name);
    config.map_or_else(Vec::new, |config| warnings::of_consumer_group(&config, retry_queues))
}

/// Returns the settings of a consumer group. One without a record has the defaults.
fn settings_of(directory: &Directory, name: &str) -> ConsumerGroupSettings {
    match directory.subscription_group(name) {
        Some(config) => consumer_group::to_api(&config),
        None => consumer_group::to_api(&SubscriptionGroupConfig::new(name)),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::http::ConsumerMember;

    use super::*;

    /// An answer about the slot of "CG", with one member.
    fn answer(generation: u32, is_open: bool, client_id: &str) -> SlotReport {
        let member = ConsumerMember {
            client_id: client_id.to_owned(),
            ..ConsumerMember::default()
        };
        let group = CoordinatedGroup {
            members: vec![member],
            ..CoordinatedGroup::default()
        };
        SlotReport {
            slots: BTreeMap::from([(slot("CG"), (generation, is_open))]),
            groups: BTreeMap::from([("CG".to_owned(), group)]),
        }
    }

    fn told(responses: Vec<SlotReport>, all_asked: bool) -> (Vec<String>, bool) {
        let (groups, complete) = merge_newest(responses, &[slot("CG")], all_asked);
        let members = groups.into_values().flat_map(|group| group.members);
        (members.map(|member| member.client_id).collect(), complete)
    }

    #[test]
    fn newest_segment_report_wins_and_missing_report_is_incomplete() {
        let one = |client: &str, complete| (vec![client.to_owned()], complete);
        assert_eq!(told(vec![answer(1, true, "a")], false), one("a", true));
        assert_eq!(
            told(vec![answer(1, false, "a")], false),
            one("a", false),
            "it may be open elsewhere"
        );
        assert_eq!(told(vec![answer(1, false, "a")], true), one("a", true));
        for both in [
            vec![answer(4, true, "new"), answer(1, false, "old")],
            vec![answer(1, true, "old"), answer(4, true, "new")],
        ] {
            assert_eq!(told(both, true), one("new", true));
        }
        assert_eq!(told(vec![SlotReport::default()], true), (Vec::new(), false));
    }
}
