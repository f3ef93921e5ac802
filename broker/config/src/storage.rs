//! Defines and validates the tables `storage`, `backup` and `restore`, which nodes and controllers share.
//!
//! No setting holds a secret: access keys are read from the environment when the bucket is opened.

use std::path::PathBuf;
use std::time::Duration;

use flotilla_controller::protocol::cluster_id_bytes;
use flotilla_process::memory;
use serde::{Deserialize, Serialize};

use super::load::Loadable;
use super::members::split_entries;
use super::{ConfigErrors, address_fault, node_name_fault, parse_duration};

/// Maximum `backup.pause_max`. A longer pause would come close to the clients' send timeout of 3 s.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Minimum `storage.cache_bytes`: one block.
const CACHE_BYTES_MIN: u64 = 1 << 20;
/// Maximum `restore.offset_gap`, which leaves room for thousands of restores in a 63-bit queue offset.
const OFFSET_GAP_MAX: u64 = 1_000_000_000_000_000;

/// Settings of the bucket. They must be the same on all processes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageSettings {
    /// Where backups and tiered messages are stored: `s3://BUCKET/PREFIX`, or `file:///DIR` for a directory that all nodes and controllers
    /// share. Several clusters can use the same URL. Empty: no storage.
    pub url: String,
    /// URL of an S3-compatible service, without the bucket, such as `https://oss-cn-hangzhou.aliyuncs.com`. Empty: Amazon S3.
    pub endpoint: String,
    /// Region of the bucket. Empty: the variable `AWS_REGION`, or `us-east-1`.
    pub region: String,
    /// Put the bucket's name in the path of a request instead of its host name, as MinIO and SeaweedFS expect. Implied if
    /// the endpoint is an IP address or `localhost`.
    pub path_style: bool,
    /// Source of the credentials for S3.
    pub credentials: StorageCredentials,
    /// Memory for tiered messages that a node has read from the bucket. At most a sixth of the node's memory is used.
    pub cache_bytes: u64,
    /// A tiered topic's messages in one Raft group stay local until this many bytes are due. At most 32 MiB.
    pub object_bytes_min: u64,
    /// How long an object is kept after its last use, so that a restore that is still reading it can finish.
    pub delete_delay: String,
}

/// Where the credentials for S3 come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StorageCredentials {
    /// The variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, if set, `AWS_SESSION_TOKEN`.
    #[default]
    Static,
    /// The IAM role of the pod, container or machine. This may contact the instance metadata service.
    Role,
}

/// Settings of continuous backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    /// Back up the cluster continuously to `storage.url`.
    pub enabled: bool,
    /// Time between two restore points.
    pub interval: String,
    /// Time between two uploads of a Raft group's state. A restore replays the log since the last one.
    pub checkpoint_interval: String,
    /// How long restore points are kept. The newest one is always kept.
    pub retention: String,
    /// Maximum time for which a restore point may delay sends. An attempt that needs longer is repeated later.
    pub pause_max: String,
}

/// What controllers with empty data directories bootstrap the cluster from. Ignored by all other processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreSettings {
    /// Id of the cluster whose backup in `storage.url` is restored; `flotilla backup scan` lists them. Read only by
    /// controllers with an empty data directory, like the other `restore` keys. Empty: no restore.
    pub cluster_id: String,
    /// The restore point: `latest`, an id, or an RFC 3339 time for the last point up to that time.
    pub point: String,
    /// Added to the next offset of every restored queue, so that no offset that consumers have seen is used again.
    pub offset_gap: u64,
    /// `host:port` of the peer ports of running nodes, to rebuild lost controllers from the nodes' copies of the metadata.
    pub nodes: Vec<String>,
    /// Names of the nodes that are lost as well. The rebuild does not wait for them, and bans their volumes.
    pub lost_nodes: Vec<String>,
}

/// The three tables on their own, as a standalone cluster reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageTables {
    pub storage: StorageSettings,
    pub backup: BackupSettings,
    pub restore: RestoreSettings,
}

/// A parsed `storage.url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageLocation {
    /// `prefix` has no slash at either end, and may be empty.
    S3 {
        bucket: String,
        prefix: String,
    },
    Directory(PathBuf),
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            region: String::new(),
            path_style: false,
            credentials: StorageCredentials::Static,
            cache_bytes: 256 << 20,
            object_bytes_min: 8 << 20,
            delete_delay: "1h".to_owned(),
        }
    }
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            enabled: false,
            interval: "1m".to_owned(),
            checkpoint_interval: "6h".to_owned(),
            retention: "7d".to_owned(),
            pause_max: "50ms".to_owned(),
        }
    }
}

impl Default for RestoreSettings {
    fn default() -> Self {
        Self {
            cluster_id: String::new(),
            point: "latest".to_owned(),
            offset_gap: 1_000_000_000,
            nodes: Vec::new(),
            lost_nodes: Vec::new(),
        }
    }
}

/// Returns the duration in `text`. Settings that were built in code and never validated get `default`.
fn duration_or(text: &str, default: &str) -> Duration {
    Duration::from_millis(parse_duration(text).or(parse_duration(default)).unwrap_or_default())
}

impl StorageSettings {
    /// The size at which an object with tiered messages is complete.
    pub const TIERED_OBJECT_BYTES: u64 = 32 << 20;

    /// Returns the size of the cache of tiered messages.
    pub fn cache_memory(&self) -> u64 {
        self.cache_bytes.min(memory::limit() / 6)
    }

    pub fn delete_delay(&self) -> Duration {
        duration_or(&self.delete_delay, &Self::default().delete_delay)
    }

    /// Parses `url`. The error does not quote it, because a user may have put a secret key there.
    pub fn location(&self) -> Result<StorageLocation, &'static str> {
        if self.url.trim() != self.url {
            return Err("must not begin or end with white space");
        }
        if let Some(path) = self.url.strip_prefix("file://") {
            return match path.starts_with('/') {
                true => Ok(StorageLocation::Directory(PathBuf::from(path))),
                false => Err("the directory must be an absolute path, as in file:///mnt/backups"),
            };
        }
        let rest = self.url.strip_prefix("s3://");
        let rest = rest.ok_or("must be s3://BUCKET/PREFIX or file:///DIR; an http(s) URL goes in storage.endpoint")?;
        if rest.contains('?') {
            return Err(
                "must have no query; set storage.region and storage.endpoint, and put the keys in the environment",
            );
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |next: char| next.is_ascii_alphanumeric() || "-._".contains(next);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err("the bucket name must consist of letters, digits, `-`, `.` and `_`");
        }
        let prefix = prefix.trim_end_matches('/');
        let is_bad = |part: &str| matches!(part, "" | "." | "..") || part.contains(char::is_control);
        if !prefix.is_empty() && prefix.split('/').any(is_bad) {
            return Err("the prefix must not contain `//`, `/./`, `/../` or control characters");
        }
        Ok(StorageLocation::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        })
    }

    /// Parses `endpoint`. Returns `None` if it is empty or invalid.
    pub fn endpoint_uri(&self) -> Option<http::Uri> {
        let uri: http::Uri = self.endpoint.parse().ok()?;
        let host = uri.authority()?.as_str();
        let has_valid_port = uri.host() == Some(host) || uri.port_u16().is_some();
        let is_plain = has_valid_port && !host.starts_with(':') && !host.contains('@') && uri.query().is_none();
        (is_plain && matches!(uri.scheme_str(), Some("http" | "https"))).then_some(uri)
    }

    fn check(&self, errors: &mut ConfigErrors) {
        if !self.url.is_empty() {
            errors.check("storage.url", self.location().err());
        }
        if !self.endpoint.is_empty() && self.endpoint_uri().is_none() {
            errors.push("storage.endpoint: must be an http:// or https:// URL without credentials");
        }
        let is_allowed = |next: char| next.is_ascii_alphanumeric() || "-_".contains(next);
        if !self.region.chars().all(is_allowed) {
            errors.push("storage.region: must be a name such as eu-central-1");
        }
        errors.check_at_least("storage.cache_bytes", self.cache_bytes, CACHE_BYTES_MIN);
        errors.check_at_most(
            "storage.object_bytes_min",
            self.object_bytes_min,
            Self::TIERED_OBJECT_BYTES,
        );
        check_duration("storage.delete_delay", &self.delete_delay, errors);
    }
}

impl BackupSettings {
    pub fn interval(&self) -> Duration {
        duration_or(&self.interval, &Self::default().interval)
    }

    pub fn checkpoint_interval(&self) -> Duration {
        duration_or(&self.checkpoint_interval, &Self::default().checkpoint_interval)
    }

    pub fn retention(&self) -> Duration {
        duration_or(&self.retention, &Self::default().retention)
    }

    pub fn pause_max(&self) -> Duration {
        duration_or(&self.pause_max, &Self::default().pause_max)
    }

    fn check(&self, errors: &mut ConfigErrors) {
        check_duration("backup.interval", &self.interval, errors);
        check_duration("backup.checkpoint_interval", &self.checkpoint_interval, errors);
        check_duration("backup.retention", &self.retention, errors);
        let pause = parse_duration(&self.pause_max).map(Duration::from_millis);
        if pause.is_none_or(|pause| pause.is_zero() || pause > PAUSE_MAX) {
            errors.push(format!(
                "backup.pause_max: must be a duration from 1ms to {PAUSE_MAX:?}"
            ));
        }
    }
}

impl RestoreSettings {
    fn check(&self, errors: &mut ConfigErrors) {
        if !self.cluster_id.is_empty() && cluster_id_bytes(&self.cluster_id).is_none() {
            errors.push(format!(
                "restore.cluster_id: `{}` is not a cluster id of 32 hexadecimal digits; `flotilla backup scan` lists the ids",
                self.cluster_id
            ));
        }
        if self.point.is_empty() {
            errors.push("restore.point: must be `latest`, the id of a restore point, or an RFC 3339 time");
        }
        if self.cluster_id.is_empty() && !matches!(self.point.as_str(), "" | "latest") {
            errors.push("restore.point: has no effect unless restore.cluster_id is set");
        }
        errors.check_at_most("restore.offset_gap", self.offset_gap, OFFSET_GAP_MAX);
        for address in &self.nodes {
            errors.check("restore.nodes", address_fault(address));
        }
        for name in &self.lost_nodes {
            errors.check("restore.lost_nodes", node_name_fault(name));
        }
        if !self.cluster_id.is_empty() && !self.nodes.is_empty() {
            errors.push(
                "restore.nodes: cannot be combined with restore.cluster_id; set restore.nodes to rebuild the controllers \
                 of running nodes, or restore.cluster_id to restore a backup",
            );
        }
        if self.nodes.is_empty() && !self.lost_nodes.is_empty() {
            errors.push("restore.lost_nodes: has no effect unless restore.nodes is set");
        }
    }
}

fn check_duration(key: &str, text: &str, errors: &mut ConfigErrors) {
    // The upper bound keeps deadlines representable.
    if parse_duration(text).is_none_or(|ms| !(1_000..=36_500 * 86_400_000).contains(&ms)) {
        errors.push(format!("{key}: must be a duration from 1s to 36500d, such as 30m"));
    }
}

pub(super) fn normalize_tables(storage: &mut StorageSettings, restore: &mut RestoreSettings) {
    if storage.url.starts_with('/') {
        storage.url.insert_str(0, "file://");
    }
    if !storage.endpoint.is_empty() && !storage.endpoint.contains("://") {
        storage.endpoint.insert_str(0, "https://");
    }
    restore.cluster_id.make_ascii_lowercase();
    for list in [&mut restore.nodes, &mut restore.lost_nodes] {
        split_entries(list);
        // An empty environment variable is a list of one empty entry.
        list.retain(|entry| !entry.is_empty());
    }
}

pub(super) fn check_tables(
    storage: &StorageSettings,
    backup: &BackupSettings,
    restore: &RestoreSettings,
    errors: &mut ConfigErrors,
) {
    storage.check(errors);
    backup.check(errors);
    restore.check(errors);
    if storage.url.is_empty() && backup.enabled {
        errors.push("backup.enabled: requires storage.url");
    }
    if storage.url.is_empty() && !restore.cluster_id.is_empty() {
        errors.push("restore.cluster_id: requires storage.url");
    }
}

impl Loadable for StorageTables {
    fn normalize(&mut self) {
        normalize_tables(&mut self.storage, &mut self.restore);
    }

    fn validate(&self) -> Result<(), ConfigErrors> {
        let mut errors = ConfigErrors::default();
        check_tables(&self.storage, &self.backup, &self.restore, &mut errors);
        errors.into_result()
    }
}

#[cfg(test)]
mod tests {
    use super::super::load::{Overrides, load};
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<StorageTables, ConfigErrors> {
        let set = settings.iter().map(|(key, value)| (key.to_string(), value.to_string()));
        load(None, &Overrides { set: set.collect() })
    }

    #[test]
    fn storage_url_parses_to_bucket_or_directory() {
        let location = |url| read(&[("storage.url", url)]).unwrap().storage.location().unwrap();
        let s3 = |prefix: &str| StorageLocation::S3 {
            bucket: "mq".to_owned(),
            prefix: prefix.to_owned(),
        };
        assert_eq!(location("s3://mq"), s3(""));
        assert_eq!(location("s3://mq/a/b/"), s3("a/b"));
        assert_eq!(
            location("file:///mnt/a b"),
            StorageLocation::Directory("/mnt/a b".into())
        );
        assert_eq!(location("/mnt/a"), StorageLocation::Directory("/mnt/a".into()));
        let (url, defaults) = ("s3://mq/a ".to_owned(), StorageSettings::default());
        assert!(StorageSettings { url, ..defaults }.location().is_err());
    }

    #[test]
    fn invalid_value_error_names_key_and_omits_secrets() {
        for (key, value) in [
            ("storage.url", "https://mq.example.com"),
            ("storage.url", "s3://key:hunter2@mq/a"),
            ("storage.url", "s3://mq/a/../b"),
            ("storage.url", "s3://mq/a?region=x&secretKey=hunter2"),
            ("storage.url", "file://backups"),
            ("storage.endpoint", "https://key:hunter2@s3.example.com"),
            ("storage.endpoint", "ftp://s3.example.com"),
            ("storage.endpoint", "http://s3.example.com:99999"),
            ("storage.region", "eu central"),
            ("storage.credentials", "instance"),
            ("storage.delete_delay", "500ms"),
            ("backup.enabled", "true"),
            ("backup.interval", "often"),
            ("backup.pause_max", "1m"),
            ("restore.cluster_id", "production"),
            ("restore.point", "2026-12-01T00:00:00Z"),
            ("restore.nodes", "n1"),
            ("restore.lost_nodes", "n2"),
        ] {
            let errors = read(&[(key, value)]).unwrap_err().to_string();
            assert!(errors.contains(key) && !errors.contains("hunter2"), "{value}: {errors}");
        }
    }

    #[test]
    fn lists_and_endpoints_are_normalized() {
        let tables = read(&[
            ("storage.endpoint", "s3.example.com:9000"),
            ("restore.nodes", "n1:10912,n2:10912"),
            ("restore.lost_nodes", ""),
        ])
        .unwrap();
        assert_eq!(tables.storage.endpoint, "https://s3.example.com:9000");
        assert_eq!(tables.restore.nodes, ["n1:10912", "n2:10912"]);
        assert!(tables.restore.lost_nodes.is_empty());
        assert_eq!(tables.backup.pause_max(), Duration::from_millis(50));
    }
}
