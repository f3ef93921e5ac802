//! Client for the controllers. Tries all addresses, prefers the one that responded last, and follows leader hints.
//!
//! Invariant: a command whose outcome is unknown is not resent; a command that was certainly not executed is retried
//! until the deadline. If no controller is reachable, callers get [`ControllerError::Unreachable`] and continue with
//! their cached metadata.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_controller::features::BinaryVersion;
use flotilla_controller::protocol::{Request, Response, Status};
use flotilla_controller::state::{Command, Refusal, Reply};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::debug;

use crate::peer::{CallKind, Channel, Hello, PeerLink, calls_identity, surely_not_sent};
use crate::tls::peers::PeerTls;

/// Timeout of a command at one controller.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// A command is not retried with less time left than this, because a timeout would leave its outcome unknown.
const COMMAND_MIN: Duration = Duration::from_millis(1_500);
/// Timeout of a query at one controller, after which the next one is tried.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Backoff after all controllers have been tried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Total timeout of a command, including the search for the leader.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Total timeout for fetching the latest epoch.
pub const EPOCH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Why a request to the controllers failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControllerError {
    /// No controller that could execute the request was reached. It had no effect.
    #[error("no controller could be reached: {0}")]
    Unreachable(String),
    /// The request may or may not have been executed.
    #[error("a controller's response was lost: {0}")]
    Unknown(String),
    /// The request was rejected. It had no effect and never will.
    #[error("{0}")]
    Refused(Refusal),
}

#[derive(Debug)]
pub struct ControllerClient {
    local: String,
    tls: Arc<PeerTls>,
    /// The configured addresses. They are always tried, because the metadata may be that of lost controllers.
    configured: Vec<String>,
    /// All known controllers, in the order in which they are tried.
    endpoints: Mutex<Vec<Arc<ControllerEndpoint>>>,
    cluster: Mutex<[u8; 16]>,
    /// Whether handshakes include this binary's version.
    sends_version: AtomicBool,
}

#[derive(Debug)]
struct ControllerEndpoint {
    address: String,
    link: Arc<PeerLink>,
}

impl ControllerEndpoint {
    fn new(address: String) -> Arc<Self> {
        Arc::new(Self {
            address,
            link: Arc::default(),
        })
    }
}

impl ControllerClient {
    /// Creates the client of process `local` for the controllers at `addresses`. `cluster` is zero until it has joined
    /// a cluster.
    pub fn new(local: &str, addresses: &[String], cluster: [u8; 16], tls: Arc<PeerTls>) -> Arc<Self> {
        Arc::new(Self {
            local: local.to_owned(),
            tls,
            configured: addresses.to_vec(),
            endpoints: Mutex::new(addresses.iter().cloned().map(ControllerEndpoint::new).collect()),
            cluster: Mutex::new(cluster),
            sends_version: AtomicBool::new(false),
        })
    }

    /// Returns the peer TLS configuration.
    pub fn tls(&self) -> &Arc<PeerTls> {
        &self.tls
    }

    /// See [`crate::peer::Peers::set_version_handshake`].
    pub fn set_version_handshake(&self, allowed: bool) {
        self.sends_version.store(allowed, Ordering::Relaxed);
    }

    /// Sets the cluster id that new connections send.
    pub fn set_cluster(&self, cluster: [u8; 16]) {
        *self.cluster.lock() = cluster;
    }

    /// Sets the addresses of the controllers in the metadata, which are tried as well as the configured ones.
    pub fn set_members(&self, members: impl IntoIterator<Item = String>) {
        let mut new: BTreeSet<String> = members.into_iter().collect();
        let mut endpoints = self.endpoints.lock();
        endpoints.retain(|endpoint| new.remove(&endpoint.address) || self.configured.contains(&endpoint.address));
        endpoints.extend(new.into_iter().map(ControllerEndpoint::new));
    }

    /// Addresses of all controllers this process knows.
    pub fn addresses(&self) -> Vec<String> {
        self.endpoints
            .lock()
            .iter()
            .map(|endpoint| endpoint.address.clone())
            .collect()
    }

    /// Returns those of the configured addresses, except for `members`, at which a controller of another cluster responds.
    pub async fn strangers(&self, members: &BTreeSet<String>, deadline: Instant) -> Vec<String> {
        let mut endpoints = self.endpoints.lock().clone();
        endpoints
            .retain(|endpoint| self.configured.contains(&endpoint.address) && !members.contains(&endpoint.address));
        join_all(
            endpoints
                .iter()
                .map(|endpoint| self.status(&endpoint.address, deadline)),
        )
        .await;
        endpoints.retain(|endpoint| endpoint.link.is_other_cluster());
        endpoints.iter().map(|endpoint| endpoint.address.clone()).collect()
    }

    /// Sends a request to the controller at `address`.
    pub async fn send_to(&self, address: &str, request: &Request, deadline: Instant) -> io::Result<Response> {
        let response = self
            .call(address, serde_json::to_vec(request)?.into(), deadline)
            .await?;
        Ok(serde_json::from_slice(&response)?)
    }

    /// Sends an encoded request to the process at `address`, whatever its name.
    pub async fn call(&self, address: &str, payload: Bytes, deadline: Instant) -> io::Result<Bytes> {
        let known = self
            .endpoints
            .lock()
            .iter()
            .find(|endpoint| endpoint.address == address)
            .cloned();
        let endpoint = known.unwrap_or_else(|| ControllerEndpoint::new(address.to_owned()));
        let hello = || Hello {
            channel: Channel::Calls,
            identity: calls_identity(*self.cluster.lock()),
            replica: 0,
            from: self.local.clone(),
            to: String::new(),
            program: self.sends_version.load(Ordering::Relaxed).then(BinaryVersion::own),
            // A banned node must still be able to fetch the metadata, which tells it of the ban.
            volume: String::new(),
        };
        let call = (CallKind::Controller, payload);
        endpoint
            .link
            .call(&endpoint.address, hello, &self.tls, call.into(), deadline)
            .await
    }

    /// Fetches a controller's status. Returns `None` if it does not respond.
    pub async fn status(&self, address: &str, deadline: Instant) -> Option<Status> {
        match self.send_to(address, &Request::Status, deadline).await {
            Ok(Response::Status(status)) => Some(*status),
            other => {
                debug!(address, ?other, "failed to fetch controller status");
                None
            }
        }
    }

    /// Sends a request to the controller leader, retrying until `deadline`.
    pub async fn send_to_leader(&self, request: &Request, deadline: Instant) -> Result<Response, ControllerError> {
        let is_command = matches!(
            request,
            Request::Propose(_) | Request::Join { .. } | Request::FinishUpgrade
        );
        let mut hint: Option<String> = None;
        let mut unresponsive = BTreeSet::new();
        let mut last_error = "none is configured".to_owned();
        loop {
            let mut addresses = self.addresses();
            if let Some(hint) = hint.take() {
                addresses.retain(|address| *address != hint);
                addresses.insert(0, hint);
            }
            let mut reached = false;
            for address in addresses {
                let now = Instant::now();
                if is_command && now + COMMAND_MIN > deadline {
                    return Err(ControllerError::Unreachable(last_error));
                }
                let timeout = if is_command { COMMAND_TIMEOUT } else { QUERY_TIMEOUT };
                let until = deadline.min(now + timeout);
                let answer = self.send_to(&address, request, until).await;
                reached |= !answer.as_ref().is_err_and(surely_not_sent);
                match answer {
                    Ok(Response::NotLeader { leader }) => {
                        last_error = format!("{address} is not the leader");
                        // Until the next election, the others may still name an unresponsive leader.
                        if let Some(leader) =
                            leader.filter(|leader| *leader != address && !unresponsive.contains(leader))
                        {
                            hint = Some(leader);
                            break;
                        }
                    }
                    Ok(Response::Unavailable(reason)) => {
                        self.deprioritize(&address);
                        last_error = format!("{address}: {reason}");
                    }
                    Ok(Response::Unknown(reason)) => {
                        return Err(ControllerError::Unknown(format!("{address}: {reason}")));
                    }
                    Ok(response) => {
                        self.prefer(&address);
                        return Ok(response);
                    }
                    Err(error) => {
                        debug!(address, %error, "controller request failed");
                        self.deprioritize(&address);
                        unresponsive.insert(address.clone());
                        if matches!(request, Request::Propose(_)) && !surely_not_sent(&error) {
                            return Err(ControllerError::Unknown(format!("{address}: {error}")));
                        }
                        last_error = format!("{address}: {error}");
                    }
                }
            }
            // If no controller is reachable, an epoch query fails fast and the caller uses its cached metadata.
            let hopeless = !reached && *request == Request::Epoch;
            if hopeless || Instant::now() + RETRY_BACKOFF >= deadline {
                return Err(ControllerError::Unreachable(last_error));
            }
            if hint.is_none() {
                sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Moves a controller to the end of the list, so that an unresponsive or unavailable one does not delay requests.
    fn deprioritize(&self, address: &str) {
        let mut endpoints = self.endpoints.lock();
        if let Some(index) = endpoints.iter().position(|endpoint| endpoint.address == address) {
            endpoints[index..].rotate_left(1);
        }
    }

    fn prefer(&self, address: &str) {
        let mut endpoints = self.endpoints.lock();
        if let Some(index) = endpoints.iter().position(|endpoint| endpoint.address == address) {
            endpoints[..=index].rotate_right(1);
        }
    }

    /// Proposes a command and returns its reply. A rejection is returned as an error.
    pub async fn propose(&self, command: Command) -> Result<Reply, ControllerError> {
        let request = Request::Propose(command);
        match self.send_to_leader(&request, Instant::now() + PROPOSE_TIMEOUT).await? {
            Response::Reply(Reply::Refused(refusal)) => Err(ControllerError::Refused(refusal)),
            Response::Reply(reply) => Ok(reply),
            other => Err(ControllerError::Unknown(format!("unexpected response {other:?}"))),
        }
    }

    /// Returns the latest epoch, confirmed by a quorum of the controllers.
    pub async fn epoch(&self) -> Result<u64, ControllerError> {
        match self
            .send_to_leader(&Request::Epoch, Instant::now() + EPOCH_TIMEOUT)
            .await?
        {
            Response::Epoch(epoch) => Ok(epoch),
            other => Err(ControllerError::Unreachable(format!("unexpected response {other:?}"))),
        }
    }
}
