//! Encodes the marker, a two-slot file that records where the log starts.
//!
//! Everything that must change atomically is stored in it: the Raft start (a purge touches no log file), the physical
//! start (earlier files are leftovers of an interrupted removal), and the directory that holds the current log files (a
//! snapshot is installed by recording its directory here).
//!
//! Value layout, big-endian: `generation: 8 | start offset: 8 | purged: 17 | known synced: 17`. The first byte is 0 in
//! the first version (see [`crate::format`]).

use bytes::{BufMut, BytesMut};

use super::file::{log_id_at, put_log_id};
use super::record::u64_at;
use crate::format::{MARKER, Unreadable};
use crate::log_id::LogId;

const VALUE_BYTES: usize = 8 + 8 + 17 + 17;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Marker {
    /// The number of the directory that holds the log files.
    pub generation: u64,
    /// First log offset of the first log file.
    pub start_offset: u64,
    /// The last entry that Raft no longer reads.
    pub purged: Option<LogId>,
    /// An entry known to be durable: the last one at a clean shutdown, or before an idle period.
    pub synced: Option<LogId>,
}

impl Marker {
    pub fn encode(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(VALUE_BYTES);
        out.put_u64(self.generation);
        out.put_u64(self.start_offset);
        put_log_id(&mut out, self.purged);
        put_log_id(&mut out, self.synced);
        out
    }

    pub fn decode(value: &[u8]) -> Result<Self, Unreadable> {
        MARKER.check_first_byte(*value.first().ok_or(Unreadable::Damaged)?)?;
        if value.len() != VALUE_BYTES {
            return Err(Unreadable::Damaged);
        }
        Ok(Self {
            generation: u64_at(value, 0),
            start_offset: u64_at(value, 8),
            purged: log_id_at(value, 16),
            synced: log_id_at(value, 33),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips() {
        for purged in [None, Some(LogId::new(2, 9))] {
            let marker = Marker {
                generation: 3,
                start_offset: 4096,
                purged,
                synced: Some(LogId::new(3, 12)),
            };
            assert_eq!(Marker::decode(&marker.encode()), Ok(marker));
        }
        assert_eq!(Marker::decode(b""), Err(Unreadable::Damaged));
        assert_eq!(Marker::decode(&[0x82, 1]), Err(MARKER.newer(2).into()));
    }
}
