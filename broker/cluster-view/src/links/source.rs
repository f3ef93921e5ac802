//! A remoting client for the source of a link, which is Apache RocketMQ or another Flotilla cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flotilla_api::limits::PULL_MESSAGES_MAX;
use flotilla_api::names;
use flotilla_api::remoting::bodies::{self, BrokerData, ClusterInfo, QueueData, TopicRouteData};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pull::{PullMessageHeader, PullMessageResponse, SYS_SUBSCRIPTION, SYS_SUSPEND};
use flotilla_api::route::PERM_READ;
use flotilla_api::text::escape_controls;
use flotilla_client::credentials::Credentials;
use flotilla_controller::link::{LinkSettings, SourceQueue};
use flotilla_controller::state::limits::QUEUES_PER_TOPIC_MAX;
use flotilla_errors::{ErrorKind, Failure};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::connections::Connections;
pub use super::connections::SourceError;
use super::message::{self, SourceMessage};

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The consumer group under which the mirror pulls. Every RocketMQ broker has it.
pub const PULL_GROUP: &str = names::TOOLS_CONSUMER;
/// The request for the number of messages that wait for each topic. Flotilla serves it only to links.
pub const GET_TIMER_METRICS: i32 = 61;
/// Minimum interval between lookups of the masters that failed requests cause.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
const MASTER_ID: i64 = 0;

pub struct Source {
    name_servers: Vec<String>,
    /// The index of the name server that responded last.
    preferred: AtomicUsize,
    connections: Connections,
    /// The address of each broker name's master.
    masters: Mutex<BTreeMap<String, String>>,
    last_lookup: tokio::sync::Mutex<Option<Lookup>>,
}

/// When the masters were looked up, and with which outcome.
type Lookup = (Instant, Result<(), SourceError>);

/// The queues of a topic at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRoute {
    /// The readable queues, sorted. Flotilla repeats its queues under broker names that are only writable.
    pub queues: Vec<SourceQueue>,
    pub brokers: Vec<QueueData>,
    /// Whether this is a static topic, whose offsets are mapped to those of other queues.
    pub is_static: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Pull<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue: &'a SourceQueue,
    pub offset: i64,
    /// The source returns at most 32 messages, whatever this is.
    pub max: u32,
    /// How long the source may wait for a message.
    pub wait: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    pub messages: Vec<SourceMessage>,
    /// Where the source tells a consumer to continue.
    pub next: i64,
    pub min: i64,
    pub max: i64,
}

impl Pull<'_> {
    pub fn request(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::PULL_MESSAGE);
        let header = PullMessageHeader {
            consumer_group: self.group,
            topic: self.topic,
            queue: self.queue.queue_id as i32,
            queue_offset: self.offset,
            max_messages: self.max.min(PULL_MESSAGES_MAX as u32) as i32,
            sys_flag: SYS_SUBSCRIPTION | if self.wait.is_zero() { 0 } else { SYS_SUSPEND },
            commit_offset: 0,
            suspend_timeout_millis: self.wait.as_millis() as i64,
            subscription: Some("*"),
            subscription_version: 0,
            expression_type: Some("TAG"),
            max_message_bytes: None,
            request_source: None,
        };
        header.encode(&mut request.fields);
        request
    }
}

impl Pulled {
    pub fn of(response: RemotingCommand) -> Result<Self, SourceError> {
        let messages = match response.code {
            response::SUCCESS => message::split(response.body.clone())?,
            response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => Vec::new(),
            _ => return Err(refusal(response)),
        };
        let header = PullMessageResponse::decode(&response.fields);
        let header = header.map_err(|error| SourceError::Invalid(error.to_string()))?;
        Ok(Self {
            messages,
            next: header.next_begin_offset,
            min: header.min_offset,
            max: header.max_offset,
        })
    }
}

/// Builds a request with these header fields.
pub fn request(code: i32, fields: &[(&str, &str)]) -> RemotingCommand {
    let mut request = RemotingCommand::request(code);
    for (name, value) in fields {
        request.fields.push(name, *value);
    }
    request
}

/// Parses the JSON body of a response, in which numbers may be unquoted keys.
pub fn json<T: DeserializeOwned>(response: &RemotingCommand) -> Result<T, SourceError> {
    serde_json::from_slice(&bodies::with_quoted_keys(&response.body))
        .map_err(|error| SourceError::Invalid(error.to_string()))
}

/// Turns every response code except success into an error.
pub fn success(response: RemotingCommand) -> Result<RemotingCommand, SourceError> {
    match response.code {
        response::SUCCESS => Ok(response),
        _ => Err(refusal(response)),
    }
}

impl SourceError {
    /// Returns whether a Flotilla source failed to read from its disk or bucket.
    pub fn is_failed_read(&self) -> bool {
        matches!(self, Self::Refused { code, remark } if Failure::from_remoting(*code, remark.clone()).kind() == ErrorKind::ReadFailed)
    }
}

fn refusal(response: RemotingCommand) -> SourceError {
    SourceError::Refused {
        code: response.code,
        // Apache appends stack traces.
        remark: escape_controls(&response.remark.unwrap_or_default())
            .chars()
            .take(300)
            .collect(),
    }
}

fn offset_of(response: RemotingCommand) -> Result<i64, SourceError> {
    let offset = success(response)?.fields.i64("offset");
    offset.ok_or_else(|| SourceError::Invalid("the field `offset` is missing".to_owned()))
}

impl Source {
    pub fn new(settings: &LinkSettings, credentials: Option<Credentials>) -> Result<Self, SourceError> {
        Ok(Self {
            name_servers: settings.source.clone(),
            preferred: AtomicUsize::new(0),
            connections: Connections::new(settings, credentials)?,
            masters: Mutex::default(),
            last_lookup: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the number of connections made so far. Whatever responds after it changes may have other data.
    pub fn connects(&self) -> u64 {
        self.connections.connects()
    }

    /// Sends a request to the first name server that responds.
    pub async fn call_name_server(&self, request: RemotingCommand) -> Result<RemotingCommand, SourceError> {
        let mut last = SourceError::Unreachable("the link has no name server".to_owned());
        let first = self.preferred.load(Ordering::Relaxed);
        for attempt in 0..self.name_servers.len() {
            let index = (first + attempt) % self.name_servers.len();
            let address = &self.name_servers[index];
            match self.connections.call(address, request.clone(), REQUEST_TIMEOUT).await {
                Ok(response) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Sends a request to the master of a broker name, and returns the response whatever its code.
    pub async fn call(
        &self,
        broker_name: &str,
        mut request: RemotingCommand,
        limit: Duration,
    ) -> Result<RemotingCommand, SourceError> {
        let known = || self.masters.lock().get(broker_name).cloned();
        if known().is_none() {
            let looked_up = self.look_up_masters().await;
            looked_up.map_err(|error| match error {
                SourceError::Unreachable(_) => error,
                other => SourceError::Unreachable(other.to_string()),
            })?;
        }
        let missing = || SourceError::Unreachable(format!("the name server knows no master of {broker_name}"));
        let address = known().ok_or_else(missing)?;
        request.fields.set("bname", broker_name);
        let response = self.connections.call(&address, request, limit).await;
        // A master that has become a slave still serves pulls, so only the survey of the link notices that change.
        let has_failed = |response: &RemotingCommand| response.code == response::SERVICE_NOT_AVAILABLE;
        if response.as_ref().ok().is_none_or(has_failed) {
            // The caller gets the error of its own request.
            let _ = self.look_up_masters().await;
        }
        response
    }

    /// Like [`Source::call`], but fails unless the response code is success.
    pub async fn call_ok(
        &self,
        broker_name: &str,
        request: RemotingCommand,
        limit: Duration,
    ) -> Result<RemotingCommand, SourceError> {
        success(self.call(broker_name, request, limit).await?)
    }

    async fn look_up_masters(&self) -> Result<(), SourceError> {
        let mut last = self.last_lookup.lock().await;
        if let Some((at, outcome)) = &*last
            && at.elapsed() < LOOKUP_INTERVAL
        {
            return outcome.clone();
        }
        let outcome = self.cluster_info().await.map(drop);
        *last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    pub async fn cluster_info(&self) -> Result<ClusterInfo, SourceError> {
        let response = self.call_name_server(request(codes::GET_BROKER_CLUSTER_INFO, &[]));
        let info: ClusterInfo = json(&success(response.await?)?)?;
        self.record_masters(info.brokers.values());
        Ok(info)
    }

    /// Returns the broker names of the source. One that has no master just now is included: its messages are not gone.
    pub async fn masters(&self) -> Result<Vec<String>, SourceError> {
        Ok(self.cluster_info().await?.brokers.into_keys().collect())
    }

    fn record_masters<'a>(&self, brokers: impl Iterator<Item = &'a BrokerData>) {
        let mut masters = self.masters.lock();
        for broker in brokers {
            match broker.addresses.get(&MASTER_ID) {
                Some(address) => masters.insert(broker.broker_name.clone(), address.clone()),
                None => masters.remove(&broker.broker_name),
            };
        }
    }

    /// Returns a topic's queues, or `None` if the source has no such topic.
    pub async fn route(&self, topic: &str) -> Result<Option<SourceRoute>, SourceError> {
        let response = self.call_name_server(request(codes::GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)]));
        let response = response.await?;
        if response.code == response::TOPIC_NOT_EXIST {
            return Ok(None);
        }
        let response = success(response)?;
        let route: TopicRouteData = json(&response)?;
        self.record_masters(route.brokers.iter());
        let whole: serde_json::Value = json(&response)?;
        let mappings = whole["topicQueueMappingByBroker"].as_object();
        Ok(Some(SourceRoute {
            queues: readable_queues(&route.queues)?,
            brokers: route.queues,
            is_static: mappings.is_some_and(|mappings| !mappings.is_empty()),
        }))
    }

    /// Returns the configuration of a master.
    pub async fn broker_config(&self, master: &str) -> Result<BTreeMap<String, String>, SourceError> {
        let response = self
            .call_ok(master, request(codes::GET_BROKER_CONFIG, &[]), REQUEST_TIMEOUT)
            .await?;
        let text = String::from_utf8_lossy(&response.body);
        let settings = text.lines().filter_map(|line| line.split_once('='));
        Ok(settings
            .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
            .collect())
    }

    /// Reads messages without changing a consumer offset.
    pub async fn pull(&self, pull: Pull<'_>) -> Result<Pulled, SourceError> {
        // Apache looks for expired long polls only every five seconds.
        let limit = pull.wait + 2 * REQUEST_TIMEOUT;
        let mut response = self.call(&pull.queue.broker_name, pull.request(), limit).await?;
        if pull.offset == 0
            && !is_flotilla(pull.queue)
            && message::is_substitute(&response.body, pull.topic, pull.queue.queue_id)
        {
            response.code = response::PULL_OFFSET_MOVED;
            response.fields.set("nextBeginOffset", 1_i64);
        }
        Pulled::of(response)
    }

    /// Returns a queue's next offset. Apache's can be behind the sends that it has acknowledged.
    pub async fn max_offset(&self, topic: &str, queue: &SourceQueue) -> Result<i64, SourceError> {
        self.bound(codes::GET_MAX_OFFSET, topic, queue).await
    }

    /// Returns whether a queue has any message, without reading one.
    pub async fn has_messages(&self, topic: &str, queue: &SourceQueue) -> Result<bool, SourceError> {
        Ok(self.bound(codes::GET_MIN_OFFSET, topic, queue).await?.max(0) < self.max_offset(topic, queue).await?)
    }

    async fn bound(&self, code: i32, topic: &str, queue: &SourceQueue) -> Result<i64, SourceError> {
        let id = queue.queue_id.to_string();
        let request = request(code, &[("topic", topic), ("queueId", id.as_str())]);
        offset_of(self.call(&queue.broker_name, request, REQUEST_TIMEOUT).await?)
    }

    /// Returns a consumer group's offset in a queue. Without one, Apache 4 returns 0 if the queue is young.
    pub async fn consumer_offset(
        &self,
        group: &str,
        topic: &str,
        queue: &SourceQueue,
    ) -> Result<Option<i64>, SourceError> {
        let id = queue.queue_id.to_string();
        let fields = [
            ("consumerGroup", group),
            ("topic", topic),
            ("queueId", id.as_str()),
            ("setZeroIfNotFound", "false"),
        ];
        let request = request(codes::QUERY_CONSUMER_OFFSET, &fields);
        let response = self.call(&queue.broker_name, request, REQUEST_TIMEOUT).await?;
        match response.code {
            response::QUERY_NOT_FOUND => Ok(None),
            _ => offset_of(response).map(Some),
        }
    }
}

fn readable_queues(brokers: &[QueueData]) -> Result<Vec<SourceQueue>, SourceError> {
    let readable = || brokers.iter().filter(|broker| broker.perm & i32::from(PERM_READ) != 0);
    let count: u64 = readable().map(|broker| u64::from(broker.read_queues)).sum();
    if count > u64::from(QUEUES_PER_TOPIC_MAX) {
        return Err(SourceError::Invalid(format!(
            "the topic has {count} queues, and at most {QUEUES_PER_TOPIC_MAX} are supported"
        )));
    }
    let queues = readable().flat_map(|broker| {
        (0..broker.read_queues).map(|queue_id| SourceQueue {
            broker_name: broker.broker_name.clone(),
            queue_id,
        })
    });
    let mut queues: Vec<SourceQueue> = queues.collect();
    queues.sort();
    Ok(queues)
}

/// Returns the consumer group to read a topic as. RocketMQ's ACL 2.0 lets only its own group read a retry topic.
pub fn pull_group(topic: &str) -> &str {
    names::group_of_retry_topic(topic).unwrap_or(PULL_GROUP)
}

/// Returns whether a queue belongs to a Flotilla cluster, which lists all queues under `<cluster>-all`.
pub fn is_flotilla(queue: &SourceQueue) -> bool {
    queue.broker_name.ends_with("-all")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readable_queues_are_listed_in_producer_order() {
        let broker = |name: &str, perm, queues| QueueData {
            broker_name: name.to_owned(),
            perm,
            read_queues: queues,
            topic_sys_flag: 0,
            write_queues: queues,
        };
        let queues = readable_queues(&[broker("b", 6, 1), broker("n2", 2, 4), broker("a", 4, 2)]).unwrap();
        let names: Vec<String> = queues.iter().map(SourceQueue::to_string).collect();
        assert_eq!(names, ["queue 0 of a", "queue 1 of a", "queue 0 of b"]);
        assert!(readable_queues(&[broker("a", 6, u32::MAX)]).is_err());
    }

    #[test]
    fn control_characters_in_a_remark_are_escaped() {
        let mut response = RemotingCommand::request(response::SYSTEM_ERROR);
        response.remark = Some("no\n\x1b[2J".to_owned());
        let error = refusal(response).to_string();
        assert!(error.contains(r"no\n\u{1b}[2J"), "{error}");
    }
}
