//! Builds the topic routes that are returned to clients.
//!
//! All clients get the same layout. A constant broker name, the *queue name*, exposes all queues of a topic for reading
//! and writing at the client's *home node*. *Send endpoints* are nodes listed under their own names that accept sends
//! for the same queue numbers. The queue number is always the logical one and the broker name is ignored in requests,
//! so the identity of a queue survives moves and failures, and a client's retry finds another address.
//!
//! Clients pass broker names to other clients and to tools, so a name must mean the same everywhere: the send endpoints
//! are the same nodes for all clients ([`RouteRoles`]), and a send endpoint is never a home node.
//!
//! A producer sees each queue once per send endpoint, because clients number the queues of every broker name from 0 and
//! retry only under a different name. With a single name, a producer whose node fails would have no other address until
//! it refreshed its routes.
//!
//! Invariants: no node appears twice, the first queue entry is the queue name, and the cluster info lists every name
//! that a route may contain. This module is pure: the caller supplies liveness and leadership.

use std::collections::BTreeMap;

pub use crate::deprecated::route::*;
use crate::limits::ROUTE_SEND_ENDPOINTS_MAX;
use crate::remoting::bodies::{BrokerData, ClusterInfo, QueueData, TopicRouteData};

/// Permission: topics may be created from this template.
pub const PERM_INHERIT: u8 = 1;
/// Permission: write.
pub const PERM_WRITE: u8 = 2;
/// Permission: read.
pub const PERM_READ: u8 = 4;

/// Number of queues in the route of the auto-creation template.
const TEMPLATE_QUEUES: u32 = 8;

/// A node and the literal `ip:port` clients reach it at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Node name.
    pub node: String,
    /// Remoting address.
    pub address: String,
}

/// The cluster as it is presented to one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteView {
    /// Cluster name.
    pub cluster: String,
    /// The constant broker name of all queues.
    pub queue_name: String,
    /// The client's home node, which is listed under the queue name.
    pub home: Endpoint,
    /// Nodes shown under their own names.
    pub others: Vec<Endpoint>,
    /// Whether the home address outlives every node, so that producers need no other broker name. The other nodes are
    /// then listed as additional addresses of the queue name, to which consumers send their heartbeats.
    pub one_name: bool,
}

/// The division of the live nodes into home nodes and send endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteRoles {
    /// Candidate home nodes. Not empty if any node is live.
    pub homes: Vec<Endpoint>,
    /// Send endpoints: nodes listed under their own names.
    pub doors: Vec<Endpoint>,
}

impl RouteRoles {
    /// Assigns the roles. They depend on the names of all `members`, including dead ones, so that a name that a client
    /// has cached stays valid: the first names, at most half, are send endpoints. If two or more nodes are live, at
    /// least one is a send endpoint, because a producer that knows a single node could not send after that node fails.
    pub fn new<'a>(members: impl IntoIterator<Item = &'a str>, live: Vec<Endpoint>) -> Self {
        let mut members: Vec<&str> = members.into_iter().collect();
        members.sort_unstable();
        members.truncate(Self::first_home_index(members.len()));
        Self::divide(&members, live)
    }

    fn divide(members: &[&str], live: Vec<Endpoint>) -> Self {
        let (mut send_endpoints, mut homes): (Vec<_>, Vec<_>) = live
            .into_iter()
            .partition(|endpoint| members.contains(&endpoint.node.as_str()));
        if homes.is_empty() {
            homes.extend(send_endpoints.pop());
        } else if send_endpoints.is_empty() && homes.len() > 1 {
            send_endpoints.push(homes.remove(0));
        }
        Self {
            homes,
            doors: send_endpoints,
        }
    }

    /// Like [`Self::new`], but half of the nodes of each zone are send endpoints. Every zone then has a home node, and
    /// three nodes do not receive most sends of a large cluster. `members` are pairs of name and zone.
    pub fn in_zones<'a>(members: impl IntoIterator<Item = (&'a str, &'a str)>, live: Vec<Endpoint>) -> Self {
        let members: BTreeMap<&str, &str> = members.into_iter().collect();
        let first_home = members.keys().nth(Self::first_home_index(members.len())).copied();
        let mut endpoints: Vec<&str> = Vec::new();
        for (name, zone) in &members {
            let in_zone = members.values().filter(|other| *other == zone).count();
            let taken = endpoints.iter().filter(|endpoint| members[*endpoint] == *zone).count();
            if Some(*name) != first_home && taken < in_zone / 2 {
                endpoints.push(name);
            }
        }
        let mut roles = Self::divide(&endpoints, live);
        roles.homes.sort_by_key(|home| Some(home.node.as_str()) != first_home);
        roles
    }

    /// Returns the index, among this many members sorted by name, of the first home node while all are live.
    pub fn first_home_index(members: usize) -> usize {
        (members / 2).min(ROUTE_SEND_ENDPOINTS_MAX)
    }

    /// Returns every live node once, in an order that is the same for all clients; tools use this list. The first home
    /// node is returned separately and represents the queue name.
    pub fn members(&self) -> Option<(&Endpoint, Vec<Endpoint>)> {
        let (first, homes) = self.homes.split_first()?;
        Some((first, self.doors.iter().chain(homes).cloned().collect()))
    }
}

impl RouteView {
    /// Returns the response to request 105 for a topic with these queues and permissions. `client` determines the
    /// choice of send endpoints.
    pub fn topic_route(&self, client: &str, queues: u32, perm: u8) -> TopicRouteData {
        self.topic_route_near(client, |_| false, queues, perm)
    }

    /// Like [`Self::topic_route`], but prefers the send endpoints for which `is_near` holds.
    pub fn topic_route_near(
        &self,
        client: &str,
        is_near: impl Fn(&str) -> bool,
        queues: u32,
        perm: u8,
    ) -> TopicRouteData {
        let send_perm = perm & PERM_WRITE;
        self.route(
            &send_endpoints_for(client, &self.others, is_near),
            QueueNumbers {
                read: queues,
                write: queues,
                perm,
            },
            QueueNumbers {
                read: 0,
                write: queues,
                perm: send_perm,
            },
        )
    }

    /// Returns the response to request 105 for the auto-creation template. For every broker name, clients use the
    /// smaller of 4 and its number of *read* queues.
    pub fn template_route(&self, client: &str) -> TopicRouteData {
        let (read, write) = (TEMPLATE_QUEUES, TEMPLATE_QUEUES);
        let home = QueueNumbers {
            read,
            write,
            perm: PERM_READ | PERM_WRITE | PERM_INHERIT,
        };
        self.route(
            &send_endpoints_for(client, &self.others, |_| false),
            home,
            QueueNumbers {
                read,
                write,
                perm: PERM_WRITE | PERM_INHERIT,
            },
        )
    }

    /// Returns the response to request 106.
    pub fn cluster_info(&self) -> ClusterInfo {
        let brokers: BTreeMap<_, _> = self
            .brokers()
            .map(|broker| (broker.broker_name.clone(), broker))
            .collect();
        let names = self.brokers().map(|broker| broker.broker_name).collect();
        ClusterInfo {
            brokers,
            clusters: BTreeMap::from([(self.cluster.clone(), names)]),
        }
    }

    fn route(&self, send_endpoints: &[&str], home: QueueNumbers, send_endpoint: QueueNumbers) -> TopicRouteData {
        let mut queues = vec![home.for_broker(&self.queue_name)];
        if send_endpoint.perm != 0 && !self.one_name {
            queues.extend(send_endpoints.iter().map(|node| send_endpoint.for_broker(node)));
        }
        TopicRouteData {
            brokers: self.brokers().collect(),
            queues,
            ..TopicRouteData::default()
        }
    }

    fn brokers(&self) -> impl Iterator<Item = BrokerData> {
        let (further, named) = match self.one_name {
            true => (self.others.as_slice(), [].as_slice()),
            false => ([].as_slice(), self.others.as_slice()),
        };
        let addresses = std::iter::once(&self.home).chain(further);
        let addresses = (0..).zip(addresses.map(|endpoint| endpoint.address.clone()));
        let home = (self.queue_name.clone(), addresses.collect());
        let named = named
            .iter()
            .map(|other| (other.node.clone(), BTreeMap::from([(0, other.address.clone())])));
        std::iter::once(home)
            .chain(named)
            .map(|(broker_name, addresses)| BrokerData {
                addresses,
                broker_name,
                cluster: self.cluster.clone(),
                ..BrokerData::default()
            })
    }
}

#[derive(Clone, Copy)]
struct QueueNumbers {
    read: u32,
    write: u32,
    perm: u8,
}

impl QueueNumbers {
    fn for_broker(self, broker_name: &str) -> QueueData {
        QueueData {
            broker_name: broker_name.to_owned(),
            perm: i32::from(self.perm),
            read_queues: self.read,
            topic_sys_flag: 0,
            write_queues: self.write,
        }
    }
}

/// Chooses a client's home node by rendezvous hashing among the nodes that lead the most queues of the topic. Each
/// candidate comes with the number of queues that it leads. The caller keeps the choice for the lifetime of the
/// connection.
pub fn choose_home<'a>(client: &str, candidates: impl IntoIterator<Item = (&'a str, usize)>) -> Option<&'a str> {
    candidates
        .into_iter()
        .max_by_key(|(node, leads)| (*leads, rendezvous(client, node)))
        .map(|(node, _)| node)
}

/// Returns a client's send endpoints, sorted by name: up to [`ROUTE_SEND_ENDPOINTS_MAX`] nodes, spread across clients.
fn send_endpoints_for<'a>(client: &str, others: &'a [Endpoint], is_near: impl Fn(&str) -> bool) -> Vec<&'a str> {
    let names = others.iter().map(|other| other.node.as_str());
    let mut nodes = chosen_near(client, names, is_near, ROUTE_SEND_ENDPOINTS_MAX);
    nodes.sort_unstable();
    nodes
}

/// Returns up to `max` nodes for a client, in order of preference. The choice is spread across clients and is stable
/// while the nodes are live.
pub fn chosen<'a>(client: &str, nodes: impl IntoIterator<Item = &'a str>, max: usize) -> Vec<&'a str> {
    let mut nodes: Vec<&str> = nodes.into_iter().collect();
    nodes.sort_by_key(|node| std::cmp::Reverse(rendezvous(client, node)));
    nodes.truncate(max);
    nodes
}

/// Like [`chosen`], but prefers the nodes for which `is_near` holds. One node is far if possible, so that the client
/// survives the loss of its zone's nodes.
pub fn chosen_near<'a>(
    client: &str,
    nodes: impl IntoIterator<Item = &'a str>,
    is_near: impl Fn(&str) -> bool,
    max: usize,
) -> Vec<&'a str> {
    let (mut near, far): (Vec<&str>, Vec<&str>) = chosen(client, nodes, usize::MAX)
        .into_iter()
        .partition(|node| is_near(node));
    near.truncate(max.saturating_sub(usize::from(!far.is_empty())));
    near.into_iter().chain(far).take(max).collect()
}

/// Returns the rendezvous weight of a node for a client: FNV-1a with a finalizer that spreads short, similar strings.
fn rendezvous(client: &str, node: &str) -> u64 {
    let text = client.bytes().chain([0xFF]).chain(node.bytes());
    let hash = text.fold(0xCBF2_9CE4_8422_2325u64, |h, b| {
        (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01B3)
    });
    let mixed = (hash ^ (hash >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    mixed ^ (mixed >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(number: usize) -> Endpoint {
        Endpoint {
            node: format!("node-{number}"),
            address: format!("10.0.0.{number}:10911"),
        }
    }

    fn presentation(others: &[usize]) -> RouteView {
        RouteView {
            cluster: "flotilla".into(),
            queue_name: "flotilla-all".into(),
            home: endpoint(2),
            others: others.iter().map(|n| endpoint(*n)).collect(),
            one_name: false,
        }
    }

    #[test]
    fn three_node_route_lists_queue_broker_and_send_endpoints() {
        let route = presentation(&[1, 3]).topic_route("10.9.9.9:5000", 8, PERM_READ | PERM_WRITE);
        let expected = concat!(
            r#"{"brokerDatas":[{"brokerAddrs":{"0":"10.0.0.2:10911"},"brokerName":"flotilla-all","cluster":"flotilla","enableActingMaster":false},"#,
            r#"{"brokerAddrs":{"0":"10.0.0.1:10911"},"brokerName":"node-1","cluster":"flotilla","enableActingMaster":false},"#,
            r#"{"brokerAddrs":{"0":"10.0.0.3:10911"},"brokerName":"node-3","cluster":"flotilla","enableActingMaster":false}],"#,
            r#""filterServerTable":{},"queueDatas":[{"brokerName":"flotilla-all","perm":6,"readQueueNums":8,"topicSysFlag":0,"writeQueueNums":8},"#,
            r#"{"brokerName":"node-1","perm":2,"readQueueNums":0,"topicSysFlag":0,"writeQueueNums":8},"#,
            r#"{"brokerName":"node-3","perm":2,"readQueueNums":0,"topicSysFlag":0,"writeQueueNums":8}]}"#
        );
        assert_eq!(route.to_bytes(), expected.as_bytes());
    }

    #[test]
    fn read_only_topic_has_no_send_endpoints_and_template_is_writable() {
        let cluster = presentation(&[1, 3]);
        assert_eq!(cluster.topic_route("a", 4, PERM_READ).queues.len(), 1);
        let template = cluster.template_route("a");
        let perms: Vec<_> = template
            .queues
            .iter()
            .map(|q| (q.perm, q.read_queues, q.write_queues))
            .collect();
        assert_eq!(perms, [(7, 8, 8), (3, 8, 8), (3, 8, 8)]);
    }

    #[test]
    fn cluster_info_lists_the_same_brokers_as_routes() {
        let cluster = presentation(&[1, 3]);
        let info = cluster.cluster_info();
        assert_eq!(info.clusters["flotilla"], ["flotilla-all", "node-1", "node-3"]);
        for broker in cluster.topic_route("a", 8, 6).brokers {
            assert_eq!(info.brokers[&broker.broker_name], broker);
        }
    }

    #[test]
    fn stable_address_route_uses_a_single_broker_name() {
        let cluster = RouteView {
            one_name: true,
            ..presentation(&[1, 3])
        };
        let route = cluster.topic_route("a", 8, PERM_READ | PERM_WRITE);
        assert_eq!((route.queues.len(), route.brokers.len()), (1, 1));
        assert_eq!(route.queues[0].write_queues, 8);
        let addresses: Vec<_> = route.brokers[0].addresses.iter().collect();
        assert_eq!(addresses[0], (&0, &endpoint(2).address));
        assert_eq!(addresses.len(), 3);
    }

    #[test]
    fn route_roles_are_stable_and_fall_back_when_nodes_fail() {
        let members = ["node-1", "node-2", "node-3", "node-4", "node-5"];
        let roles = |living: &[usize]| RouteRoles::new(members, living.iter().map(|n| endpoint(*n)).collect());
        let names = |endpoints: &[Endpoint]| endpoints.iter().map(|e| e.node.clone()).collect::<Vec<_>>();
        let all = roles(&[1, 2, 3, 4, 5]);
        assert_eq!(
            (names(&all.homes), names(&all.doors)),
            (
                vec!["node-3".into(), "node-4".into(), "node-5".into()],
                vec!["node-1".into(), "node-2".into()]
            )
        );
        let (queues, others) = all.members().unwrap();
        assert_eq!(queues.node, "node-3");
        assert_eq!(names(&others), ["node-1", "node-2", "node-4", "node-5"]);
        // A dead node leaves its place free.
        assert_eq!(names(&roles(&[2, 4, 5]).doors), ["node-2"]);
        // But everybody knows two nodes.
        let without_send_endpoints = roles(&[3, 4, 5]);
        assert_eq!(names(&without_send_endpoints.doors), ["node-3"]);
        assert_eq!(names(&without_send_endpoints.homes), ["node-4", "node-5"]);
        assert_eq!(names(&roles(&[1, 2]).homes), ["node-2"]);
        assert_eq!(names(&roles(&[1, 2]).doors), ["node-1"]);
        assert_eq!(roles(&[]).members(), None);
        let alone = RouteRoles::new(["node-1"], vec![endpoint(1)]);
        assert_eq!((alone.homes.len(), alone.doors.len()), (1, 0));
    }

    #[test]
    fn send_endpoints_are_bounded_stable_and_balanced() {
        let cluster = presentation(&[1, 3, 4, 5, 6, 7, 8, 9]);
        let mut shown: BTreeMap<String, usize> = BTreeMap::new();
        for client in 0..400 {
            let client = format!("10.1.{}.{}:{}", client % 7, client % 250, 40_000 + client);
            let route = cluster.topic_route(&client, 8, 6);
            assert_eq!(route, cluster.topic_route(&client, 8, 6));
            assert_eq!(route.queues.len(), 1 + ROUTE_SEND_ENDPOINTS_MAX);
            for send_endpoint in &route.queues[1..] {
                *shown.entry(send_endpoint.broker_name.clone()).or_default() += 1;
            }
        }
        assert_eq!(shown.len(), 8);
        assert!(shown.values().all(|count| (90..=210).contains(count)), "{shown:?}");
    }

    #[test]
    fn home_node_is_the_leader_of_the_most_queues() {
        assert_eq!(choose_home("a", [("n1", 1), ("n2", 3), ("n3", 2)]), Some("n2"));
        assert_eq!(choose_home("a", []), None);
        let picks: std::collections::BTreeSet<_> = (0..50)
            .filter_map(|i| choose_home(&format!("10.0.0.9:{i}"), [("n1", 1), ("n2", 1), ("n3", 1)]))
            .collect();
        assert_eq!(picks.len(), 3);
    }

    #[test]
    fn half_of_each_zone_of_a_large_cluster_are_send_endpoints() {
        let roles = |nodes: usize| {
            let names: Vec<String> = (0..nodes).map(|node| format!("n{node:02}")).collect();
            let live = names.iter().map(|name| Endpoint {
                node: name.clone(),
                address: name.clone(),
            });
            let zones = names
                .iter()
                .map(String::as_str)
                .zip(["a", "b", "c"].into_iter().cycle());
            let plain = RouteRoles::new(names.iter().map(String::as_str), live.clone().collect());
            (plain, RouteRoles::in_zones(zones, live.collect()))
        };
        for nodes in [1, 2, 3, 6] {
            assert_eq!(roles(nodes).0, roles(nodes).1);
        }
        let paired = [
            ("n1", "a"),
            ("n2", "a"),
            ("n3", "b"),
            ("n4", "b"),
            ("n5", "c"),
            ("n6", "c"),
        ];
        let live = paired.map(|(name, _)| Endpoint {
            node: name.to_owned(),
            address: name.to_owned(),
        });
        let homes = RouteRoles::in_zones(paired, live.into()).homes;
        assert!(homes.iter().map(|home| &home.node).eq(["n4", "n2", "n6"]));
        let (plain, zoned) = roles(30);
        assert_eq!((zoned.doors.len(), &zoned.homes[0]), (15, &plain.homes[0]));
        let zone = |endpoint: &Endpoint| endpoint.node[1..].parse::<usize>().unwrap() % 3;
        assert!((0..3).all(|number| zoned.homes.iter().filter(|home| zone(home) == number).count() == 5));
    }

    #[test]
    fn a_client_gets_near_nodes_and_one_far_node() {
        let nodes = ["a1", "a2", "a3", "b1", "b2"];
        let near = |zone: &str, nodes: &[&'static str]| {
            let picked = chosen_near("client", nodes.iter().copied(), |node| node.starts_with(zone), 3);
            (
                picked.len(),
                picked.iter().filter(|node| node.starts_with(zone)).count(),
            )
        };
        assert_eq!(
            [near("a", &nodes), near("c", &nodes), near("a", &nodes[..3])],
            [(3, 2), (3, 0), (3, 3)]
        );
    }
}
