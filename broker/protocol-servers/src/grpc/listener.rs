//! Accepts connections on the gRPC port and serves each in a task. They share the connection limit with remoting
//! clients.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_connected_clients::canonical;
use flotilla_connected_clients::connection_table::SocketGuard;
use flotilla_connected_clients::incoming::RequestBudget;
use flotilla_process::memory::budgets;
use flotilla_process::port::ThrottledListener;
use flotilla_process::tasks::{TaskGroup, stopped};
use flotilla_transport::tls::{PortTls, WithTls};
use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::either::Either;
use tracing::{debug, warn};

use super::connection::serve_connection;
use super::delivery::DECOMPRESSIONS_MAX;
use super::known_clients::KnownClients;
use super::namespaces::NamespaceWarnings;
use super::renewal;
use super::streamless::StreamlessClients;
use super::unacked::UnackedMessages;
use super::unsent::UnsentResponses;
use super::{GrpcServer, proxy};
use crate::remoting::STOP_WAIT_MAX;

/// How long connection setup may take, including the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The budget for decompressed request bodies is the request budget divided by this number.
const DECOMPRESSED_BUDGET_DIVISOR: usize = 2;

/// Accepts connections until `shutdown` turns true, then lets the calls in flight finish. Once `leaving` turns true,
/// clients are told to reconnect.
pub fn serve_grpc(
    WithTls { socket: listener, tls }: WithTls<TcpListener>,
    broker: Arc<Broker>,
    leaving: watch::Receiver<bool>,
    mut shutdown: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        proxy::warn_if_unrestricted(&broker.settings.grpc);
        let (port_closed, closed) = watch::channel(false);
        let unsent = UnsentResponses::new(broker.clients.response_budget.clone());
        let server = Arc::new(GrpcServer {
            broker,
            known_clients: KnownClients::default(),
            streamless: StreamlessClients::default(),
            unacked: UnackedMessages::default(),
            warned: NamespaceWarnings::default(),
            unsent: unsent.clone(),
            decompression_slots: Semaphore::new(DECOMPRESSIONS_MAX),
            decompressed_budget: RequestBudget::new(budgets().requests / DECOMPRESSED_BUDGET_DIVISOR),
            queued_budget: Arc::new(Semaphore::new(budgets().queued_calls)),
            leaving,
            closed,
        });
        let port = ThrottledListener::new(listener);
        let mut connections = JoinSet::new();
        let mut tasks = TaskGroup::new(&server.broker.metrics);
        tasks.start(&server, renewal::Renewals);
        tasks.start(&server, renewal::Departures::default());
        tasks.start(&unsent, super::unsent::StallCheck);
        loop {
            tokio::select! {
                (stream, peer, newcomer) = port.accept() => match server.broker.clients.connections.admit_socket() {
                    Some(socket) => {
                        connections.spawn(newcomer.task(serve(stream, peer, server.clone(), tls.clone(), socket)));
                    }
                    None => {
                        warn!(%peer, "rejecting client connection: connection limit reached");
                        server.broker.metrics.connections_refused.inc();
                    }
                },
                Some(_) = connections.join_next() => {}
                () = stopped(&mut shutdown) => break,
            }
        }
        drop(port);
        port_closed.send_replace(true);
        tasks.abort().await;
        let finished = async { while connections.join_next().await.is_some() {} };
        if timeout(STOP_WAIT_MAX, finished).await.is_err() {
            debug!("shutdown wait timed out; closing the remaining gRPC connections");
        }
    })
}

/// Serves a connection. Its first bytes determine whether it has a PROXY header and uses TLS.
async fn serve(mut stream: TcpStream, peer: SocketAddr, server: Arc<GrpcServer>, tls: PortTls, _socket: SocketGuard) {
    // Boxed, so that a long-lived connection does not keep the handshake's state.
    let handshake = Box::pin(async {
        stream.set_nodelay(true)?;
        let client = proxy::client_address(&mut stream, peer, &server.broker.settings.grpc).await?;
        let stream = tls.accept(stream, &[]).await?;
        Ok::<_, io::Error>(stream.map(|stream| match stream {
            // Also boxed, so that plaintext connections do not pay for the TLS state.
            Either::Left(stream) => (client, Either::Left(Box::new(stream))),
            Either::Right(stream) => (client, Either::Right(stream)),
        }))
    });
    let handshake = timeout(HANDSHAKE_TIMEOUT, handshake).await;
    let ended = match handshake {
        Ok(Ok(Some((client, stream)))) => Box::pin(serve_connection(stream, canonical(client), server)).await,
        // Closed before it sent anything, as port probes do.
        Ok(Ok(None)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err("handshake timed out".into()),
    };
    if let Err(error) = ended {
        debug!(%peer, %error, "gRPC connection failed");
    }
}
