//! Parses the PROXY protocol header, in which a load balancer passes on the client's address: version 1 (text) or 2
//! (binary).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use flotilla_config::Grpc;
use flotilla_controller::access::Network;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tracing::{info, warn};

/// The prefix and maximum length of a version 1 header.
const TEXT: &[u8] = b"PROXY ";
const TEXT_BYTES_MAX: usize = 107;
/// The prefix of a version 2 header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const FIXED_BYTES: usize = 16;
/// Maximum length of the rest of a version 2 header: addresses and extensions.
const REST_BYTES_MAX: usize = 4 * 1024;

/// Logs a warning if clients can choose the address that access rules see.
pub(super) fn warn_if_unrestricted(settings: &Grpc) {
    if settings.proxy_protocol && settings.trusted_proxies.is_empty() {
        warn!(
            "grpc.proxy_protocol is on without grpc.trusted_proxies, so any client can claim any source address: \
             list your load balancers in grpc.trusted_proxies"
        );
    }
}

/// Returns the address of the client behind a new connection from `peer`. Consumes the PROXY header, if there is one.
pub(super) async fn client_address(
    stream: &mut TcpStream,
    peer: SocketAddr,
    settings: &Grpc,
) -> io::Result<SocketAddr> {
    if !settings.proxy_protocol {
        return Ok(peer);
    }
    let mut first = [0; 8];
    let length = stream.peek(&mut first).await?;
    let has_header = may_be_header(&first[..length]);
    // A TCP health check sends nothing.
    if length > 0
        && let Err(reason) = check_sender(&settings.trusted_proxies, peer.ip(), has_header)
    {
        info!(%peer, "refusing a gRPC connection: {reason}");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    match has_header {
        true => Ok(read_header(stream).await?.unwrap_or(peer)),
        false => Ok(peer),
    }
}

/// A trusted proxy must send the header: if it did not, its clients could send their own through it.
fn check_sender(trusted: &[String], peer: IpAddr, has_header: bool) -> Result<(), &'static str> {
    let mut networks = trusted.iter().filter_map(|text| text.parse::<Network>().ok());
    match (networks.any(|network| network.contains(peer)), has_header) {
        (true, false) => Err("the peer is in grpc.trusted_proxies but sent no PROXY header; enable the header there"),
        (false, true) if !trusted.is_empty() => Err("the peer sent a PROXY header but is not in grpc.trusted_proxies"),
        _ => Ok(()),
    }
}

/// Returns whether a connection's first bytes could be the start of a header.
fn may_be_header(first: &[u8]) -> bool {
    let begins = |with: &[u8]| first.iter().zip(with).all(|(one, other)| one == other);
    !first.is_empty() && (begins(TEXT) || begins(SIGNATURE))
}

/// Reads the header from a connection that starts with one. Returns `None` if it has no source address.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut head = [0; FIXED_BYTES];
    stream.read_exact(&mut head[..TEXT.len()]).await?;
    if head[..TEXT.len()] == *TEXT {
        let mut line = Vec::new();
        // Byte by byte, so that nothing after the header is consumed.
        while !line.ends_with(b"\r\n") {
            if TEXT.len() + line.len() >= TEXT_BYTES_MAX {
                return Err(invalid_header());
            }
            line.push(stream.read_u8().await?);
        }
        return source_in_text(&line).ok_or_else(invalid_header);
    }
    stream.read_exact(&mut head[TEXT.len()..]).await?;
    let length = usize::from(u16::from_be_bytes([head[14], head[15]]));
    if head[..SIGNATURE.len()] != *SIGNATURE || head[12] >> 4 != 2 || length > REST_BYTES_MAX {
        return Err(invalid_header());
    }
    let mut rest = vec![0; length];
    stream.read_exact(&mut rest).await?;
    // The LOCAL command: the load balancer's own health check.
    if head[12] & 0xf == 0 {
        return Ok(None);
    }
    source(head[13], &rest).ok_or_else(invalid_header)
}

fn invalid_header() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid PROXY header")
}

/// Parses the text after `PROXY `: `TCP4 source destination port port`.
fn source_in_text(line: &[u8]) -> Option<Option<SocketAddr>> {
    let mut words = std::str::from_utf8(line).ok()?.trim_end().split(' ');
    match words.next()? {
        "TCP4" | "TCP6" => {}
        "UNKNOWN" => return Some(None),
        _ => return None,
    }
    let ip: IpAddr = words.next()?.parse().ok()?;
    let port = words.nth(1)?.parse().ok()?;
    Some(Some(SocketAddr::new(ip, port)))
}

fn source(family: u8, addresses: &[u8]) -> Option<Option<SocketAddr>> {
    let port = |at: usize| Some(u16::from_be_bytes(*addresses.get(at..)?.first_chunk()?));
    match family >> 4 {
        1 => {
            let ip = Ipv4Addr::from(*addresses.first_chunk::<4>()?);
            Some(Some(SocketAddr::new(ip.into(), port(8)?)))
        }
        2 => {
            let ip = Ipv6Addr::from(*addresses.first_chunk::<16>()?);
            Some(Some(SocketAddr::new(ip.into(), port(32)?)))
        }
        // Another address family, which has no port.
        _ => Some(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn taken(bytes: &[u8]) -> (Option<Option<SocketAddr>>, Vec<u8>) {
        let mut stream = bytes;
        let taken = read_header(&mut stream).await.ok();
        (taken, stream.to_vec())
    }

    #[tokio::test]
    async fn v1_and_v2_headers_are_stripped_and_payload_is_kept() {
        let source = Some(Some("10.1.2.3:5000".parse().unwrap()));
        let text = b"PROXY TCP4 10.1.2.3 10.0.0.1 5000 8081\r\nPRI *";
        assert_eq!(taken(text).await, (source, b"PRI *".to_vec()));
        let mut binary = SIGNATURE.to_vec();
        binary.extend([0x21, 0x11, 0, 12, 10, 1, 2, 3, 10, 0, 0, 1, 0x13, 0x88, 0x1f, 0x91]);
        binary.extend(b"PRI *");
        assert_eq!(taken(&binary).await, (source, b"PRI *".to_vec()));
        binary[12] = 0x20;
        assert_eq!(
            taken(&binary).await,
            (Some(None), b"PRI *".to_vec()),
            "the balancer's own"
        );
        assert_eq!(taken(b"PROXY UNKNOWN\r\n").await.0, Some(None));
    }

    #[tokio::test]
    async fn malformed_header_is_rejected() {
        for bytes in [
            &b"PROXY TCP4 nowhere\r\n"[..],
            &[b"PROXY TCP4 ".as_slice(), &[b'x'; 200]].concat(),
            b"PROXY TCP4 10.1.2.3",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            &[SIGNATURE.as_slice(), &[0x21, 0x11, 0, 2, 10, 1]].concat(),
            &[SIGNATURE.as_slice(), &[0x21, 0x11, 0xff, 0xff]].concat(),
        ] {
            assert_eq!(taken(bytes).await.0, None, "{bytes:?}");
        }
    }

    #[test]
    fn header_is_detected_by_its_prefix() {
        assert!(may_be_header(b"PROXY TCP4") && may_be_header(b"PRO") && may_be_header(SIGNATURE));
        assert!(!may_be_header(b"PRI *") && !may_be_header(&[0x16, 3, 1]) && !may_be_header(b""));
    }
}
