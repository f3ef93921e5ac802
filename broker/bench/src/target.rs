//! Resolves the benchmark target: the topic, its queues and the brokers that accept its messages.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use flotilla_api::names::AUTO_CREATE_TOPIC;
use flotilla_api::remoting::bodies::{ClusterInfo, TopicRouteData, with_quoted_keys};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::topic::CreateTopicHeader;
use flotilla_api::route::{PERM_READ, PERM_WRITE};
use flotilla_client::trust::Trust;

use crate::local::wait::poll;
use crate::stream::{RemotingClient, connect_remoting};

const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new topic may take to appear in the routes.
const TOPIC_VISIBLE_MAX: Duration = Duration::from_secs(40);
/// Clients use at most this many queues of a topic that does not exist yet.
const TEMPLATE_QUEUES_MAX: u32 = 4;

/// Options that select the brokers and the topic.
#[derive(Debug, Clone, Args)]
pub(crate) struct TargetArgs {
    /// Name server address.
    #[arg(long, default_value = "127.0.0.1:9876")]
    pub(crate) name_server: String,
    /// Topic name.
    #[arg(long, default_value = "bench")]
    pub(crate) topic: String,
    /// Create the topic with this many queues first, if it has fewer.
    #[arg(long, value_name = "QUEUES")]
    pub(crate) create_topic: Option<u32>,
    /// Use only the first N queues.
    #[arg(long, value_name = "N")]
    pub(crate) queues: Option<u32>,
    /// Connect to this broker instead of those in the route. May be repeated.
    #[arg(long)]
    pub(crate) address: Vec<String>,
    #[command(flatten)]
    pub(crate) trust: Trust,
}

/// A queue and the address to read it from.
#[derive(Debug, Clone)]
pub(crate) struct ReadQueue {
    pub(crate) queue: u32,
    pub(crate) address: SocketAddr,
}

/// A topic as described by its route.
#[derive(Debug, Clone)]
pub(crate) struct BenchTarget {
    pub(crate) topic: String,
    /// Brokers that accept sends.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Number of writable queues on each broker.
    pub(crate) write_queues: u32,
    /// Readable queues. Several brokers may have a queue with the same number.
    pub(crate) read_queues: Vec<ReadQueue>,
}

impl BenchTarget {
    /// Queries the name server, creating the topic if requested.
    pub(crate) fn discover(args: &TargetArgs) -> anyhow::Result<BenchTarget> {
        let name_server = resolve(&args.name_server)?;
        let mut caller = connect_remoting(name_server, TIMEOUT)
            .with_context(|| format!("failed to connect to name server {}", args.name_server))?;
        let mut found = fetch_route(&mut caller, &args.topic)?;
        if let Some(queues) = args.create_topic
            && found.as_ref().is_none_or(|route| write_queues(route) < queues)
        {
            create_topic(&mut caller, &args.topic, queues)?;
            found = Some(wait_for_route(&mut caller, &args.topic, queues)?);
        }
        let mut target = match found {
            Some(route) => BenchTarget::from_route(&args.topic, &route)?,
            None => {
                let template = fetch_route(&mut caller, AUTO_CREATE_TOPIC)?.with_context(|| {
                    format!(
                        "topic {} does not exist and automatic creation is disabled; use --create-topic",
                        args.topic
                    )
                })?;
                let mut target = BenchTarget::from_route(&args.topic, &template)?;
                target.write_queues = target.write_queues.min(TEMPLATE_QUEUES_MAX);
                target
            }
        };
        if !args.address.is_empty() {
            target.addresses = args
                .address
                .iter()
                .map(|text| resolve(text))
                .collect::<Result<_, _>>()?;
            let pinned = target.addresses[0];
            target.read_queues.iter_mut().for_each(|queue| queue.address = pinned);
            target.read_queues.sort_by_key(|queue| queue.queue);
            target.read_queues.dedup_by_key(|queue| queue.queue);
        }
        if let Some(limit) = args.queues {
            target.write_queues = target.write_queues.min(limit.max(1));
            target.read_queues.retain(|queue| queue.queue < limit.max(1));
        }
        Ok(target)
    }

    fn from_route(topic: &str, route: &TopicRouteData) -> anyhow::Result<BenchTarget> {
        let address_of = |broker_name: &str| -> Option<SocketAddr> {
            let broker = route.brokers.iter().find(|broker| broker.broker_name == broker_name)?;
            resolve(broker.addresses.get(&0)?).ok()
        };
        let mut addresses = Vec::new();
        let mut read_queues = Vec::new();
        for queue_data in &route.queues {
            let Some(address) = address_of(&queue_data.broker_name) else {
                continue;
            };
            if queue_data.perm & i32::from(PERM_WRITE) != 0 && queue_data.write_queues > 0 {
                addresses.push(address);
            }
            if queue_data.perm & i32::from(PERM_READ) != 0 {
                read_queues.extend((0..queue_data.read_queues).map(|queue| ReadQueue { queue, address }));
            }
        }
        anyhow::ensure!(
            !addresses.is_empty(),
            "the route of topic {topic} has no writable broker"
        );
        Ok(BenchTarget {
            topic: topic.to_owned(),
            addresses,
            write_queues: write_queues(route).max(1),
            read_queues,
        })
    }
}

/// Returns the smallest queue count among the writable brokers.
fn write_queues(route: &TopicRouteData) -> u32 {
    let writable = route
        .queues
        .iter()
        .filter(|queue| queue.perm & i32::from(PERM_WRITE) != 0);
    writable.map(|queue| queue.write_queues).min().unwrap_or(0)
}

fn fetch_route(caller: &mut RemotingClient, topic: &str) -> anyhow::Result<Option<TopicRouteData>> {
    let command = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC)
        .with_field("topic", topic)
        .with_field("acceptStandardJsonOnly", true);
    let response = caller
        .call(command, TIMEOUT)
        .with_context(|| format!("failed to fetch the route of topic {topic}"))?;
    match response.code {
        response::SUCCESS => Ok(Some(TopicRouteData::from_bytes(&response.body)?)),
        response::TOPIC_NOT_EXIST => Ok(None),
        code => anyhow::bail!(
            "failed to fetch the route of topic {topic}: code {code}: {}",
            response.remark.unwrap_or_default()
        ),
    }
}

/// Creates the topic on every master broker. A Flotilla cluster treats the repeated requests as no-ops.
fn create_topic(caller: &mut RemotingClient, topic: &str, queues: u32) -> anyhow::Result<()> {
    let response = caller.call_checked(RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO), TIMEOUT)?;
    let cluster =
        ClusterInfo::from_bytes(&with_quoted_keys(&response.body)).context("failed to parse the list of brokers")?;
    let mut created = false;
    for address in cluster.brokers.values().filter_map(|broker| broker.addresses.get(&0)) {
        let mut create = RemotingCommand::request(request::UPDATE_AND_CREATE_TOPIC);
        CreateTopicHeader {
            topic,
            default_topic: Some(AUTO_CREATE_TOPIC),
            read_queues: queues as i32,
            write_queues: queues as i32,
            perm: i32::from(PERM_READ | PERM_WRITE),
            topic_filter_type: Some("SINGLE_TAG"),
            topic_sys_flag: Some(0),
            order: Some(false),
            attributes: None,
            force: None,
        }
        .encode(&mut create.fields);
        let mut broker =
            connect_remoting(resolve(address)?, TIMEOUT).with_context(|| format!("failed to connect to {address}"))?;
        broker.call_checked(create, TIMEOUT)?;
        created = true;
    }
    anyhow::ensure!(created, "failed to create topic {topic}: the cluster has no broker");
    Ok(())
}

fn wait_for_route(caller: &mut RemotingClient, topic: &str, queues: u32) -> anyhow::Result<TopicRouteData> {
    let fetch = || Ok(fetch_route(caller, topic)?.filter(|found| write_queues(found) >= queues));
    let found = poll(TOPIC_VISIBLE_MAX, Duration::from_millis(50), fetch, Option::is_some)?;
    found.with_context(|| format!("topic {topic} did not appear in the routes"))
}

/// Resolves a host and port to its first address.
pub(crate) fn resolve(text: &str) -> anyhow::Result<SocketAddr> {
    let mut addresses = text
        .to_socket_addrs()
        .with_context(|| format!("failed to resolve {text}"))?;
    addresses
        .next()
        .with_context(|| format!("{text} resolves to no address"))
}

#[cfg(test)]
mod tests {
    use flotilla_api::route::{Endpoint, RouteView};

    use super::*;

    #[test]
    fn sends_use_all_writable_nodes_and_reads_use_the_home_node() {
        let endpoint = |n: u8| Endpoint {
            node: format!("n{n}"),
            address: format!("127.0.0.{n}:10911"),
        };
        let cluster = RouteView {
            cluster: "c".into(),
            queue_name: "all".into(),
            home: endpoint(1),
            others: vec![endpoint(2), endpoint(3)],
            one_name: false,
        };
        let target = BenchTarget::from_route("T", &cluster.topic_route("caller", 8, 6)).expect("a route");
        assert_eq!(
            (target.addresses.len(), target.write_queues, target.read_queues.len()),
            (3, 8, 8)
        );
        assert!(
            target
                .read_queues
                .iter()
                .all(|queue| queue.address == resolve("127.0.0.1:10911").expect("an address"))
        );
        assert!(BenchTarget::from_route("T", &TopicRouteData::default()).is_err());
    }
}
