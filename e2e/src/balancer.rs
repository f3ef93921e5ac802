//! A TCP load balancer on loopback.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use anyhow::{Context as _, Result};

/// A balancer that has its address, so that nodes can be configured with it, but no backends yet.
#[derive(Debug)]
pub struct Balancer {
    listener: TcpListener,
    /// Where clients connect.
    pub address: SocketAddr,
}

impl Balancer {
    /// Takes a free port.
    pub fn bind() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listen for the load balancer")?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address })
    }

    /// Forwards each connection to the first backend that accepts it, until the process exits. Returns the address.
    pub fn serve(self, backends: Vec<SocketAddr>) -> SocketAddr {
        thread::spawn(move || {
            for client in self.listener.incoming().flatten() {
                if let Ok(backend) = TcpStream::connect(&backends[..]) {
                    thread::spawn(move || relay(client, backend));
                }
            }
        });
        self.address
    }
}

/// Copies in both directions until either side closes, and then closes both.
pub(crate) fn relay(client: TcpStream, backend: TcpStream) {
    let (Ok(from_backend), Ok(to_client)) = (backend.try_clone(), client.try_clone()) else {
        return;
    };
    thread::spawn(move || copy(from_backend, to_client));
    copy(client, backend);
}

fn copy(mut from: TcpStream, mut to: TcpStream) {
    let _ = (from.set_nodelay(true), to.set_nodelay(true));
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
