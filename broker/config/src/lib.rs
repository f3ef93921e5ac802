//! Defines the settings of a node. The settings of a controller are in [`controller`].
//!
//! Both are read from a TOML file, then `FLOTILLA_…` environment variables, then flags ([`load()`]). Defaults are
//! defined only in the `Default` implementations.

pub mod controller;
mod delay_levels;
mod deprecated;
mod duration;
mod errors;
pub mod load;
mod members;
mod policy;
mod storage;
mod validation;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use controller::{ControllerSettings, RebalancePace};
pub use delay_levels::{DEFAULT_LEVEL_SECONDS, DelayLevels};
pub use duration::{format_duration, parse_duration};
pub use errors::ConfigErrors;
use flotilla_api::names::{is_system_topic, validate_topic};
use flotilla_raft_store::group::Timing;
pub use load::{Overrides, load};
pub use members::advertise_fault;
pub use members::{ControllerPeer, address_fault, node_name_fault};
pub use policy::{OnDiskPressure, Policy};
use serde::{Deserialize, Serialize};
pub use storage::{
    BackupSettings, RestoreSettings, StorageCredentials, StorageLocation, StorageSettings, StorageTables,
};

pub use crate::deprecated::config::*;

/// The configuration of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Stable name of this node; never an address.
    pub node: String,
    /// Data directory.
    pub data: PathBuf,
    /// The address to listen on.
    pub listen: String,
    /// Host name or address at which clients reach this node. Clients are given the IP address that it currently
    /// resolves to. Empty: the listen address, or the system's host name if that address is unspecified.
    pub advertise: String,
    /// Host or `host:port` advertised to clients instead of `advertise` and the remoting port, if clients reach this
    /// node at a different address than other nodes do. Empty: use those two.
    pub client_address: String,
    /// `host:port` that always leads to a live node, such as a load balancer or a Kubernetes service. It is advertised
    /// instead of this node, so clients reconnect without a route refresh when the node dies. Empty: none.
    pub home_address: String,
    /// Failure zone, used for replica placement.
    pub zone: String,
    /// `machine=zone` for every machine, for a file that all nodes share. Used if `zone` is empty.
    pub zones: Vec<String>,
    /// The machine that this node runs on, as named in `zones`. The replicas of a Raft group are kept on different machines.
    pub machine: String,
    /// `host:port` of the controllers' controller ports.
    pub controllers: Vec<String>,
    /// Ports to listen on.
    pub ports: Ports,
    /// The gRPC endpoint.
    pub grpc: Grpc,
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
    /// The CommitLog.
    pub log: Log,
    /// Retention, limits and timeouts.
    pub policy: Policy,
}

/// Ports of a node; 0 lets the system choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ports {
    /// Remoting protocol. The port two below it is the "VIP" port of older clients, with the same handlers.
    pub remoting: u16,
    /// Admin API, metrics, health.
    pub http: u16,
    /// gRPC, with or without TLS.
    pub grpc: u16,
    /// Traffic between nodes.
    pub peer: u16,
    /// Name-server protocol.
    pub name_server: u16,
}

/// Settings of the gRPC endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grpc {
    /// Host or `host:port` advertised to gRPC clients for this node. A name is not resolved, so that it can match a
    /// certificate. Empty: the host advertised to other clients, with `ports.grpc`.
    pub address: String,
    /// Accept a PROXY protocol header, in which a load balancer passes on the client's address.
    pub proxy_protocol: bool,
    /// Addresses or networks of the load balancers, such as `10.1.0.0/16`. These must send a PROXY header, and other peers
    /// must not. Empty: any peer may send one, and so choose the address that access rules see.
    pub trusted_proxies: Vec<String>,
}

/// TLS settings for clients and between the processes of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tls {
    /// Whether clients use TLS, on every client port: remoting, name server, gRPC, HTTP.
    pub mode: TlsMode,
    /// PEM file with the certificate presented to clients, followed by its chain. Reloaded when it changes. Empty: the
    /// process generates one and stores it as `certificate.pem` in its data directory.
    pub certificate: PathBuf,
    /// PEM file with the unencrypted private key of `tls.certificate`.
    pub key: PathBuf,
    /// Whether nodes and controllers use mutual TLS with each other. In permissive mode they use it with every peer
    /// that supports it.
    pub peers: TlsMode,
    /// PEM file with the certificate presented to other nodes and controllers, followed by its chain. This file and the
    /// next two are reloaded when they change.
    pub peer_certificate: PathBuf,
    /// PEM file with the unencrypted private key of `tls.peer_certificate`.
    pub peer_key: PathBuf,
    /// PEM file with the certificate of the cluster's own certificate authority. Any process with a certificate from it
    /// is accepted as a node.
    pub peer_authority: PathBuf,
}

impl Default for Tls {
    fn default() -> Self {
        let none = PathBuf::new;
        Self {
            mode: TlsMode::default(),
            certificate: none(),
            key: none(),
            peers: TlsMode::Disabled,
            peer_certificate: none(),
            peer_key: none(),
            peer_authority: none(),
        }
    }
}

/// The durability that an acknowledgement promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Flush {
    /// Fsynced on a quorum.
    Sync,
    /// In the page cache of a quorum.
    Async,
}

/// Whether incoming connections use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Connections with and without TLS are accepted on the same port.
    #[default]
    Permissive,
    /// Connections without TLS are rejected.
    Enforcing,
    /// Connections with TLS are rejected.
    Disabled,
}

impl Tls {
    fn check(&self, errors: &mut ConfigErrors) {
        if self.certificate.as_os_str().is_empty() != self.key.as_os_str().is_empty() {
            errors.push("tls.certificate: must be set together with tls.key");
        }
        for (name, file) in [
            ("peer_certificate", &self.peer_certificate),
            ("peer_key", &self.peer_key),
            ("peer_authority", &self.peer_authority),
        ] {
            if self.peers != TlsMode::Disabled && file.as_os_str().is_empty() {
                errors.push(format!("tls.{name}: required unless tls.peers is \"disabled\""));
            }
        }
    }
}

/// Authentication and authorization settings. They must be the same on all processes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Auth {
    /// Require clients and tools to authenticate. Requests that no rule allows are denied.
    pub enabled: bool,
    /// File with the keys that encrypt user secrets, one per line, each of 32 or more random characters. The first key
    /// encrypts; all decrypt. Reloaded when it changes. Empty: read the keys from the variable `FLOTILLA_AUTH_KEY`.
    pub key_file: PathBuf,
    /// Serve `/metrics` without authentication.
    pub open_metrics: bool,
}

/// Settings of the audit log, which records each change with its user, source address and outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Audit {
    /// Destination of the audit log, which has one JSON line per change.
    pub to: AuditTo,
    /// Topic to which the lines are also published; created if it does not exist. Empty: none.
    pub topic: String,
}

impl Audit {
    fn check(&self, errors: &mut ConfigErrors) {
        match validate_topic(&self.topic) {
            _ if self.topic.is_empty() => {}
            Err(fault) => errors.push(format!("audit.topic: {fault}")),
            Ok(()) if is_system_topic(&self.topic) => errors.push("audit.topic: must not be a system topic"),
            Ok(()) => {}
        }
    }
}

/// Where the audit log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditTo {
    /// The file `audit.jsonl` in the data directory, rotated when it is full.
    #[default]
    File,
    /// The regular log of the process.
    Log,
    /// No file or log output.
    Nowhere,
}

/// Settings of the web console.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Console {
    /// URL of a Prometheus or Grafana page with longer history, such as a dashboard. Charts link to it. Empty: no link.
    pub metrics_address: String,
}

impl Console {
    fn check(&self, errors: &mut ConfigErrors) {
        if !self.metrics_address.is_empty() && self.metrics_host().is_none() {
            errors.push("console.metrics_address: must be an http:// or https:// URL without credentials");
        }
    }

    /// Returns the host and port of the URL, if it is safe to link to.
    pub fn metrics_host(&self) -> Option<String> {
        let address = Some(&self.metrics_address).filter(|address| address.bytes().all(|byte| byte.is_ascii_graphic()));
        // Strip the query: Grafana's contains quotes, which browsers accept and the parser rejects.
        let address: http::Uri = address?.split(['?', '#']).next()?.parse().ok()?;
        let is_page = matches!(address.scheme_str(), Some("http" | "https"));
        // Credentials in the URL would be visible to every console user.
        let host = address.authority()?.as_str();
        (is_page && !host.starts_with(':') && !host.contains('@')).then(|| host.to_owned())
    }
}

/// Settings of the CommitLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Log {
    /// Maximum size of one log file in bytes. Files are smaller if free disk space or `policy.retention_bytes` is small,
    /// or a topic is tiered.
    pub file_bytes: u64,
    /// When a send is acknowledged.
    pub flush: Flush,
    /// Time allowed for one scrub of all stored data for corruption; 0 disables scrubbing.
    pub scrub_seconds: u64,
    /// Bytes of old log entries that a node reads from its disk at a time; a read counts as at least 65536. Lower it if
    /// consumers of a backlog slow down sends.
    pub uncached_read_bytes: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            node: "n1".to_owned(),
            data: PathBuf::from("flotilla-data"),
            listen: "127.0.0.1".to_owned(),
            advertise: String::new(),
            client_address: String::new(),
            home_address: String::new(),
            zone: String::new(),
            zones: Vec::new(),
            machine: String::new(),
            controllers: Vec::new(),
            ports: Ports::default(),
            grpc: Grpc::default(),
            tls: Tls::default(),
            auth: Auth::default(),
            audit: Audit::default(),
            console: Console::default(),
            storage: StorageSettings::default(),
            backup: BackupSettings::default(),
            restore: RestoreSettings::default(),
            log: Log::default(),
            policy: Policy::default(),
        }
    }
}

impl Default for Ports {
    fn default() -> Self {
        Self {
            remoting: 10911,
            http: 9880,
            grpc: 8081,
            peer: 10912,
            name_server: 9876,
        }
    }
}

impl Ports {
    /// Returns ports that are all chosen by the system.
    pub const fn chosen_by_system() -> Self {
        Self {
            remoting: 0,
            http: 0,
            grpc: 0,
            peer: 0,
            name_server: 0,
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            file_bytes: 1 << 30,
            flush: Flush::Sync,
            scrub_seconds: 7 * 24 * 3600,
            uncached_read_bytes: 1 << 20,
        }
    }
}

impl Settings {
    /// Returns the address to listen on. It is validated when the settings are loaded.
    pub fn listen_address(&self) -> Option<IpAddr> {
        self.listen.parse().ok()
    }

    /// Returns the host name or address to advertise to clients.
    pub fn advertised_host(&self) -> String {
        if !self.advertise.is_empty() {
            return self.advertise.clone();
        }
        match self.listen_address() {
            Some(address) if address.is_unspecified() => host_name(),
            _ => self.listen.clone(),
        }
    }

    /// Returns the name of the machine that this process runs on: `machine`, or else the host name.
    pub fn machine_name(&self) -> String {
        match self.machine.as_str() {
            "" => host_name(),
            machine => machine.to_owned(),
        }
    }

    /// Returns the host and port to advertise to clients for the local `port`.
    pub fn client_address(&self, port: u16) -> (String, u16) {
        match self.client_address.as_str() {
            "" => (self.advertised_host(), port),
            given => host_and_port(given, port),
        }
    }

    /// Returns the host and port to advertise to gRPC clients for the local `port`, and whether the host must be
    /// advertised unresolved.
    pub fn grpc_address(&self, port: u16) -> (String, u16, bool) {
        match self.grpc.address.as_str() {
            "" => (self.client_address(port).0, port, false),
            given => {
                let (host, port) = host_and_port(given, port);
                (host, port, true)
            }
        }
    }

    /// Returns the failure zone: `zone` if it is set, otherwise the zone of the machine.
    pub fn zone(&self) -> &str {
        let machines = self.zones.iter().filter_map(|known| known.split_once('='));
        let mut known = machines.filter(|(machine, _)| *machine == self.machine);
        match self.zone.as_str() {
            "" => known.next().map_or("", |(_, zone)| zone),
            zone => zone,
        }
    }

    /// Returns the Raft heartbeat interval and election timeouts.
    pub fn timing(&self) -> Timing {
        Timing {
            heartbeat: Duration::from_millis(self.policy.heartbeat_ms),
            election_min: Duration::from_millis(self.policy.election_min_ms),
            election_max: Duration::from_millis(self.policy.election_max_ms),
        }
    }
}

/// Splits an address into host and port, using `port` if it has none.
fn host_and_port(given: &str, port: u16) -> (String, u16) {
    let with_port = || {
        let (host, port) = given.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    };
    // An IPv6 address has colons of its own.
    let whole = given.parse::<IpAddr>().is_ok();
    with_port()
        .filter(|_| !whole)
        .unwrap_or_else(|| (given.to_owned(), port))
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Settings, ConfigErrors> {
        load::load_text(text, &Overrides::default())
    }

    const CONTROLLERS: &str = "controllers = [\"c1:9878\"]\n";

    #[test]
    fn file_with_only_controllers_loads_defaults() {
        let settings = Settings {
            controllers: vec!["c1:9878".into()],
            ..Settings::default()
        };
        assert_eq!(load(CONTROLLERS).unwrap(), settings);
        assert!(load("").unwrap_err().to_string().contains("controllers"));
        let printed = load::load_unfinished::<Settings>(None, &Overrides::default());
        assert_eq!(printed.unwrap(), Settings::default());
    }

    #[test]
    fn settings_round_trip_through_toml() {
        let settings = Settings {
            node: "n2".into(),
            controllers: vec!["c1:1".into(), "c2:2".into()],
            ..Settings::default()
        };
        assert_eq!(load(&load::to_toml(&settings)).unwrap(), settings);
    }

    #[test]
    fn validation_errors_are_reported_together() {
        let errors = load(
            "node = \"n 9\"\nlisten = \"nowhere\"\ncolour = 1\n[ports]\nhttp = \"x\"\nremoting = 10912\n[log]\nflush = \"never\"\n\
             [policy]\nelection_min_ms = 50",
        )
        .unwrap_err()
        .to_string();
        // A wrong type hides the meaning of the rest; a wrong key does not.
        for part in ["colour", "ports.http", "log.flush"] {
            assert!(errors.contains(part), "{part} missing in:\n{errors}");
        }
        let errors = load(
            "node = \"n 9\"\nlisten = \"nowhere\"\ncolour = 1\ncontrollers = [\"c1\", \"c2:1\", \"c2:1\"]\n\
             [ports]\nremoting = 10912\n[policy]\nelection_min_ms = 50",
        )
        .unwrap_err()
        .to_string();
        for part in ["colour", "node", "listen", "c1", "twice", "election_min_ms", "10912"] {
            assert!(errors.contains(part), "{part} missing in:\n{errors}");
        }
    }

    #[test]
    fn client_address_overrides_advertised_host_and_port() {
        let shown = |client_address: &str| {
            let settings = Settings {
                advertise: "n1.example.net".into(),
                client_address: client_address.into(),
                ..Settings::default()
            };
            let (host, port) = settings.client_address(10911);
            format!("{host} {port}")
        };
        assert_eq!(shown(""), "n1.example.net 10911");
        assert_eq!(shown("10.1.2.3"), "10.1.2.3 10911");
        assert_eq!(shown("mq.example.com:31910"), "mq.example.com 31910");
        assert_eq!(shown("fd00::5"), "fd00::5 10911");
        assert_eq!(shown("[fd00::5]:31910"), "fd00::5 31910");
    }

    #[test]
    fn grpc_address_overrides_client_address_and_keeps_hostname() {
        let mut settings = Settings {
            advertise: "n1.example.net".into(),
            client_address: "10.1.2.3:31910".into(),
            ..Settings::default()
        };
        assert_eq!(settings.grpc_address(8081), ("10.1.2.3".to_owned(), 8081, false));
        settings.grpc.address = "mq.example.com".into();
        assert_eq!(settings.grpc_address(8081), ("mq.example.com".to_owned(), 8081, true));
        settings.grpc.address = "mq.example.com:443".into();
        assert_eq!(settings.grpc_address(8081), ("mq.example.com".to_owned(), 443, true));
    }

    #[test]
    fn zone_defaults_to_machine_zone() {
        let text = format!("{CONTROLLERS}zones = [\"m1=a\", \"m2=b\"]\nmachine = \"m2\"\n");
        assert_eq!(load(&text).unwrap().zone(), "b");
        assert_eq!(load(&format!("{text}zone = \"c\"")).unwrap().zone(), "c");
        assert_eq!(load(&text.replace("m2\"", "m3\"")).unwrap().zone(), "");
        let errors = load(&format!(
            "{CONTROLLERS}zones = [\"m1\"]\nhome_address = \"service\"\naudit.topic = \"a b\""
        ))
        .unwrap_err();
        for part in ["zones", "home_address", "audit.topic"] {
            assert!(errors.to_string().contains(part), "{errors}");
        }
    }

    #[test]
    fn console_metrics_address_must_be_an_http_url() {
        let host = |address: &str| {
            let errors = load(&format!("{CONTROLLERS}console.metrics_address = '{address}'")).err();
            let console = Console {
                metrics_address: address.to_owned(),
            };
            let host = console.metrics_host();
            let is_refused = errors.is_some_and(|errors| errors.to_string().contains("console.metrics_address"));
            assert_eq!(is_refused, host.is_none() && !address.is_empty(), "{address}");
            host
        };
        for (address, expected) in [
            ("http://prometheus:9090", "prometheus:9090"),
            ("HTTPS://g.example.com/d/flotilla?from=now-7d&x=\"#y", "g.example.com"),
            ("http://[fd00::5]:3000/", "[fd00::5]:3000"),
        ] {
            assert_eq!(host(address).as_deref(), Some(expected));
        }
        for wrong in [
            "",
            "prometheus:9090",
            "//prometheus",
            "/graph",
            "javascript:alert(1)",
            "javascript://x/%0aalert(1)",
            "data:text/html,x",
            "ftp://x/",
            "http://",
            "http://:80/",
            "http://user:secret@x/",
            "http://x/a b",
            "http://x/\u{202e}",
        ] {
            assert_eq!(host(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn addresses_are_normalized_or_rejected_with_a_reason() {
        let settings = load("controllers = ['a:1;b:1; ', ' [fd00::5]:1 , fd00::6:1']").unwrap();
        assert_eq!(settings.controllers, ["a:1", "b:1", "[fd00::5]:1", "fd00::6:1"]);
        for (given, host) in [
            ("n1:10911", "n1"),
            ("[fd00::5]:9876", "fd00::5"),
            ("[fd00::5]", "fd00::5"),
            ("fd00::5:9876", "fd00::5:9876"),
            // Reported for Redpanda as redpanda-data/redpanda#12395.
            ("0.0.0.0", ""),
            ("[::]:10911", ""),
        ] {
            let settings = load(&format!("{CONTROLLERS}advertise = '{given}'")).unwrap();
            assert_eq!(settings.advertise, host);
        }
        for (line, says) in [
            ("advertise = 'n1:31910'", "advertise: `n1:31910` has a port"),
            ("advertise = 'http://n1'", "advertise: `http://n1` is not a host"),
            ("client_address = 'n1:99999'", "client_address: `n1:99999`"),
            ("grpc.address = 'a:1;b:1'", "grpc.address: `a:1;b:1`"),
            ("home_address = 'tcp://a:1'", "home_address: `tcp://a:1`"),
        ] {
            let errors = load(&format!("{CONTROLLERS}{line}")).unwrap_err().to_string();
            assert!(errors.contains(says), "{errors}");
        }
    }

    #[test]
    fn flags_override_config_file() {
        let text = format!("{CONTROLLERS}[ports]\nhttp = 1\nname_server = 7");
        let overrides = Overrides {
            set: vec![("ports.http".into(), "2".into()), ("node".into(), "n7".into())],
        };
        let settings: Settings = load::load_text(&text, &overrides).unwrap();
        assert_eq!((settings.ports.http, settings.ports.name_server), (2, 7));
        assert_eq!(settings.node, "n7");
    }

    #[test]
    fn flag_of_the_wrong_type_is_reported_in_one_line() {
        let overrides = Overrides {
            set: vec![("ports.http".into(), "abc".into())],
        };
        let errors = load::load_text::<Settings>(CONTROLLERS, &overrides)
            .unwrap_err()
            .to_string();
        assert_eq!(errors.lines().count(), 2, "{errors}");
        assert!(
            errors.ends_with(r#" for key "ports.http" in --set ports.http"#),
            "{errors}"
        );
    }
}
