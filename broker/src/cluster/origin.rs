//! Where a request came from.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use super::Broker;
use crate::clients::connection_table::Connection;
use crate::clients::ipv4;
use crate::peer::NodeView;
use crate::state::ForwardMark;

/// Where a request came from.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The client's address.
    pub client: SocketAddrV4,
    /// The address shown to clients of the node the client asked: what messages carry as their store host.
    pub store_host: SocketAddrV4,
    /// The node that passed the request on; `None` for a request of a client of this node.
    pub ingress: Option<String>,
    /// The client's connection, if it is one of this node.
    pub connection: Option<Arc<Connection>>,
    /// How the node that passed the request on numbered it.
    pub mark: Option<ForwardMark>,
}

/// The addresses that a message is stored with, as in its [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hosts {
    pub client: SocketAddrV4,
    pub store_host: SocketAddrV4,
}

impl Hosts {
    /// Of a client of this node.
    pub fn of(broker: &Broker, client: SocketAddrV4) -> Self {
        Self {
            client,
            store_host: store_host(broker),
        }
    }
}

impl Origin {
    /// A request that came over a connection of this node.
    pub fn client(broker: &Broker, connection: &Arc<Connection>) -> Self {
        Self {
            client: connection.peer,
            store_host: store_host(broker),
            ingress: None,
            connection: Some(Arc::clone(connection)),
            mark: None,
        }
    }

    /// A request this node makes by itself, or for an HTTP caller.
    pub fn local(broker: &Broker) -> Self {
        let store_host = store_host(broker);
        Self {
            client: store_host,
            store_host,
            ingress: None,
            connection: None,
            mark: None,
        }
    }

    pub fn hosts(&self) -> Hosts {
        Hosts {
            client: self.client,
            store_host: self.store_host,
        }
    }

    /// The node whose client asked.
    pub fn node<'a>(&'a self, broker: &'a Broker) -> &'a str {
        self.ingress.as_deref().unwrap_or(&broker.node)
    }
}

/// The address this process shows to clients, in messages and ids; a controller shows a node's.
pub fn store_host(broker: &Broker) -> SocketAddrV4 {
    let own = broker.peers.remoting_address(&broker.node);
    let any = || broker.peers.nodes().iter().find_map(NodeView::routable);
    let nowhere = SocketAddrV4::new(Ipv4Addr::LOCALHOST, broker.settings.ports.remoting);
    own.or_else(any).map_or(nowhere, ipv4)
}
