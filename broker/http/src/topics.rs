//! Lists, creates, updates and deletes topics, and reports their queues.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::http::StatusCode;
use axum::http::request::Parts;
use flotilla_api::http::{
    Items, Messages, OffsetGap, Queue, QueueSegment, QueueSettings, Queues, Retention, SendLimits, Topic,
    TopicSettings, TopicType,
};
use flotilla_api::names::{has_fixed_settings, validate_topic};
use flotilla_cluster_view::{Broker, Directory, RoutingKey, topic_changes};
use flotilla_config::format_duration;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata;
use flotilla_controller::planning::Rate;
use flotilla_controller::state::Command;
use flotilla_controller::topic::{TopicConfig, TopicKind};
use flotilla_conversions::api_settings::{self, compaction, warnings};
use flotilla_state::Gaps;
use schemars::SchemaGenerator;
use serde_json::Value;

use super::LIST_ITEMS_MAX;
use super::execute::{read, read_all};
use super::input::{OptionalJsonBody, RequestInput, RequestSchema};
use super::leader_handlers;
use super::leader_handlers::requests::reads;
use super::local_metadata::{change_metadata, epoch};
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// `GET /v1/topics`.
pub fn list(broker: &Broker) -> Items<Topic> {
    let (topics, all) = page(broker, "", 0, LIST_ITEMS_MAX);
    Items {
        truncated: all > topics.len(),
        ..Items::all(topics)
    }
}

/// Returns up to `max` topics whose names contain `part`, starting at index `from`, and the total number of matches.
pub fn page(broker: &Broker, part: &str, from: usize, max: usize) -> (Vec<Topic>, usize) {
    let (topics, all) = broker.metadata.read(|metadata| {
        let wanted = || metadata.user_topics().filter(|topic| topic.config.name.contains(part));
        let topics: Vec<_> = wanted().skip(from).take(max).cloned().collect();
        (topics, wanted().count())
    });
    (topics.iter().map(|topic| to_api_topic(broker, topic)).collect(), all)
}

/// `GET /v1/topics/{topic}`.
pub fn one(broker: &Broker, topic: &str) -> Result<Topic, Problem> {
    Ok(to_api_topic(broker, &*find(&broker.directory, topic)?))
}

pub(super) fn find(directory: &Directory, topic: &str) -> Result<Arc<metadata::Topic>, Problem> {
    directory.topic(topic).ok_or_else(|| Problem::missing("topic", topic))
}

fn to_api_topic(broker: &Broker, topic: &metadata::Topic) -> Topic {
    let directory = &broker.directory;
    let config = topic.config.clone();
    let (unique_keys, limits) = (config.attributes.unique_keys(), config.attributes.send_limits());
    let local_ms = config.local_retention_ms();
    let compaction = config.compaction().map(compaction::to_api);
    let is_lite = config.is_lite();
    let bound = |limit: u64| Some(limit).filter(|limit| *limit > 0);
    Topic {
        topic: config.name,
        queues: config.queues,
        kind: match config.kind {
            TopicKind::Unspecified if is_lite => TopicType::Lite,
            TopicKind::Unspecified => TopicType::Unspecified,
            TopicKind::Normal => TopicType::Normal,
            TopicKind::Fifo => TopicType::Fifo,
            TopicKind::Delay => TopicType::Delay,
            TopicKind::Transaction => TopicType::Transaction,
        },
        perm: config.perm,
        retention: Retention {
            time: config.retention_ms.map(format_duration),
            bytes: config.retention_bytes,
            local: local_ms.map(format_duration),
        },
        compaction,
        unique_keys,
        limits: SendLimits {
            messages: bound(limits.messages),
            bytes: bound(limits.bytes),
            client_messages: bound(limits.client_messages),
            client_bytes: bound(limits.client_bytes),
        },
        groups: topic
            .groups()
            .into_iter()
            .map(|group| directory.group_name(group))
            .collect(),
        pinned: group_names(directory, &topic.pinned),
        pinned_queues: topic
            .pinned_queues
            .iter()
            .map(|(queue, groups)| (*queue, group_names(directory, groups)))
            .collect(),
        attributes: config.attributes.into(),
        warnings: warnings::of_topic(&topic.config, broker.default_retention_ms()),
        audit: topic.config.name == broker.settings.audit.topic,
        stale: false,
    }
}

fn group_names(directory: &Directory, groups: &[u16]) -> Vec<String> {
    groups.iter().map(|group| directory.group_name(*group)).collect()
}

/// Resolves the Raft group names in a request to numbers.
fn group_numbers(feed: &Feed, groups: &[String]) -> Result<Vec<u16>, Problem> {
    let number = |group: &String| {
        let number = feed.read(|metadata| metadata.group_number(group));
        number.ok_or_else(|| Problem::malformed(format!("Raft group {group} does not exist")).refused())
    };
    groups.iter().map(number).collect()
}

/// `PUT /v1/topics/{topic}/queues/{n}`: pins one queue to Raft groups and returns the topic.
pub async fn put_queue(
    broker: &Arc<Broker>,
    topic: String,
    queue: u32,
    settings: &QueueSettings,
) -> Result<ApiResponse<Topic>, Problem> {
    topic_changes::catch_up(broker).await;
    let command = Command::PinQueue {
        topic: topic.clone(),
        queue,
        groups: group_numbers(&broker.metadata, &settings.groups)?,
    };
    change_metadata(broker, command).await?;
    Ok(ApiResponse::ok(one(broker, &topic)?, epoch(broker)))
}

/// The body of `PUT /v1/topics/{topic}`.
pub struct TopicChange {
    settings: TopicSettings,
    /// Whether `retention` has other fields, but no `time`. [`TopicSettings`] cannot tell that from a null.
    keeps_time: bool,
}

impl RequestInput for TopicChange {
    async fn read(parts: &mut Parts, body: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        let OptionalJsonBody(settings) = OptionalJsonBody::read(parts, body).await?;
        let OptionalJsonBody::<Value>(fields) = OptionalJsonBody::read(parts, body).await?;
        let retention = fields["retention"].as_object();
        let keeps_time = retention.is_some_and(|fields| !fields.is_empty() && !fields.contains_key("time"));
        Ok(Self { settings, keeps_time })
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        OptionalJsonBody::<TopicSettings>::describe(schemas)
    }
}

/// `PUT /v1/topics/{topic}`: 201 if the topic was created, 200 if it existed.
pub async fn put(broker: &Arc<Broker>, topic: &str, change: &TopicChange) -> Result<ApiResponse<Topic>, Problem> {
    put_unless(broker, topic, &change.settings, change.keeps_time, |_| None).await
}

/// Like [`put`] with a complete `retention`, but fails unless the topic's settings still equal `expected`.
pub async fn put_if_unchanged(
    broker: &Arc<Broker>,
    expected: &TopicConfig,
    settings: &TopicSettings,
) -> Result<ApiResponse<Topic>, Problem> {
    let differs = |now: Option<&TopicConfig>| (now != Some(expected)).then(Problem::changed);
    put_unless(broker, &expected.name, settings, false, differs).await
}

/// Like [`put`], but fails if the topic exists.
pub async fn create(
    broker: &Arc<Broker>,
    topic: &str,
    settings: &TopicSettings,
) -> Result<ApiResponse<Topic>, Problem> {
    let exists = |now: Option<&TopicConfig>| {
        let text = format!("Topic {topic} already exists.");
        now.map(|_| Problem::conflict(text))
    };
    put_unless(broker, topic, settings, false, exists).await
}

async fn put_unless(
    broker: &Arc<Broker>,
    topic: &str,
    settings: &TopicSettings,
    keeps_time: bool,
    fault: impl Fn(Option<&TopicConfig>) -> Option<Problem>,
) -> Result<ApiResponse<Topic>, Problem> {
    validate_topic(topic).map_err(|error| Problem::malformed(error.to_string()).refused())?;
    // The retention of LMQs is that of their topic.
    let is_lmq_topic = topic == flotilla_api::light::LMQ_TOPIC && broker.directory.topic(topic).is_some();
    if has_fixed_settings(topic) && !is_lmq_topic {
        return Err(Problem::conflict(format!("{topic} is a system topic")));
    }
    topic_changes::catch_up(broker).await;
    let groups = settings.groups.as_ref();
    let groups = groups
        .map(|groups| group_numbers(&broker.metadata, groups))
        .transpose()?;
    let default_queues = match settings.compaction {
        Some(_) => 1,
        None => broker.directory.policy().default_queues,
    };
    let change = |existing: Option<TopicConfig>| {
        if let Some(fault) = fault(existing.as_ref()) {
            return Err(fault);
        }
        let config = existing.unwrap_or_else(|| TopicConfig::new(topic, default_queues));
        let time_ms = config.retention_ms;
        let changed = api_settings::topic::apply(config, settings);
        let mut changed = changed.map_err(|reason| Problem::malformed(reason).refused())?;
        if keeps_time {
            changed.retention_ms = time_ms;
        }
        Ok(changed)
    };
    let (created, _) = topic_changes::change(broker, topic, groups, change).await?;
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(ApiResponse::new(status, one(broker, topic)?, epoch(broker)))
}

/// `DELETE /v1/topics/{topic}`.
pub async fn delete(broker: &Arc<Broker>, topic: &str) -> Result<ApiResponse<()>, Problem> {
    let epoch = topic_changes::delete(broker, topic).await?;
    Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), epoch))
}

/// `GET /v1/topics/{topic}/queues`.
pub async fn queues(broker: &Arc<Broker>, name: &str) -> Result<ReadResult<Queues>, Problem> {
    let topic = find(&broker.directory, name)?;
    let part = reads::Queues { topic: name.to_owned() };
    let ReadResult { value: reports, stale } = read_all(broker, &broker.directory.groups_of(&topic), &part).await;
    let mut rates: BTreeMap<u32, Rate> = BTreeMap::new();
    let mut known: BTreeMap<u32, BTreeMap<u32, (i64, i64)>> = BTreeMap::new();
    let mut compacted: BTreeMap<u32, BTreeMap<u32, i64>> = BTreeMap::new();
    let mut skipped: BTreeMap<u32, Vec<Range<i64>>> = BTreeMap::new();
    let mut tiered: BTreeMap<u32, (i64, u64)> = BTreeMap::new();
    for bounds in reports {
        rates.extend(bounds.rates);
        for (queue, end, bytes) in bounds.tiered {
            let all = tiered.entry(queue).or_default();
            *all = (all.0.max(end), all.1 + bytes);
        }
        for (queue, removed) in bounds.compacted {
            compacted.entry(queue).or_default().extend(removed);
        }
        for (queue, gaps) in bounds.gaps {
            skipped.entry(queue).or_default().extend(gaps);
        }
        for (queue, segments) in bounds.queues {
            let segments = segments.into_iter();
            let by_generation = segments.map(|(generation, min, max)| (generation, (min, max)));
            known.entry(queue).or_default().extend(by_generation);
        }
    }
    let queues = topic.queues.iter().zip(0..).filter_map(|(segments, queue)| {
        let open = segments.last()?;
        let known = known.get(&queue);
        let offset_range =
            |segment: &metadata::Segment| known.and_then(|known| known.get(&segment.generation).copied());
        let (open_min, max_offset) = offset_range(open).unwrap_or((open.start, open.start));
        let mut readable = segments.iter().filter_map(offset_range).filter(|(min, max)| min < max);
        let min_offset = readable.next().map_or(open_min, |(min, _)| min);
        let between = segments.windows(2).filter_map(|pair| {
            let end = offset_range(&pair[0]).map(|(_, max)| max).or(pair[0].end)?;
            Some(end..pair[1].start)
        });
        let gaps: Gaps = between.chain(skipped.remove(&queue).unwrap_or_default()).collect();
        let (tiered_end, tiered_bytes) = tiered.remove(&queue).unwrap_or_default();
        let removed = |segment: &metadata::Segment| compacted.get(&queue)?.get(&segment.generation).copied();
        let removed: i64 = segments.iter().filter_map(removed).sum();
        Some(Queue {
            queue,
            group: broker.directory.group_name(open.group),
            leader: broker.leaderships.of(open.group).leader.as_deref().map(str::to_owned),
            min_offset,
            local_offset: tiered_end.max(min_offset),
            tiered_bytes,
            max_offset,
            messages: (gaps.count(min_offset..max_offset) - removed).max(0),
            gaps: gaps
                .ranges()
                .iter()
                .map(|gap| OffsetGap {
                    start_offset: gap.start,
                    end_offset: gap.end,
                })
                .collect(),
            rate: rates.get(&queue).copied().map(leader_handlers::load::to_api_rate),
            segments: segments
                .iter()
                .map(|segment| to_api_segment(&broker.directory, segment))
                .collect(),
        })
    });
    let value = Queues {
        topic: name.to_owned(),
        epoch: epoch(broker),
        queues: queues.collect(),
        stale: false,
    };
    Ok(ReadResult { value, stale })
}

/// Returns the skipped offsets of a queue.
pub fn gaps_of(queue: &Queue) -> Gaps {
    queue.gaps.iter().map(|gap| gap.start_offset..gap.end_offset).collect()
}

fn to_api_segment(directory: &Directory, segment: &metadata::Segment) -> QueueSegment {
    QueueSegment {
        generation: u64::from(segment.generation),
        group: directory.group_name(segment.group),
        start_offset: segment.start,
        end_offset: segment.end,
    }
}

/// Reads the message at a queue offset, or up to `max` messages of one segment, starting with the next message.
pub async fn read_from_offset(
    broker: &Arc<Broker>,
    topic: &str,
    queue: u32,
    offset: i64,
    max: Option<usize>,
) -> Result<ReadResult<Messages>, Problem> {
    let mut found = read_in_segment(broker, topic, queue, offset, max).await?;
    for later in broker.directory.segments(topic, queue) {
        // The rest of a segment may be a gap.
        if later.start > offset && matches!(&found.value, Messages::List(list) if list.items.is_empty()) {
            found = read_in_segment(broker, topic, queue, later.start, max).await?;
        }
    }
    Ok(found)
}

async fn read_in_segment(
    broker: &Arc<Broker>,
    topic: &str,
    queue: u32,
    offset: i64,
    max: Option<usize>,
) -> Result<ReadResult<Messages>, Problem> {
    let owner = broker.directory.owner(RoutingKey::Segment(topic, queue, offset));
    let owner = owner.ok_or_else(|| Problem::not_found(format!("queue {queue} of {topic} does not exist")))?;
    let part = reads::Place {
        topic: topic.to_owned(),
        queue,
        offset,
        max,
    };
    read(broker, owner, &part).await
}
