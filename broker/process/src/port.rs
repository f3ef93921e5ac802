//! A listener that accepts connections no faster than their tasks start.
//!
//! A flood of connections then waits in the kernel's backlog. Otherwise its tasks would fill the runtime's queue and
//! delay the requests of connected clients by seconds.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, lazy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// The maximum number of accepted connections whose tasks have not started.
const PENDING_MAX: usize = 32;
/// The backoff after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct ThrottledListener {
    listener: TcpListener,
    permits: Arc<Semaphore>,
}

/// A permit held by an accepted connection until its task starts.
#[derive(Debug)]
pub struct AcceptPermit(OwnedSemaphorePermit);

impl ThrottledListener {
    pub fn new(listener: TcpListener) -> Self {
        let permits = Arc::new(Semaphore::new(PENDING_MAX));
        Self { listener, permits }
    }

    /// Accepts the next connection. Cancel safe.
    pub async fn accept(&self) -> (TcpStream, SocketAddr, AcceptPermit) {
        let permit = self.permits.clone().acquire_owned().await.expect("never closed");
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => return (stream, peer, AcceptPermit(permit)),
                Err(error) => warn!(%error, "failed to accept client connection; retrying"),
            }
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }
    }
}

impl AcceptPermit {
    /// Wraps the connection's task so that it releases the permit when it starts.
    pub fn task(self, serve: impl Future<Output = ()>) -> impl Future<Output = ()> {
        // An async block would hold `serve` twice, for as long as the connection lasts.
        join(lazy(|_| drop(self.0)), serve).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accept_blocks_at_pending_limit_until_a_connection_task_starts() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let port = ThrottledListener::new(listener);
        let (mut clients, mut tasks) = (Vec::new(), Vec::new());
        for _ in 0..=PENDING_MAX {
            clients.push(TcpStream::connect(address).await.unwrap());
        }
        for _ in 0..PENDING_MAX {
            let (_, _, newcomer) = port.accept().await;
            tasks.push(Box::pin(newcomer.task(std::future::pending())));
        }
        assert!(tokio::task::unconstrained(port.accept()).now_or_never().is_none());
        assert!(futures_util::poll!(&mut tasks[0]).is_pending());
        port.accept().await;
    }
}
