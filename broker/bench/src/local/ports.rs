//! Allocates free ports for local processes.
//!
//! The ports lie below the ephemeral range, so that they stay free while a process is down and can be reused on
//! restart. They are reserved for the lifetime of a cluster, even against concurrent tests and benchmarks: each block of ports
//! is locked by a UDP socket on its first port, which nothing else uses and which the kernel closes when the owner
//! exits.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Result, bail};
use serde::Deserialize;

/// First port tried.
const FIRST: u16 = 12_000;
/// First port not tried.
const END: u16 = 19_800;
/// Ports of one process, in a row.
const PER_PROCESS: u16 = 6;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// The listening ports of one node.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Ports {
    /// Remoting protocol; the "VIP" port is two below it.
    pub remoting: u16,
    /// Admin API.
    pub http: u16,
    /// Peer protocol between nodes.
    pub peer: u16,
    /// Name-server protocol.
    pub name_server: u16,
    /// gRPC, with TLS and without.
    pub grpc: u16,
}

/// The listening ports of one controller.
#[derive(Clone, Copy, Debug)]
pub struct ControllerPorts {
    /// Controller protocol, used by controllers and nodes.
    pub controller: u16,
    /// Admin API.
    pub http: u16,
    /// Name-server protocol.
    pub name_server: u16,
}

/// The ports of one cluster, reserved until this is dropped.
#[derive(Debug, Default)]
pub struct Reserved(Vec<UdpSocket>);

impl Reserved {
    /// Allocates ports for a node.
    pub fn node(&mut self) -> Result<Ports> {
        let base = self.block()?;
        Ok(Ports {
            remoting: base + 2,
            http: base + 1,
            peer: base + 3,
            name_server: base + 4,
            grpc: base + 5,
        })
    }

    /// Allocates ports for a controller.
    pub fn controller(&mut self) -> Result<ControllerPorts> {
        let base = self.block()?;
        Ok(ControllerPorts {
            controller: base,
            http: base + 1,
            name_server: base + 2,
        })
    }

    /// The first of some ports in a row that no other cluster has and that nobody listens on.
    fn block(&mut self) -> Result<u16> {
        // Programs that run side by side start at different places, and ports just given back come last.
        let blocks = (END - FIRST) / PER_PROCESS;
        let start = (std::process::id() % u32::from(blocks)) as u16;
        for _ in 0..blocks {
            let block = (start + NEXT.fetch_add(1, Ordering::Relaxed) % blocks) % blocks;
            let base = FIRST + block * PER_PROCESS;
            let Ok(holder) = UdpSocket::bind(("127.0.0.1", base)) else {
                continue;
            };
            let mut ports = base..base + PER_PROCESS;
            if ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
                self.0.push(holder);
                return Ok(base);
            }
        }
        bail!("no {PER_PROCESS} free ports in a row between {FIRST} and {END}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_are_not_allocated_twice() {
        let (mut one, mut other) = (Reserved::default(), Reserved::default());
        let first = one.node().unwrap();
        assert_eq!(first.remoting - 2, first.http - 1);
        // Once around all of them: nobody listens on the first ones, but they are not free.
        let all = usize::from((END - FIRST) / PER_PROCESS);
        for _ in 0..all {
            assert_ne!(other.controller().unwrap().http, first.http);
            other.0.clear();
        }
    }
}
