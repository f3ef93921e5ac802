//! Encodes and decodes offset message ids: the store address and the position of a message, in upper-case hex.
//!
//! | IP: 4 or 16 | port: 4 | position: 8 |, so 32 or 56 characters. Clients connect to the embedded address.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Length of an id with an IPv4 address.
pub const V4_BYTES: usize = 32;

/// Returns the id of the message at `position`, with `address` as its store address.
pub fn encode(address: SocketAddr, position: i64) -> String {
    let mut id = String::with_capacity(V4_BYTES);
    append(&mut id, address, position);
    id
}

/// Appends the result of [`encode`] to `id`.
pub fn append(id: &mut String, address: SocketAddr, position: i64) {
    match address.ip() {
        IpAddr::V4(ip) => push_hex(id, u64::from(u32::from(ip)), 8),
        IpAddr::V6(ip) => {
            let bits = u128::from(ip);
            push_hex(id, (bits >> 64) as u64, 16);
            push_hex(id, bits as u64, 16);
        }
    }
    push_hex(id, u64::from(address.port()), 8);
    push_hex(id, position as u64, 16);
}

/// Returns the address and position of an id, or `None` if it is malformed. Client unique keys have the same shape and
/// may decode successfully.
pub fn decode(id: &str) -> Option<(SocketAddr, i64)> {
    if !id.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    let ip_digits = match id.len() {
        32 => 8,
        56 => 32,
        _ => return None,
    };
    let (ip, rest) = id.split_at(ip_digits);
    let (port, position) = rest.split_at(8);
    let ip = match ip_digits {
        8 => IpAddr::from(u32::from_str_radix(ip, 16).ok()?.to_be_bytes()),
        _ => IpAddr::from(Ipv6Addr::from(u128::from_str_radix(ip, 16).ok()?)),
    };
    let port = u16::try_from(u32::from_str_radix(port, 16).ok()?).ok()?;
    let position = u64::from_str_radix(position, 16).ok()? as i64;
    Some((SocketAddr::new(ip, port), position))
}

fn push_hex(out: &mut String, value: u64, digits: usize) {
    // Avoids `format!` because every message that is stored or read gets an id.
    let digit = |index: usize| char::from(b"0123456789ABCDEF"[(value >> (4 * index)) as usize & 15]);
    out.extend((0..digits).rev().map(digit));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn message_id_matches_official_encoder() {
        let address: SocketAddr = "10.0.0.1:10911".parse().expect("an address");
        assert_eq!(encode(address, 1024), "0A00000100002A9F0000000000000400");
        assert_eq!(decode("0A00000100002A9F0000000000000400"), Some((address, 1024)));
        assert_eq!(decode("0a00000100002a9f0000000000000400"), Some((address, 1024)));
        for other in [
            "",
            "0A",
            "0A00000100012A9F0000000000000400",
            "+A00000100002A9F0000000000000400",
            "ä",
        ] {
            assert_eq!(decode(other), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(ip in any::<IpAddr>(), port in any::<u16>(), position in any::<i64>()) {
            let address = SocketAddr::new(ip, port);
            prop_assert_eq!(decode(&encode(address, position)), Some((address, position)));
        }

        #[test]
        fn decoding_arbitrary_text_does_not_panic(text in any::<String>()) {
            decode(&text);
        }
    }
}
