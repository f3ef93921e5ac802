//! Connects to a peer and performs the handshake: with TLS, without it, or with a fallback from TLS to plaintext.

use std::io;
use std::time::Duration;

use flotilla_controller::features::BinaryVersion;
use flotilla_process::dns;
use futures_util::future::select_all;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tracing::debug;

use super::CONNECT_TIMEOUT;
use super::handshake::{Hello, is_refused_for_level};
use super::stream::{PeerReceiver, PeerSender, configure_socket, split};
use crate::tls::peers::{PeerStream, PeerTls};

/// Attempts per connect. The kernel resends a lost SYN only after a second, which is longer than an election timeout.
const CONNECT_ATTEMPTS: u32 = 4;

/// Connects to `address` and performs the handshake.
pub(super) async fn dial(address: &str, hello: &Hello, tls: &PeerTls) -> io::Result<(PeerSender, PeerReceiver)> {
    match dial_once(address, hello, tls).await {
        // The cluster's feature level was raised, and this process does not know yet.
        Err(error) if hello.program.is_none() && is_refused_for_level(&error) => {
            let program = Some(BinaryVersion::own());
            let hello = Hello {
                program,
                ..hello.clone()
            };
            dial_once(address, &hello, tls).await
        }
        outcome => outcome,
    }
}

async fn dial_once(address: &str, hello: &Hello, tls: &PeerTls) -> io::Result<(PeerSender, PeerReceiver)> {
    if tls.is_enabled() {
        let stream = connect(address).await?;
        let with_tls = async { send_hello(address, hello, tls, tls.connect(stream).await?).await };
        match with_tls.await {
            Err(error) if tls.should_fall_back(address, &error) => {}
            outcome => return outcome,
        }
    }
    let stream = connect(address).await?;
    send_hello(address, hello, tls, Either::Right(stream)).await
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let attempts = hedged(CONNECT_TIMEOUT.get() / CONNECT_ATTEMPTS, || dns::connect(address));
    let stream = timeout(CONNECT_TIMEOUT.get(), attempts).await??;
    configure_socket(&stream)?;
    Ok(stream)
}

/// Starts another attempt after each `gap`. Earlier attempts continue, since the peer may be far away. The first result
/// wins, even an error, because a refused connection triggers an early election.
async fn hedged<F: Future>(gap: Duration, begin: impl Fn() -> F) -> F::Output {
    let begin = &begin;
    let attempts = (0..CONNECT_ATTEMPTS).map(|earlier| async move {
        if earlier > 0 {
            sleep(earlier * gap).await;
        }
        begin().await
    });
    let attempts: Vec<_> = attempts.map(Box::pin).collect();
    select_all(attempts).await.0
}

async fn send_hello(
    address: &str,
    hello: &Hello,
    tls: &PeerTls,
    mut stream: PeerStream,
) -> io::Result<(PeerSender, PeerReceiver)> {
    let program = timeout(CONNECT_TIMEOUT.get(), hello.send(&mut stream)).await??;
    let encrypted = matches!(stream, Either::Left(_));
    debug!(address, to = hello.to, ?program, encrypted, "connected to a peer");
    let sent = tls.metrics.transfer_bytes.with_label_values(&[hello.channel.name()]);
    Ok(split(stream, sent))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use flotilla_process::timeouts::HANG;
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn any_hedged_attempt_can_complete_the_connect() {
        for answered in 0..CONNECT_ATTEMPTS {
            let (begun, all_begun) = (Cell::new(0), Notify::new());
            let one_try = || async {
                let number = begun.replace(begun.get() + 1);
                if begun.get() == CONNECT_ATTEMPTS {
                    all_begun.notify_one();
                }
                match number == answered {
                    true => all_begun.notified().await,
                    false => pending().await,
                }
                number
            };
            let ended = timeout(HANG, hedged(Duration::from_millis(1), one_try));
            assert_eq!(ended.await, Ok(answered));
        }
    }

    #[tokio::test]
    async fn connection_refused_fails_after_one_attempt() {
        let begun = Cell::new(0);
        let refused = || async {
            begun.set(begun.get() + 1);
            tokio::task::yield_now().await;
            Err::<(), _>(io::ErrorKind::ConnectionRefused)
        };
        let ended = hedged(HANG, refused).await;
        assert_eq!((ended, begun.get()), (Err(io::ErrorKind::ConnectionRefused), 1));
    }
}
