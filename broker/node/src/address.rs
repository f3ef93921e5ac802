//! Resolves a node's advertised host name to the IP address that clients are given.

use std::net::SocketAddr;

use flotilla_process::dns;

/// Resolves `host`. Prefers IPv4, because stored messages carry four-byte addresses.
pub async fn resolve(host: &str, port: u16) -> Option<SocketAddr> {
    let found = dns::addresses(host).await.ok()?;
    let address = found.iter().find(|address| address.is_ipv4()).or(found.first())?;
    Some(SocketAddr::new(*address, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ip_literals_and_host_names_resolve() {
        assert_eq!(resolve("10.1.2.3", 5).await, Some("10.1.2.3:5".parse().unwrap()));
        assert_eq!(
            resolve("localhost", 5).await.map(|address| address.ip().is_loopback()),
            Some(true)
        );
        assert_eq!(resolve("no such host", 5).await, None);
    }
}
