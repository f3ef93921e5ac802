//! Response types for the production checks, and for the facts about a process that they rest on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of the production checks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diagnosis {
    /// What makes the cluster unfit for production. A check that could not run is a finding too.
    pub findings: Vec<Finding>,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// A reason why a cluster is not fit for production.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct Finding {
    /// The check that failed. Later releases may add kinds.
    pub kind: FindingKind,
    /// What was found.
    pub message: String,
    /// What can happen because of it.
    pub risk: String,
    /// What to do about it.
    pub remedy: String,
}

/// The kind of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum FindingKind {
    /// The cluster has a problem or a warning, as in `GET /v1/cluster`.
    Unhealthy,
    /// A check could not run.
    Unchecked,
    /// A Raft group has fewer than three replicas.
    Replicas,
    /// The nodes have different retention settings.
    Retention,
    /// There are fewer than three controllers.
    Controllers,
    /// The loss of one machine leaves a Raft group or the controllers without a quorum.
    Machines,
    /// The loss of one zone does so, or a node has no zone.
    Zones,
    /// A zone has fewer nodes than another, and as many replicas.
    UnevenZones,
    /// A process accepts clients that do not authenticate.
    Authentication,
    /// A process accepts clients without TLS.
    ClientTls,
    /// A process accepts other processes without mutual TLS.
    PeerTls,
    /// A node has no `home_address`.
    HomeAddress,
    /// There is no recent restore point.
    Backup,
    /// At the current rate, a disk fills before messages expire.
    FreeSpace,
    /// A data directory is on neither ext4 nor XFS.
    FileSystem,
    /// An fsync takes too long.
    Fsync,
    /// A node has `log.flush = "async"`.
    Flush,
    /// A clock disagrees with the others.
    Clock,
    /// A node's open file limit does not allow for `policy.connections_max`.
    OpenFiles,
    /// An upgrade is not finished.
    Upgrade,
    /// A restore is not finished.
    Restore,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

/// What a node or a controller reports about itself. It contains no secrets and no messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProcessReport {
    /// The setting `machine`, or else the host name.
    pub machine: String,
    /// Whether clients must authenticate.
    pub requires_authentication: bool,
    /// Whether clients must use TLS.
    pub requires_client_tls: bool,
    /// Whether other processes must use mutual TLS.
    pub requires_peer_tls: bool,
    /// Whether a node acknowledges a send before its fsync.
    pub flushes_async: bool,
    /// The setting `home_address` of a node.
    pub home_address: String,
    /// The default retention time of a node, in milliseconds.
    pub retention_ms: u64,
    /// The setting `policy.retention_bytes` of a node; 0 for no limit.
    pub retention_bytes: u64,
    /// The setting `backup.interval`, in milliseconds.
    pub backup_interval_ms: u64,
    /// Whether its clock agrees with those of most nodes.
    pub clock_agrees: bool,
    /// The limit on its open files. Null if there is none.
    pub open_files_max: Option<u64>,
    /// The open files that a node needs for `policy.connections_max`.
    pub open_files_needed: u64,
    /// The disk of its data directory.
    pub disk: DiskReport,
    /// Its effective configuration, as TOML. URLs that may hold credentials are removed.
    pub settings: String,
    /// Its metrics, in the Prometheus text format.
    pub metrics: String,
    /// True if no leader was reachable, so the process may have left the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// The disk of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct DiskReport {
    /// Why the disk could not be measured. The other fields are then empty. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The type of the file system, such as `ext4`, or its magic number.
    pub file_system: String,
    /// The shortest of several small writes with an fsync, in microseconds.
    pub fsync_us: u64,
    /// Free bytes, less the reserve below which a node rejects sends.
    pub usable_bytes: u64,
    /// Bytes of the messages that a node keeps outside its logs.
    pub archive_bytes: u64,
}
