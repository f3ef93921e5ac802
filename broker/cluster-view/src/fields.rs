//! Encodes strings, node names and addresses in the calls between nodes.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};

/// Writes `kind: 1 | payload`. The payload has no length, so nothing can follow it.
pub(super) fn put_tagged(out: &mut BytesMut, kind: u8, payload: impl AsRef<[u8]>) {
    out.put_u8(kind);
    out.put_slice(payload.as_ref());
}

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
    std::str::from_utf8(rest.split_off(..length)?).ok()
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
    std::str::from_utf8(rest.split_off(..length)?).ok()
}

/// Writes a duration as 8 bytes of microseconds.
pub(super) fn put_duration(out: &mut BytesMut, duration: Duration) {
    out.put_u64(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
}

pub(super) fn take_duration(from: &mut &[u8]) -> Option<Duration> {
    from.try_get_u64().ok().map(Duration::from_micros)
}
