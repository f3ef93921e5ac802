//! Encodes strings, node names and addresses in the calls between nodes.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};

pub(super) fn put_address(out: &mut BytesMut, address: SocketAddrV4) {
    out.put_slice(&address.ip().octets());
    out.put_u16(address.port());
}

pub(super) fn take_address(rest: &mut &[u8]) -> Option<SocketAddrV4> {
    let ip = Ipv4Addr::from(rest.try_get_u32().ok()?);
    Some(SocketAddrV4::new(ip, rest.try_get_u16().ok()?))
}

/// Writes a node name as `length: 1 | name`.
pub(super) fn put_name(out: &mut BytesMut, name: &str) {
    out.put_u8(u8::try_from(name.len()).expect("node names are checked to be short when settings are read"));
    out.put_slice(name.as_bytes());
}

pub(super) fn take_name<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(rest.try_get_u8().ok()?);
    let (name, after) = rest.split_at_checked(length)?;
    *rest = after;
    std::str::from_utf8(name).ok()
}

/// Writes `length: 2 | text`. A longer text is written as empty: such names are rejected on input, so neither can
/// match.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    let length = u16::try_from(text.len()).unwrap_or_default();
    out.put_u16(length);
    out.put_slice(&text.as_bytes()[..usize::from(length)]);
}

pub(super) fn take_text<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(rest.try_get_u16().ok()?);
    let (text, after) = rest.split_at_checked(length)?;
    *rest = after;
    std::str::from_utf8(text).ok()
}

/// Writes a duration as 8 bytes of microseconds.
pub(super) fn put_duration(out: &mut BytesMut, duration: Duration) {
    out.put_u64(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
}

pub(super) fn take_duration(from: &mut &[u8]) -> Option<Duration> {
    from.try_get_u64().ok().map(Duration::from_micros)
}
