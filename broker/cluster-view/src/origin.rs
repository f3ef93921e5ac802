//! Describes where a request came from: its client, connection and ingress node.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use flotilla_connected_clients::connection_table::Connection;
use flotilla_connected_clients::ipv4;
use flotilla_state::ForwardMark;
use flotilla_transport::peer::NodeView;

use super::{Broker, Hosts};

/// Where a request came from.
#[derive(Clone, Debug)]
pub struct Origin {
    pub hosts: Hosts,
    /// The node that forwarded the request, or `None` if its client is connected to this node.
    pub ingress: Option<String>,
    /// The client's connection, if it is to this node.
    pub connection: Option<Arc<Connection>>,
    /// The sequence number that the forwarding node assigned.
    pub mark: Option<ForwardMark>,
}

impl Hosts {
    /// Returns the addresses for a client of this node.
    pub fn of(broker: &Broker, client: SocketAddr) -> Self {
        Self {
            client: ipv4(client),
            store_host: message_id_address(broker),
        }
    }
}

impl Origin {
    /// Returns the origin of a request that arrived on a connection of this node.
    pub fn client(broker: &Broker, connection: &Arc<Connection>) -> Self {
        Self {
            connection: Some(Arc::clone(connection)),
            ..Self::without_connection(Hosts::of(broker, connection.peer))
        }
    }

    /// Returns the origin of a request that this node makes itself, or for an HTTP caller.
    pub fn local(broker: &Broker) -> Self {
        Self::without_connection(Hosts::of(broker, store_host(broker).into()))
    }

    /// Returns the origin of a request that is not ordered with others.
    pub fn without_connection(hosts: Hosts) -> Self {
        Self {
            hosts,
            ingress: None,
            connection: None,
            mark: None,
        }
    }

    /// Returns the node that received the request from the client.
    pub fn node<'a>(&'a self, broker: &'a Broker) -> &'a str {
        self.ingress.as_deref().unwrap_or(&broker.node)
    }
}

/// Returns the address for the ids of new messages. RocketMQ's tools report a message as consumed only if that is the
/// address of the broker that has its queue, so all nodes use the one that tools see for `<cluster>-all`. While that
/// node is down they use their own, so that new ids can be looked up.
fn message_id_address(broker: &Broker) -> SocketAddrV4 {
    let first_home = broker.peers.first_home_address();
    first_home.map_or_else(|| store_host(broker), ipv4)
}

/// Returns this node's address for remoting clients. A controller uses a node's address.
pub fn store_host(broker: &Broker) -> SocketAddrV4 {
    let own = broker.peers.remoting_address(&broker.node);
    let any = || broker.peers.nodes().iter().find_map(NodeView::routable);
    let fallback = SocketAddrV4::new(Ipv4Addr::LOCALHOST, broker.settings.ports.remoting);
    own.or_else(any).map_or(fallback, ipv4)
}
