//! Accepts remoting connections. All remoting ports (main, main − 2, name server) serve the same requests, because
//! clients send any request to any of them.

mod admission;
mod audit;
pub mod connection;
mod in_flight;
mod socket;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_connected_clients::canonical;
use flotilla_process::port::ThrottledListener;
use flotilla_process::tasks::stopped;
use flotilla_transport::tls::{PortTls, WithTls};
use futures_util::future::BoxFuture;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, warn};

/// How long a graceful shutdown waits for requests in flight.
pub const STOP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Accepts connections until `shutdown` turns true, then waits for their requests in flight to finish.
///
/// Connections are notified only after the port is closed. Otherwise a client that they redirect could reconnect
/// immediately.
pub fn serve_remoting(
    WithTls { socket: listener, tls }: WithTls<TcpListener>,
    broker: Arc<Broker>,
    mut shutdown: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let port = ThrottledListener::new(listener);
        let mut connections = JoinSet::new();
        let (port_closed, closed) = watch::channel(false);
        loop {
            tokio::select! {
                (stream, peer, newcomer) = port.accept() => {
                    if let Some(task) = admit(stream, &tls, peer, &broker, &closed) {
                        connections.spawn(newcomer.task(task));
                    }
                }
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                () = stopped(&mut shutdown) => break,
            }
        }
        drop(port);
        port_closed.send_replace(true);
        broker.clients.parked.release_all();
        broker.clients.pop_waits.release_all();
        let finished = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_WAIT_MAX, finished).await.is_err() {
            debug!("shutdown wait timed out; closing the remaining connections");
        }
    })
}

fn admit(
    stream: TcpStream,
    tls: &PortTls,
    peer: SocketAddr,
    broker: &Arc<Broker>,
    port_closed: &watch::Receiver<bool>,
) -> Option<impl Future<Output = ()> + Send + use<>> {
    if let Err(error) = set_socket_options(&stream) {
        debug!(%peer, %error, "failed to set socket options on client connection");
        return None;
    }
    let peer = canonical(peer);
    let Some((connection, pushes)) = broker.clients.connections.admit(peer) else {
        warn!(%peer, "rejecting client connection: connection limit reached");
        broker.metrics.connections_refused.inc();
        return None;
    };
    Some(connection::serve(
        WithTls {
            socket: stream,
            tls: tls.clone(),
        },
        Arc::clone(broker),
        connection,
        pushes,
        port_closed.clone(),
    ))
}

/// Sets linger to 0, so that the kernel resets the connections when this process is killed. Clients then fail over
/// immediately, whereas after an orderly close they would wait for their timeout. A graceful shutdown reverts this
/// where responses are still unsent.
fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}
