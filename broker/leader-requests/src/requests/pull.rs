//! Defines and validates a pull, and resolves its filter. The response is `PullResponse`.

use std::time::Duration;

use flotilla_api::filter::Filter;
use flotilla_api::limits::{PULL_BYTES_MAX, PULL_MESSAGES_MAX, SUSPEND_MILLIS_MAX};
use flotilla_api::remoting::bodies::MessageModel;
use flotilla_api::remoting::frame::VERSION;
use flotilla_cluster_view::{Broker, RoutingKey, coordinators};
use flotilla_connected_clients::filters::CompiledFilters;
use flotilla_controller::topic::PERM_READ;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_state::{Subscription, light};

/// Reads messages of a queue from an offset on.
#[derive(Clone, Debug, PartialEq)]
pub struct PullRequest {
    pub consumer_group: String,
    pub topic: String,
    pub queue: u32,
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
    /// The version of a remoting client. It is not forwarded.
    pub client_version: i32,
    /// The client's own subscription, if it announced one to this node.
    pub(crate) own_subscription: Option<Subscription>,
    pub selector: MessageSelector,
}

/// How a pull selects messages.
#[derive(Clone, Debug, PartialEq)]
pub enum MessageSelector {
    /// Messages that pass the request's filter.
    Filter {
        filter: Filter,
        kind: Option<String>,
        expression: String,
    },
    /// Messages that the consumer group subscribed to, in this version of the subscription or a later one.
    Subscription {
        version: i64,
        /// Whether the client also filters by tags, if it has named the type of its filter.
        by_tags: Option<bool>,
    },
}

impl MessageSelector {
    pub const ALL: Self = Self::Filter {
        filter: Filter::ALL,
        kind: None,
        expression: String::new(),
    };

    pub fn filter(filters: &CompiledFilters, kind: Option<&str>, expression: &str) -> Result<Self, Failure> {
        Ok(Self::Filter {
            filter: requested_filter(filters, kind, expression)?,
            kind: kind.map(str::to_owned),
            expression: expression.to_owned(),
        })
    }
}

impl PullRequest {
    /// Creates a consumer's pull that has no filter, does not wait and commits no offset.
    pub fn new(consumer_group: &str, topic: &str, queue: u32, queue_offset: i64, messages_max: usize) -> Self {
        Self {
            consumer_group: consumer_group.to_owned(),
            topic: topic.to_owned(),
            queue,
            queue_offset,
            messages_max: messages_max.clamp(1, PULL_MESSAGES_MAX),
            bytes_max: PULL_BYTES_MAX,
            suspend: None,
            commit_offset: None,
            follows_resets: true,
            is_internal: false,
            light_queue: None,
            client_version: VERSION,
            own_subscription: None,
            selector: MessageSelector::ALL,
        }
    }

    /// Like [`Self::new`], for a read of the server itself. A scoped group reads only its light queue.
    pub fn internal(group: &str, topic: &str, queue: u32, queue_offset: i64, messages_max: usize) -> Self {
        let (consumer_group, light_queue) = light::split(group);
        Self {
            follows_resets: false,
            is_internal: true,
            light_queue: light_queue.map(str::to_owned),
            ..Self::new(consumer_group, topic, queue, queue_offset, messages_max)
        }
    }

    /// Returns how long a pull waits for a message if its client allows this many milliseconds.
    pub fn suspend_for(ms: i64) -> Option<Duration> {
        (ms > 0).then(|| Duration::from_millis(ms.min(SUSPEND_MILLIS_MAX).unsigned_abs()))
    }

    /// Applies the checks of RocketMQ's broker, in the same order. Returns the filter.
    pub fn check(&self, broker: &Broker) -> Result<Filter, Failure> {
        let no_permission = |remark: String| Failure::new(ErrorKind::NoPermission, remark);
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
        if self.queue >= queues {
            return Err(Failure::invalid(format!(
                "queueId[{}] is illegal, topic:[{}] queues:[{queues}]",
                self.queue.cast_signed(),
                self.topic
            )));
        }
        self.filter(broker)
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
            MessageSelector::Filter { filter, .. } => return Ok(filter.clone()),
            MessageSelector::Subscription { version, by_tags } => (*version, *by_tags == Some(true)),
        };
        let subscription = self.subscription(broker).ok_or_else(|| {
            let remark = format!(
                "the consumer's subscription not exist, {} {}",
                self.consumer_group, self.topic
            );
            Failure::new(ErrorKind::NoSubscription, remark)
        })?;
        if subscription.version < requested_version {
            // A Java client raises its version when it is assigned other queues, but does not announce it while another
            // heartbeat is in flight. It would get nothing until the next heartbeat, up to 30 s later. Clients also
            // filter tags themselves, so returning all messages is safe.
            if by_tags {
                return Ok(Filter::ALL);
            }
            return Err(Failure::new(
                ErrorKind::OutdatedSubscription,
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
            Failure::new(ErrorKind::IllegalSubscription, remark)
        })
    }

    /// Sets the client's own subscription, if it is recent enough. A client that relies on server-side filtering may
    /// have sent a newer version to other nodes.
    pub fn set_own_subscription(&mut self, own: Option<Subscription>) {
        let is_enough = |own: &Subscription| match self.selector {
            MessageSelector::Filter { .. } => false,
            MessageSelector::Subscription { version, by_tags } => by_tags == Some(true) || own.version >= version,
        };
        self.own_subscription = own.filter(is_enough);
    }

    /// Returns the subscription version that the pull names, or `None` if it carries its own filter.
    pub fn subscription_version(&self) -> Option<i64> {
        match self.selector {
            MessageSelector::Filter { .. } => None,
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
    pub fn with_filter(&self, broker: &Broker) -> Self {
        let known = self.subscription_version().and_then(|_| self.subscription(broker));
        self.with_subscription(&broker.clients.filters, known)
    }

    pub(crate) fn with_subscription(&self, filters: &CompiledFilters, known: Option<Subscription>) -> Self {
        let known = known.filter(|known| {
            self.subscription_version()
                .is_some_and(|version| known.version >= version)
        });
        let inlined = known
            .and_then(|known| MessageSelector::filter(filters, Some(&known.expression_type), &known.expression).ok());
        let mut pull = self.clone();
        pull.own_subscription = None;
        pull.selector = inlined.unwrap_or(pull.selector);
        pull
    }

    /// Returns the routing key of the segment to read.
    pub fn segment(&self) -> RoutingKey<'_> {
        RoutingKey::Segment(&self.topic, self.queue, self.queue_offset)
    }

    /// Returns the routing key of the open segment, which holds the consumer offset.
    pub fn queue_key(&self) -> RoutingKey<'_> {
        RoutingKey::Queue(&self.topic, self.queue)
    }
}

/// Compiles the filter that a pull or a pop carries.
pub fn requested_filter(
    filters: &CompiledFilters,
    expression_type: Option<&str>,
    expression: &str,
) -> Result<Filter, Failure> {
    let filter = filters.get(expression_type, expression);
    filter.map_err(|error| Failure::new(ErrorKind::IllegalFilter, error.to_string()))
}
