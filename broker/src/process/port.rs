//! A port that accepts connections no faster than their tasks begin.
//!
//! A flood of connections then waits in the system's backlog. Else its tasks would fill the runtime's queue, and the requests
//! of connected clients would wait for seconds behind them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{join, lazy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Accepted connections whose tasks have not begun.
const NEWCOMERS_MAX: usize = 32;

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

    /// Dropping the future loses no connection.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr, Newcomer)> {
        let place = self.room.clone().acquire_owned().await.expect("never closed");
        let (stream, peer) = self.listener.accept().await?;
        Ok((stream, peer, Newcomer(place)))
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
            let (_, _, newcomer) = port.accept().await.unwrap();
            tasks.push(Box::pin(newcomer.task(std::future::pending())));
        }
        assert!(tokio::task::unconstrained(port.accept()).now_or_never().is_none());
        assert!(futures_util::poll!(&mut tasks[0]).is_pending());
        port.accept().await.unwrap();
    }
}
