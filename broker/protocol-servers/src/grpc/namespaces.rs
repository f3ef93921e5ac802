//! Maps the names that a client uses in its namespace to the cluster's names, and back.
//!
//! A topic is `namespace%topic`, as remoting clients spell it, unless only the plain topic exists. A consumer group follows
//! its topic. Requests are resolved before the permission check, so rules and handlers see only the cluster's names.
//!
//! After resolution, `resource_namespace` is the namespace that was added to the name, or empty. [`restore`] removes it again.

use std::collections::HashSet;

use flotilla_api::grpc::settings::PubSub;
use flotilla_api::grpc::{self, Message, MessageQueue, Resource, Settings, Subscription};
use flotilla_api::names::{self, DLQ_PREFIX, RETRY_PREFIX};
use flotilla_controller::features::Feature;
use parking_lot::Mutex;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::CallContext;

/// Too long for any valid name. Longer namespaces are cut here, because each resource of a request gets a copy.
const NAMESPACE_CHARS_MAX: usize = 256;
/// Pairs of namespace and topic that a node warns about.
const WARNINGS_MAX: usize = 1_024;

/// Hashes of the pairs of namespace and topic that were warned about.
#[derive(Debug, Default)]
pub(super) struct NamespaceWarnings(Mutex<HashSet<u64>>);

impl NamespaceWarnings {
    fn is_first(&self, namespace: &str, topic_id: u64) -> bool {
        let mut warned = self.0.lock();
        warned.len() < WARNINGS_MAX && warned.insert(xxh3_64_with_seed(namespace.as_bytes(), topic_id))
    }
}

/// A request that names topics or a consumer group.
pub(super) trait Namespaced {
    /// Replaces the client's names with the cluster's.
    fn resolve(&mut self, call: &CallContext);
}

macro_rules! namespaced {
    ($($($kind:ident),+: |$request:ident| $topic:expr, $group:expr;)*) => {
        $($(impl Namespaced for grpc::$kind {
            fn resolve(&mut self, call: &CallContext) {
                let $request = self;
                resolve(call, $topic, $group);
            }
        })+)*
    };
}

namespaced! {
    QueryRouteRequest, RecallMessageRequest, EndTransactionRequest: |request| request.topic.as_mut(), None;
    QueryAssignmentRequest, AckMessageRequest, ChangeInvisibleDurationRequest, ForwardMessageToDeadLetterQueueRequest,
    SyncLiteSubscriptionRequest: |request| request.topic.as_mut(), request.group.as_mut();
    ReceiveMessageRequest, PullMessageRequest, UpdateOffsetRequest, GetOffsetRequest:
        |request| topic_of(&mut request.message_queue), request.group.as_mut();
    QueryOffsetRequest: |request| topic_of(&mut request.message_queue), None;
    HeartbeatRequest, NotifyClientTerminationRequest: |request| None, request.group.as_mut();
}

impl Namespaced for grpc::SendMessageRequest {
    fn resolve(&mut self, call: &CallContext) {
        for message in &mut self.messages {
            resolve(call, message.topic.as_mut(), None);
        }
    }
}

fn topic_of(queue: &mut Option<MessageQueue>) -> Option<&mut Resource> {
    queue.as_mut()?.topic.as_mut()
}

fn resolve(call: &CallContext, topic: Option<&mut Resource>, group: Option<&mut Resource>) {
    // Node.js clients name their namespace only in the header of most calls, and Rust clients only in resources.
    let resources = topic.iter().chain(&group);
    let named = resources.map(|resource| &resource.resource_namespace);
    let Some(namespace) = named.chain([&call.caller.namespace]).find(|named| !named.is_empty()) else {
        return;
    };
    let namespace: String = namespace.chars().take(NAMESPACE_CHARS_MAX).collect();
    let is_plain = match (&topic, &group) {
        _ if !call.server.broker.directory.allows(Feature::GrpcNamespaces) => true,
        (Some(topic), _) => has_only_plain_topic(call, &namespace, &topic.name),
        (None, Some(group)) => has_only_plain_group(call, &namespace, &group.name),
        (None, None) => return,
    };
    for resource in topic.into_iter().chain(group) {
        resource.resource_namespace.clear();
        if !is_plain && let Some(name) = qualified(&namespace, &resource.name) {
            resource.name = name;
            resource.resource_namespace.push_str(&namespace);
        }
    }
}

fn has_only_plain_topic(call: &CallContext, namespace: &str, name: &str) -> bool {
    let directory = &call.server.broker.directory;
    let Some(plain) = directory.topic(name) else {
        return false;
    };
    let Some(missing) = qualified(namespace, name).filter(|name| directory.topic(name).is_none()) else {
        return false;
    };
    if call.server.warned.is_first(namespace, plain.id) {
        warn!(
            namespace,
            topic = name,
            missing,
            "a gRPC client's namespace is ignored because only the plain topic exists, which all namespaces share; \
             to separate them, let consumers finish its backlog and create the missing topic"
        );
    }
    true
}

/// For requests without a topic: goes by the consumer groups that the client joined here, else by those that exist.
fn has_only_plain_group(call: &CallContext, namespace: &str, name: &str) -> bool {
    let client = call.server.known_clients.get(&call.caller.client_id);
    let has = |name: &str| match &client {
        Some(client) => client
            .heartbeat
            .consumers
            .iter()
            .any(|joined| joined.group_name == name),
        None => call.server.broker.directory.subscription_group(name).is_some(),
    };
    has(name) && qualified(namespace, name).is_some_and(|name| !has(&name))
}

/// A client's settings with the cluster's names.
pub(super) struct ResolvedSettings {
    pub(super) main: Settings,
    /// A consumer of both namespaced and plain topics is in two consumer groups. This has the plain one.
    pub(super) plain: Option<Settings>,
    /// The namespace to remove from the messages in commands to the client.
    pub(super) namespace: String,
}

impl ResolvedSettings {
    pub(super) fn of(call: &CallContext, mut main: Settings) -> Self {
        let (mut plain, mut namespace) = (None, String::new());
        match &mut main.pub_sub {
            Some(PubSub::Publishing(publishing)) => {
                // A producer need not list its topics.
                namespace.clone_from(&call.caller.namespace);
                for topic in &mut publishing.topics {
                    resolve(call, Some(topic), None);
                    if namespace.is_empty() {
                        namespace.clone_from(&topic.resource_namespace);
                    }
                }
            }
            Some(PubSub::Subscription(subscription)) => {
                plain = split_off_plain(call, subscription).map(|plain| Settings {
                    client_type: main.client_type,
                    pub_sub: Some(PubSub::Subscription(plain)),
                    ..Settings::default()
                });
                namespace = added(subscription.group.as_ref());
            }
            None => {}
        }
        Self { main, plain, namespace }
    }
}

/// Resolves a subscription. If it has both namespaced and plain topics, removes the plain ones and returns them.
fn split_off_plain(call: &CallContext, subscription: &mut Subscription) -> Option<Subscription> {
    if subscription.subscriptions.is_empty() {
        resolve(call, None, subscription.group.as_mut());
        return None;
    }
    // Cut, because it is copied for each topic. A name of that length is refused anyway.
    let cut = |text: &str| text.chars().take(NAMESPACE_CHARS_MAX).collect();
    let own_group = subscription.group.take().map(|group| Resource {
        resource_namespace: cut(&group.resource_namespace),
        name: cut(&group.name),
    });
    let mut plain = Subscription::default();
    for mut entry in std::mem::take(&mut subscription.subscriptions) {
        let mut group = own_group.clone();
        resolve(call, entry.topic.as_mut(), group.as_mut());
        let part = match added(group.as_ref()).is_empty() {
            true => &mut plain,
            false => &mut *subscription,
        };
        part.group = group;
        part.subscriptions.push(entry);
    }
    if subscription.subscriptions.is_empty() {
        (subscription.group, subscription.subscriptions) = (plain.group, plain.subscriptions);
        return None;
    }
    (!plain.subscriptions.is_empty()).then_some(plain)
}

/// Returns the consumer group in which a member of `joined` consumes another topic. All three are resolved names.
pub(super) fn group_for(call: &CallContext, joined: &str, topic: &str) -> String {
    let namespace = &call.caller.namespace;
    let changed = match unqualified(namespace, topic) {
        Some(_) => qualified(namespace, joined),
        None => unqualified(namespace, joined),
    };
    changed.unwrap_or_else(|| joined.to_owned())
}

/// Puts the names from a client's settings into the response to them.
pub(super) fn restore_settings(own: Settings, response: &mut Settings) {
    match (own.pub_sub, &mut response.pub_sub) {
        (Some(PubSub::Publishing(own)), Some(PubSub::Publishing(response))) => response.topics = own.topics,
        (Some(PubSub::Subscription(own)), Some(PubSub::Subscription(response))) => {
            (response.group, response.subscriptions) = (own.group, own.subscriptions);
        }
        _ => {}
    }
}

/// Returns the namespace that resolution added to a name, or an empty string.
pub(super) fn added(resolved: Option<&Resource>) -> String {
    resolved.map_or_else(String::new, |resolved| resolved.resource_namespace.clone())
}

/// [`added`] for the topic of a queue.
pub(super) fn added_to_queue(resolved: Option<&MessageQueue>) -> String {
    added(resolved.and_then(|queue| queue.topic.as_ref()))
}

/// Gives a topic in a response the name that a client in `namespace` uses.
pub(super) fn restore(namespace: &str, topic: Option<&mut Resource>) {
    if let Some(topic) = topic
        && let Some(name) = unqualified(namespace, &topic.name)
    {
        topic.name = name;
        namespace.clone_into(&mut topic.resource_namespace);
    }
}

/// [`restore`] for a message's topic, and for the topic that a dead letter came from.
pub(super) fn restore_message(namespace: &str, message: &mut Message) {
    restore(namespace, message.topic.as_mut());
    if let Some(system) = &mut message.system_properties
        && let Some(origin) = &mut system.dead_letter_queue
        && let Some(name) = unqualified(namespace, &origin.topic)
    {
        origin.topic = name;
    }
}

/// Qualifies a name with a namespace, by the remoting client's rules. Returns `None` if it stays unchanged.
fn qualified(namespace: &str, name: &str) -> Option<String> {
    let is_system = names::is_system_topic(name) || names::is_system_group(name);
    let stays = name.is_empty() || is_system || unqualified(namespace, name).is_some();
    let (prefix, rest) = split_prefix(name);
    (!stays).then(|| format!("{prefix}{namespace}%{rest}"))
}

/// Strips a namespace from a name. Returns `None` if the name is not in that namespace.
pub(super) fn unqualified(namespace: &str, name: &str) -> Option<String> {
    if namespace.is_empty() {
        return None;
    }
    let (prefix, rest) = split_prefix(name);
    let rest = rest.strip_prefix(namespace)?.strip_prefix('%')?;
    Some(format!("{prefix}{rest}"))
}

/// Retry and dead-letter topics keep their prefix in front of the namespace.
fn split_prefix(name: &str) -> (&str, &str) {
    let prefix = [RETRY_PREFIX, DLQ_PREFIX]
        .into_iter()
        .find(|prefix| name.starts_with(prefix));
    name.split_at(prefix.map_or(0, str::len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualified_names_match_the_remoting_client_format() {
        for (own, full) in [
            ("orders", "live%orders"),
            ("lively", "live%lively"),
            ("test%orders", "live%test%orders"),
            ("%DLQ%billing", "%DLQ%live%billing"),
            ("%RETRY%billing", "%RETRY%live%billing"),
        ] {
            assert_eq!(qualified("live", own).as_deref(), Some(full));
            assert_eq!(unqualified("live", full).as_deref(), Some(own));
            assert_eq!(qualified("live", full), None);
        }
        for name in ["", "TBW102", "rmq_sys_x", "CID_RMQ_SYS_x"] {
            assert_eq!(qualified("live", name), None);
        }
        assert_eq!(unqualified("", "%orders"), None);
    }
}
