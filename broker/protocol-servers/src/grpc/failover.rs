//! Chooses the endpoints for sends to a FIFO topic. A client retries a message group only at the route entry that it first
//! chose, so that entry must outlive any node.

use flotilla_api::grpc::{Address, AddressScheme, Broker as Named, Endpoints};
use flotilla_api::remoting::language;
use flotilla_controller::features::Feature;
use flotilla_controller::topic::{TopicConfig, TopicKind};
use flotilla_transport::peer::{NodeInfo, NodeView};

use super::CallContext;

/// Returns endpoints for a write-only entry, if this client can use one. `nodes` are those of its route, and `balanced` is
/// the address that it connected to, if the cluster has a load balancer.
///
/// Java and Python producers send only to writable entries. Their consumers receive only from readable ones, which stay at
/// single nodes.
pub(super) fn send_endpoints(call: &CallContext, nodes: &[Named], balanced: Option<Endpoints>) -> Option<Endpoints> {
    let broker = &call.server.broker;
    let balanced = || balanced.filter(|balanced| outlives(balanced, &broker.peers.nodes()));
    match call.caller.language {
        // Prefer the list: a load balancer may choose the dead node again.
        language::JAVA if broker.directory.allows(Feature::FailoverRoutes) => all_addresses(nodes).or_else(balanced),
        // A Python client would put a list into the `:authority` header, which is then invalid.
        language::JAVA | language::PYTHON => balanced(),
        _ => None,
    }
}

/// Returns whether every entry should have the address that the client connected to. Go producers ignore permissions and
/// may choose any entry, and a route query does not say whether it comes from a producer.
pub(super) fn is_for_all_entries(call: &CallContext, topic: &TopicConfig, balanced: &Endpoints) -> bool {
    call.caller.language == language::GO
        && topic.kind == TopicKind::Fifo
        && outlives(balanced, &call.server.broker.peers.nodes())
}

/// Returns whether a client should stay at the address that it connected to. That must not be a node's own. And while a
/// node shuts down, the client's connection may end there, and only other addresses make it open new ones.
fn outlives(access_point: &Endpoints, nodes: &[NodeView]) -> bool {
    let is_own = |info: &NodeInfo, address: &Address| {
        let own = info.grpc.as_deref().and_then(|own| own.rsplit_once(':'));
        own.is_some_and(|(host, port)| {
            host.trim_matches(['[', ']']) == address.host && port.parse() == Ok(address.port)
        })
    };
    let live = nodes.iter().filter(|node| node.live);
    !live
        .filter_map(|node| node.info.as_ref())
        .any(|info| info.sheds_clients() || matches!(&access_point.addresses[..], [address] if is_own(info, address)))
}

/// Joins the nodes' addresses, if they are IP addresses of one family. Clients reject a list of host names.
fn all_addresses(nodes: &[Named]) -> Option<Endpoints> {
    let mut endpoints = nodes.iter().filter_map(|node| node.endpoints.as_ref());
    let mut all = endpoints.next()?.clone();
    for other in endpoints {
        if other.scheme != all.scheme || other.scheme() == AddressScheme::DomainName {
            return None;
        }
        all.addresses.extend_from_slice(&other.addresses);
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use AddressScheme::{DomainName, IPv4, IPv6};

    use super::*;

    fn endpoints(scheme: AddressScheme, host: &str) -> Endpoints {
        Endpoints {
            scheme: scheme.into(),
            addresses: vec![Address {
                host: host.to_owned(),
                port: 8081,
            }],
        }
    }

    #[test]
    fn only_ip_addresses_of_one_family_are_joined() {
        let joined = |nodes: [(AddressScheme, &str); 2]| {
            let nodes = nodes.map(|(scheme, host)| Named {
                endpoints: Some(endpoints(scheme, host)),
                ..Named::default()
            });
            all_addresses(&nodes).map(|all| all.addresses.len())
        };
        assert_eq!(joined([(IPv4, "10.0.0.1"), (IPv4, "10.0.0.2")]), Some(2));
        assert_eq!(joined([(IPv6, "::1"), (IPv6, "::2")]), Some(2));
        assert_eq!(joined([(IPv4, "10.0.0.1"), (IPv6, "::2")]), None);
        assert_eq!(joined([(IPv4, "10.0.0.1"), (DomainName, "n2")]), None);
        assert_eq!(joined([(DomainName, "n1"), (DomainName, "n2")]), None);
    }

    #[test]
    fn access_point_is_not_used_if_it_is_a_node_or_while_a_node_leaves() {
        let outlives = |host: &str, live, leaving| {
            let node = NodeView {
                name: "n1".to_owned(),
                is_local: false,
                live,
                peer_address: "n1:10912".to_owned(),
                info: Some(NodeInfo {
                    leaving,
                    grpc: Some("n1:8081".to_owned()),
                    ..NodeInfo::default()
                }),
            };
            outlives(&endpoints(DomainName, host), &[node])
        };
        assert!(outlives("balancer", true, false));
        assert!(outlives("balancer", false, true));
        assert!(!outlives("balancer", true, true));
        assert!(!outlives("n1", true, false));
    }
}
