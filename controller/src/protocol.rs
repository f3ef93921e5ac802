//! Requests to controllers and their responses, sent as JSON over the controller port.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use crate::deprecated::protocol::*;
use crate::features::BinaryVersion;
use crate::metadata::{Controller, ControllerRemoval, Update};
use crate::state::{Command, Reply};
use crate::timeline::Revision;

/// A request to a controller.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Fetches the changes after this epoch, long-polling if there are none. Any controller serves it from its local
    /// state.
    Watch {
        /// Epoch of the caller's copy; 0 if it has none.
        epoch: u64,
        /// Cluster id of the caller's copy; empty if it has none.
        cluster: String,
        /// How long to wait for a change, in milliseconds.
        wait_ms: u64,
        /// If true, only the leader serves the request, because its state is never behind.
        at_leader: bool,
    },
    /// Like [`Request::Watch`], but the controller also checks that its metadata descends from the caller's copy.
    Follow {
        /// The caller's name.
        node: String,
        /// The version of the caller's copy.
        revision: Revision,
        cluster: String,
        wait_ms: u64,
        at_leader: bool,
    },
    /// Proposes a command. Served only by the leader.
    Propose(Command),
    /// Returns the latest epoch, confirmed by a quorum. Served only by the leader.
    Epoch,
    /// Returns this controller's status and the current leader.
    Status,
    /// Tests this controller's access to the bucket. Any controller serves it.
    CheckStorage {
        /// An object that the caller has written and that the controller must find; empty if there is none.
        marker: String,
    },
    /// Adds a controller with an empty disk to the Raft group.
    Join {
        name: String,
        /// `host:port` of its controller port.
        address: String,
        volume: String,
    },
    /// Raises the cluster's feature level if every process supports a higher one. Served only by the leader, and sent
    /// only to controllers that support it.
    FinishUpgrade,
    /// Returns the state of the backup. Served only by the leader.
    BackupStatus,
    /// Takes a restore point, and responds once it is in the bucket. Served only by the leader.
    TakeBackup,
    /// Returns facts about this controller for the production checks. Any controller serves it.
    Report {
        /// Whether to include its settings and metrics.
        details: bool,
    },
}

/// A response from a controller.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// Response to [`Request::Watch`]; `None` if nothing changed before the timeout.
    Update(Option<Update>),
    /// Response to [`Request::Propose`] and [`Request::FinishUpgrade`].
    Reply(Reply),
    /// Response to [`Request::Epoch`].
    Epoch(u64),
    /// Response to [`Request::Status`].
    Status(Box<Status>),
    /// Response to [`Request::CheckStorage`].
    StorageChecked {
        /// What failed, if anything did.
        error: Option<String>,
    },
    /// Response to [`Request::Join`]: the controller has joined.
    Joined {
        /// Its replica id.
        replica: u64,
        /// The cluster's bootstrap record.
        founding: BootstrapRecord,
    },
    /// Response to [`Request::BackupStatus`] and [`Request::TakeBackup`].
    Backup(BackupStatus),
    /// Response to [`Request::Report`]: a `ProcessReport` of the HTTP API, as JSON.
    Report(String),
    /// The request was not executed because another controller is the leader.
    NotLeader {
        /// `host:port` of the leader's controller port, if it is known.
        leader: Option<String>,
    },
    /// The request was not executed.
    Unavailable(String),
    /// The outcome is unknown; the request may have been executed.
    Unknown(String),
}

/// The state of the backup, as far as the leading controller knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The setting `backup.enabled`.
    pub enabled: bool,
    /// The id of the newest restore point. `None` if there is none, or if the bucket has not been read yet.
    pub newest: Option<String>,
    /// The age of that restore point, in milliseconds.
    pub age_ms: Option<u64>,
    /// The log index up to which each Raft group is uploaded.
    pub uploaded: BTreeMap<u16, u64>,
}

/// The status that a controller reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub name: String,
    /// The name of the cluster it is configured for.
    pub cluster: String,
    pub volume: String,
    /// The bootstrap record of its cluster, once there is one.
    pub founding: Option<BootstrapRecord>,
    /// Name of the leading controller, if known.
    pub leader: Option<String>,
    pub term: u64,
    /// The epoch of its state.
    pub epoch: u64,
    /// Whether its replica participates in Raft.
    pub takes_part: bool,
    /// The voting controllers by Raft id, as known to this controller.
    pub voters: BTreeMap<u64, String>,
    /// Its version and supported feature levels.
    #[serde(default)]
    pub program: BinaryVersion,
    /// See [`crate::metadata::Cluster::feature_level`]. 0 if the cluster is not bootstrapped, or if the controller runs
    /// the first release, which does not report it.
    #[serde(default)]
    pub feature_level: u32,
    /// See [`crate::metadata::Cluster::feature_version`].
    #[serde(default)]
    pub feature_version: String,
    /// Set once every process supports a higher feature level.
    #[serde(default)]
    pub upgraded: Option<UpgradeReady>,
    /// Why it changes no metadata, if the calls of nodes show that it does not have their cluster's.
    #[serde(default)]
    pub blocked: Option<String>,
    /// Whether its metadata has no Raft groups, and so no messages depend on it.
    #[serde(default)]
    pub is_empty: bool,
    /// Whether it is shutting down. It keeps running until the other controllers no longer need it.
    #[serde(default)]
    pub stopping: bool,
    /// Names of the controllers that an upgrade must wait for: see [`crate::upgrade::expected`]. The first release does not report them.
    #[serde(default)]
    pub configured: BTreeSet<String>,
    /// The machine that it runs on; empty if unknown.
    #[serde(default)]
    pub machine: String,
    /// The latest errors of its background tasks that keep failing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_tasks: BTreeMap<String, String>,
    /// The controllers in its metadata. Releases before 0.5.0 do not report them.
    #[serde(default)]
    pub controllers: BTreeMap<String, Controller>,
    /// See [`crate::metadata::Metadata::controller_removals`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub controller_removals: BTreeMap<String, ControllerRemoval>,
    /// `policy.replicas` in its configuration. 0 for releases before 0.5.0.
    #[serde(default)]
    pub configured_replicas: usize,
    /// Its certificates that have expired or soon will.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ending_certificates: Vec<EndingCertificate>,
}

/// A certificate of a process that has expired or soon will, by the clock of that process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndingCertificate {
    /// A clause that names the certificate and its end.
    pub description: String,
    /// Whether it has expired, and the process can neither connect to its peers nor start without it.
    pub blocks_start: bool,
}

/// An upgrade that can be finished because every process supports a higher feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReady {
    /// Time since an older version last ran, in milliseconds.
    pub for_ms: u64,
    /// Delay after which this controller raises the level automatically; `None` if it does not.
    pub finishes_after_ms: Option<u64>,
}

/// The bootstrap record of a cluster: its id and its initial controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRecord {
    /// The cluster's name.
    pub cluster: String,
    /// Its id: 32 hexadecimal digits.
    pub id: String,
    /// The initial controllers by name.
    pub members: BTreeMap<String, BootstrapMember>,
    /// The initial feature level: the highest that all initial controllers support.
    #[serde(default = "first_level", skip_serializing_if = "is_first_level")]
    pub feature_level: u32,
}

fn first_level() -> u32 {
    BinaryVersion::default().newest
}

fn is_first_level(level: &u32) -> bool {
    *level == first_level()
}

/// A controller that took part in the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapMember {
    /// Its Raft id.
    pub replica: u64,
    pub volume: String,
    /// `host:port` of its controller port.
    pub address: String,
}

impl BootstrapRecord {
    /// Returns the metadata records of the initial controllers.
    pub fn controllers(&self) -> BTreeMap<String, Controller> {
        let controllers = self.members.iter().map(|(name, member)| {
            let controller = Controller {
                address: member.address.clone(),
                replica: member.replica,
                volume: member.volume.clone(),
            };
            (name.clone(), controller)
        });
        controllers.collect()
    }

    /// Returns the cluster id as bytes, or `None` if it is malformed.
    pub fn id_bytes(&self) -> Option<[u8; 16]> {
        cluster_id_bytes(&self.id)
    }
}

/// Parses a hexadecimal cluster id into bytes.
pub fn cluster_id_bytes(id: &str) -> Option<[u8; 16]> {
    let number = u128::from_str_radix(id, 16).ok().filter(|_| id.len() == 32)?;
    Some(number.to_be_bytes())
}
