//! Serves the gRPC clients of RocketMQ 5: Go, Python, Node.js, Rust, C#, C++, and the newer Java client.
//!
//! This is a thin layer that translates calls into typed requests, which then take the same paths as those of
//! remoting clients. Any node serves any call. Responses are shaped by the quirks of each client.
//!
//! | file | responsibility |
//! |---|---|
//! | `listener`, `proxy`, `connection`, `paced` | connections |
//! | `short_calls` | sends and acknowledgements that the connection's task serves |
//! | `service` | dispatch of calls to handlers |
//! | `namespaces` | mapping between a client's names and the cluster's |
//! | `admission` | authentication and authorization |
//! | `exchange`, `codec`, `body`, `receive_window`, `unsent` | request and response bytes |
//! | `caller`, `error`, `names`, `filter`, `message` | conversion between the two protocols |
//! | `telemetry`, `settings`, `backoff`, `refusals`, `known_clients`, `client_commands` | the telemetry stream of each client |
//! | `presence`, `streamless` | heartbeats and membership |
//! | `delivery`, `unacked`, `renewal` | message delivery, and unacknowledged messages of push consumers |
//! | `routes`, `failover`, `send`, `transaction`, `recall`, `receive`, `acknowledge`, `offsets`, `lite` | handlers |

mod acknowledge;
mod admission;
mod backoff;
mod body;
mod caller;
mod client_commands;
mod codec;
mod connection;
mod delivery;
mod error;
mod exchange;
mod failover;
mod filter;
mod known_clients;
mod listener;
mod lite;
mod message;
mod names;
mod namespaces;
mod offsets;
mod paced;
mod presence;
mod proxy;
mod recall;
mod receive;
mod receive_window;
mod refusals;
mod renewal;
mod routes;
mod send;
mod service;
mod settings;
mod short_calls;
mod streamless;
mod telemetry;
mod transaction;
mod unacked;
mod unsent;

use std::net::SocketAddr;
use std::sync::Arc;

use admission::Credentials;
use caller::GrpcCaller;
use flotilla_cluster_view::{Broker, Hosts, Origin};
use flotilla_connected_clients::incoming::RequestBudget;
use known_clients::KnownClients;
pub use listener::serve_grpc;
use namespaces::NamespaceWarnings;
use streamless::StreamlessClients;
use tokio::sync::{Semaphore, watch};
use unacked::UnackedMessages;
use unsent::{ActiveCall, UnsentResponses};

/// The state that all gRPC calls share.
#[derive(Debug)]
struct GrpcServer {
    broker: Arc<Broker>,
    known_clients: KnownClients,
    streamless: StreamlessClients,
    unacked: UnackedMessages,
    warned: NamespaceWarnings,
    unsent: Arc<UnsentResponses>,
    /// Limits how many bodies are decompressed for clients at a time.
    decompression_slots: Semaphore,
    /// Budget for decompressed request bodies. Separate from `request_budget`, of which their requests already hold a
    /// part.
    decompressed_budget: RequestBudget,
    /// Budget, in bytes, for what clients have already sent of calls that wait for `request_budget`.
    queued_budget: Arc<Semaphore>,
    /// True once clients should reconnect to another node.
    leaving: watch::Receiver<bool>,
    /// True once the port is closed.
    closed: watch::Receiver<bool>,
}

/// The context of one call.
#[derive(Clone, Debug)]
struct CallContext {
    server: Arc<GrpcServer>,
    caller: GrpcCaller,
    /// `None` if authentication is disabled.
    credentials: Option<Arc<Credentials>>,
    active: Arc<ActiveCall>,
}

impl CallContext {
    fn new(server: Arc<GrpcServer>, active: Arc<ActiveCall>, address: SocketAddr, headers: &http::HeaderMap) -> Self {
        let auth_enabled = server.broker.access.is_enabled();
        Self {
            caller: GrpcCaller::of(address, headers),
            credentials: auth_enabled.then(|| Arc::new(Credentials::of(headers))),
            server,
            active,
        }
    }

    fn origin(&self) -> Origin {
        Origin::without_connection(Hosts::of(&self.server.broker, self.caller.address))
    }
}
