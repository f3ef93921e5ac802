//! Defines and validates the settings of a controller.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use flotilla_controller::metadata;
use flotilla_controller::state::limits::{MOVES_IN_FLIGHT_MAX, QUEUES_PER_TOPIC_MAX, REPLICAS_MAX};
use serde::{Deserialize, Serialize};

use super::load::{Loadable, has_key};
use super::members::{normalize_advertise, split_entries};
use super::storage::{BackupSettings, RestoreSettings, StorageSettings, check_tables, normalize_tables};
use super::{Audit, Auth, ConfigErrors, Console, ControllerPeer, Settings, Tls, node_name_fault, parse_duration};
pub use crate::deprecated::config_controller::*;

/// Maximum value of `policy.groups`.
const GROUPS_MAX: usize = 256;
/// Minimum `replace_after` in milliseconds: a node that is unresponsive for less may just be slow.
const REPLACE_AFTER_MS_MIN: u64 = 1_000;

/// The configuration of a controller.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ControllerSettings {
    /// Stable name of this controller; never an address.
    pub node: String,
    /// The machine that this controller runs on. The console warns if controllers share one.
    pub machine: String,
    /// Data directory.
    pub data: PathBuf,
    /// The address to listen on.
    pub listen: String,
    /// Host name or address at which clients and nodes reach this process. Empty: the same default as for nodes.
    pub advertise: String,
    /// Name of the cluster.
    pub cluster: String,
    /// `name=host:port` of every controller's controller port, including this one. Empty: a single controller. Those that
    /// join later are found without a change.
    pub peers: Vec<String>,
    /// Ports to listen on.
    pub ports: ControllerPorts,
    /// TLS for clients and between the processes of the cluster.
    pub tls: Tls,
    /// Authentication and authorization.
    pub auth: Auth,
    /// The audit log.
    pub audit: Audit,
    /// The console.
    pub console: Console,
    /// The bucket that holds backups.
    pub storage: StorageSettings,
    /// Continuous backup.
    pub backup: BackupSettings,
    /// Restoring a backup, or rebuilding lost controllers.
    pub restore: RestoreSettings,
    /// Automatic cluster management. The settings of the controller leader apply.
    pub policy: ControllerPolicy,
}

/// Ports of a controller; 0 lets the system choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ControllerPorts {
    /// Traffic between controllers, and from nodes to controllers.
    pub controller: u16,
    /// Admin API, metrics, health.
    pub http: u16,
    /// Name-server protocol.
    pub name_server: u16,
}

/// Settings for automatic cluster management.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ControllerPolicy {
    /// Number of replicas per Raft group. Raising it adds replicas to existing Raft groups; lowering it removes none.
    pub replicas: usize,
    /// Number of Raft groups created per node.
    pub groups_per_node: usize,
    /// Total number of Raft groups, regardless of the number of nodes; 0: use `groups_per_node`.
    pub groups: usize,
    /// Move queues automatically: to new or reopened Raft groups, and when the load has been uneven for several
    /// minutes.
    pub auto_rebalance: bool,
    /// Maximum number of concurrent queue moves, including manually started ones.
    pub rebalance_at_a_time: usize,
    /// A Raft group is overloaded when its load exceeds the average by this percentage.
    pub rebalance_uneven_percent: u64,
    /// How long a Raft group must be overloaded before queues move.
    pub rebalance_uneven_for: String,
    /// Cooldown before a moved queue may move again, and between two load-based plans.
    pub rebalance_rest: String,
    /// Whether replicas move, one at a time, until the nodes of a zone have equally many.
    pub balance_replicas: BalanceReplicas,
    /// How long a node may be unresponsive before its replicas are rebuilt on other nodes, such as `30m`. Empty: only
    /// on request.
    pub replace_after: String,
    /// How long after the last older version was seen an upgrade is finished automatically, which enables new features
    /// and rules out a downgrade. Empty: only by `flotilla upgrade finish`.
    pub finish_upgrade_after: String,
    /// Create a topic when a client first sends to it.
    pub auto_create_topics: bool,
    /// Number of queues of a topic that is created without a queue count. One that a remoting send creates gets at most this many:
    /// the producer asks for its `defaultTopicQueueNums`, by default 4.
    pub default_queues: u32,
    /// How long a controller delays its shutdown while the others need it for a quorum; 0: it stops immediately.
    pub stop_wait_seconds: u64,
}

/// Whether replicas are balanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BalanceReplicas {
    /// Keeps the cluster's last choice. A new cluster balances, and one from before release 0.4.0 does not.
    #[default]
    Auto,
    /// Balances.
    Always,
    /// Does not balance.
    Never,
}

impl BalanceReplicas {
    /// Returns whether a cluster balances that has done so until now, or not.
    pub fn resolve(self, until_now: bool) -> bool {
        self == Self::Always || self == Self::Auto && until_now
    }
}

/// Thresholds and rate limits of automatic rebalancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebalancePace {
    /// Maximum number of moves in flight, including manually started ones.
    pub at_a_time: usize,
    /// How long the load must have been uneven before a plan is made.
    pub uneven_for: Duration,
    /// The load is uneven when a Raft group exceeds the average by this percentage.
    pub uneven_percent: u64,
    /// Cooldown before a moved queue may move again, and between a plan and the next load-based one.
    pub rest: Duration,
}

impl Default for RebalancePace {
    fn default() -> Self {
        Self {
            at_a_time: 16,
            uneven_for: Duration::from_secs(3 * 60),
            uneven_percent: 25,
            rest: Duration::from_secs(10 * 60),
        }
    }
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            node: "c1".to_owned(),
            machine: String::new(),
            data: PathBuf::from("flotilla-controller-data"),
            listen: "127.0.0.1".to_owned(),
            advertise: String::new(),
            cluster: "flotilla".to_owned(),
            peers: Vec::new(),
            ports: ControllerPorts::default(),
            tls: Tls::default(),
            auth: Auth::default(),
            audit: Audit::default(),
            console: Console::default(),
            storage: StorageSettings::default(),
            backup: BackupSettings::default(),
            restore: RestoreSettings::default(),
            policy: ControllerPolicy::default(),
        }
    }
}

impl Default for ControllerPorts {
    fn default() -> Self {
        Self {
            controller: 9878,
            http: 9880,
            name_server: 9876,
        }
    }
}

impl Default for ControllerPolicy {
    fn default() -> Self {
        let policy = metadata::Policy::default();
        let pace = RebalancePace::default();
        Self {
            replicas: policy.replicas,
            groups_per_node: policy.groups_per_node,
            groups: policy.groups,
            auto_rebalance: false,
            rebalance_at_a_time: pace.at_a_time,
            rebalance_uneven_percent: pace.uneven_percent,
            rebalance_uneven_for: "3m".to_owned(),
            rebalance_rest: "10m".to_owned(),
            balance_replicas: BalanceReplicas::Auto,
            replace_after: String::new(),
            finish_upgrade_after: "24h".to_owned(),
            auto_create_topics: policy.auto_create_topics,
            default_queues: policy.default_queues,
            stop_wait_seconds: 0,
        }
    }
}

impl ControllerPolicy {
    /// Returns the thresholds and rate limits of automatic rebalancing.
    pub fn pace(&self) -> RebalancePace {
        let time = |text: &str, default| parse_duration(text).map_or(default, Duration::from_millis);
        let default = RebalancePace::default();
        RebalancePace {
            at_a_time: self.rebalance_at_a_time,
            uneven_for: time(&self.rebalance_uneven_for, default.uneven_for),
            uneven_percent: self.rebalance_uneven_percent,
            rest: time(&self.rebalance_rest, default.rest),
        }
    }

    /// Returns the delay after which an upgrade is finished automatically, if that is enabled.
    pub fn finish_upgrade_after(&self) -> Option<Duration> {
        parse_duration(&self.finish_upgrade_after).map(Duration::from_millis)
    }

    /// Returns the part of the policy that is published to all processes in the metadata.
    pub fn shared(&self) -> metadata::Policy {
        metadata::Policy {
            replicas: self.replicas,
            groups_per_node: self.groups_per_node,
            groups: self.groups,
            replace_after_ms: parse_duration(&self.replace_after).unwrap_or(0),
            auto_create_topics: self.auto_create_topics,
            default_queues: self.default_queues,
            // The leading controller decides: see `BalanceReplicas`.
            balance_replicas: false,
        }
    }
}

impl ControllerSettings {
    /// Returns all controllers, in configuration order.
    pub fn members(&self) -> Vec<ControllerPeer> {
        self.peers
            .iter()
            .filter_map(|text| ControllerPeer::parse(text).ok())
            .collect()
    }

    fn validate_peers(&self, errors: &mut ConfigErrors) {
        let mut names = BTreeSet::new();
        for text in &self.peers {
            match ControllerPeer::parse(text) {
                Err(fault) => errors.push(format!("peers: {fault}")),
                Ok(member) => {
                    if !names.insert(member.name.clone()) {
                        errors.push(format!("peers: `{}` is listed twice", member.name));
                    }
                }
            }
        }
        if !self.peers.is_empty() && !names.contains(&self.node) {
            errors.push(format!("peers: must include this controller, `{}`", self.node));
        }
    }
}

impl Loadable for ControllerSettings {
    fn other_owner(key: &str) -> Option<&'static str> {
        has_key::<Settings>(key).then_some("nodes")
    }

    fn normalize(&mut self) {
        split_entries(&mut self.peers);
        normalize_tables(&mut self.storage, &mut self.restore);
        let own_ports = [self.ports.controller, self.ports.http, self.ports.name_server];
        normalize_advertise(&mut self.advertise, &own_ports);
    }

    fn validate(&self) -> Result<(), ConfigErrors> {
        let mut errors = ConfigErrors::default();
        errors.check_process(&self.node, &self.data, &self.listen, &self.advertise);
        if let Some(fault) = node_name_fault(&self.cluster) {
            errors.push(format!("cluster: {}", fault.replace("node name", "cluster name")));
        }
        self.validate_peers(&mut errors);
        self.tls.check(&mut errors);
        self.audit.check(&mut errors);
        self.console.check(&mut errors);
        check_tables(&self.storage, &self.backup, &self.restore, &mut errors);
        errors.check_ports(&[
            ("controller", self.ports.controller),
            ("http", self.ports.http),
            ("name_server", self.ports.name_server),
        ]);
        let policy = &self.policy;
        errors.check_between("policy.replicas", policy.replicas, 1..=REPLICAS_MAX);
        errors.check_between("policy.groups_per_node", policy.groups_per_node, 1..=64);
        errors.check_at_most("policy.groups", policy.groups, GROUPS_MAX);
        errors.check_between("policy.default_queues", policy.default_queues, 1..=QUEUES_PER_TOPIC_MAX);
        if !policy.replace_after.is_empty()
            && parse_duration(&policy.replace_after).is_none_or(|after| after < REPLACE_AFTER_MS_MIN)
        {
            errors.push("policy.replace_after: must be a duration of at least 1s, such as 30m, or empty to disable");
        }
        if !policy.finish_upgrade_after.is_empty() && policy.finish_upgrade_after().is_none() {
            errors.push(
                "policy.finish_upgrade_after: must be a duration such as 24h, or empty to finish upgrades manually",
            );
        }
        errors.check_between(
            "policy.rebalance_at_a_time",
            policy.rebalance_at_a_time,
            1..=MOVES_IN_FLIGHT_MAX,
        );
        errors.check_between(
            "policy.rebalance_uneven_percent",
            policy.rebalance_uneven_percent,
            10..=1_000,
        );
        for (name, time) in [
            ("rebalance_uneven_for", &policy.rebalance_uneven_for),
            ("rebalance_rest", &policy.rebalance_rest),
        ] {
            if parse_duration(time).is_none() {
                errors.push(format!("policy.{name}: must be a duration such as 10m"));
            }
        }
        errors.into_result()
    }
}

#[cfg(test)]
mod tests {
    use super::super::load::{Overrides, load_text, to_toml};
    use super::*;

    fn read(text: &str) -> Result<ControllerSettings, ConfigErrors> {
        load_text(text, &Overrides::default())
    }

    #[test]
    fn settings_round_trip_through_toml() {
        assert_eq!(read("").unwrap(), ControllerSettings::default());
        assert_eq!(ControllerPolicy::default().pace(), RebalancePace::default());
        let settings = ControllerSettings {
            node: "c2".into(),
            peers: vec!["c1=h1:9878".into(), "c2=h2:9878".into()],
            policy: ControllerPolicy {
                auto_rebalance: true,
                ..ControllerPolicy::default()
            },
            ..ControllerSettings::default()
        };
        assert_eq!(read(&to_toml(&settings)).unwrap(), settings);
        assert_eq!(settings.members()[1].address, "h2:9878");
    }

    #[test]
    fn validation_errors_are_reported_together() {
        let errors = read(
            "node = \"c9\"\ncolour = 1\ncluster = \"a b\"\npeers = [\"c1\", \"c2=h:1\", \"c2=h:2\"]\n\
             [ports]\nhttp = 9878\n[policy]\nreplicas = 0\nreplace_after = \"soon\"\nrebalance_rest = \"long\"",
        );
        let errors = errors.unwrap_err().to_string();
        for part in [
            "colour",
            "cluster",
            "c1",
            "twice",
            "c9",
            "9878",
            "replicas",
            "replace_after",
            "rebalance_rest",
        ] {
            assert!(errors.contains(part), "{part} missing in:\n{errors}");
        }
    }

    #[test]
    fn key_of_the_other_kind_of_process_is_reported_with_its_place() {
        let overrides = Overrides {
            set: vec![("policy.replicas".into(), "3".into())],
        };
        let of_node = load_text::<Settings>("policy.auto_create_topics = true", &overrides).unwrap_err();
        let of_controller = read("colour = 1\npolicy.leave_seconds = 0\n[grpc]\naddress = \"h:1\"").unwrap_err();
        let errors = format!("{of_node}\n{of_controller}\n");
        for (key, owner) in [
            ("policy.auto_create_topics", "controllers"),
            ("--set policy.replicas", "controllers"),
            ("policy.leave_seconds", "nodes"),
            ("grpc", "nodes"),
        ] {
            let line = format!("{key}: unknown key; it belongs in the configuration of the {owner}\n");
            assert!(errors.contains(&line), "{errors}");
        }
        assert!(errors.contains("colour: unknown key\n"), "{errors}");
    }
}
