//! Parses and validates the names and addresses in a configuration.

use std::net::{IpAddr, Ipv6Addr};

/// A controller and the address of its controller port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerPeer {
    /// Stable name.
    pub name: String,
    /// `host:port`, resolved on every connection attempt.
    pub address: String,
}

/// Maximum length of a node name.
const NODE_NAME_BYTES_MAX: usize = 63;

impl ControllerPeer {
    /// Parses `node=host:port`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Some((name, address)) = text.split_once('=') else {
            return Err(format!("`{text}` is not of the form node=host:port"));
        };
        if let Some(fault) = node_name_fault(name) {
            return Err(format!("`{text}`: {fault}"));
        }
        match address_fault(address) {
            None => Ok(Self {
                name: name.to_owned(),
                address: address.to_owned(),
            }),
            Some(fault) => Err(format!("`{text}`: {fault}")),
        }
    }
}

/// Returns an error message if `address` is not `host:port`.
pub fn address_fault(address: &str) -> Option<String> {
    let is_valid = split_address(address).is_some();
    (!is_valid).then(|| format!("`{address}` is not of the form host:port"))
}

/// Returns an error message if `address` is neither empty, nor a host, nor `host:port`.
pub(super) fn optional_address_fault(address: &str) -> Option<String> {
    let is_valid = address.is_empty() || is_host(address) || split_address(address).is_some();
    (!is_valid).then(|| format!("`{address}` is not of the form host or host:port"))
}

/// Returns an error message if `advertise` is neither empty nor a host.
pub fn advertise_fault(advertise: &str) -> Option<String> {
    if advertise.is_empty() || is_host(advertise) {
        return None;
    }
    Some(match split_address(advertise) {
        Some((host, _)) => format!(
            "`{advertise}` has a port; give only the host, `{host}`. If clients reach a node at another port, set \
             client_address"
        ),
        None => format!("`{advertise}` is not a host name or an IP address"),
    })
}

/// Removes the brackets of an IPv6 address, and a port that the process listens on anyway. A wildcard address leads every caller to its
/// own machine, so it counts as unset.
pub(super) fn normalize_advertise(advertise: &mut String, own_ports: &[u16]) {
    let host = match split_address(advertise) {
        Some((host, port)) if own_ports.contains(&port) && !is_host(advertise) => host,
        _ => advertise.as_str(),
    };
    let host = without_brackets(host);
    let is_wildcard = host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
    *advertise = if is_wildcard { "" } else { host }.to_owned();
}

/// Splits entries that hold several values, as RocketMQ's `a:9876;b:9876` does.
pub(super) fn split_entries(list: &mut Vec<String>) {
    const SEPARATORS: [char; 2] = [';', ','];
    let values = list
        .iter()
        .flat_map(|entry| entry.trim().trim_end_matches(SEPARATORS).split(SEPARATORS));
    *list = values.map(|value| value.trim().to_owned()).collect();
}

fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    (port != 0 && is_host(host)).then_some((host, port))
}

/// Returns whether the text can be a host name or an IP address. Whether a name exists is for the resolver to say.
fn is_host(text: &str) -> bool {
    let without_scope = without_brackets(text).split('%').next();
    let is_ipv6 = without_scope.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    let is_punctuation = |next: char| next.is_whitespace() || ":;,/@=[]\"'".contains(next);
    is_ipv6 || !(text.is_empty() || text.contains(is_punctuation))
}

fn without_brackets(host: &str) -> &str {
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    inner.unwrap_or(host)
}

/// Returns an error message if `name` is not a valid node name.
pub fn node_name_fault(name: &str) -> Option<String> {
    if name.is_empty() || name.len() > NODE_NAME_BYTES_MAX {
        return Some(format!("a node name must have 1 to {NODE_NAME_BYTES_MAX} characters"));
    }
    if !name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    {
        return Some(format!(
            "node name `{name}` may contain only letters, digits, `-` and `_`"
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_members_parse_and_malformed_members_are_rejected() {
        let member = ControllerPeer::parse("n1=host:10912").unwrap();
        assert_eq!((member.name.as_str(), member.address.as_str()), ("n1", "host:10912"));
        for wrong in [
            "n1",
            "n1=",
            "n1=host",
            "n1=:1",
            "n1=host:0",
            "n1=host:x",
            "=host:1",
            "a b=host:1",
            "n1=http://host:1",
            "n1=host:1 n2=host:2",
        ] {
            assert!(ControllerPeer::parse(wrong).is_err(), "{wrong}");
        }
    }
}
