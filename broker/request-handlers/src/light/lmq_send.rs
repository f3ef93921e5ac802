//! Dispatches a message with the property `INNER_MULTI_DISPATCH` to its light message queues (LMQs).
//!
//! One copy goes to each queue of the LMQ topic that the names hash to, and only then the message to its own topic: the
//! MQTT proxy takes that message as its signal to pull. These are separate writes, so after a failure midway some LMQs
//! have the message, and the outcome is reported as unknown.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::light::{LIST_SEPARATOR, LMQ_QUEUES, LMQ_TOPIC, dispatched};
use flotilla_api::{names, properties};
use flotilla_cluster_view::links::source::is_flotilla;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage, Produced};
use flotilla_cluster_view::{Broker, Origin, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::link::{LinkPhase, LinkedTopic};
use flotilla_controller::metadata::{Metadata, Topic};
use flotilla_controller::topic::{Aspect, TopicConfig};
use flotilla_errors::{Failure, all_or_unknown};
use flotilla_leader_requests::leader::send_check::{MessageLimits, NO_DISPATCH, illegal};
use flotilla_leader_requests::leader::send_kind::{SendKind, check_type, kind_of};
use flotilla_leader_requests::leader::send_properties;
use futures_util::future::join_all;

use super::queue_of;
use crate::send_queue;

/// Returns whether a send must be dispatched.
pub fn is_dispatched(message: &NewMessage<'_>) -> bool {
    properties::dispatch_list(message.topic, message.properties).is_some()
}

/// Returns the topic that stores all LMQs, and creates it at its first use.
pub(super) async fn ensure_topic(broker: &Arc<Broker>) -> Result<Arc<Topic>, Failure> {
    if let Some(topic) = topic_changes::confirmed_topic(broker, LMQ_TOPIC).await {
        // An earlier release let a send create this name as an ordinary topic, whose messages are not indexed.
        let reason = || format!("LMQs need the topic {LMQ_TOPIC}, but that exists and is not a lite topic; delete it");
        return topic
            .config
            .is_lite()
            .then_some(topic)
            .ok_or_else(|| Failure::refused(reason()));
    }
    let mut config = TopicConfig::new(LMQ_TOPIC, LMQ_QUEUES);
    config.set_lite();
    topic_changes::create(broker, config).await?;
    let topic = broker.directory.topic(LMQ_TOPIC);
    topic.ok_or_else(|| Failure::no_topic(LMQ_TOPIC))
}

/// Handles a send for which [`is_dispatched`] is true.
pub async fn send(broker: &Arc<Broker>, message: NewMessage<'_>, origin: &Origin) -> Result<Produced, Failure> {
    if is_dispatched_at_source(broker, message.topic)? {
        return send_to_source(broker, message, origin).await;
    }
    let copies = copies(broker, &message).await?;
    let mut sends = Vec::with_capacity(copies.len());
    for (queue, properties) in &copies {
        let copy = NewMessage {
            queue: Some(*queue),
            sys_flag: message.sys_flag,
            flag: message.flag,
            ..NewMessage::new(
                MessageSource::Copy,
                LMQ_TOPIC,
                properties,
                message.body,
                message.born_timestamp,
            )
        };
        sends.push(send_queue::store(broker, copy, origin));
    }
    all_or_unknown(join_all(sends).await, "copies for light queues were stored")?;
    let stored = send_queue::store(broker, message, origin).await;
    stored.map_err(|failure| Failure::Unknown(format!("some light queues may have the message: {failure}")))
}

/// Returns whether a link's source stores the copies of a send to `parent`, and the link mirrors them. Fails if neither
/// side can.
fn is_dispatched_at_source(broker: &Broker, parent: &str) -> Result<bool, Failure> {
    broker.metadata.read(|metadata| {
        let mirror_of = |topic| {
            metadata
                .link_of(topic)
                .filter(|(_, linked)| linked.phase == LinkPhase::Mirroring)
        };
        match (mirror_of(parent), mirror_of(LMQ_TOPIC)) {
            // The queue's leader refuses the send, before any copy is stored.
            (Some((link, _)), _) if link.settings.read_only => Ok(true),
            (Some((link, _)), Some((of_lmqs, _))) if link.name == of_lmqs.name => Ok(true),
            (_, Some((link, _))) => Err(Failure::refused(format!(
                "the LMQs mirror the link {}; send to its source, or promote topic {LMQ_TOPIC}",
                link.name
            ))),
            (Some((_, linked)), None) => Ok(brings_lmqs(metadata, linked)),
            (None, None) => Ok(false),
        }
    })
}

/// Returns whether this cluster has no LMQs yet, and the link of a topic will copy those of its source.
pub(super) fn brings_lmqs(metadata: &Metadata, linked: &LinkedTopic) -> bool {
    let link = metadata.links.get(&linked.link);
    !metadata.topics.contains_key(LMQ_TOPIC)
        && linked.phase == LinkPhase::Mirroring
        && linked.queues.iter().any(is_flotilla)
        && link.is_some_and(|link| link.settings.matches(LMQ_TOPIC))
}

/// Sends a message only to its own topic, whose leader forwards it to a link's source.
async fn send_to_source(broker: &Arc<Broker>, message: NewMessage<'_>, origin: &Origin) -> Result<Produced, Failure> {
    let (parent, sent) = (message.topic, message.properties);
    // It would wait here, and reach no LMQ if its topic is promoted meanwhile.
    if kind_of(sent, 0, 0, broker.clock.now_ms(), &broker.settings.policy.delay_levels).map_err(illegal)?
        != SendKind::Plain
    {
        return Err(Failure::refused(format!(
            "topic {parent} is a mirror, so a message for LMQs cannot wait here; send it to the link's source"
        )));
    }
    let produced = send_queue::store(broker, message, origin).await?;
    let is_mirroring = || {
        broker.metadata.read(|metadata| {
            metadata
                .link_of(parent)
                .is_some_and(|(_, linked)| linked.phase == LinkPhase::Mirroring)
        })
    };
    if !(topic_changes::catch_up(broker).await && is_mirroring()) {
        let reason = format!("topic {parent} may have been promoted, so its light queues may lack the message");
        return Err(Failure::Unknown(reason));
    }
    Ok(produced)
}

/// Validates a message as far as possible before anything is stored, and returns the properties of its copy for each queue.
async fn copies(broker: &Arc<Broker>, message: &NewMessage<'_>) -> Result<Vec<(u32, String)>, Failure> {
    let sent = message.properties;
    let list = properties::dispatch_list(message.topic, sent).unwrap_or_default();
    let lmq_names = dispatched(list).map_err(illegal)?;
    if !broker.directory.allows(Feature::LightQueues) {
        let level = Feature::LightQueues.level();
        return Err(illegal(format!(
            "light queues need feature level {level}; finish the upgrade first"
        )));
    }
    if let Some(name) = lmq_names.iter().find(|name| broker.directory.topic(name).is_some()) {
        return Err(illegal(format!(
            "consumers of {name} read the topic of that name, not the LMQ; delete the topic or name another LMQ"
        )));
    }
    let kind = kind_of(
        sent,
        message.sys_flag,
        message.reconsume_times,
        broker.clock.now_ms(),
        &broker.settings.policy.delay_levels,
    )
    .map_err(illegal)?;
    if message.is_batch || matches!(kind, SendKind::Half { .. }) {
        return Err(illegal(NO_DISPATCH));
    }
    let stored = send_properties::stored(sent, &broker.cluster);
    MessageLimits::for_producer(broker, message.producer_group()).check(message.sys_flag, message.body, &stored)?;
    send_queue::check_destination(broker, message).await?;
    if let Some(parent) = broker.directory.topic(message.topic) {
        check_type(&parent.config, kind).map_err(illegal)?;
        parent.config.check_operation(Aspect::LmqSend).map_err(illegal)?;
        if names::is_system_topic(message.topic) {
            return Err(illegal(
                "a message for a system topic cannot be dispatched to light queues",
            ));
        }
    }
    let topic = ensure_topic(broker).await?;
    let mut lists: BTreeMap<u32, String> = BTreeMap::new();
    for name in lmq_names {
        let list = lists.entry(queue_of(&topic, name)).or_default();
        list.extend((!list.is_empty()).then_some(LIST_SEPARATOR));
        list.push_str(name);
    }
    // Readers fall back to the message's own queue offset only if this property is missing.
    let mut shared = properties::without(sent, properties::INNER_MULTI_QUEUE_OFFSET);
    properties::append(&mut shared, properties::LMQ_PARENT_TOPIC, message.topic);
    let copies = lists.into_iter().map(|(queue, list)| {
        let mut own = shared.clone();
        properties::append(&mut own, properties::LITE_TOPIC, &list);
        (queue, own)
    });
    Ok(copies.collect())
}
