//! Handles QueryRoute and QueryAssignment, which tell clients where to send and receive.
//!
//! Any node accepts any message and receives from all queues, so a route only lists a few nodes to choose from. They
//! stay the same while they are alive, so that the client keeps its connections, and there are several, so that it can
//! fail over. Each queue is listed at one of them, and the first queue at all of them, because Node.js clients use only
//! that queue.
//!
//! A FIFO topic has a separate entry for sends: see [`failover`].
//!
//! A node's address can change, as a pod's does at every restart, and not every client notices: see [`nodes`].

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use flotilla_api::grpc::{
    Address, AddressScheme, Assignment, Broker as Named, Code, Endpoints, MessageQueue, MessageType, Permission,
    QueryAssignmentRequest, QueryAssignmentResponse, QueryRouteRequest, QueryRouteResponse, Resource,
};
use flotilla_api::remoting::language;
use flotilla_api::route::chosen_near;
use flotilla_controller::metadata::Topic;
use flotilla_controller::topic::{PERM_READ, PERM_WRITE, TopicConfig, TopicKind};
use flotilla_request_handlers::topic_admin::existing_topic;
use flotilla_transport::peer::NodeView;

use super::error::{GrpcError, ok};
use super::{CallContext, failover, names, namespaces, presence, refusals};

/// Maximum nodes in a route. A client tries no more than three.
const NODES_MAX: usize = 3;
/// Limits of an access point that is repeated for each queue of a route.
const ACCESS_POINT_ADDRESSES_MAX: usize = 8;
const HOST_BYTES_MAX: usize = 255;
/// Stands for all queues.
const ALL_QUEUES: i32 = -1;
/// The broker name of an entry that leads to several nodes.
const ANY_NODE: &str = "any-node";

/// Handles QueryRoute.
pub(super) async fn query(call: CallContext, request: QueryRouteRequest) -> Result<QueryRouteResponse, GrpcError> {
    refusals::check(&call)?;
    let namespace = namespaces::added(request.topic.as_ref());
    let topic = existing_topic(&call.server.broker, &names::topic(request.topic)?).await?;
    presence::route_queried(&call, &topic.config.name).await;
    let (broker, config) = (&call.server.broker, &topic.config);
    let access_point = request.endpoints.filter(is_listable);
    let nodes = nodes(&call, config, access_point.as_ref(), &broker.nodes_near(None))?;
    let balanced = access_point.filter(|_| is_balanced(&call));
    let accepted: Vec<i32> = accepted_types(config).iter().copied().map(i32::from).collect();
    let entry = |queue: u32, perm: u8, named: Named| MessageQueue {
        topic: Some(client_name(&namespace, &topic)),
        id: i32::try_from(queue).unwrap_or(i32::MAX),
        permission: permission(perm).into(),
        broker: Some(named),
        accept_message_types: accepted.clone(),
    };
    let needs_failover = config.kind == TopicKind::Fifo && config.perm & PERM_WRITE != 0 && nodes.len() > 1;
    let for_sends = needs_failover
        .then(|| failover::send_endpoints(&call, &nodes, balanced))
        .flatten();
    let perm = if for_sends.is_some() {
        config.perm & !PERM_WRITE
    } else {
        config.perm
    };
    let queues =
        queue_placements(config.queues, nodes.len()).map(|(queue, node)| entry(queue, perm, nodes[node].clone()));
    let for_sends = for_sends.map(|endpoints| Named {
        name: ANY_NODE.to_owned(),
        id: 0,
        endpoints: Some(endpoints),
    });
    Ok(QueryRouteResponse {
        status: Some(ok()),
        message_queues: queues
            .chain(for_sends.map(|named| entry(0, PERM_WRITE, named)))
            .collect(),
    })
}

/// Returns whether the nodes are behind a load balancer.
fn is_balanced(call: &CallContext) -> bool {
    !call.server.broker.settings.home_address.is_empty()
}

/// Returns the host name and port by which a Node.js client has reached the cluster's only node. Node.js 26 refuses TLS to an IP
/// address, and `standalone` has no `grpc.address`.
fn name_of_only_node(call: &CallContext, access_point: &Endpoints) -> Option<String> {
    let [Address { host, port }] = access_point.addresses.as_slice() else {
        return None;
    };
    let is_alone = || call.server.broker.metadata.read(|metadata| metadata.nodes.len() == 1);
    let is_named = access_point.scheme() == AddressScheme::DomainName;
    (call.caller.is_nodejs && is_named && is_alone()).then(|| format!("{host}:{port}"))
}

/// Handles QueryAssignment. Every consumer receives from all queues. An ordered consumer group gets an assignment per
/// queue, because a client consumes one message at a time from each.
pub(super) async fn assignment(
    call: CallContext,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse, GrpcError> {
    let namespace = namespaces::added(request.topic.as_ref());
    let name = names::topic(request.topic)?;
    let group = names::group(request.group)?;
    let topic = existing_topic(&call.server.broker, &name).await?;
    if topic.config.perm & PERM_READ == 0 {
        return Err(GrpcError::new(
            Code::Forbidden,
            format!("topic {} is not readable", topic.config.name),
        ));
    }
    // A consumer asks the nodes of its route in turn, and would start over if their zones changed the response.
    let access_point = request.endpoints.filter(is_listable);
    let nodes = nodes(&call, &topic.config, access_point.as_ref(), &BTreeSet::new())?;
    let config = call.server.broker.directory.subscription_group(&group);
    // A receive from a lite topic covers all queues, whichever it names.
    let ordered = config.is_some_and(|config| config.consume_message_orderly) && !topic.config.is_lite();
    let placements: Vec<(i32, usize)> = match ordered {
        true => queue_placements(topic.config.queues, nodes.len())
            .map(|(queue, node)| (i32::try_from(queue).unwrap_or(i32::MAX), node))
            .collect(),
        false => (0..nodes.len()).map(|node| (ALL_QUEUES, node)).collect(),
    };
    let assignments = placements.into_iter().map(|(queue, node)| Assignment {
        message_queue: Some(MessageQueue {
            topic: Some(client_name(&namespace, &topic)),
            id: queue,
            permission: permission(topic.config.perm).into(),
            broker: Some(nodes[node].clone()),
            accept_message_types: Vec::new(),
        }),
    });
    Ok(QueryAssignmentResponse {
        status: Some(ok()),
        assignments: assignments.collect(),
    })
}

/// Returns a topic under the name that a client in `namespace` uses.
fn client_name(namespace: &str, topic: &Topic) -> Resource {
    let mut resource = names::resource(&topic.config.name);
    namespaces::restore(namespace, Some(&mut resource));
    resource
}

/// Pairs each queue with the index of the node that it is listed at. The first queue is listed at every node.
fn queue_placements(queues: u32, nodes: usize) -> impl Iterator<Item = (u32, usize)> {
    let first = (0..nodes).map(|node| (0, node));
    first.chain((1..queues).map(move |queue| (queue, queue as usize % nodes)))
}

/// Returns the nodes to list for this client, preferably those in `near`, or this node if no other is known.
fn nodes(
    call: &CallContext,
    topic: &TopicConfig,
    access_point: Option<&Endpoints>,
    near: &BTreeSet<String>,
) -> Result<Vec<Named>, GrpcError> {
    let broker = &call.server.broker;
    // C++ producers and Rust clients keep their first route forever. Behind a load balancer, only the address that they
    // connected to outlives the nodes.
    let keeps_route = matches!(call.caller.language, language::CPP | language::RUST);
    let is_balanced = is_balanced(call);
    let for_all =
        access_point.filter(|given| is_balanced && (keeps_route || failover::is_for_all_entries(call, topic, given)));
    let mut addresses = broker.peers.grpc_addresses();
    // A JVM caches the address of a name for 30 s, so it would call a restarted pod's old address. Also, only IP
    // addresses can share an entry.
    if is_balanced && call.caller.language == language::JAVA {
        let nodes = broker.peers.nodes();
        let resolved = nodes
            .iter()
            .filter_map(|node| Some((node.name.clone(), resolved_address(node)?)));
        let resolved: BTreeMap<String, String> = resolved.collect();
        if !resolved.is_empty() {
            addresses = resolved;
        }
    }
    if let Some(others) = flotilla_cluster_view::minority::other_side(broker, &broker.peers.nodes()) {
        let others = others
            .into_iter()
            .filter_map(|node| Some((node.name, node.info?.grpc?)));
        addresses.extend(others);
    }
    if addresses.is_empty() {
        addresses.extend(broker.peers.own_grpc_address().map(|own| (broker.node.clone(), own)));
    }
    if let Some(name) = access_point.and_then(|given| name_of_only_node(call, given)) {
        let unnamed = addresses
            .values_mut()
            .filter(|address| address.parse::<SocketAddr>().is_ok());
        unnamed.for_each(|address| address.clone_from(&name));
    }
    let names = addresses.keys().map(String::as_str);
    let chosen = chosen_near(&call.caller.client_id, names, |node| near.contains(node), NODES_MAX);
    let named = chosen.into_iter().filter_map(|name| {
        let address = &addresses[name];
        Some(Named {
            // A Node.js push consumer keeps polling the old address unless the name changes too.
            name: match call.caller.is_nodejs {
                true => format!("{name}@{address}"),
                false => name.to_owned(),
            },
            id: 0,
            endpoints: Some(for_all.cloned().or_else(|| endpoints(address))?),
        })
    });
    let named: Vec<Named> = named.collect();
    match named.is_empty() {
        true => Err(GrpcError::new(Code::TooManyRequests, "no node is ready; retry later")),
        false => Ok(named),
    }
}

/// Returns a routable node's gRPC address as an IP address, if its host is the node's own name and that resolves to
/// the address of its remoting clients, as a pod's does. Any other name may resolve differently for clients.
fn resolved_address(node: &NodeView) -> Option<String> {
    let (ip, info) = (node.routable()?.ip(), node.info.as_ref()?);
    let (host, port) = info.grpc.as_ref()?.rsplit_once(':')?;
    let address = SocketAddr::new(ip, port.parse().ok()?);
    let is_own_name = node.peer_address.rsplit_once(':')?.0 == host;
    (is_own_name && info.http?.ip() == ip).then(|| address.to_string())
}

fn is_listable(access_point: &Endpoints) -> bool {
    let is_valid = |address: &Address| (1..=HOST_BYTES_MAX).contains(&address.host.len());
    let addresses = &access_point.addresses;
    (1..=ACCESS_POINT_ADDRESSES_MAX).contains(&addresses.len()) && addresses.iter().all(is_valid)
}

fn endpoints(address: &str) -> Option<Endpoints> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let scheme = match host.parse() {
        Ok(std::net::IpAddr::V4(_)) => AddressScheme::IPv4,
        Ok(std::net::IpAddr::V6(_)) => AddressScheme::IPv6,
        Err(_) => AddressScheme::DomainName,
    };
    Some(Endpoints {
        scheme: scheme.into(),
        addresses: vec![Address {
            host: host.to_owned(),
            port: port.parse().ok()?,
        }],
    })
}

fn permission(perm: u8) -> Permission {
    match (perm & PERM_READ != 0, perm & PERM_WRITE != 0) {
        (true, true) => Permission::ReadWrite,
        (true, false) => Permission::Read,
        (false, true) => Permission::Write,
        (false, false) => Permission::None,
    }
}

/// Returns the message types that a topic accepts from gRPC clients, which enforce them.
pub(super) fn accepted_types(config: &TopicConfig) -> &'static [MessageType] {
    match config.kind {
        TopicKind::Normal => &[MessageType::Normal],
        TopicKind::Fifo => &[MessageType::Fifo],
        TopicKind::Delay => &[MessageType::Delay],
        TopicKind::Transaction => &[MessageType::Transaction],
        TopicKind::Unspecified if config.is_lite() => &[MessageType::Lite],
        TopicKind::Unspecified if config.has_priorities() => &[MessageType::Priority],
        TopicKind::Unspecified => &[
            MessageType::Normal,
            MessageType::Fifo,
            MessageType::Delay,
            MessageType::Transaction,
        ],
    }
}

/// Formats message types for an error message.
pub(super) fn kind_names(kinds: &[MessageType]) -> String {
    let names: Vec<&str> = kinds.iter().map(MessageType::as_str_name).collect();
    names.join(" or ")
}

#[cfg(test)]
mod tests {
    use flotilla_transport::peer::NodeInfo;

    use super::*;

    #[test]
    fn only_the_peer_hostname_of_an_active_node_is_resolved() {
        let resolved = |grpc: &str, http: [u8; 4], leaving| {
            resolved_address(&NodeView {
                name: "n1".to_owned(),
                is_local: false,
                live: true,
                peer_address: "n1.mq:10912".to_owned(),
                info: Some(NodeInfo {
                    ready: true,
                    leaving,
                    remoting: Some(SocketAddr::from(([10, 0, 0, 2], 10_911))),
                    http: Some(SocketAddr::from((http, 9880))),
                    grpc: Some(grpc.to_owned()),
                    ..NodeInfo::default()
                }),
            })
        };
        assert_eq!(
            resolved("n1.mq:8081", [10, 0, 0, 2], false).as_deref(),
            Some("10.0.0.2:8081")
        );
        assert_eq!(resolved("n1.mq:8081", [10, 0, 0, 2], true), None);
        assert_eq!(resolved("n1.mq:8081", [10, 0, 0, 1], false), None);
        assert_eq!(resolved("n1.example.com:8081", [10, 0, 0, 2], false), None);
    }

    #[test]
    fn route_lists_every_queue_and_queue_zero_on_every_node() {
        let all = |queues, nodes| queue_placements(queues, nodes).collect::<Vec<_>>();
        assert_eq!(all(1, 3), [(0, 0), (0, 1), (0, 2)]);
        assert_eq!(all(4, 2), [(0, 0), (0, 1), (1, 1), (2, 0), (3, 1)]);
        assert_eq!(all(2, 1), [(0, 0), (1, 0)]);
    }

    #[test]
    fn endpoint_scheme_matches_the_address_type() {
        let read = |address: &str| {
            let endpoints = endpoints(address)?;
            Some((
                endpoints.scheme(),
                endpoints.addresses[0].host.clone(),
                endpoints.addresses[0].port,
            ))
        };
        assert_eq!(
            read("10.0.0.1:8081"),
            Some((AddressScheme::IPv4, "10.0.0.1".to_owned(), 8081))
        );
        assert_eq!(read("[::1]:8081"), Some((AddressScheme::IPv6, "::1".to_owned(), 8081)));
        assert_eq!(
            read("mq.example.com:443"),
            Some((AddressScheme::DomainName, "mq.example.com".to_owned(), 443))
        );
        assert_eq!(read("nowhere"), None);
    }
}
