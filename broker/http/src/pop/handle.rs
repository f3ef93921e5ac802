//! Encodes the receipt handle of a message received over HTTP.
//!
//! The handle is the Base64 of `version: 1 | group length: 1, group | queue: 4 | offset: 8 | pop time: 8 | checksum:
//! 8`. The checksum covers the topic and the preceding bytes. It distinguishes a handle from other text but does not
//! prevent forgery: a user who may receive messages may also acknowledge them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::{Buf, BufMut};
use flotilla_raft_store::format::{Format, Unreadable};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub const FORMAT: Format = Format::new("handle of a received message", 1);
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReceiptHandle {
    pub(super) group: String,
    pub(super) queue: u32,
    pub(super) offset: i64,
    pub(super) pop_time: i64,
}

impl ReceiptHandle {
    /// Encodes the handle for a message of `topic`.
    pub(super) fn encode(&self, topic: &str) -> String {
        let mut bytes = vec![FORMAT.known as u8];
        bytes.put_u8(u8::try_from(self.group.len()).expect("names of groups are checked to be short"));
        bytes.put_slice(self.group.as_bytes());
        bytes.put_u32(self.queue);
        bytes.put_i64(self.offset);
        bytes.put_i64(self.pop_time);
        bytes.put_u64(checksum(topic, &bytes));
        BASE64.encode(bytes)
    }

    /// Decodes a handle and verifies that it belongs to `topic`.
    pub(super) fn decode(text: &str, topic: &str) -> Result<Self, Unreadable> {
        let bytes = BASE64.decode(text).map_err(|_| Unreadable::Damaged)?;
        let (bytes, stored) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(Unreadable::Damaged)?;
        if u64::from_be_bytes(*stored) != checksum(topic, bytes) {
            return Err(Unreadable::Damaged);
        }
        let (version, fields) = bytes.split_first().ok_or(Unreadable::Damaged)?;
        FORMAT.check((*version).into())?;
        Self::decode_fields(fields).ok_or(Unreadable::Damaged)
    }

    fn decode_fields(mut bytes: &[u8]) -> Option<Self> {
        let length = usize::from(bytes.try_get_u8().ok()?);
        let (group, mut rest) = bytes.split_at_checked(length)?;
        let handle = Self {
            group: std::str::from_utf8(group).ok()?.to_owned(),
            queue: rest.try_get_u32().ok()?,
            offset: rest.try_get_i64().ok()?,
            pop_time: rest.try_get_i64().ok()?,
        };
        rest.is_empty().then_some(handle)
    }
}

fn checksum(topic: &str, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, xxh3_64(topic.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_round_trips_and_rejects_corrupt_text() {
        let handle = ReceiptHandle {
            group: "G".to_owned(),
            queue: 3,
            offset: 1 << 40,
            pop_time: 1_700_000_000_000,
        };
        let text = handle.encode("T");
        let refused = Err(Unreadable::Damaged);
        assert_eq!(ReceiptHandle::decode(&text, "T"), Ok(handle));
        assert_eq!(ReceiptHandle::decode(&text, "U"), refused, "of another topic");
        for end in 0..text.len() {
            assert_eq!(ReceiptHandle::decode(&text[..end], "T"), refused, "cut at {end}");
        }
        for place in 0..text.len() {
            let mut other = text.clone().into_bytes();
            other[place] = if other[place] == b'A' { b'B' } else { b'A' };
            let other = String::from_utf8(other).unwrap();
            assert_eq!(ReceiptHandle::decode(&other, "T"), refused, "{other}");
        }
        let mut later = vec![2, 7];
        later.put_u64(checksum("T", &later));
        assert_eq!(
            ReceiptHandle::decode(&BASE64.encode(later), "T"),
            Err(FORMAT.newer(2).into())
        );
    }
}
