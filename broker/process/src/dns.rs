//! Resolves and caches host names, on dedicated threads.
//!
//! An unresponsive resolver blocks a thread for many seconds. Lookups therefore never use the threads that serve disk
//! reads, at most one is in flight per name, and a new connection does not wait for it if an earlier result is cached:
//! processes rarely move, and the handshake detects a wrong process.
//!
//! A restarted pod has a new address immediately, but DNS may report it only many seconds later. The pod connects to
//! its peers itself, so they also try the source address of that connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

/// How long a result is reused without a new lookup. Connections to one process are often opened together.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// How long to wait for a lookup when an earlier result is cached. Much shorter than an election.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The maximum number of concurrent lookups.
const LOOKUPS_MAX: usize = 32;
/// The maximum number of cached names.
const NAMES_MAX: usize = 4_096;

/// The result of a lookup by the system resolver.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LookupResult {
    Addresses(Arc<[IpAddr]>),
    /// The name does not exist.
    NotFound,
    /// The resolver failed.
    Failed(String),
}

/// The cached state of one host name.
#[derive(Clone, Debug, Default)]
struct HostEntry {
    /// The result of the last successful lookup.
    addresses: Option<Arc<[IpAddr]>>,
    resolved_at: Option<Instant>,
    /// Why the latest lookup returned no address.
    failure: Option<LookupFailure>,
    /// When the lookup in flight started.
    lookup_started: Option<Instant>,
    /// The source address of the last connection from this host.
    source_ip: Option<IpAddr>,
}

#[derive(Clone, Debug)]
struct LookupFailure {
    absent: bool,
    text: String,
}

#[derive(Debug)]
struct Resolver {
    resolve: fn(&str) -> LookupResult,
    hosts: Mutex<BTreeMap<String, Arc<watch::Sender<HostEntry>>>>,
    in_flight: Arc<AtomicUsize>,
}

static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(system_lookup));

/// Connects to `host:port`.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let (host, port) = host_and_port(address).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid address `{address}`: expected host:port"),
        )
    })?;
    let named = async {
        let mut last = io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
        for ip in addresses(host).await?.iter() {
            match TcpStream::connect(SocketAddr::new(*ip, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        RESOLVER.invalidate(host);
        Err(last)
    };
    let Some(ip) = RESOLVER.alternate_ip(host) else {
        return named.await;
    };
    // Try both concurrently: a connection to a stale address may hang instead of being refused.
    let seen = TcpStream::connect(SocketAddr::new(ip, port));
    match select(pin!(named), pin!(seen)).await {
        Either::Left((Err(error), seen)) => seen.await.map_err(|_| error),
        Either::Right((Err(_), named)) => named.await,
        Either::Left((stream, _)) | Either::Right((stream, _)) => stream,
    }
}

/// Records that the process at `host:port` connected from `ip`.
pub fn record_source_ip(address: &str, ip: IpAddr) {
    if let Some((host, _)) = host_and_port(address).filter(|(host, _)| host.parse::<IpAddr>().is_err()) {
        RESOLVER
            .entry(host)
            .send_modify(|known| known.source_ip = Some(ip.to_canonical()));
    }
}

/// Resolves a host. Falls back to the cached addresses if the lookup fails or is slow.
pub async fn addresses(host: &str) -> io::Result<Arc<[IpAddr]>> {
    match host.parse::<IpAddr>() {
        Ok(literal) => Ok(Arc::new([literal])),
        Err(_) => RESOLVER.addresses(host).await,
    }
}

/// Returns whether the latest lookup found that the host in `host:port` does not exist, as for a pod that is not
/// running.
pub fn is_absent(address: &str) -> bool {
    host_and_port(address).is_some_and(|(host, _)| RESOLVER.is_absent(host))
}

fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

fn system_lookup(host: &str) -> LookupResult {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = getaddrinfo(Some(host), None, Some(hints)).map(|found| {
        let mut addresses: Vec<IpAddr> = Vec::new();
        for found in found.flatten() {
            let address = found.sockaddr.ip();
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    });
    match found {
        Ok(addresses) if addresses.is_empty() => LookupResult::NotFound,
        Ok(addresses) => LookupResult::Addresses(addresses.into()),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            LookupResult::NotFound
        }
        Err(error) => LookupResult::Failed(io::Error::from(error).to_string()),
    }
}

impl Resolver {
    fn new(resolve: fn(&str) -> LookupResult) -> Self {
        Self {
            resolve,
            hosts: Mutex::default(),
            in_flight: Arc::default(),
        }
    }

    fn is_absent(&self, host: &str) -> bool {
        let known = self.hosts.lock().get(host).cloned();
        known.is_some_and(|known| known.borrow().failure.as_ref().is_some_and(|failure| failure.absent))
    }

    async fn addresses(&self, host: &str) -> io::Result<Arc<[IpAddr]>> {
        let host_entry = self.entry(host);
        {
            let known = host_entry.borrow();
            let fresh = known.resolved_at.is_some_and(|at| at.elapsed() < CACHE_TTL);
            if let (true, Some(addresses)) = (fresh, &known.addresses) {
                return Ok(addresses.clone());
            }
        }
        let lookup_started = self.start_lookup(host, &host_entry)?;
        let mut changes = host_entry.subscribe();
        let is_last_known = host_entry.borrow().addresses.is_some();
        let finished = changes.wait_for(|known| known.lookup_started != Some(lookup_started));
        if is_last_known {
            // On timeout, use the cached addresses.
            let _ = timeout(REFRESH_TIMEOUT.saturating_sub(lookup_started.elapsed()), finished).await;
        } else {
            let _ = finished.await;
        }
        let known = host_entry.borrow();
        known.addresses.clone().ok_or_else(|| {
            let why = known
                .failure
                .as_ref()
                .map_or("no response from the resolver", |failure| failure.text.as_str());
            io::Error::new(io::ErrorKind::NotFound, format!("failed to resolve {host}: {why}"))
        })
    }

    /// Forces a new lookup even if the cached result is fresh. Called when no cached address accepts connections.
    fn invalidate(&self, host: &str) {
        self.entry(host).send_modify(|known| known.resolved_at = None);
    }

    /// Returns the host's last source address, unless the name resolves to it.
    fn alternate_ip(&self, host: &str) -> Option<IpAddr> {
        let known = self.hosts.lock().get(host).cloned()?;
        let known = known.borrow();
        let is_named = |ip: &IpAddr| known.addresses.as_ref().is_some_and(|addresses| addresses.contains(ip));
        known.source_ip.filter(|ip| !is_named(ip))
    }

    fn entry(&self, host: &str) -> Arc<watch::Sender<HostEntry>> {
        let mut known = self.hosts.lock();
        if known.len() >= NAMES_MAX && !known.contains_key(host) {
            known.retain(|_, known| known.borrow().lookup_started.is_some());
        }
        known.entry(host.to_owned()).or_default().clone()
    }

    /// Starts a lookup unless one is in flight. Returns when the lookup started.
    fn start_lookup(&self, host: &str, known: &Arc<watch::Sender<HostEntry>>) -> io::Result<Instant> {
        let now = Instant::now();
        let mut lookup_started = now;
        known.send_if_modified(|known| {
            lookup_started = *known.lookup_started.get_or_insert(now);
            false
        });
        if lookup_started != now {
            return Ok(lookup_started);
        }
        let (resolve, in_flight) = (self.resolve, self.in_flight.clone());
        let (host, updates) = (host.to_owned(), known.clone());
        let may = in_flight.fetch_add(1, Ordering::Relaxed) < LOOKUPS_MAX;
        let look_up = move || {
            let response = resolve(&host);
            in_flight.fetch_sub(1, Ordering::Relaxed);
            updates.send_modify(|known| known.record_result(&host, response));
        };
        let started = match may {
            true => thread::Builder::new().name("name".to_owned()).spawn(look_up).map(drop),
            false => Err(io::Error::other("too many concurrent DNS lookups")),
        };
        if let Err(error) = started {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            known.send_modify(|known| known.lookup_started = None);
            // The caller can continue with the cached addresses.
            if known.borrow().addresses.is_none() {
                return Err(error);
            }
        }
        Ok(lookup_started)
    }
}

impl HostEntry {
    fn record_result(&mut self, host: &str, response: LookupResult) {
        let took = self
            .lookup_started
            .take()
            .map(|lookup_started| lookup_started.elapsed());
        let failure = match response {
            LookupResult::Addresses(addresses) => {
                if self.failure.take().is_some() {
                    info!(host, "host name resolves again");
                }
                self.addresses = Some(addresses);
                self.resolved_at = Some(Instant::now());
                return;
            }
            LookupResult::NotFound => LookupFailure {
                absent: true,
                text: "no such host".to_owned(),
            },
            LookupResult::Failed(text) => LookupFailure { absent: false, text },
        };
        if self.failure.is_none() {
            let last_known = self.addresses.as_deref();
            warn!(
                host,
                why = failure.text,
                ?took,
                last_known = last_known.map(tracing::field::debug),
                "failed to resolve host name"
            );
        }
        self.failure = Some(failure);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::net::TcpListener;

    use super::*;
    use crate::timeouts::HANG;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));

    #[tokio::test]
    async fn cached_address_is_used_while_lookup_hangs() {
        static MUTE: AtomicBool = AtomicBool::new(false);
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        let names = Resolver::new(|_| {
            ASKED.fetch_add(1, Ordering::Relaxed);
            while MUTE.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(1));
            }
            LookupResult::Addresses(Arc::new([HERE]))
        });
        assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        // Keeps the result fresh through a stall.
        let postpone = |known: &mut HostEntry| known.resolved_at = known.resolved_at.map(|at| at + HANG);
        names.entry("a").send_modify(postpone);
        assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        assert_eq!(ASKED.load(Ordering::Relaxed), 1, "a fresh answer is used again");

        MUTE.store(true, Ordering::Relaxed);
        names.entry("a").send_modify(|known| known.resolved_at = None);
        for _ in 0..50 {
            assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        }
        assert_eq!(names.in_flight.load(Ordering::Relaxed), 1, "one look-up at a time");
        MUTE.store(false, Ordering::Relaxed);
        let mut known = names.entry("a").subscribe();
        known.wait_for(|known| known.lookup_started.is_none()).await.unwrap();
        assert_eq!(names.in_flight.load(Ordering::Relaxed), 0);
        assert_eq!(ASKED.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn removed_name_keeps_cached_address_and_is_reported_absent() {
        static GONE: AtomicBool = AtomicBool::new(false);
        let names = Resolver::new(|host| match GONE.load(Ordering::Relaxed) || host == "b" {
            true => LookupResult::NotFound,
            false => LookupResult::Addresses(Arc::new([HERE])),
        });
        assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        assert!(names.addresses("b").await.is_err());
        assert!(!names.is_absent("a") && names.is_absent("b"));
        GONE.store(true, Ordering::Relaxed);
        names.entry("a").send_modify(|known| known.resolved_at = None);
        assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        let mut known = names.entry("a").subscribe();
        known.wait_for(|known| known.lookup_started.is_none()).await.unwrap();
        assert!(names.is_absent("a"));
    }

    #[tokio::test]
    async fn unresolvable_name_falls_back_to_recorded_source_ip() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = format!("nowhere.invalid:{}", listener.local_addr().unwrap().port());
        assert!(connect(&address).await.is_err());
        record_source_ip(&address, "::ffff:127.0.0.1".parse().unwrap());
        assert!(connect(&address).await.is_ok());
    }

    #[tokio::test]
    async fn invalidate_marks_cached_address_stale() {
        let names = Resolver::new(|_| LookupResult::Addresses(Arc::new([HERE])));
        assert_eq!(*names.addresses("a").await.unwrap(), [HERE]);
        assert!(names.entry("a").borrow().resolved_at.is_some());
        names.invalidate("a");
        assert!(names.entry("a").borrow().resolved_at.is_none());
    }

    #[tokio::test]
    async fn ip_literals_and_localhost_resolve() {
        assert_eq!(*addresses("10.1.2.3").await.unwrap(), [HERE]);
        assert_eq!(host_and_port("[fd00::5]:7"), Some(("fd00::5", 7)));
        assert!(addresses("localhost").await.unwrap().iter().any(IpAddr::is_loopback));
        assert!(addresses("no such host").await.is_err());
    }
}
