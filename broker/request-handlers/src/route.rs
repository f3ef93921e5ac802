//! Builds the routes and cluster information for clients from the live nodes.
//!
//! All topics are presented alike (`flotilla_api::route`): one constant broker name for all queues at the caller's home
//! node, plus additional send endpoints. The home node is chosen once per connection and kept while it is reachable,
//! because clients keep one address per broker name for all their topics.
//!
//! Tools match names from routes against the member list and look up the same message through several nodes, so the
//! information that they use does not depend on the caller.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;

use flotilla_api::limits::ROUTE_SEND_ENDPOINTS_MAX;
use flotilla_api::names::{self, AUTO_CREATE_TOPIC};
use flotilla_api::remoting::bodies::TopicList;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::route::RouteHeader;
use flotilla_api::route::{Endpoint, PERM_READ, PERM_WRITE, RouteRoles, RouteView, choose_home};
use flotilla_cluster_view::{Broker, Origin, minority, topic_changes};
use flotilla_connected_clients::ipv4;
use flotilla_controller::features::Feature;
use flotilla_controller::topic::TopicConfig;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::leader::light_scope;
use flotilla_transport::peer::{NodeInfo, NodeView};

/// The field in which a Java client names its zone, from `rocketmq.zone` or `ROCKETMQ_ZONE`.
const ZONE_FIELD: &str = "__ZONE_NAME";

/// Returns the addresses of the nodes that accept clients. If there are none, falls back to this node, even if it is
/// shutting down. A controller has no fallback and fails; clients then keep their current route.
fn endpoints(broker: &Broker, nodes: &[NodeView]) -> Result<Vec<Endpoint>, Failure> {
    let live = nodes.iter().filter_map(|view| Some((&view.name, view.routable()?)));
    let mut endpoints: Vec<Endpoint> = live.map(|(name, address)| endpoint(name, address)).collect();
    if endpoints.is_empty() {
        let own = broker
            .peers
            .remoting_address(&broker.node)
            .ok_or_else(|| Failure::new(ErrorKind::Unavailable, "no node is ready to accept clients"))?;
        endpoints.push(endpoint(&broker.node, SocketAddr::V4(ipv4(own))));
    }
    Ok(endpoints)
}

fn endpoint(node: &str, address: SocketAddr) -> Endpoint {
    Endpoint {
        node: node.to_owned(),
        address: address.to_string(),
    }
}

fn roles(broker: &Broker, nodes: &[NodeView]) -> Result<RouteRoles, Failure> {
    let (members, live) = (nodes.iter().map(|view| view.name.as_str()), endpoints(broker, nodes)?);
    Ok(broker.metadata.read(|metadata| {
        let zone = |name: &str| metadata.nodes.get(name).map_or("", |node| node.zone.as_str());
        match metadata.cluster.allows(Feature::Zones) {
            true => RouteRoles::in_zones(members.map(|name| (name, zone(name))), live),
            false => RouteRoles::new(members, live),
        }
    }))
}

/// Returns the cluster as presented to `origin`. `near` are the nodes in its zone.
fn presentation(
    broker: &Broker,
    origin: &Origin,
    topic: Option<&str>,
    near: &BTreeSet<String>,
) -> Result<RouteView, Failure> {
    let nodes = broker.peers.nodes();
    let nodes = minority::other_side(broker, &nodes).unwrap_or(nodes);
    let (homes, others, one_name) = if broker.directory.allows(Feature::WholeAnswers) {
        let RouteRoles {
            homes,
            doors: send_endpoints,
        } = roles(broker, &nodes)?;
        let one_name = have_stable_addresses(&nodes, &homes);
        (homes, send_endpoints, one_name)
    } else {
        // Match nodes of the first release, which serve the same clients.
        let all = endpoints(broker, &nodes)?;
        (all.clone(), all, false)
    };
    let mut home = home(broker, origin, topic, &homes, near);
    // Consumers send heartbeats to every address of a broker name, and a few are enough.
    let others_max = if one_name { ROUTE_SEND_ENDPOINTS_MAX } else { usize::MAX };
    let others = others
        .into_iter()
        .filter(|other| other.node != home.node)
        .take(others_max)
        .collect();
    if let Some(address) = stable_address(&nodes, &home.node) {
        home.address = address.to_string();
    }
    Ok(RouteView {
        cluster: broker.cluster.clone(),
        queue_name: broker.queue_name(),
        home,
        others,
        one_name,
    })
}

/// Returns the cluster members for tools: each node once, under the same name for every caller.
fn members(broker: &Broker, origin: &Origin) -> Result<RouteView, Failure> {
    if !broker.directory.allows(Feature::WholeAnswers) {
        return presentation(broker, origin, None, &BTreeSet::new());
    }
    let roles = roles(broker, &broker.peers.nodes())?;
    let (home, others) = roles.members().expect("there is at least one endpoint");
    Ok(RouteView {
        cluster: broker.cluster.clone(),
        queue_name: broker.queue_name(),
        home: home.clone(),
        others,
        one_name: false,
    })
}

/// Returns the address under which tools know all queues. They compare it with the store host of messages.
pub fn queues_address(broker: &Broker) -> Option<SocketAddrV4> {
    let roles = roles(broker, &broker.peers.nodes()).ok()?;
    let address = roles.members()?.0.address.parse().ok()?;
    Some(ipv4(address))
}

/// Returns the broker name under which tools know this node.
pub fn own_name(broker: &Broker) -> String {
    let roles = roles(broker, &broker.peers.nodes());
    let stands_for_queues = roles.is_ok_and(|roles| roles.members().is_some_and(|(home, _)| home.node == broker.node));
    match stands_for_queues && broker.directory.allows(Feature::WholeAnswers) {
        true => broker.queue_name(),
        false => broker.node.clone(),
    }
}

/// Returns whether this node reports the statistics that tools add up. Tools query every node in a route and each node
/// could report for the whole cluster, so only one of them does.
pub fn reports_totals(broker: &Broker) -> bool {
    if !broker.directory.allows(Feature::WholeAnswers) {
        return true;
    }
    let nodes = broker.peers.nodes();
    let Ok(roles) = roles(broker, &nodes) else {
        return true;
    };
    let first_endpoint = roles.doors.first();
    have_stable_addresses(&nodes, &roles.homes)
        || first_endpoint.is_none_or(|first_endpoint| first_endpoint.node == broker.node)
}

/// Returns whether this node reports consumer lag. A node with a home address does so even while routes list several
/// brokers, as during a rolling restart: an autoscaler with a cached route queries only that address, and would see no lag.
pub fn reports_lag(broker: &Broker) -> bool {
    let nodes = broker.peers.nodes();
    let own = nodes.iter().find(|node| node.is_local).and_then(live_info);
    own.is_some_and(|info| info.home.is_some()) || reports_totals(broker)
}

/// Returns the connection's home node: the previous choice, or else the node in its zone that leads the most queues of
/// the topic, with ties broken by rendezvous hashing. Any zone will do if its own has no home node.
fn home(
    broker: &Broker,
    origin: &Origin,
    topic: Option<&str>,
    endpoints: &[Endpoint],
    near: &BTreeSet<String>,
) -> Endpoint {
    let mut chosen = origin.connection.as_ref().map(|connection| connection.home.lock());
    let named = |name: &str| endpoints.iter().find(|endpoint| endpoint.node == name).cloned();
    if let Some(kept) = chosen.as_ref().and_then(|chosen| chosen.as_deref()).and_then(named) {
        return kept;
    }
    let led = queues_led(broker, topic);
    let is_near = |endpoint: &Endpoint| near.contains(&endpoint.node);
    let has_near = endpoints.iter().any(is_near);
    let candidates = endpoints
        .iter()
        .filter(|endpoint| !has_near || is_near(endpoint))
        .map(|endpoint| {
            let node = endpoint.node.as_str();
            (node, led.get(node).copied().unwrap_or_default())
        });
    let client = origin.hosts.client.to_string();
    let home = choose_home(&client, candidates)
        .and_then(named)
        .expect("there is at least one endpoint");
    if let Some(chosen) = &mut chosen {
        **chosen = Some(home.node.clone());
    }
    home
}

/// Returns the address to advertise for a home node if the cluster has one that outlives nodes. Consumers never try
/// another address, and with this one they recover as soon as they reconnect. Returns `None` while a node is shutting
/// down: a client's connection to that address may end at the leaving node, and only another address makes it open a new
/// one. The price is that a second failure, before the client's next refresh, hits it as without a stable address.
fn stable_address(nodes: &[NodeView], home: &str) -> Option<SocketAddr> {
    if nodes.iter().filter_map(live_info).any(NodeInfo::sheds_clients) {
        return None;
    }
    live_info(nodes.iter().find(|node| node.name == home)?)?.home
}

/// Returns whether every home node is advertised at a stable address. Otherwise a producer needs a second broker name,
/// because its home's address may fail with the node.
fn have_stable_addresses(nodes: &[NodeView], homes: &[Endpoint]) -> bool {
    homes.iter().all(|home| stable_address(nodes, &home.node).is_some())
}

fn live_info(node: &NodeView) -> Option<&NodeInfo> {
    node.info.as_ref().filter(|_| node.live)
}

/// Returns how many queues of a topic each node leads.
fn queues_led(broker: &Broker, topic: Option<&str>) -> HashMap<String, usize> {
    let mut queues: HashMap<u16, usize> = HashMap::new();
    if let Some(topic) = topic.and_then(|topic| broker.directory.topic(topic)) {
        for segment in topic.queues.iter().filter_map(|segments| segments.last()) {
            *queues.entry(segment.group).or_default() += 1;
        }
    }
    let mut led = HashMap::new();
    for (group, count) in queues {
        if let Some(leader) = broker.leaderships.of(group).leader {
            *led.entry(leader.as_ref().to_owned()).or_default() += count;
        }
    }
    led
}

/// Handles GET_ROUTEINFO_BY_TOPIC. An unknown topic is looked up at the controllers before it is reported as missing.
pub async fn topic_route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let topic = RouteHeader::decode(&request.fields)?.topic;
    let client = origin.hosts.client.to_string();
    let response = RemotingCommand::response(request, response::SUCCESS);
    let near = broker.nodes_near(request.fields.get(ZONE_FIELD));
    let known = broker.directory.queues_and_perm(topic);
    // RocketMQ has a topic named after each cluster and broker, which clients use as a template for new topics.
    let is_node = || broker.metadata.read(|metadata| metadata.nodes.contains_key(topic));
    let is_template = known.is_none() && (topic == broker.cluster || topic == broker.queue_name() || is_node());
    if is_template || topic == AUTO_CREATE_TOPIC && broker.directory.policy().auto_create_topics {
        let template = presentation(broker, origin, None, &near)?.template_route(&client);
        return Ok(response.with_body(template.to_bytes_for(request)));
    }
    let (queues, perm) = match known {
        Some(known) => known,
        None if topic == names::reply_topic(&broker.cluster) => (1, PERM_READ | PERM_WRITE),
        None if light_scope::is_lmq(broker, topic) => (1, PERM_READ),
        None if topic == names::TRACE_TOPIC => ensure_trace_topic(broker).await?,
        None => match topic_changes::confirmed_topic(broker, topic).await {
            Some(confirmed) => (confirmed.config.queues, confirmed.config.perm),
            // A new consumer group requests this route before its first heartbeat creates the topic, and not again for
            // 30 s.
            None if names::group_of_retry_topic(topic).is_some() => (1, PERM_READ | PERM_WRITE),
            None => {
                let remark = format!("No topic route info in name server for the topic: {topic}");
                return Err(Failure::new(ErrorKind::NoTopic, remark));
            }
        },
    };
    let route = presentation(broker, origin, Some(topic), &near)?.topic_route_near(
        &client,
        |node| near.contains(node),
        queues,
        perm,
    );
    Ok(response.with_body(route.to_bytes_for(request)))
}

/// Creates the trace topic on demand: a client that requests its route is tracing, and would drop its traces without
/// it. RocketMQ creates it at broker startup (`traceTopicEnable`).
async fn ensure_trace_topic(broker: &Arc<Broker>) -> Result<(u32, u8), Failure> {
    let topic = match topic_changes::confirmed_topic(broker, names::TRACE_TOPIC).await {
        Some(topic) => topic,
        None => {
            let config = TopicConfig::new(names::TRACE_TOPIC, broker.directory.policy().default_queues.max(1));
            topic_changes::create(broker, config).await?;
            let made = broker.directory.topic(names::TRACE_TOPIC);
            made.ok_or_else(|| Failure::no_topic(names::TRACE_TOPIC))?
        }
    };
    Ok((topic.config.queues, topic.config.perm))
}

/// Handles GET_BROKER_CLUSTER_INFO: every broker name that a route may contain, and every node.
pub fn cluster_info(broker: &Broker, request: &RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
    let body = members(broker, origin)?.cluster_info().to_bytes_for(request);
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body))
}

/// Handles GET_SYSTEM_TOPIC_LIST_FROM_NS: the cluster and broker names, which tools treat as topics, and a broker to
/// query for more.
pub fn system_topics_of_cluster(
    broker: &Broker,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let seen = members(broker, origin)?;
    let others = seen.others.iter().map(|other| other.node.clone());
    let topics = [seen.cluster.clone(), seen.queue_name.clone()]
        .into_iter()
        .chain(others)
        .collect();
    let body = TopicList {
        broker_address: Some(seen.home.address),
        topics,
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_stable_only_if_all_nodes_have_one_and_none_is_leaving() {
        let address = SocketAddr::from(([10, 0, 0, 9], 10_911));
        let node = |name: &str, home, leaving| NodeView {
            name: name.to_owned(),
            is_local: false,
            live: true,
            peer_address: String::new(),
            info: Some(NodeInfo {
                home,
                leaving,
                ..NodeInfo::default()
            }),
        };
        let homes = ["n2", "n3"].map(|name| endpoint(name, address));
        let lasting = |nodes: [NodeView; 2]| have_stable_addresses(&nodes, &homes);
        let whole = node("n2", Some(address), false);
        assert!(lasting([whole.clone(), node("n3", Some(address), false)]));
        assert!(
            !lasting([whole.clone(), node("n3", None, false)]),
            "set on some nodes only"
        );
        assert!(
            !lasting([whole, node("n3", Some(address), true)]),
            "clients are to leave it"
        );
    }

    #[test]
    fn routes_avoid_the_stable_address_only_while_a_live_node_sheds_clients() {
        let address = SocketAddr::from(([10, 0, 0, 9], 10_911));
        let node = |name: &str, live, leaving, withdrawn| NodeView {
            name: name.to_owned(),
            is_local: false,
            live,
            peer_address: String::new(),
            info: Some(NodeInfo {
                home: Some(address),
                leaving,
                withdrawn,
                ..NodeInfo::default()
            }),
        };
        let beside = |other| stable_address(&[other, node("n2", true, false, false)], "n2");
        assert_eq!(beside(node("n1", true, true, false)), None, "leaving");
        assert_eq!(beside(node("n1", true, false, true)), None, "withdrawn");
        assert_eq!(beside(node("n1", false, true, false)), Some(address), "has left");
        assert_eq!(beside(node("n1", false, false, false)), Some(address), "killed");
    }
}
