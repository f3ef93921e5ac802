//! Binds a node's sockets. This happens first at startup, so that a port conflict is reported immediately.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use flotilla_config::{Ports, Settings};
use serde::Serialize;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};
use tracing::warn;

/// Length of the accept queue.
const BACKLOG: u32 = 1024;
/// Attempts to find two free ports that are two apart when the operating system chooses them.
const PAIR_ATTEMPTS: usize = 64;

/// The bound sockets of a node.
#[derive(Debug)]
pub struct Listeners {
    /// Remoting protocol.
    pub remoting: ReservedPort,
    /// Remoting VIP channel, at the remoting port minus two.
    pub vip: ReservedPort,
    /// Name-server protocol.
    pub name_server: ReservedPort,
    /// gRPC; `None` if the default port was in use.
    pub grpc: Option<ReservedPort>,
    pub http: TcpListener,
    /// Other nodes.
    pub peer: TcpListener,
}

/// A port that is bound but refuses connections until the process can serve clients. A refused client fails over
/// immediately, whereas in the backlog it would wait for its timeout.
#[derive(Debug)]
pub struct ReservedPort(TcpSocket);

/// The content of `ports.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct BoundPorts {
    /// Name-server protocol.
    pub name_server: u16,
    /// Admin API.
    pub http: u16,
    /// Remoting protocol.
    pub remoting: u16,
    /// Remoting VIP channel, at the remoting port minus two.
    pub vip: u16,
    /// gRPC; a controller has none.
    pub grpc: Option<u16>,
    /// Other nodes.
    pub peer: u16,
    /// The controller port, if the process runs a controller.
    pub controller: Option<u16>,
}

impl Listeners {
    /// Binds all ports of `settings`.
    pub fn bind(settings: &Settings) -> io::Result<Self> {
        let address = settings.listen_address().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("invalid listen address {}", settings.listen),
            )
        })?;
        let Ports {
            remoting,
            http,
            peer,
            name_server,
            grpc,
        } = settings.ports;
        let (remoting, vip) = bind_pair(address, remoting)?;
        Ok(Self {
            remoting,
            vip,
            name_server: ReservedPort::bind(address, name_server)?,
            http: bind(address, http)?,
            peer: bind(address, peer)?,
            // Bound last, because it is the only optional port.
            grpc: grpc_unless_taken(grpc, ReservedPort::bind(address, grpc))?,
        })
    }

    /// Returns the bound port numbers.
    pub fn ports(&self) -> io::Result<BoundPorts> {
        Ok(BoundPorts {
            name_server: self.name_server.number()?,
            http: self.http.local_addr()?.port(),
            remoting: self.remoting.number()?,
            vip: self.vip.number()?,
            grpc: self.grpc.as_ref().map(ReservedPort::number).transpose()?,
            peer: self.peer.local_addr()?.port(),
            controller: None,
        })
    }
}

impl ReservedPort {
    pub fn bind(mut address: IpAddr, port: u16) -> io::Result<Self> {
        let mut bound = || {
            let socket = match address {
                IpAddr::V4(_) => TcpSocket::new_v4()?,
                IpAddr::V6(requested) => match TcpSocket::new_v6() {
                    // The host has no IPv6 support.
                    Err(_) if requested.is_unspecified() => {
                        address = Ipv4Addr::UNSPECIFIED.into();
                        TcpSocket::new_v4()?
                    }
                    socket => socket?,
                },
            };
            if address == Ipv6Addr::UNSPECIFIED {
                // `::` stands for all IPv4 and IPv6 addresses.
                SockRef::from(&socket).set_only_v6(false)?;
            }
            let at = SocketAddr::new(address, port);
            // A restarted node must not wait for old connections on its port. But `SO_REUSEADDR` lets other sockets
            // bind the port until this one listens, so it is only the fallback.
            socket.bind(at).or_else(|_| {
                socket.set_reuseaddr(true)?;
                socket.bind(at)
            })?;
            Ok(Self(socket))
        };
        bound().map_err(|error| cannot_listen(SocketAddr::new(address, port), &error))
    }

    pub fn number(&self) -> io::Result<u16> {
        Ok(self.0.local_addr()?.port())
    }

    /// Starts accepting connections.
    pub fn open(self) -> io::Result<TcpListener> {
        let address = self.0.local_addr()?;
        // Connections inherit the option; without it they would block the port for the next process.
        self.0.set_reuseaddr(true)?;
        self.0.listen(BACKLOG).map_err(|error| cannot_listen(address, &error))
    }
}

fn cannot_listen(address: SocketAddr, error: &io::Error) -> io::Error {
    let (host, port) = (address.ip(), address.port());
    io::Error::new(error.kind(), format!("failed to listen on {host}:{port}: {error}"))
}

/// Listens on a port.
pub fn bind(address: IpAddr, port: u16) -> io::Result<TcpListener> {
    ReservedPort::bind(address, port)?.open()
}

/// Opens the port for gRPC. Another socket may have taken it since it was bound.
pub(super) fn open_grpc(port: Option<ReservedPort>) -> io::Result<Option<TcpListener>> {
    port.map_or(Ok(None), |port| grpc_unless_taken(port.number()?, port.open()))
}

/// Continues without gRPC if its default port is in use. The first release did not use that port, so another service
/// may have it.
fn grpc_unless_taken<T>(port: u16, outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && port == Ports::default().grpc => {
            warn!(%error, "failed to bind the default gRPC port; gRPC is disabled; set ports.grpc to a free port");
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}

/// Binds a remoting port and its VIP port, two below it.
fn bind_pair(address: IpAddr, port: u16) -> io::Result<(ReservedPort, ReservedPort)> {
    if port != 0 {
        return Ok((
            ReservedPort::bind(address, port)?,
            ReservedPort::bind(address, port - 2)?,
        ));
    }
    let mut last = io::Error::from(io::ErrorKind::AddrInUse);
    for _ in 0..PAIR_ATTEMPTS {
        let main = ReservedPort::bind(address, 0)?;
        match ReservedPort::bind(address, main.number()?.saturating_sub(2)) {
            Ok(vip) => return Ok((main, vip)),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn vip_port_is_two_below_system_assigned_remoting_port() {
        let settings = Settings {
            ports: Ports::chosen_by_system(),
            ..Settings::default()
        };
        let ports = Listeners::bind(&settings).unwrap().ports().unwrap();
        assert_eq!(ports.vip, ports.remoting - 2);
        let json = serde_json::to_value(ports).unwrap();
        assert!(json["grpc"].is_u64());
        assert_eq!(json["peer"], ports.peer);
    }

    #[tokio::test]
    async fn bind_error_includes_port_in_use() {
        let settings = Settings {
            ports: Ports::chosen_by_system(),
            ..Settings::default()
        };
        let first = Listeners::bind(&settings).unwrap();
        let port = first.ports().unwrap().http;
        let settings = Settings {
            ports: Ports {
                http: port,
                ..Ports::chosen_by_system()
            },
            ..settings
        };
        let error = Listeners::bind(&settings).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains(&port.to_string()), "{error}");
    }

    #[tokio::test]
    async fn reserved_port_refuses_until_opened_and_rebinds_despite_old_connections() {
        let address = Ipv4Addr::LOCALHOST.into();
        let first = ReservedPort::bind(address, 0).unwrap();
        let port = first.number().unwrap();
        let connect = || tokio::net::TcpStream::connect((address, port));
        let taken = ReservedPort::bind(address, port).unwrap_err();
        assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        assert_eq!(connect().await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);

        let listener = first.open().unwrap();
        let _old = (connect().await.unwrap(), listener.accept().await.unwrap());
        drop(listener);
        let _listener = ReservedPort::bind(address, port).unwrap().open().unwrap();
        connect().await.unwrap();
    }

    #[tokio::test]
    async fn ipv6_wildcard_listener_accepts_ipv4_connections() {
        let listener = bind(Ipv6Addr::UNSPECIFIED.into(), 0).unwrap();
        let port = listener.local_addr().unwrap().port();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        tokio::net::TcpStream::connect(address).await.unwrap();
    }
}
