//! Knows where the other controllers are, also those that are missing from this controller's configuration.
//!
//! Addresses come from the configuration and from the newest metadata that this controller has seen, its own or that of
//! another. They are saved in the data directory, because a restarted controller may need them to get the quorum that
//! lets it apply its log. A configured address takes precedence, unless the controller responds only at the other one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_config::ControllerPeer;
use flotilla_controller::limits::CONTROLLERS_MAX;
use flotilla_controller::metadata::{Controller, ControllerRemoval};
use flotilla_controller::protocol::Status;
use flotilla_process::volume::write_durably;
use flotilla_raft_store::blocking;
use flotilla_transport::peer::controllers::ControllerClient;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

/// The file's name in the data directory.
const FILE: &str = "members.json";
/// Timeout of a status request to another controller.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Learned {
    /// The addresses in the metadata, by name.
    addresses: BTreeMap<String, String>,
    /// The Raft id under which this controller was removed, if it ever was.
    removed_replica: Option<u64>,
}

#[derive(Debug, Default)]
struct Contents {
    learned: Learned,
    saved: Learned,
    /// The newest epoch that was learned from.
    epoch: u64,
    /// The volumes in the metadata of that epoch, by name.
    volumes: BTreeMap<String, String>,
    /// The controllers whose configured addresses are out of date.
    moved: BTreeSet<String>,
    /// The other controller that reported being the leader at the last poll.
    leader: Option<String>,
}

#[derive(Debug)]
pub struct AddressBook {
    name: String,
    path: PathBuf,
    configured: BTreeMap<String, String>,
    client: Arc<ControllerClient>,
    contents: Mutex<Contents>,
}

impl AddressBook {
    /// Opens the book of controller `name`, which also keeps the addresses of `client` up to date.
    pub fn open(name: &str, data: &Path, configured: &[ControllerPeer], client: Arc<ControllerClient>) -> Self {
        let path = data.join(FILE);
        let read = blocking::in_place(|| std::fs::read(&path));
        let learned: Learned = match read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(learned) => learned,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Learned::default(),
            Err(error) => {
                warn!(path = %path.display(), %error, "failed to read the saved controllers; using `peers` and the metadata");
                Learned::default()
            }
        };
        client.set_members(learned.addresses.values().cloned());
        let configured = configured.iter().map(|peer| (peer.name.clone(), peer.address.clone()));
        Self {
            name: name.to_owned(),
            path,
            configured: configured.collect(),
            client,
            contents: Mutex::new(Contents {
                saved: learned.clone(),
                learned,
                ..Contents::default()
            }),
        }
    }

    /// Returns the addresses of all known controllers, including this one, by name.
    pub fn addresses(&self) -> BTreeMap<String, String> {
        let contents = self.contents.lock();
        let mut addresses = contents.learned.addresses.clone();
        for (name, address) in &self.configured {
            if !contents.moved.contains(name) || !addresses.contains_key(name) {
                addresses.insert(name.clone(), address.clone());
            }
        }
        addresses
    }

    pub fn address(&self, name: &str) -> Option<String> {
        self.addresses().remove(name)
    }

    /// Returns the names in the configuration.
    pub fn configured(&self) -> impl Iterator<Item = String> {
        self.configured.keys().cloned()
    }

    /// Learns from the metadata of `epoch`, unless it has seen a newer one. Only a removal deletes an address, because
    /// the state that a controller starts with may be older than its file.
    pub fn learn(
        &self,
        epoch: u64,
        controllers: &BTreeMap<String, Controller>,
        removals: &BTreeMap<String, ControllerRemoval>,
    ) {
        let mut contents = self.contents.lock();
        if epoch < contents.epoch || controllers.is_empty() {
            return;
        }
        contents.epoch = epoch;
        contents.volumes.clear();
        let is_full = contents.learned.addresses.len() > CONTROLLERS_MAX;
        let addresses = &mut contents.learned.addresses;
        addresses.retain(|name, _| !is_full && !removals.contains_key(name));
        for (name, known) in controllers {
            contents.learned.addresses.insert(name.clone(), known.address.clone());
            contents.volumes.insert(name.clone(), known.volume.clone());
        }
        self.client.set_members(contents.learned.addresses.values().cloned());
    }

    /// Asks the other controllers of the cluster with this id for their status, and learns from it. Returns the statuses
    /// by name.
    pub async fn poll(&self, cluster: &str) -> BTreeMap<String, Status> {
        let learned = self.contents.lock().learned.addresses.clone();
        let differing = learned
            .iter()
            .filter(|(name, address)| self.configured.get(*name) != Some(*address));
        let candidates = self.configured.iter().chain(differing);
        let deadline = Instant::now() + STATUS_TIMEOUT;
        let mut requests = Vec::new();
        for (name, address) in candidates.filter(|(name, _)| **name != self.name) {
            requests.push(async move {
                let status = self.client.status(address, deadline).await?;
                let is_ours = status.founding.as_ref().is_some_and(|record| record.id == cluster);
                (is_ours && status.name == *name).then(|| (address.clone(), status))
            });
        }
        let responses = join_all(requests).await;
        self.choose(responses.into_iter().flatten().collect())
    }

    /// Keeps one response for each controller: that of the volume in the metadata, or else the first.
    fn choose(&self, mut responses: Vec<(String, Status)>) -> BTreeMap<String, Status> {
        for (_, status) in &responses {
            self.learn(status.epoch, &status.controllers, &status.controller_removals);
        }
        let mut contents = self.contents.lock();
        responses.sort_by_key(|(_, status)| contents.volumes.get(&status.name) != Some(&status.volume));
        let mut chosen = BTreeMap::new();
        for (address, status) in responses.into_iter().rev() {
            match self.configured.get(&status.name) {
                Some(configured) if *configured != address => contents.moved.insert(status.name.clone()),
                _ => contents.moved.remove(&status.name),
            };
            chosen.insert(status.name.clone(), status);
        }
        let leader = chosen
            .values()
            .find(|status| status.leader.as_ref() == Some(&status.name));
        contents.leader = leader.map(|status| status.name.clone());
        chosen
    }

    /// Returns the other controller that reported being the leader at the last poll.
    pub fn leader(&self) -> Option<String> {
        self.contents.lock().leader.clone()
    }

    /// Records that this controller's replica has left the Raft group.
    pub fn set_removed(&self, replica: u64) {
        self.contents.lock().learned.removed_replica = Some(replica);
    }

    /// Returns whether this controller's replica with this id is known to have left the Raft group.
    pub fn is_removed(&self, replica: u64) -> bool {
        self.contents.lock().learned.removed_replica == Some(replica)
    }

    /// Saves what has changed. Only one task may call this.
    pub fn save(&self) -> io::Result<()> {
        let contents = self.contents.lock();
        if contents.learned == contents.saved {
            return Ok(());
        }
        let learned = contents.learned.clone();
        drop(contents);
        let bytes = serde_json::to_vec(&learned)?;
        blocking::in_place(|| write_durably(&self.path, &bytes))?;
        self.contents.lock().saved = learned;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flotilla_controller::metadata::RemovalStep;
    use flotilla_process::metrics::Metrics;
    use flotilla_transport::tls::peers::PeerTls;

    use super::*;

    fn open(data: &Path) -> AddressBook {
        let configured = ["c1=one:1", "c2=old:1"].map(|text| ControllerPeer::parse(text).unwrap());
        let tls = PeerTls::disabled(Arc::new(Metrics::new()));
        AddressBook::open("c1", data, &configured, ControllerClient::new("c1", &[], [0; 16], tls))
    }

    fn table(controllers: &[(&str, &str)]) -> BTreeMap<String, Controller> {
        let controller = |address: &str| Controller {
            address: address.to_owned(),
            replica: 1,
            volume: "current".to_owned(),
        };
        let controllers = controllers.iter();
        controllers
            .map(|(name, address)| ((*name).to_owned(), controller(address)))
            .collect()
    }

    #[test]
    fn learned_addresses_outlast_a_restart_with_older_metadata_until_a_removal() {
        let (data, alone) = (tempfile::tempdir().unwrap(), table(&[("c1", "one:1")]));
        let book = open(data.path());
        book.learn(9, &table(&[("c1", "one:1"), ("c3", "three:1")]), &BTreeMap::new());
        book.learn(8, &table(&[("c3", "earlier:1")]), &BTreeMap::new());
        book.save().unwrap();
        let book = open(data.path());
        assert_eq!(book.client.addresses(), ["one:1", "three:1"]);
        book.learn(2, &alone, &BTreeMap::new());
        assert_eq!(book.address("c3").as_deref(), Some("three:1"));
        let (replica, step) = (3, RemovalStep::Removed);
        book.learn(
            10,
            &alone,
            &[("c3".to_owned(), ControllerRemoval { replica, step })].into(),
        );
        assert_eq!(book.address("c3"), None);
        assert_eq!(book.client.addresses(), ["one:1"]);
    }

    #[test]
    fn configured_address_is_used_unless_the_current_volume_responds_only_elsewhere() {
        let data = tempfile::tempdir().unwrap();
        let book = open(data.path());
        book.learn(1, &table(&[("c2", "new:1")]), &BTreeMap::new());
        let after = |responses: &[(&str, &str)]| {
            let status = |volume: &str| Status {
                name: "c2".to_owned(),
                volume: volume.to_owned(),
                ..Status::default()
            };
            let responses = responses.iter().map(|(at, volume)| ((*at).to_owned(), status(volume)));
            book.choose(responses.collect());
            book.address("c2").unwrap()
        };
        assert_eq!(after(&[]), "old:1");
        assert_eq!(after(&[("old:1", "replaced"), ("new:1", "current")]), "new:1");
        assert_eq!(after(&[]), "new:1");
        assert_eq!(after(&[("old:1", "current"), ("new:1", "current")]), "old:1");
    }
}
