//! A port that accepts connections no faster than their tasks begin.
//!
//! A flood of connections then waits in the system's backlog. Else its tasks would fill the runtime's queue, and the requests
//! of connected clients would wait for seconds behind them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, lazy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

/// Accepted connections whose tasks have not begun.
const NEWCOMERS_MAX: usize = 32;
/// Pause after a failed accept, when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct Port {
    listener: TcpListener,
    room: Arc<Semaphore>,
}

/// The place of a connection among those whose tasks have not begun.
#[derive(Debug)]
pub struct Newcomer(OwnedSemaphorePermit);

impl Port {
    pub fn new(listener: TcpListener) -> Self {
        let room = Arc::new(Semaphore::new(NEWCOMERS_MAX));
        Self { listener, room }
    }

    /// The next connection. Dropping the future loses none.
    pub async fn accept(&self) -> (TcpStream, SocketAddr, Newcomer) {
        let place = self.room.clone().acquire_owned().await.expect("never closed");
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => return (stream, peer, Newcomer(place)),
                Err(error) => warn!(%error, "accept a client connection"),
            }
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
}

impl Newcomer {
    /// The connection's task, which gives the place back when it begins.
    pub fn task(self, serve: impl Future<Output = ()>) -> impl Future<Output = ()> {
        // An async block would hold `serve` twice, for as long as the connection lasts.
        join(lazy(|_| drop(self.0)), serve).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_waits_until_the_task_of_an_earlier_one_begins() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let port = Port::new(listener);
        let (mut clients, mut tasks) = (Vec::new(), Vec::new());
        for _ in 0..=NEWCOMERS_MAX {
            clients.push(TcpStream::connect(address).await.unwrap());
        }
        for _ in 0..NEWCOMERS_MAX {
            let (_, _, newcomer) = port.accept().await;
            tasks.push(Box::pin(newcomer.task(std::future::pending())));
        }
        assert!(tokio::task::unconstrained(port.accept()).now_or_never().is_none());
        assert!(futures_util::poll!(&mut tasks[0]).is_pending());
        port.accept().await;
    }
}
