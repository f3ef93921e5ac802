//! Decodes and validates a pull, and resolves its filter.

use std::time::Duration;

use flotilla_api::filter::{self, Filter};
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::limits::{PULL_BYTES_MAX, PULL_MESSAGES_MAX, SUSPEND_MILLIS_MAX};
use flotilla_api::remoting::bodies::MessageModel;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pull::{PullMessageHeader, SYS_COMMIT_OFFSET, SYS_SUBSCRIPTION, SYS_SUSPEND};
use flotilla_base::error::{Failure, check_group};
use flotilla_cluster::clients::filters::CompiledFilters;
use flotilla_cluster::context::{Broker, RoutingKey, coordinators};
use flotilla_controller::topic::PERM_READ;
use flotilla_state::Subscription;

use super::{offset, reset_offset};

/// A decoded pull. A long poll keeps only this, not the original request.
#[derive(Clone, Debug)]
pub struct PullRequest {
    pub consumer_group: String,
    pub topic: String,
    pub queue: i32,
    pub queue_offset: i64,
    pub messages_max: usize,
    pub bytes_max: usize,
    pub suspend: Option<Duration>,
    pub commit_offset: Option<i64>,
    /// False for internal pulls, which ignore offset resets.
    pub follows_resets: bool,
    /// The pull reads for a pop or a send, and delivers nothing itself.
    pub is_internal: bool,
    /// Restricts the pull to the messages of this light queue.
    pub light_queue: Option<String>,
    /// The client's own subscription, if it announced one to this node.
    own_subscription: Option<Subscription>,
    selector: MessageSelector,
}

/// How a pull selects messages.
#[derive(Clone, Debug, PartialEq)]
enum MessageSelector {
    /// Messages that pass the request's filter.
    Filter(Filter),
    /// Messages that the consumer group subscribed to, in this version of the subscription or a later one.
    Subscription { version: i64, by_tags: bool },
}

impl PullRequest {
    pub fn decode(request: &RemotingCommand, filters: &CompiledFilters) -> Result<Self, Failure> {
        let header = PullMessageHeader::decode(&request.fields)?;
        check_group(header.consumer_group)?;
        let light_queue = request.fields.get(LIGHT_QUEUE);
        if let Some(name) = light_queue {
            flotilla_api::light::validate(header.topic, name).map_err(Failure::invalid)?;
        }
        let selector = if header.has(SYS_SUBSCRIPTION) {
            let expression = header.subscription.unwrap_or_default();
            MessageSelector::Filter(requested_filter(filters, header.expression_type, expression)?)
        } else {
            MessageSelector::Subscription {
                version: header.subscription_version,
                by_tags: header.expression_type == Some(filter::TAG),
            }
        };
        let limit = |requested: i32, max: usize| usize::try_from(requested).unwrap_or_default().clamp(1, max);
        let suspend_ms = header.suspend_timeout_millis.clamp(0, SUSPEND_MILLIS_MAX);
        let suspend = Duration::from_millis(u64::try_from(suspend_ms).unwrap_or_default());
        Ok(Self {
            consumer_group: header.consumer_group.to_owned(),
            topic: header.topic.to_owned(),
            queue: header.queue,
            queue_offset: header.queue_offset,
            messages_max: limit(header.max_messages, PULL_MESSAGES_MAX),
            bytes_max: header
                .max_message_bytes
                .map_or(PULL_BYTES_MAX, |requested| limit(requested, PULL_BYTES_MAX)),
            suspend: (header.has(SYS_SUSPEND) && !suspend.is_zero()).then_some(suspend),
            commit_offset: Some(header.commit_offset).filter(|offset| header.has(SYS_COMMIT_OFFSET) && *offset > 0),
            follows_resets: request.fields.get(reset_offset::IS_NOTICED).is_none(),
            // The pulls of LMQ clients set this field too, but not to an offset.
            is_internal: request.fields.i64(reset_offset::IS_NOTICED).is_some(),
            light_queue: light_queue.map(str::to_owned),
            own_subscription: None,
            selector,
        })
    }

    /// Applies the checks of RocketMQ's broker, in the same order. Returns the queue number and the filter.
    pub fn check(&self, broker: &Broker) -> Result<(u32, Filter), Failure> {
        let no_permission = |remark: String| Failure::with_code(response::NO_PERMISSION, remark);
        let group = &self.consumer_group;
        let settings = broker.directory.subscription_group(group);
        if settings.as_ref().is_some_and(|settings| !settings.consume_enable) {
            return Err(no_permission(format!("subscription group no permission, {group}")));
        }
        if settings.is_some_and(|settings| !settings.consume_broadcast_enable) && self.is_broadcasting(broker) {
            return Err(no_permission(format!(
                "the consumer group[{group}] can not consume by broadcast way"
            )));
        }
        let known = broker.directory.queues_and_perm(&self.topic);
        let (queues, perm) = known.ok_or_else(|| Failure::no_topic(&self.topic))?;
        if perm & PERM_READ == 0 {
            return Err(no_permission(format!(
                "the topic[{}] pulling message is forbidden",
                self.topic
            )));
        }
        let queue = u32::try_from(self.queue).ok().filter(|queue| *queue < queues);
        let queue = queue.ok_or_else(|| {
            Failure::invalid(format!(
                "queueId[{}] is illegal, topic:[{}] queues:[{queues}]",
                self.queue, self.topic
            ))
        })?;
        Ok((queue, self.filter(broker)?))
    }

    /// Returns whether the consumer group is broadcasting, according to local state.
    pub fn is_broadcasting(&self, broker: &Broker) -> bool {
        let model = coordinators::read_last_known(broker, &self.consumer_group, |group| {
            group.map(|group| group.shape.message_model)
        });
        model.flatten().and_then(MessageModel::from_ordinal) == Some(MessageModel::Broadcasting)
    }

    fn filter(&self, broker: &Broker) -> Result<Filter, Failure> {
        let (requested_version, by_tags) = match &self.selector {
            MessageSelector::Filter(filter) => return Ok(filter.clone()),
            MessageSelector::Subscription { version, by_tags } => (*version, *by_tags),
        };
        let subscription = self.subscription(broker).ok_or_else(|| {
            let remark = format!(
                "the consumer's subscription not exist, {} {}",
                self.consumer_group, self.topic
            );
            Failure::with_code(response::SUBSCRIPTION_NOT_EXIST, remark)
        })?;
        if subscription.version < requested_version {
            // A Java client raises its version when it is assigned other queues, but does not announce it while another
            // heartbeat is in flight. It would get nothing until the next heartbeat, up to 30 s later. Clients also
            // filter tags themselves, so returning all messages is safe.
            if by_tags {
                return Ok(Filter::ALL);
            }
            return Err(Failure::with_code(
                response::SUBSCRIPTION_NOT_LATEST,
                format!(
                    "the consumer's subscription not latest, {} {}",
                    self.consumer_group, self.topic
                ),
            ));
        }
        let filter = broker
            .clients
            .filters
            .get(Some(&subscription.expression_type), &subscription.expression);
        filter.map_err(|error| {
            let remark =
                format!("The broker's consumer filter data is not exist! Your expression may be wrong: {error}");
            Failure::with_code(response::FILTER_DATA_NOT_EXIST, remark)
        })
    }

    /// Sets the client's own subscription, if it is recent enough. A client that relies on server-side filtering may
    /// have sent a newer version to other nodes.
    pub fn set_own_subscription(&mut self, own: Option<Subscription>) {
        let is_enough = |own: &Subscription| match self.selector {
            MessageSelector::Filter(_) => false,
            MessageSelector::Subscription { version, by_tags } => by_tags || own.version >= version,
        };
        self.own_subscription = own.filter(is_enough);
    }

    /// Returns the subscription version that the pull names, or `None` if it carries its own filter.
    pub fn subscription_version(&self) -> Option<i64> {
        match self.selector {
            MessageSelector::Filter(_) => None,
            MessageSelector::Subscription { version, .. } => Some(version),
        }
    }

    /// Returns the client's own subscription, because the client filters the response by it. Falls back to the consumer
    /// group's: from a local replica of the coordinator, or as announced by other clients of this node.
    fn subscription(&self, broker: &Broker) -> Option<Subscription> {
        if let Some(own) = &self.own_subscription {
            return Some(own.clone());
        }
        let replicated = coordinators::read_last_known(broker, &self.consumer_group, |group| {
            group.and_then(|group| group.subscriptions.get(&self.topic).cloned())
        });
        replicated.flatten().or_else(|| {
            broker
                .clients
                .connections
                .subscription(&self.consumer_group, &self.topic)
        })
    }

    /// Returns the request to forward, with this node's filter if it is at least as new as the requested version.
    /// Otherwise the receiving node compares the versions, because messages that an older filter skips would be lost to
    /// the consumer.
    pub fn with_filter(&self, broker: &Broker, request: &RemotingCommand) -> RemotingCommand {
        match self.selector {
            MessageSelector::Filter(_) => request.clone(),
            MessageSelector::Subscription { version, .. } => {
                with_subscription(request, version, self.subscription(broker))
            }
        }
    }

    /// Returns the queue number. A negative id maps to a queue that does not exist.
    pub fn queue_number(&self) -> u32 {
        offset::queue_number(self.queue)
    }

    /// Returns the routing key of the segment to read.
    pub fn segment(&self) -> RoutingKey<'_> {
        RoutingKey::Segment(&self.topic, self.queue_number(), self.queue_offset)
    }

    /// Returns the routing key of the open segment, which holds the consumer offset.
    pub fn queue_key(&self) -> RoutingKey<'_> {
        RoutingKey::Queue(&self.topic, self.queue_number())
    }
}

/// Compiles the filter that a pull or a pop carries.
pub(super) fn requested_filter(
    filters: &CompiledFilters,
    expression_type: Option<&str>,
    expression: &str,
) -> Result<Filter, Failure> {
    let filter = filters.get(expression_type, expression);
    filter.map_err(|error| Failure::with_code(response::SUBSCRIPTION_PARSE_FAILED, error.to_string()))
}

/// Returns the header of a pull of one message that has no filter, does not wait and commits no offset.
pub(super) fn plain_pull_header<'a>(
    consumer_group: &'a str,
    topic: &'a str,
    queue: u32,
    queue_offset: i64,
) -> PullMessageHeader<'a> {
    PullMessageHeader {
        consumer_group,
        topic,
        queue: i32::try_from(queue).unwrap_or(i32::MAX),
        queue_offset,
        max_messages: 1,
        sys_flag: SYS_SUBSCRIPTION,
        commit_offset: 0,
        suspend_timeout_millis: 0,
        subscription: Some("*"),
        subscription_version: 0,
        expression_type: None,
        max_message_bytes: None,
        request_source: None,
    }
}

/// Inlines the filter of a known subscription into a pull, if it has the requested version or a later one.
fn with_subscription(request: &RemotingCommand, requested: i64, known: Option<Subscription>) -> RemotingCommand {
    let mut request = request.clone();
    if let Some(known) = known.filter(|known| known.version >= requested) {
        let flags = request.fields.i32("sysFlag").unwrap_or_default() | SYS_SUBSCRIPTION;
        request.fields.set("sysFlag", flags);
        request.fields.set("subscription", &known.expression);
        request.fields.set("expressionType", &known.expression_type);
    }
    request
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::codes::request as codes;

    use super::*;

    fn request(sys_flag: i32, subscription: Option<&str>, expression_type: Option<&str>) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::PULL_MESSAGE);
        let header = PullMessageHeader {
            max_messages: 1_000,
            sys_flag,
            commit_offset: 5,
            suspend_timeout_millis: 60_000,
            subscription,
            subscription_version: 11,
            expression_type,
            max_message_bytes: Some(i32::MAX),
            ..plain_pull_header("G", "T", 3, 7)
        };
        header.encode(&mut request.fields);
        request
    }

    fn decode(request: &RemotingCommand) -> Result<PullRequest, Failure> {
        PullRequest::decode(request, &CompiledFilters::default())
    }

    fn of_version_11(by_tags: bool) -> MessageSelector {
        MessageSelector::Subscription { version: 11, by_tags }
    }

    #[test]
    fn only_tag_expression_type_marks_pull_as_client_filtered() {
        for (kind, by_tags) in [(Some("TAG"), true), (Some("SQL92"), false), (None, false)] {
            let pull = decode(&request(SYS_SUSPEND, None, kind)).unwrap();
            assert_eq!(pull.selector, of_version_11(by_tags), "{kind:?}");
        }
    }

    #[test]
    fn pull_flags_are_decoded_and_limits_are_capped() {
        let pull = decode(&request(SYS_SUSPEND | SYS_COMMIT_OFFSET, None, None)).unwrap();
        assert_eq!(
            pull.suspend,
            Some(Duration::from_secs(20)),
            "clients wait 30 s for the answer"
        );
        assert_eq!(pull.commit_offset, Some(5));
        assert_eq!((pull.messages_max, pull.bytes_max), (PULL_MESSAGES_MAX, PULL_BYTES_MAX));
        assert_eq!(pull.selector, of_version_11(false));

        let pull = decode(&request(SYS_SUBSCRIPTION, Some("TagA || TagB"), None)).unwrap();
        assert_eq!((pull.suspend, pull.commit_offset), (None, None));
        assert_eq!(
            pull.selector,
            MessageSelector::Filter(Filter::parse(None, "TagB||TagA").unwrap())
        );
        assert!(pull.follows_resets);
    }

    #[test]
    fn older_subscription_does_not_replace_requested_version() {
        let known = |version| Subscription {
            topic: "T".to_owned(),
            expression_type: "TAG".to_owned(),
            expression: "TagA".to_owned(),
            version,
        };
        let requested = request(SYS_SUSPEND, None, None);
        for unknown in [None, Some(known(10))] {
            let told = with_subscription(&requested, 11, unknown);
            assert_eq!(told.fields, requested.fields, "the owner compares the versions");
            assert_eq!(decode(&told).unwrap().selector, of_version_11(false));
        }
        for enough in [11, 12] {
            let told = with_subscription(&requested, 11, Some(known(enough)));
            let pull = decode(&told).unwrap();
            assert_eq!(
                pull.selector,
                MessageSelector::Filter(Filter::parse(None, "TagA").unwrap())
            );
            assert!(pull.suspend.is_some(), "the other flags stay");
        }
    }

    #[test]
    fn filters_that_cannot_be_served_are_refused_with_their_codes() {
        let code = |kind, expression| {
            decode(&request(SYS_SUBSCRIPTION, Some(expression), kind))
                .map_or_else(|failure| failure.code_and_remark().0, |_| 0)
        };
        assert_eq!(code(Some("SQL92"), "a > 1"), 0);
        assert_eq!(code(Some("SQL92"), "a > 'x'"), 23);
        assert_eq!(code(Some("XPATH"), "a"), 23);
        assert_eq!(code(Some("TAG"), "||"), 23);
    }
}
