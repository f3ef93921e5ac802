//! Validates the values of a configuration.

use std::net::IpAddr;
use std::path::Path;

use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_controller::access::Network;
use tracing::warn;

use super::load::{Loadable, has_key};
use super::members::{advertise_fault, normalize_advertise, optional_address_fault, split_entries};
use super::storage::{check_tables, normalize_tables};
use super::{ConfigErrors, ControllerSettings, Policy, Ports, Settings, address_fault, node_name_fault};

impl ConfigErrors {
    /// Validates the settings that nodes and controllers share.
    pub(super) fn check_process(&mut self, node: &str, data: &Path, listen: &str, advertise: &str) {
        self.check("node", node_name_fault(node));
        if data.as_os_str().is_empty() {
            self.push("data: a directory is required");
        }
        if listen.parse::<IpAddr>().is_err() {
            self.push(format!("listen: `{listen}` is not an IP address"));
        }
        self.check("advertise", advertise_fault(advertise));
    }

    /// Checks that no port is used twice, except 0, which lets the system choose.
    pub(super) fn check_ports(&mut self, ports: &[(&str, u16)]) {
        for (index, (name, port)) in ports.iter().enumerate() {
            for (other, _) in ports[..index].iter().filter(|(_, other)| other == port && *port != 0) {
                self.push(format!("ports.{name}: {port} is already used by ports.{other}"));
            }
        }
    }
}

/// Minimum log file size: several times the largest entry.
const LOG_FILE_BYTES_MIN: u64 = 16 << 20;
/// Largest `policy.message_bytes_max` that is lowered instead of rejected, because released versions accept it.
const MESSAGE_BYTES_TOLERATED: usize = 15 << 20;

impl Loadable for Settings {
    fn other_owner(key: &str) -> Option<&'static str> {
        has_key::<ControllerSettings>(key).then_some("controllers")
    }

    fn normalize(&mut self) {
        split_entries(&mut self.controllers);
        split_entries(&mut self.zones);
        normalize_tables(&mut self.storage, &mut self.restore);
        split_entries(&mut self.grpc.trusted_proxies);
        let ports = self.ports;
        let own_ports = [ports.remoting, ports.http, ports.grpc, ports.peer, ports.name_server];
        normalize_advertise(&mut self.advertise, &own_ports);
        let bytes = self.policy.message_bytes_max;
        if bytes > MESSAGE_BYTES_MAX && bytes <= MESSAGE_BYTES_TOLERATED {
            warn!(
                "policy.message_bytes_max: using {MESSAGE_BYTES_MAX}, the largest supported body size, instead of {bytes}"
            );
            self.policy.message_bytes_max = MESSAGE_BYTES_MAX;
        }
    }

    fn validate(&self) -> Result<(), ConfigErrors> {
        let mut errors = ConfigErrors::default();
        errors.check_process(&self.node, &self.data, &self.listen, &self.advertise);
        self.validate_controllers(&mut errors);
        self.validate_environment(&mut errors);
        self.validate_proxies(&mut errors);
        self.validate_ports(&mut errors);
        self.validate_limits(&mut errors);
        errors.into_result()
    }

    fn missing(&self) -> Option<&'static str> {
        let known = !self.controllers.is_empty();
        (!known).then_some("controllers: at least one host:port is required")
    }
}

impl Settings {
    fn validate_controllers(&self, errors: &mut ConfigErrors) {
        for (index, address) in self.controllers.iter().enumerate() {
            errors.check("controllers", address_fault(address));
            if self.controllers[..index].contains(address) {
                errors.push(format!("controllers: `{address}` is listed twice"));
            }
        }
    }

    fn validate_environment(&self, errors: &mut ConfigErrors) {
        if !self.home_address.is_empty() {
            errors.check("home_address", address_fault(&self.home_address));
        }
        errors.check("client_address", optional_address_fault(&self.client_address));
        errors.check("grpc.address", optional_address_fault(&self.grpc.address));
        self.tls.check(errors);
        self.audit.check(errors);
        self.console.check(errors);
        check_tables(&self.storage, &self.backup, &self.restore, errors);
        for known in &self.zones {
            if known.split_once('=').is_none_or(|(machine, _)| machine.is_empty()) {
                errors.push(format!("zones: `{known}` is not of the form machine=zone"));
            }
        }
    }

    fn validate_proxies(&self, errors: &mut ConfigErrors) {
        for proxy in &self.grpc.trusted_proxies {
            errors.check("grpc.trusted_proxies", proxy.parse::<Network>().err());
        }
        if !self.grpc.trusted_proxies.is_empty() && !self.grpc.proxy_protocol {
            errors.push("grpc.trusted_proxies: has no effect unless grpc.proxy_protocol is true");
        }
    }

    fn validate_ports(&self, errors: &mut ConfigErrors) {
        // The default gRPC port yields to any other listener on the same port.
        let grpc_yields = self.ports.grpc == Ports::default().grpc;
        let ports = [
            ("remoting", self.ports.remoting),
            ("remoting - 2", self.ports.remoting.saturating_sub(2)),
            ("http", self.ports.http),
            ("grpc", if grpc_yields { 0 } else { self.ports.grpc }),
            ("peer", self.ports.peer),
            ("name_server", self.ports.name_server),
        ];
        if self.ports.remoting == 1 || self.ports.remoting == 2 {
            errors.push("ports.remoting: must be 0 or at least 3, because the VIP port is two below it");
        }
        errors.check_ports(&ports);
    }

    fn validate_limits(&self, errors: &mut ConfigErrors) {
        let policy = &self.policy;
        errors.check_at_least("log.file_bytes", self.log.file_bytes, LOG_FILE_BYTES_MIN);
        errors.check_at_least("policy.retention_hours", policy.retention_hours, 1);
        errors.check_between("policy.disk_used_percent_max", policy.disk_used_percent_max, 1..=99);
        if policy.message_bytes_max == 0 || policy.message_bytes_max > MESSAGE_BYTES_TOLERATED {
            errors.push(format!(
                "policy.message_bytes_max: must be between 1 and {MESSAGE_BYTES_MAX}"
            ));
        }
        let delays = 1..=Policy::DELAY_SECONDS_LIMIT;
        errors.check_between("policy.delay_seconds_max", policy.delay_seconds_max, delays.clone());
        errors.check_between("policy.delay_memory_seconds", policy.delay_memory_seconds, delays);
        let in_memory = 2..=Policy::POP_MEMORY_MESSAGES_LIMIT;
        errors.check_between("policy.pop_memory_messages", policy.pop_memory_messages, in_memory);
        errors.check_at_least("policy.transaction_checks_max", policy.transaction_checks_max, 1);
        errors.check_between(
            "policy.transaction_check_seconds",
            policy.transaction_check_seconds,
            1..=86_400,
        );
        errors.check_at_least(
            "policy.refill_bytes_per_second",
            policy.refill_bytes_per_second,
            64 << 10,
        );
        errors.check_at_least("policy.connections_max", policy.connections_max, 1);
        errors.check_at_least("policy.heartbeat_ms", policy.heartbeat_ms, 1);
        if policy.election_min_ms <= 2 * policy.heartbeat_ms {
            errors
                .push("policy.election_min_ms: must be more than twice heartbeat_ms, or one late heartbeat starts an election");
        }
        if policy.election_max_ms <= policy.election_min_ms {
            errors.push("policy.election_max_ms: must be greater than election_min_ms");
        }
    }
}
