//! Encodes the payload of a normal Raft entry: the frames (commands) of one batch.
//!
//! A frame's number within its entry is its *slot*. The log index and the slot identify a frame permanently.
//!
//! Version 1, big-endian: `count: u16 | end offset of each frame, from the first frame's start: u32 × count | frames`.
//! [`blocks`] describes version 2.

pub mod blocks;

use std::ops::Range;
use std::sync::Arc;

use blocks::{BlockRef, BlockTable};
use bytes::{BufMut, Bytes, BytesMut};

use crate::format::{ENTRY, NewerFormat};

/// Most frames in one entry: slots are 11 bits wide where positions are shown to clients.
pub const FRAMES_MAX: usize = 2048;
/// The maximum total size of the frames in one entry. It bounds what a payload may decompress to.
pub const FRAMES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A parsed payload. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Frames {
    /// The payload, or its decompressed blocks.
    data: Bytes,
    /// Where each frame is in `data`.
    ranges: Arc<[Range<u32>]>,
    table: Option<BlockTable>,
}

/// The payload is not a list of frames. Only an incompatible or faulty peer can cause this, because records on disk are
/// protected by their checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry payload is not a list of frames")]
pub struct MalformedFrames;

impl Frames {
    /// Parses the frames of an entry. A malformed payload counts as empty: only a foreign proposer can have created it,
    /// and every replica treats the same bytes alike.
    pub(crate) fn of_entry(payload: Bytes) -> Result<Self, NewerFormat> {
        let first = payload.first().copied().unwrap_or_default();
        Self::parse(payload).or_else(|_| {
            ENTRY.check_first_byte(first)?;
            Ok(Self::parse(pack(&[])).expect("an empty list of frames is well-formed"))
        })
    }

    /// Parses and validates a payload of either version, so that every later access is in bounds.
    pub fn parse(payload: Bytes) -> Result<Self, MalformedFrames> {
        if payload.first() == Some(&blocks::MARK) {
            return blocks::unpack(payload);
        }
        let (count, rest) = payload.split_first_chunk().ok_or(MalformedFrames)?;
        let count = usize::from(u16::from_be_bytes(*count));
        let ends = rest.get(..4 * count).filter(|_| count <= FRAMES_MAX);
        let first = 2 + 4 * count as u32;
        let mut start = first;
        let ranges = ends.ok_or(MalformedFrames)?.as_chunks().0.iter().map(|end| {
            let end = u32::from_be_bytes(*end).saturating_add(first);
            std::mem::replace(&mut start, end)..end
        });
        let ranges: Arc<[Range<u32>]> = ranges.collect();
        if start as usize != payload.len() || ranges.iter().any(|range| range.start > range.end) {
            return Err(MalformedFrames);
        }
        Ok(Self {
            data: payload,
            ranges,
            table: None,
        })
    }

    /// Number of frames.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Bytes of the whole payload, after decompression.
    pub fn bytes_len(&self) -> usize {
        self.data.len()
    }

    /// True for a payload without frames.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The frame in `slot`, or `None` past the end.
    pub fn get(&self, slot: usize) -> Option<Bytes> {
        let range = self.ranges.get(slot)?;
        Some(self.data.slice(range.start as usize..range.end as usize))
    }

    /// Like [`Frames::get`], but borrows the frame.
    pub fn slice(&self, slot: usize) -> Option<&[u8]> {
        let range = self.ranges.get(slot)?;
        Some(&self.data[range.start as usize..range.end as usize])
    }

    /// All frames in slot order.
    pub fn iter(&self) -> impl Iterator<Item = Bytes> + '_ {
        (0..self.len()).filter_map(|slot| self.get(slot))
    }

    /// Like [`Frames::iter`], but borrows the frames.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let ranges = self.ranges.iter();
        ranges.map(|range| &self.data[range.start as usize..range.end as usize])
    }

    /// Returns the block that holds a slot, if the payload has several blocks.
    pub fn block_of(&self, slot: usize) -> Option<BlockRef> {
        self.table.as_ref().filter(|table| table.blocks() > 1)?.block_of(slot)
    }
}

/// Packs `frames` into a payload of version 1.
///
/// # Panics
/// With more than [`FRAMES_MAX`] frames, or 4 GiB of them. The accumulator closes a batch long before that.
pub fn pack(frames: &[Bytes]) -> Bytes {
    pack_all(frames.iter(), BytesMut::with_capacity)
}

/// Like [`pack`], for any iterator of frames. `allocate` returns a buffer of the given capacity.
pub(crate) fn pack_all<'a>(
    frames: impl Iterator<Item = &'a Bytes> + Clone,
    allocate: impl FnOnce(usize) -> BytesMut,
) -> Bytes {
    let count = frames.clone().count();
    assert!(count <= FRAMES_MAX, "an entry holds at most {FRAMES_MAX} frames");
    let bytes: usize = frames.clone().map(Bytes::len).sum();
    let mut payload = allocate(2 + 4 * count + bytes);
    payload.put_u16(u16::try_from(count).expect("at most FRAMES_MAX"));
    let mut end = 0;
    for frame in frames.clone() {
        end += frame.len();
        payload.put_u32(u32::try_from(end).expect("an entry is far below 4 GiB"));
    }
    for frame in frames {
        payload.put_slice(frame);
    }
    payload.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_and_parse_round_trip() {
        let input = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let frames = Frames::parse(pack(&input)).unwrap();
        assert_eq!(frames.iter().collect::<Vec<_>>(), input);
        assert_eq!(frames.slices().collect::<Vec<_>>(), input);
        assert_eq!(frames.get(3), None);
    }

    #[test]
    fn newer_payload_is_rejected_and_malformed_payload_has_no_frames() {
        let later = Frames::of_entry(Bytes::from_static(&[0x83, 1])).unwrap_err();
        assert_eq!(later, ENTRY.newer(3));
        for payload in [&[][..], &[0x7f, 0xff], &[0, 1], &[0x82, 1]] {
            assert!(Frames::of_entry(Bytes::from_static(payload)).unwrap().is_empty());
        }
    }

    #[test]
    fn truncated_payload_is_rejected() {
        let payload = pack(&[Bytes::from_static(b"one"), Bytes::from_static(b"two")]);
        for end in 0..payload.len() {
            assert!(Frames::parse(payload.slice(..end)).is_err(), "cut at {end}");
        }
    }
}
