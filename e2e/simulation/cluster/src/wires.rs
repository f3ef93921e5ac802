//! The simulated network: connections deliver bytes in order after a delay, and deliver nothing during a partition.
//!
//! As with TCP, data sent during a partition arrives when it heals, but a connection that makes no progress for
//! `UNACKNOWLEDGED_MAX` is reset. A lost packet appears as a delay.

use std::collections::BTreeSet;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net as std_net;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// A connection whose bytes are not taken for this long is reset.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);
/// A lost packet is sent again after this.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// Pieces on their way in one direction of a connection; then the sender waits.
const ON_THE_WAY_MAX: usize = 64;
/// Bytes of a piece.
const PIECE_BYTES: usize = 16 << 10;

/// The current network faults.
#[derive(Clone, Debug, Default)]
pub struct Weather {
    /// Directed links that drop all traffic, as (from, to).
    pub cut: BTreeSet<(u16, u16)>,
    /// One in this many packets is lost and retransmitted; 0 disables loss.
    pub loses_one_in: u64,
    /// Maximum delay in milliseconds; the minimum is 1.
    pub delay_max_ms: u64,
    /// Per process, the number of times that all its connections were reset.
    pub resets: std::collections::BTreeMap<u16, u64>,
}

impl Weather {
    fn passes(&self, from: u16, to: u16) -> bool {
        !self.cut.contains(&(from, to))
    }

    fn resets_between(&self, a: u16, b: u16) -> u64 {
        let of = |process| self.resets.get(&process).copied().unwrap_or_default();
        of(a) + of(b)
    }
}

/// The network of one simulation.
#[derive(Clone)]
pub struct Wires {
    weather: Arc<watch::Sender<Weather>>,
    random: Random,
    connections: Arc<AtomicU64>,
    owner: fn(u16) -> u16,
}

impl Wires {
    /// Creates a network without faults. `owner` maps a port to the process that listens on it.
    pub fn new(random: Random, owner: fn(u16) -> u16) -> Self {
        let weather = Weather {
            delay_max_ms: 2,
            ..Weather::default()
        };
        Self {
            weather: Arc::new(watch::Sender::new(weather)),
            random,
            connections: Arc::default(),
            owner,
        }
    }

    /// Changes the network faults.
    pub fn change(&self, change: impl FnOnce(&mut Weather)) {
        self.weather.send_modify(change);
    }

    /// Drops everything that the first process of a link sends to the second.
    pub fn cut(&self, links: &[(u16, u16)]) {
        self.change(|weather| weather.cut.extend(links));
    }

    /// Ends the cut of these links.
    pub fn heal(&self, links: &[(u16, u16)]) {
        self.change(|weather| weather.cut.retain(|link| !links.contains(link)));
    }

    /// Ends all cuts.
    pub fn heal_all(&self) {
        self.change(|weather| weather.cut.clear());
    }

    /// Resets all connections of a process.
    pub fn reset(&self, process: u16) {
        self.change(|weather| *weather.resets.entry(process).or_default() += 1);
    }

    /// Returns the number of connections established so far.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Forwards the traffic of all connections. Runs on the network's runtime.
    pub async fn carry(self) -> io::Result<()> {
        let name = std_net::SocketAddr::from_abstract_name(os::wires_name())?;
        let listener = std_net::UnixListener::bind_addr(&name)?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        loop {
            let (stream, _) = listener.accept().await?;
            let wires = self.clone();
            tokio::spawn(async move {
                // The connecting side notices the end of the connection.
                let _ = wires.connect(stream).await;
            });
        }
    }

    async fn connect(self, mut client: UnixStream) -> io::Result<()> {
        let mut preamble = [0; os::PREAMBLE_BYTES];
        client.read_exact(&mut preamble).await?;
        let (from, port) = os::parse_preamble(preamble);
        let to = (self.owner)(port);
        sleep_until(self.arrival()).await;
        if !self.passable(from, to).await {
            return Ok(());
        }
        let name = std_net::SocketAddr::from_abstract_name(os::listener_name(port))?;
        let server = std_net::UnixStream::connect_addr(&name)?;
        server.set_nonblocking(true)?;
        let server = UnixStream::from_std(server)?;
        self.connections.fetch_add(1, Ordering::Relaxed);
        let resets = self.weather.borrow().resets_between(from, to);
        let (client_read, client_write) = client.into_split();
        let (server_read, server_write) = server.into_split();
        let there = self.pump((from, to), client_read, server_write);
        let back = self.pump((to, from), server_read, client_write);
        let mut weather = self.weather.subscribe();
        let reset = weather.wait_for(|weather| weather.resets_between(from, to) != resets);
        // The end of one direction by an error ends the connection; an orderly one leaves the other open.
        tokio::select! {
            _ = async { tokio::try_join!(there, back) } => {}
            _ = reset => {}
        }
        Ok(())
    }

    fn arrival(&self) -> Instant {
        let weather = self.weather.borrow();
        let mut delay = Duration::from_millis(1 + self.random.below(weather.delay_max_ms.max(1)));
        if weather.loses_one_in > 0 && self.random.one_in(weather.loses_one_in) {
            delay += SENT_AGAIN_AFTER;
        }
        Instant::now() + delay
    }

    /// Waits until bytes get through; false if that takes too long.
    async fn passable(&self, from: u16, to: u16) -> bool {
        let mut weather = self.weather.subscribe();
        let healed = weather.wait_for(|weather| weather.passes(from, to));
        matches!(timeout(UNACKNOWLEDGED_MAX, healed).await, Ok(Ok(_)))
    }

    async fn pump(
        &self,
        (from, to): (u16, u16),
        mut read: tokio::net::unix::OwnedReadHalf,
        mut write: tokio::net::unix::OwnedWriteHalf,
    ) -> io::Result<()> {
        let (sender, mut pieces) = mpsc::channel::<(Instant, Vec<u8>)>(ON_THE_WAY_MAX);
        let reading = async {
            let mut last = Instant::now();
            let mut buffer = vec![0; PIECE_BYTES];
            loop {
                // A process that dies resets its connections; the other side hears of that as late as of anything.
                let count = read.read(&mut buffer).await.unwrap_or(0);
                // Pieces never overtake each other.
                last = last.max(self.arrival());
                if sender.send((last, buffer[..count].to_vec())).await.is_err() || count == 0 {
                    return Ok::<_, io::Error>(());
                }
            }
        };
        let writing = async {
            while let Some((arrival, piece)) = pieces.recv().await {
                sleep_until(arrival).await;
                if !self.passable(from, to).await {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                if piece.is_empty() {
                    write.shutdown().await?;
                    break;
                }
                write.write_all(&piece).await?;
            }
            Ok(())
        };
        tokio::try_join!(reading, writing).map(|_| ())
    }
}
