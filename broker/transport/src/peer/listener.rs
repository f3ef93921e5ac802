//! Accepts connections on the peer port, validates their handshakes and passes them to the handler.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use flotilla_process::dns;
use flotilla_process::timeouts::ShortTimeout;
use flotilla_raft_store::transport::Purpose;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::PEER_CONNECTIONS_MAX;
use super::calls::{Caller, serve_calls};
use super::handler::PeerHandler;
use super::handshake::{self, Channel, HandshakeRefusal, Hello};
use super::stream::{configure_socket, split};
use crate::tls::peers::{self, PeerStream, PeerTls};

/// Maximum concurrent handshakes; further peers wait.
const HANDSHAKES_MAX: usize = 256;
/// Timeout for admitting a peer. The peer has given up by then.
const ADMISSION_TIMEOUT: ShortTimeout = ShortTimeout(Duration::from_secs(3));

/// Accepts peers until `stop`, then closes the open connections.
pub async fn serve_peers(
    listener: TcpListener,
    tls: Arc<PeerTls>,
    handler: Arc<dyn PeerHandler>,
    mut stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX));
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut open = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = open.join_next(), if !open.is_empty() => continue,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match accepted {
            Ok((stream, address)) => {
                let Ok(permit) = permits.clone().try_acquire_owned() else {
                    // Sending the reason would require a handshake.
                    tls.metrics
                        .peers_refused
                        .with_label_values(&[HandshakeRefusal::Limit.name()])
                        .inc();
                    continue;
                };
                let (tls, handler, handshakes) = (tls.clone(), handler.clone(), handshakes.clone());
                open.spawn(async move {
                    if let Err(error) = serve(stream, address, &tls, handler, &handshakes).await {
                        debug!(%address, %error, "peer connection ended");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "failed to accept peer connection");
                // Probably out of file descriptors; give other tasks time to close some.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    tls: &PeerTls,
    handler: Arc<dyn PeerHandler>,
    handshakes: &Semaphore,
) -> io::Result<()> {
    let admitted = timeout(ADMISSION_TIMEOUT.get(), async {
        let _one_of_few = handshakes.acquire().await.map_err(io::Error::other)?;
        accept_handshake(stream, peer, tls, &*handler).await
    });
    let Some((mut stream, hello)) = admitted.await?? else {
        return Ok(());
    };
    let sent = tls.metrics.transfer_bytes.with_label_values(&[hello.channel.name()]);
    match hello.channel {
        Channel::Raft(purpose) => {
            let thread = handler.thread(hello.identity);
            thread.adopt(peers::socket(&mut stream))?;
            let (sender, mut receiver) = split(stream, sent);
            if purpose == Purpose::Append {
                receiver.expect_entries();
            }
            thread
                .run(handler.raft(hello.identity, purpose, sender, receiver))
                .await
        }
        Channel::Calls => {
            let (sender, receiver) = split(stream, sent);
            serve_calls(sender, receiver, Caller::of(&hello), handler).await
        }
    }
}

/// Performs the handshake. Returns `None` after rejecting the peer.
async fn accept_handshake(
    stream: TcpStream,
    peer: SocketAddr,
    tls: &PeerTls,
    handler: &dyn PeerHandler,
) -> io::Result<Option<(PeerStream, Hello)>> {
    configure_socket(&stream)?;
    let mut stream = tls.accept(stream, peer).await?;
    let is_allowed = tls.allows(&stream);
    let hello = Hello::receive(&mut stream).await?;
    let verdict = hello.and_then(|hello| {
        let admitted = match is_allowed {
            false => Err(HandshakeRefusal::Plain),
            true => handler.admit(&hello),
        };
        admitted.map(|()| hello.clone()).inspect_err(|refusal| {
            match refusal {
                // A peer that reconnects before this node is ready is normal; a wrong identity is not.
                HandshakeRefusal::NotReady => {}
                _ if !should_log(tls, peer.ip(), *refusal) => {}
                // The peer may simply not know yet that it should send its version.
                HandshakeRefusal::Level { .. } if hello.program.is_none() => {
                    info!(from = hello.from, %refusal, "rejected peer that did not send its version");
                }
                _ => warn!(from = hello.from, to = hello.to, identity = %hello.identity, %refusal, "rejected peer connection"),
            }
        })
    });
    match verdict {
        Ok(hello) => {
            if let Some(address) = handler.address(&hello.from) {
                dns::record_source_ip(&address, peer.ip());
            }
            handshake::respond(&mut stream, Ok(&hello)).await?;
            Ok(Some((stream, hello)))
        }
        Err(refusal) => {
            tls.metrics.peers_refused.with_label_values(&[refusal.name()]).inc();
            handshake::respond(&mut stream, Err(refusal)).await?;
            // Close gracefully, as a sender does, so that the reason arrives.
            drop(split(stream, tls.metrics.transfer_bytes.with_label_values(&["calls"])));
            Ok(None)
        }
    }
}

/// Limits the log lines about rejections by address and reason, so that one reason does not hide another.
pub(super) fn should_log(tls: &PeerTls, from: IpAddr, refusal: HandshakeRefusal) -> bool {
    tls.should_warn(&format!("{from} {}", refusal.name()))
}
