//! Implements `flotilla consume`, which joins a consumer group and prints the messages that it receives.
//!
//! Queues are assigned with the default strategy of the official clients: members are sorted by client id, and each
//! takes a contiguous range. Consumer offsets are committed after messages are printed, so a restart may repeat
//! messages but never skips any.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use flotilla_api::filter::{Filter, SQL92, TAG};
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::message as wire;
use flotilla_api::properties;
use flotilla_api::remoting::bodies::{
    ConsumeFromWhere, ConsumeType, ConsumerData, ConsumerList, HeartbeatData, MessageModel, SubscriptionData,
    TopicRouteData,
};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::{ConsumerGroupHeader, UnregisterClientHeader};
use flotilla_api::remoting::headers::offset::{
    OffsetResponse, QueryConsumerOffsetHeader, QueueHeader, UpdateConsumerOffsetHeader,
};
use flotilla_api::remoting::headers::pull::{PullMessageHeader, PullMessageResponse, SYS_SUBSCRIPTION, SYS_SUSPEND};
use flotilla_api::remoting::headers::route::RouteHeader;
use flotilla_client::remoting::RemotingClient;
use flotilla_conversions::message_body::{plain_body, unsupported_compression};
use flotilla_process::clock::wall_ms;
use flotilla_state::light;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::connect::ServerArgs;
use super::run_client;

/// Timeout of requests other than long polls.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the server may hold a long poll. `PULL_TIMEOUT` is the client-side timeout.
const SUSPEND: Duration = Duration::from_secs(15);
const PULL_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between heartbeats. Each heartbeat also triggers a rebalance.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Backoff after a failed pull.
const PULL_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum number of messages per pull.
const PULL_MESSAGES: i32 = 32;
/// Maximum number of pull responses buffered for printing.
const PULLED_MAX: usize = 4;

/// Consume messages and print them.
#[derive(Clone, Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Topic to consume from.
    #[arg(long)]
    topic: String,
    /// Consumer group to join.
    #[arg(long)]
    group: String,
    /// Consume only this light queue of a lite topic. It is not shared with other members of the consumer group.
    #[arg(long, value_name = "NAME")]
    light_queue: Option<String>,
    /// Where to start if the consumer group has no committed offset.
    #[arg(long, value_enum, default_value_t = From::Last)]
    from: From,
    /// Tag filter, such as `A || B`.
    #[arg(long, default_value = "*")]
    tags: String,
    /// SQL92 filter on message properties, such as `price > 10`.
    #[arg(long, value_name = "EXPRESSION", conflicts_with = "tags")]
    filter: Option<String>,
    /// Exit after this many messages.
    #[arg(long)]
    count: Option<u64>,
    /// Exit after this many seconds without a message.
    #[arg(long, value_name = "SECONDS")]
    idle: Option<u64>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = MessageFormat::Text)]
    format: MessageFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum From {
    /// The oldest retained message.
    First,
    /// New messages only.
    Last,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum MessageFormat {
    /// Queue, offset, tag and body.
    Text,
    /// Body only, one message per line.
    Body,
    /// One JSON object per line.
    Json,
}

/// Messages pulled from one queue, and the offset to pull next.
struct PulledBatch {
    queue: i32,
    next: i64,
    body: Bytes,
}

impl ConsumeArgs {
    pub fn run(self) -> anyhow::Result<()> {
        run_client(self.consume())
    }

    /// Returns the type and text of the filter expression.
    fn filter_expression(&self) -> (&str, &str) {
        match &self.filter {
            Some(filter) => (SQL92, filter),
            None => (TAG, &self.tags),
        }
    }

    /// Creates a request that refers to the light queue, if there is one.
    fn scoped_request(&self, code: i32) -> RemotingCommand {
        let mut command = RemotingCommand::request(code);
        if let Some(name) = &self.light_queue {
            command.fields.set(LIGHT_QUEUE, name.as_str());
        }
        command
    }

    async fn consume(self) -> anyhow::Result<()> {
        // Validate the filter first; otherwise the server would reject every pull.
        let (kind, expression) = self.filter_expression();
        let filter = Filter::parse(Some(kind), expression)?;
        let client = Arc::new(self.server.connect().await?);
        let version = wall_ms();
        self.heartbeat(&client, version).await?;
        let (pulled, mut arrived) = mpsc::channel(PULLED_MAX);
        let mut pulls: BTreeMap<i32, tokio::task::AbortHandle> = BTreeMap::new();
        let mut tasks = JoinSet::new();
        let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
        let mut left = self.count.unwrap_or(u64::MAX);
        let mut last = Instant::now();
        while left > 0 {
            let idle = self.idle.map(|seconds| last + Duration::from_secs(seconds));
            tokio::select! {
                _ = heartbeats.tick() => {
                    self.heartbeat(&client, version).await?;
                    self.rebalance(&client, &pulled, &mut pulls, &mut tasks).await?;
                }
                Some(batch) = arrived.recv() => {
                    last = Instant::now();
                    self.print(&client, &filter, batch, &mut left).await?;
                }
                Some(ended) = tasks.join_next(), if !tasks.is_empty() => {
                    if let Ok(outcome) = ended {
                        outcome?;
                    }
                }
                () = until(idle) => break,
                interrupted = tokio::signal::ctrl_c() => {
                    interrupted?;
                    break;
                }
            }
        }
        tasks.abort_all();
        let mut leave = RemotingCommand::request(request::UNREGISTER_CLIENT);
        let header = UnregisterClientHeader {
            client_id: &client.client_id,
            producer_group: None,
            consumer_group: Some(&self.group),
        };
        header.encode(&mut leave.fields);
        call(&client, leave, "leave consumer group").await?;
        Ok(())
    }

    async fn heartbeat(&self, client: &RemotingClient, version: i64) -> anyhow::Result<()> {
        let subscription = SubscriptionData {
            expression_type: self.filter_expression().0.to_owned(),
            sub_string: self.filter_expression().1.to_owned(),
            sub_version: version,
            topic: self.topic.clone(),
            ..SubscriptionData::default()
        };
        let consumer = ConsumerData {
            consume_from_where: match self.from {
                From::First => ConsumeFromWhere::FirstOffset,
                From::Last => ConsumeFromWhere::LastOffset,
            },
            consume_type: ConsumeType::Passively,
            group_name: self.group.clone(),
            message_model: MessageModel::Clustering,
            subscriptions: vec![subscription],
            unit_mode: false,
        };
        let heartbeat = HeartbeatData {
            client_id: client.client_id.clone(),
            consumers: vec![consumer],
            ..HeartbeatData::default()
        };
        let command = RemotingCommand::request(request::HEART_BEAT).with_body(heartbeat.to_bytes());
        call(client, command, "join consumer group").await?;
        Ok(())
    }

    /// Recomputes this member's queue assignment, and starts or stops pulls to match it.
    async fn rebalance(
        &self,
        client: &Arc<RemotingClient>,
        pulled: &mpsc::Sender<PulledBatch>,
        pulls: &mut BTreeMap<i32, tokio::task::AbortHandle>,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let queues = self.queue_count(client).await?;
        let mut list = RemotingCommand::request(request::GET_CONSUMER_LIST_BY_GROUP);
        ConsumerGroupHeader {
            consumer_group: &self.group,
        }
        .encode(&mut list.fields);
        let response = call(client, list, "list consumer group members").await?;
        let mut members = ConsumerList::from_bytes(&response.body)
            .context("failed to decode consumer group members")?
            .client_ids;
        members.sort();
        let index = members.iter().position(|member| *member == client.client_id);
        let share = match &self.light_queue {
            Some(name) => {
                let queue = light::queue_of(name, queues.unsigned_abs()) as i32;
                queue..queues.min(queue + 1)
            }
            None => index.map_or(0..0, |index| assigned_queues(index, members.len(), queues)),
        };
        pulls.retain(|queue, pull| {
            let keep = share.contains(queue) && !pull.is_finished();
            if !keep {
                pull.abort();
            }
            keep
        });
        for queue in share {
            pulls.entry(queue).or_insert_with(|| {
                let (args, client, pulled) = (self.clone(), client.clone(), pulled.clone());
                tasks.spawn(async move { args.pull(&client, queue, pulled).await })
            });
        }
        Ok(())
    }

    async fn queue_count(&self, client: &RemotingClient) -> anyhow::Result<i32> {
        let mut command = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC);
        RouteHeader {
            topic: &self.topic,
            accept_standard_json_only: Some(true),
        }
        .encode(&mut command.fields);
        let response = client
            .request(command, REQUEST_TIMEOUT)
            .await
            .context("failed to fetch topic route")?;
        match response.code {
            response::SUCCESS => {
                let route = TopicRouteData::from_bytes(&response.body).context("failed to decode topic route")?;
                let queues = route.queues.iter().map(|queue| queue.read_queues).max().unwrap_or(0);
                Ok(i32::try_from(queues).unwrap_or(i32::MAX))
            }
            // The topic may be created later.
            response::TOPIC_NOT_EXIST => Ok(0),
            code => bail!(
                "failed to fetch topic route: code {code}: {}",
                response.remark.unwrap_or_default()
            ),
        }
    }

    async fn pull(self, client: &RemotingClient, queue: i32, pulled: mpsc::Sender<PulledBatch>) -> anyhow::Result<()> {
        let mut next = self.start_offset(client, queue).await?;
        loop {
            let mut command = self.scoped_request(request::PULL_MESSAGE);
            let header = PullMessageHeader {
                consumer_group: &self.group,
                topic: &self.topic,
                queue,
                queue_offset: next,
                max_messages: PULL_MESSAGES,
                sys_flag: SYS_SUSPEND | SYS_SUBSCRIPTION,
                commit_offset: 0,
                suspend_timeout_millis: SUSPEND.as_millis() as i64,
                subscription: Some(self.filter_expression().1),
                subscription_version: 0,
                expression_type: Some(self.filter_expression().0),
                max_message_bytes: None,
                request_source: None,
            };
            header.encode(&mut command.fields);
            let response = match client.request(command, PULL_TIMEOUT).await {
                Ok(response) => response,
                Err(error) => {
                    tracing::warn!(queue, %error, "failed to pull messages; retrying");
                    tokio::time::sleep(PULL_BACKOFF).await;
                    continue;
                }
            };
            match response.code {
                response::SUCCESS => {
                    next = next_offset(&response)?;
                    let body = response.body;
                    if pulled.send(PulledBatch { queue, next, body }).await.is_err() {
                        return Ok(());
                    }
                }
                response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {
                    next = next_offset(&response)?;
                }
                code => {
                    tracing::warn!(
                        queue,
                        code,
                        remark = response.remark.unwrap_or_default(),
                        "pull rejected; retrying"
                    );
                    tokio::time::sleep(PULL_BACKOFF).await;
                }
            }
        }
    }

    /// Returns the committed offset of a queue, or the offset that `--from` selects if there is none.
    async fn start_offset(&self, client: &RemotingClient, queue: i32) -> anyhow::Result<i64> {
        let mut command = self.scoped_request(request::QUERY_CONSUMER_OFFSET);
        let header = QueryConsumerOffsetHeader {
            consumer_group: &self.group,
            topic: &self.topic,
            queue,
            set_zero_if_not_found: Some(false),
        };
        header.encode(&mut command.fields);
        let response = client
            .request(command, REQUEST_TIMEOUT)
            .await
            .context("failed to fetch consumer offset")?;
        match response.code {
            response::SUCCESS => return Ok(OffsetResponse::decode(&response.fields)?.offset),
            response::QUERY_NOT_FOUND => {}
            code => bail!(
                "failed to fetch consumer offset: code {code}: {}",
                response.remark.unwrap_or_default()
            ),
        }
        let code = match self.from {
            From::First => request::GET_MIN_OFFSET,
            From::Last => request::GET_MAX_OFFSET,
        };
        let mut command = RemotingCommand::request(code);
        QueueHeader {
            topic: &self.topic,
            queue,
            committed: None,
        }
        .encode(&mut command.fields);
        let response = call(client, command, "fetch queue offset").await?;
        Ok(OffsetResponse::decode(&response.fields)?.offset)
    }

    /// Prints up to `left` messages, then commits the consumer offset. The server matches tags only by hash, so the
    /// client must apply the filter again.
    async fn print(
        &self,
        client: &RemotingClient,
        filter: &Filter,
        pulled: PulledBatch,
        left: &mut u64,
    ) -> anyhow::Result<()> {
        let mut next = pulled.next;
        let mut text = Vec::new();
        for record in wire::records(&pulled.body) {
            let message = record.context("failed to decode message")?.to_owned();
            if *left == 0 {
                next = message.queue_offset;
                break;
            }
            if !filter.matches(&message.properties) {
                continue;
            }
            *left -= 1;
            self.format(&message, &mut text)?;
        }
        std::io::stdout()
            .lock()
            .write_all(&text)
            .context("failed to write to standard output")?;
        let mut command = self.scoped_request(request::UPDATE_CONSUMER_OFFSET);
        let header = UpdateConsumerOffsetHeader {
            consumer_group: &self.group,
            topic: &self.topic,
            queue: pulled.queue,
            commit_offset: next,
        };
        header.encode(&mut command.fields);
        call(client, command, "commit consumer offset").await?;
        Ok(())
    }

    fn format(&self, message: &wire::StoredMessage, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let body = plain_body(message.sys_flag, &message.body).context("failed to decompress message body")?;
        match self.format {
            MessageFormat::Body => out.extend_from_slice(&body),
            MessageFormat::Text => {
                let tag = properties::get(&message.properties, properties::TAGS).unwrap_or("-");
                write!(
                    out,
                    "queue {} offset {} tag {tag} ",
                    message.queue, message.queue_offset
                )?;
                match unsupported_compression(message.sys_flag) {
                    Some(compression) => write!(out, "({} bytes of {compression})", body.len())?,
                    None => out.extend_from_slice(&body),
                }
            }
            MessageFormat::Json => {
                let document = serde_json::json!({
                    "topic": message.topic,
                    "queue": message.queue,
                    "offset": message.queue_offset,
                    "properties": properties::decode(&message.properties),
                    "born_at": message.born_timestamp,
                    "stored_at": message.store_timestamp,
                    "body": String::from_utf8_lossy(&body),
                });
                serde_json::to_writer(&mut *out, &document)?;
            }
        }
        out.push(b'\n');
        Ok(())
    }
}

fn next_offset(response: &RemotingCommand) -> anyhow::Result<i64> {
    let header = PullMessageResponse::decode(&response.fields).context("failed to decode pull response")?;
    Ok(header.next_begin_offset)
}

/// Sends a request that must succeed. `purpose` completes the error message "failed to".
async fn call(client: &RemotingClient, command: RemotingCommand, purpose: &str) -> anyhow::Result<RemotingCommand> {
    let response = client.request_ok(command, REQUEST_TIMEOUT).await;
    response.with_context(|| format!("failed to {purpose}"))
}

/// Returns the range of queues assigned to the member at `index`. If the queues do not divide evenly, the first members
/// take one extra.
fn assigned_queues(index: usize, members: usize, queues: i32) -> std::ops::Range<i32> {
    let (index, members) = (index as i32, members as i32);
    let (each, more) = (queues / members, queues % members);
    let start = index * each + index.min(more);
    start..start + each + i32::from(index < more)
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_cover_every_queue_once() {
        for members in 1..6 {
            for queues in 0..12 {
                let shares: Vec<i32> = (0..members)
                    .flat_map(|index| assigned_queues(index, members, queues))
                    .collect();
                assert_eq!(
                    shares,
                    (0..queues).collect::<Vec<_>>(),
                    "{members} members, {queues} queues"
                );
            }
        }
    }
}
