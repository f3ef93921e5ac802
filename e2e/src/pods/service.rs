//! Emulates a Kubernetes service: one address that forwards each new connection to one of the ready pods.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

use crate::balancer::relay;
use crate::http::Http;

/// Between two readiness probes, as in the chart.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Fixed in every run: a probe of a lost pod gets no response and delays the probes of the others.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a pod may take to take a connection.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The service, which runs until the process exits.
#[derive(Clone, Debug, Default)]
pub struct Service {
    /// Addresses of all pods.
    pods: Arc<Mutex<Vec<Ipv4Addr>>>,
    /// The pods that were ready at one of the last two probes.
    ready: Arc<Mutex<Vec<Ipv4Addr>>>,
    next: Arc<AtomicUsize>,
}

impl Service {
    /// Accepts connections on an address of the current thread's machine, and forwards them to the same port of a pod.
    pub fn serve(address: Ipv4Addr, ports: &[u16], http: u16) -> Result<Self> {
        let service = Self::default();
        for port in ports {
            let listener = TcpListener::bind((address, *port)).context("listen for the service")?;
            let (service, port) = (service.clone(), *port);
            thread::spawn(move || {
                for client in listener.incoming().flatten() {
                    let service = service.clone();
                    thread::spawn(move || service.pass_on(client, port));
                }
            });
        }
        let looking = service.clone();
        thread::spawn(move || {
            let mut passed_last = Vec::new();
            loop {
                let pods = looking.pods.lock().clone();
                let probe = |pod: &Ipv4Addr| Http::with_timeout(SocketAddr::from((*pod, http)), PROBE_TIMEOUT);
                let is_ready = |pod: &Ipv4Addr| probe(pod).is_ready().unwrap_or(false);
                let passed: Vec<Ipv4Addr> = pods.into_iter().filter(is_ready).collect();
                // A pod that was deleted meanwhile is not brought back. As in the chart, only a second failure in a row counts.
                let pods = looking.pods.lock();
                let stays = |pod: &&Ipv4Addr| passed.contains(pod) || passed_last.contains(*pod);
                *looking.ready.lock() = pods.iter().filter(stays).copied().collect();
                passed_last = passed;
                drop(pods);
                thread::sleep(PROBE_INTERVAL);
            }
        });
        Ok(service)
    }

    /// Adds a pod, which receives connections once it is ready.
    pub fn add(&self, pod: Ipv4Addr) {
        self.pods.lock().push(pod);
    }

    /// Removes a pod. It receives no new connections but keeps its open ones.
    pub fn remove(&self, pod: Ipv4Addr) {
        self.pods.lock().retain(|known| *known != pod);
        self.ready.lock().retain(|known| *known != pod);
    }

    /// Returns the number of pods that receive connections.
    pub fn ready(&self) -> usize {
        self.ready.lock().len()
    }

    fn pass_on(&self, client: TcpStream, port: u16) {
        let ready = self.ready.lock().clone();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let Some(pod) = ready.get(number % ready.len().max(1)) else {
            return;
        };
        let Ok(pod) = TcpStream::connect_timeout(&SocketAddr::from((*pod, port)), CONNECT_MAX) else {
            return;
        };
        relay(client, pod);
    }
}
