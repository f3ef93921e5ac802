//! Maintains this node's copy of the metadata: registers with the controllers, follows their changes and saves the copy
//! to disk.
//!
//! A node that has a copy on disk starts with it, even if no controller is reachable. A stale copy is updated, and a
//! copy from another cluster is rejected. Metadata that does not descend from the copy never replaces it. A crash loses at most the last second of changes, which the controllers send
//! again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use flotilla_config::Settings;
use flotilla_controller::features::{self, Feature, WrongLevel};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::{Cluster, Metadata, Node as NodeRecord, Update};
use flotilla_controller::protocol::{Request, Response};
use flotilla_controller::state::{Command, Refusal};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::tasks::stopped;
use flotilla_process::volume::{block_first_release, write_durably};
use flotilla_raft_store::blocking;
use flotilla_transport::peer::controllers::{ControllerClient, ControllerError};
use prometheus::IntGauge;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::Broker;
use crate::calls::{self, PeerCall};

/// The copy's file name in the data directory.
const FILE: &str = "metadata.json";
/// How long a controller holds a watch request.
const WATCH_WAIT: Duration = Duration::from_secs(5);
/// Extra time allowed for the response.
const WATCH_MARGIN: Duration = Duration::from_secs(2);
/// Backoff after a failed request to a controller.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Interval between checks whether another node has refused this one as banned.
const BAN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a save is this many times its duration, so that changes are written in batches.
const SAVE_PAUSE_FACTOR: u32 = 20;
/// Upper bound of that pause.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The part of a metadata copy that holds its feature level.
#[derive(Default, Deserialize)]
struct MetadataHeader {
    cluster: StoredLevel,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredLevel {
    feature_level: u32,
    feature_version: String,
}

/// Loads the copy from `directory`. Returns `None` if it is missing or corrupt, since the controllers have it. Fails if
/// this version does not support the copy's feature level.
pub fn load(directory: &Path) -> io::Result<Option<Metadata>> {
    let path = directory.join(FILE);
    match std::fs::read(&path) {
        Ok(bytes) => {
            // Parsed on its own, because the rest may be in the format of a newer release.
            let level = serde_json::from_slice::<MetadataHeader>(&bytes)
                .unwrap_or_default()
                .cluster;
            features::check(level.feature_level, &level.feature_version)
                .map_err(|refusal| io::Error::new(io::ErrorKind::Unsupported, refusal))?;
            let copy = serde_json::from_slice(&bytes);
            let copy = copy
                .inspect_err(|error| warn!(path = %path.display(), %error, "failed to parse the local metadata copy; fetching it from the controllers"));
            Ok(copy.ok())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Saves the copy to `directory`. Locks the first release out of it once the cluster has left that release's feature
/// level.
pub fn save(directory: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.cluster.allows(Feature::ClosedFolders) {
        block_first_release(directory)?;
    }
    write_durably(&directory.join(FILE), &serde_json::to_vec(metadata)?)
}

/// This node's identity.
#[derive(Clone, Debug)]
pub struct Registration {
    pub name: String,
    pub volume: String,
    /// Failure zone; may be empty.
    pub zone: String,
    /// `host:port` of its peer port.
    pub peer: String,
}

impl Registration {
    fn command(&self) -> Command {
        Command::RegisterNode {
            name: self.name.clone(),
            volume: self.volume.clone(),
            zone: self.zone.clone(),
            peer: self.peer.clone(),
        }
    }

    /// Returns whether the controllers' record matches this registration.
    fn matches(&self, record: &NodeRecord) -> bool {
        (&record.volume, &record.zone, &record.peer) == (&self.volume, &self.zone, &self.peer)
    }
}

/// Registers a node that has no copy yet, and fetches one. Waits until a controller is reachable and the cluster is
/// bootstrapped. Fails if the controllers reject this node permanently, or if it does not support their feature level.
pub async fn fetch_first(controllers: &ControllerClient, registration: &Registration) -> anyhow::Result<Arc<Metadata>> {
    let mut last_reason = String::new();
    loop {
        // Check first, so that a node that cannot take part is never registered.
        let status = controllers
            .send_to_leader(&Request::Status, Instant::now() + WATCH_MARGIN)
            .await;
        if let Ok(Response::Status(status)) = &status {
            features::check(status.feature_level, &status.feature_version)?;
        }
        let reason = match controllers.propose(registration.command()).await {
            Ok(reply) => match fetch(controllers, 0, "").await {
                Ok(Some(update)) => {
                    let copy = Feed::new(Metadata::default());
                    copy.take(update);
                    let copy = copy.snapshot();
                    // A leader just elected may not have applied the registration yet.
                    let record = copy.nodes.get(&registration.name);
                    let registered = record.is_some_and(|record| registration.matches(record));
                    if copy.epoch >= reply.epoch() && registered {
                        return Ok(copy);
                    }
                    "the registration is not visible yet".to_owned()
                }
                Ok(None) => "the controller sent no metadata".to_owned(),
                Err(reason) => reason,
            },
            Err(ControllerError::Refused(refusal)) if refusal != Refusal::NotFounded => return Err(refusal.into()),
            Err(error) => error.to_string(),
        };
        if reason != last_reason {
            info!(reason, "waiting for the controllers");
            last_reason = reason;
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Registers a node whose address has changed, and fails if the node still runs at the old one. This directory is then a copy, whose
/// replicas must not vote. Any other failure is left to the [`Registrar`], because a node starts without controllers.
pub async fn check_new_address(controllers: &ControllerClient, registration: &Registration) -> Result<(), Refusal> {
    match controllers.propose(registration.command()).await {
        Err(ControllerError::Refused(refusal @ Refusal::NodeRunning(_))) => Err(refusal),
        _ => Ok(()),
    }
}

/// Fetches the changes after `epoch` from the leading controller.
pub async fn fetch(controllers: &ControllerClient, epoch: u64, cluster: &str) -> Result<Option<Update>, String> {
    let request = Request::Watch {
        epoch,
        cluster: cluster.to_owned(),
        wait_ms: 0,
        at_leader: true,
    };
    send_fetch(controllers, &request).await
}

/// Builds the request for the changes that this process lacks, which waits up to `wait` for one.
pub fn changes_request(broker: &Broker, wait: Duration, at_leader: bool) -> Request {
    let wait_ms = wait.as_millis() as u64;
    broker.metadata.read(|metadata| {
        let cluster = metadata.cluster.id.clone();
        match metadata.cluster.allows(Feature::Timelines) {
            true => Request::Follow {
                node: broker.node.clone(),
                revision: metadata.revision(),
                cluster,
                wait_ms,
                at_leader,
            },
            false => Request::Watch {
                epoch: metadata.epoch,
                cluster,
                wait_ms,
                at_leader,
            },
        }
    })
}

/// Sends a request for changes to the leading controller.
pub async fn send_fetch(controllers: &ControllerClient, request: &Request) -> Result<Option<Update>, String> {
    match controllers.send_to_leader(request, Instant::now() + WATCH_MARGIN).await {
        Ok(Response::Update(update)) => Ok(update),
        Ok(other) => Err(format!("unexpected response {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

/// Locks the first release out of the data directory. A failure is only logged, because every save of the copy retries.
pub fn close_directory_to_first_release(settings: &Settings) {
    if let Err(error) = blocking::in_place(|| block_first_release(&settings.data)) {
        warn!(%error, "failed to mark the data directory as incompatible with the first release; retrying at the next metadata save");
    }
}

/// Applies an update to the copy, and returns true if it was newer. Before a feature level that the first release does
/// not know takes effect, locks that release out of the data directory and the Raft connections.
pub fn apply_update(broker: &Broker, update: Update) -> bool {
    if let Update::Full(metadata) = &update
        && !metadata.descends_from(broker.metadata.read(Metadata::revision))
    {
        debug!(
            epoch = metadata.epoch,
            "ignoring metadata that does not descend from the local copy"
        );
        return false;
    }
    let closes = |cluster: &Cluster| cluster.allows(Feature::ClosedFolders);
    if update.cluster().is_some_and(closes) && !broker.directory.allows(Feature::ClosedFolders) {
        close_directory_to_first_release(&broker.settings);
        broker.peers.set_version_handshake(true);
    }
    broker.metadata.take(update)
}

/// Follows the controllers. Polls them in turn, so that a partitioned controller cannot keep this node behind. If a
/// request fails, fetches changes from other nodes.
pub struct Follower {
    /// The index of the next controller.
    next: usize,
    consecutive_failures: usize,
    /// 1 while a controller is reachable.
    gauge: IntGauge,
}

impl Follower {
    pub fn new(broker: &Broker) -> Self {
        let gauge = broker.metrics.following_gauge();
        gauge.set(1);
        Self {
            next: 0,
            consecutive_failures: 0,
            gauge,
        }
    }
}

impl Task<Broker> for Follower {
    const SCHEDULE: Schedule = Schedule::every(RETRY_BACKOFF, "metadata-follower").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let addresses = broker.controllers.addresses();
        let Some(address) = addresses.get(self.next % addresses.len().max(1)) else {
            return Ok(Next::Never);
        };
        let request = changes_request(broker, WATCH_WAIT, false);
        let deadline = Instant::now() + WATCH_WAIT + WATCH_MARGIN;
        let response = broker.controllers.send_to(address, &request, deadline).await;
        let reason = match response {
            Ok(Response::Update(update)) => {
                // Stay with a controller that has changes.
                self.next += usize::from(!update.is_some_and(|update| apply_update(broker, update)));
                self.consecutive_failures = 0;
                if self.gauge.get() == 0 {
                    self.gauge.set(1);
                    info!(reachable = true, "reconnected to a controller");
                }
                return Ok(Next::NOW);
            }
            Ok(Response::Unavailable(reason)) => reason,
            Ok(other) => format!("unexpected response {other:?}"),
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData
                    && let Some(refusal) = check_controller_level(&broker.controllers, address).await
                {
                    broker.metadata.refuse(refusal);
                    return Ok(Next::Never);
                }
                error.to_string()
            }
        };
        // Not a failure of the task: the gauge and the console already report unreachable controllers.
        debug!(address, reason, "failed to fetch metadata changes from controller");
        self.next += 1;
        self.consecutive_failures += 1;
        sync_from_peers(broker).await;
        if self.consecutive_failures >= addresses.len() && self.gauge.get() == 1 {
            self.gauge.set(0);
            info!(
                reachable = false,
                reason, "lost contact with all controllers; serving from the local metadata copy"
            );
        }
        Ok(Next::Interval)
    }
}

/// Returns the feature level mismatch, if any, that explains an unreadable response from a controller.
async fn check_controller_level(controllers: &ControllerClient, address: &str) -> Option<WrongLevel> {
    let status = controllers.status(address, Instant::now() + WATCH_MARGIN).await?;
    features::check(status.feature_level, &status.feature_version).err()
}

/// Fetches changes from the node with the newest metadata, if it is ahead of this one.
async fn sync_from_peers(broker: &Broker) {
    let own = broker.metadata.read(Metadata::revision);
    let living = calls::other_live_nodes(&broker.peers).into_iter();
    let revisions = living.filter_map(|name| {
        let info = broker.peers.node(&name)?.info?;
        Some((info.epoch, info.timeline, name))
    });
    let Some((_, timeline, node)) = revisions.max().filter(|(epoch, ..)| *epoch > own.epoch) else {
        return;
    };
    // Only the full metadata shows whether another timeline descends from this copy.
    let since = if timeline == own.timeline { own.epoch } else { 0 };
    let response = calls::call_node(
        broker,
        &node,
        &PeerCall::Metadata { since },
        Instant::now() + WATCH_MARGIN,
    )
    .await;
    let update = response.and_then(|response| Ok(serde_json::from_slice::<Option<Update>>(&response)?));
    match update {
        Ok(Some(update)) => drop(apply_update(broker, update)),
        Ok(None) => {}
        Err(error) => debug!(node, %error, "failed to fetch metadata changes from node"),
    }
}

/// Registers this node again whenever its record in the metadata is out of date. If another process has its name,
/// sets `displaced` to the reason instead, because two processes must not serve under one name.
pub struct Registrar {
    pub registration: Registration,
    pub displaced: watch::Sender<Option<String>>,
    /// Whether the metadata has named this process. It is then the original, and outlasts a copy that has taken its name.
    pub was_registered: bool,
}

impl Task<Broker> for Registrar {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("registration")
        .during_restore()
        .backoff(RETRY_BACKOFF)
        .quiet();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let own = &self.registration;
        let reason = match broker.metadata.read(|metadata| metadata.nodes.get(&own.name).cloned()) {
            Some(record) if record.volume != own.volume => {
                "another process registered under this name with another disk".to_owned()
            }
            Some(record) if own.matches(&record) => {
                self.was_registered = true;
                return Ok(Next::WHEN_WOKEN);
            }
            _ => match broker.controllers.propose(own.command()).await {
                Err(ControllerError::Refused(refusal @ Refusal::NodeRunning(_))) if !self.was_registered => {
                    refusal.to_string()
                }
                registered => {
                    registered.context("failed to register node")?;
                    return Ok(Next::WHEN_WOKEN);
                }
            },
        };
        self.displaced.send_replace(Some(reason));
        Ok(Next::Never)
    }
}

/// Waits until the metadata or another node says that this node's volume is banned.
pub async fn banned(broker: &Broker) -> Refusal {
    let (volume, mut epochs) = (broker.peers.volume(), broker.metadata.subscribe());
    while !broker.metadata.read(|metadata| metadata.is_banned(volume)) && !broker.peers.is_refused_as_banned() {
        // The feed lives as long as the broker.
        let _ = tokio::time::timeout(BAN_POLL_INTERVAL, epochs.changed()).await;
    }
    Refusal::VolumeBanned(volume.to_owned())
}

/// Keeps the peer table in sync with the metadata.
pub struct PeerSync;

impl Task<Broker> for PeerSync {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("peer-table").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        set_peers(broker);
        Ok(Next::WHEN_WOKEN)
    }
}

/// Updates the peer table and the controllers' client with the registered processes, and with whether they understand this
/// process's version handshake.
pub fn set_peers(broker: &Broker) {
    let introduces = broker.directory.allows(Feature::Introduction);
    broker.peers.set_version_handshake(introduces);
    broker.controllers.set_version_handshake(introduces);
    let nodes = broker.metadata.read(|metadata| {
        let nodes = metadata.nodes.iter();
        nodes
            .map(|(name, node)| (name.clone(), node.peer.clone()))
            .collect::<Vec<_>>()
    });
    broker.peers.set_members(nodes);
    broker.metadata.read(|metadata| {
        let addresses = metadata.controllers.values().map(|known| known.address.clone());
        broker.controllers.set_members(addresses);
    });
}

/// Saves the copy to `directory` after changes, until `stop`.
pub async fn persist_changes(metadata: Arc<Feed>, directory: PathBuf, mut stop: watch::Receiver<bool>) {
    let mut epochs = metadata.subscribe();
    let mut saved = *epochs.borrow_and_update();
    loop {
        let last = tokio::select! {
            changed = epochs.changed() => changed.is_err(),
            () = stopped(&mut stop) => true,
        };
        let begin = Instant::now();
        if metadata.epoch() != saved {
            let (copy, directory) = (metadata.snapshot(), directory.clone());
            let epoch = copy.epoch;
            match blocking::spawn(move || save(&directory, &copy)).await {
                Ok(Ok(())) => saved = epoch,
                Ok(Err(error)) => {
                    warn!(%error, "failed to save the local metadata copy; check that the data directory is writable")
                }
                Err(error) => warn!(%error, "failed to save the local metadata copy"),
            }
        }
        if last {
            return;
        }
        tokio::select! {
            () = sleep((begin.elapsed() * SAVE_PAUSE_FACTOR).min(SAVE_PAUSE_MAX)) => {}
            () = stopped(&mut stop) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_process::clock::Clock;
    use flotilla_process::metrics::Metrics;
    use flotilla_transport::tls::peers::PeerTls;

    use super::*;

    #[test]
    fn saved_copy_round_trips_and_corrupt_copy_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(load(directory.path()).unwrap(), None);
        let metadata = Metadata {
            epoch: 7,
            ..Metadata::default()
        };
        save(directory.path(), &metadata).unwrap();
        assert_eq!(load(directory.path()).unwrap(), Some(metadata));
        std::fs::write(directory.path().join(FILE), "{").unwrap();
        assert_eq!(load(directory.path()).unwrap(), None);
    }

    #[test]
    fn volume_version_is_raised_when_feature_level_is_applied() {
        let directory = tempfile::tempdir().unwrap();
        let of_level = |epoch, level| {
            let mut metadata = Metadata {
                epoch,
                ..Metadata::default()
            };
            metadata.cluster.id = "0".repeat(32);
            metadata.cluster.feature_level = level;
            Arc::new(metadata)
        };
        let settings = Settings {
            data: directory.path().to_owned(),
            ..Settings::default()
        };
        let metrics = Arc::new(Metrics::new());
        let controllers = ControllerClient::new("n1", &[], [0; 16], PeerTls::disabled(metrics.clone()));
        let feed = Arc::new(Feed::new(of_level(1, 1)));
        let clock = Arc::new(Clock::single_machine());
        let (broker, _appeared) = Broker::new(settings, feed, controllers, metrics, clock).unwrap();
        let version = directory.path().join("version");
        for (epoch, level, expected) in [(2, 1, "flotilla volume 2\n"), (3, 2, "flotilla volume 3\n")] {
            std::fs::write(&version, "flotilla volume 2\n").unwrap();
            assert!(apply_update(&broker, Update::Full(of_level(epoch, level))));
            assert_eq!(std::fs::read_to_string(&version).unwrap(), expected);
        }
        assert!(broker.directory.allows(Feature::ClosedFolders));
    }

    #[test]
    fn copy_with_newer_feature_level_is_rejected_and_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let mut metadata = Metadata::default();
        metadata.cluster.feature_level = features::NEWEST + 1;
        metadata.cluster.feature_version = "9.9.9".to_owned();
        let copy = serde_json::to_string(&metadata).unwrap();
        // Nothing else need be as this program knows it.
        let copy = copy.replace("\"nodes\":{}", "\"nodes\":\"elsewhere\"");
        std::fs::write(directory.path().join(FILE), &copy).unwrap();
        assert!(serde_json::from_str::<Metadata>(&copy).is_err());
        let refusal = load(directory.path()).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::Unsupported);
        assert!(refusal.to_string().contains("9.9.9"), "{refusal}");
        assert_eq!(std::fs::read_to_string(directory.path().join(FILE)).unwrap(), copy);
    }
}
