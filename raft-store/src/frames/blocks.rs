//! Encodes version 2 of an entry's payload: small blocks of frames, each compressed and with its own checksum. A reader
//! of one frame then fetches, verifies and decompresses only its block.
//!
//! ```text
//! payload: | 0x82 | blocks: u16 | table | crc of all bytes so far: u32 | the blocks |
//! table:   per block: | slot after its last frame: u16 | its end, from the first block's start: u32 | its crc: u32 |
//! block:   | first slot: u16 | plain length: u32 | plain data, or an LZ4 block if that is shorter |
//! plain:   per frame: | length: u32 | frame |
//! ```
//!
//! Numbers are big-endian, and checksums are CRC32C.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use super::{FRAMES_BYTES_MAX, FRAMES_MAX, Frames, MalformedFrames, pack_all};
use crate::format::VERSION_MARK;

/// The first byte of the payload.
pub(super) const MARK: u8 = VERSION_MARK + 2;

/// The stored size that the packer aims at. Such a block spans fewer than two pages on average.
pub(crate) const BLOCK_BYTES: usize = 3 << 10;
/// The most plain bytes in a block of several frames, which bounds the work to read one of them.
const SHARED_PLAIN_BYTES_MAX: usize = 16 << 10;
/// The most plain bytes in an entry, and thus in a block.
const PLAIN_BYTES_MAX: usize = FRAMES_BYTES_MAX + LENGTH_BYTES * FRAMES_MAX;
/// LZ4 cannot expand its input further.
const EXPANSION_MAX: usize = 255;
/// The packer does not keep larger buffers between entries.
const KEPT_BUFFER_BYTES_MAX: usize = 512 << 10;

const PREFIX_BYTES: usize = 3;
const ROW_BYTES: usize = 10;
const CRC_BYTES: usize = 4;
const BLOCK_HEADER_BYTES: usize = 6;
const LENGTH_BYTES: usize = 4;

/// Locates one block within its payload. The checksum makes a read at a wrong position fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRef {
    start: u32,
    end: u32,
    crc: u32,
}

impl BlockRef {
    /// The size of [`BlockRef::to_bytes`].
    pub const BYTES: usize = 12;

    /// Encodes the start, the end and the checksum.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let fields = [self.start, self.end, self.crc].map(u32::to_be_bytes);
        fields.as_flattened().try_into().expect("three fields of four bytes")
    }

    /// The inverse of [`BlockRef::to_bytes`].
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        let [start, end, crc] = [0, 4, 8].map(|at| u32_at(bytes, at));
        Self { start, end, crc }
    }

    /// Returns the block's bytes within the payload.
    pub(crate) fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }

    /// Verifies and decodes the bytes at [`BlockRef::range`].
    pub(crate) fn decode(self, stored: &Bytes) -> Result<Block, MalformedFrames> {
        if crc32c::crc32c(stored) != self.crc {
            return Err(MalformedFrames);
        }
        let first_slot = StoredBlock::parse(stored, 0..stored.len())?.first_slot;
        let frames = decode(stored, first_slot, std::iter::once(0..stored.len()))?;
        Ok(Block { first_slot, frames })
    }
}

/// Consecutive frames of an entry: those of one block, or all.
#[derive(Clone, Debug)]
pub struct Block {
    first_slot: usize,
    frames: Frames,
}

impl Block {
    /// Returns the frame in a slot of the entry, if it is one of these.
    pub fn get(&self, slot: usize) -> Option<Bytes> {
        self.frames.get(slot.checked_sub(self.first_slot)?)
    }

    /// Returns the size of the frames in memory.
    pub fn bytes_len(&self) -> usize {
        self.frames.bytes_len()
    }
}

impl From<Frames> for Block {
    fn from(frames: Frames) -> Self {
        Self { first_slot: 0, frames }
    }
}

/// The verified table of a payload.
#[derive(Clone, Debug)]
pub(crate) struct BlockTable {
    rows: Bytes,
}

impl BlockTable {
    /// Returns how many of a payload's first bytes [`BlockTable::parse`] needs, or `None` if it has another version.
    pub fn bytes_needed(start: &[u8]) -> Option<usize> {
        let [MARK, high, low, ..] = *start else { return None };
        Some(head_bytes(u16::from_be_bytes([high, low]).into()))
    }

    /// Parses the table from the first bytes of a payload of `payload_bytes`.
    pub fn parse(start: &Bytes, payload_bytes: usize) -> Result<Self, MalformedFrames> {
        let needed = Self::bytes_needed(start).filter(|needed| *needed <= start.len());
        let rows_end = needed.ok_or(MalformedFrames)? - CRC_BYTES;
        if crc32c::crc32c(&start[..rows_end]) != u32_at(start, rows_end) {
            return Err(MalformedFrames);
        }
        let table = Self {
            rows: start.slice(PREFIX_BYTES..rows_end),
        };
        let (mut slots, mut bytes) = (0, 0);
        for row in table.rows() {
            if end_slot(row) <= slots || end_offset(row) < bytes {
                return Err(MalformedFrames);
            }
            (slots, bytes) = (end_slot(row), end_offset(row));
        }
        let is_whole = rows_end + CRC_BYTES + bytes == payload_bytes && u32::try_from(payload_bytes).is_ok();
        (is_whole && slots <= FRAMES_MAX)
            .then_some(table)
            .ok_or(MalformedFrames)
    }

    /// Returns the block that holds a slot.
    pub fn block_of(&self, slot: usize) -> Option<BlockRef> {
        let number = self.rows().partition_point(|row| end_slot(row) <= slot);
        (number < self.rows().len()).then(|| self.block(number))
    }

    pub fn blocks(&self) -> usize {
        self.rows().len()
    }

    fn rows(&self) -> &[[u8; ROW_BYTES]] {
        self.rows.as_chunks().0
    }

    fn block(&self, number: usize) -> BlockRef {
        let rows = self.rows();
        let in_payload = |offset: usize| (head_bytes(rows.len()) + offset) as u32;
        BlockRef {
            start: in_payload(number.checked_sub(1).map_or(0, |before| end_offset(&rows[before]))),
            end: in_payload(end_offset(&rows[number])),
            crc: u32_at(&rows[number], 6),
        }
    }
}

const fn head_bytes(blocks: usize) -> usize {
    PREFIX_BYTES + blocks * ROW_BYTES + CRC_BYTES
}

fn end_slot(row: &[u8; ROW_BYTES]) -> usize {
    u16::from_be_bytes([row[0], row[1]]).into()
}

fn end_offset(row: &[u8; ROW_BYTES]) -> usize {
    u32_at(row, 2) as usize
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// The header of a block, and where its data is.
struct StoredBlock {
    first_slot: usize,
    plain_bytes: usize,
    data: Range<usize>,
}

impl StoredBlock {
    fn parse(stored: &[u8], block: Range<usize>) -> Result<Self, MalformedFrames> {
        let header = stored[block.clone()].first_chunk::<BLOCK_HEADER_BYTES>();
        let header = header.ok_or(MalformedFrames)?;
        let (plain_bytes, data) = (u32_at(header, 2) as usize, block.start + BLOCK_HEADER_BYTES..block.end);
        if !(data.len()..=data.len() * EXPANSION_MAX).contains(&plain_bytes) {
            return Err(MalformedFrames);
        }
        Ok(Self {
            first_slot: u16::from_be_bytes([header[0], header[1]]).into(),
            plain_bytes,
            data,
        })
    }

    fn is_compressed(&self) -> bool {
        self.data.len() < self.plain_bytes
    }
}

/// Decodes a whole payload. Skips the checksums of the blocks, because that of the record covers them.
pub(super) fn unpack(payload: Bytes) -> Result<Frames, MalformedFrames> {
    let table = BlockTable::parse(&payload, payload.len())?;
    let blocks = (0..table.blocks()).map(|number| table.block(number).range());
    let frames = decode(&payload, 0, blocks.clone())?;
    // Otherwise a reader of one block could find other frames than apply did.
    let next_slots = blocks.skip(1).map(|block| StoredBlock::parse(&payload, block));
    let next_slots = next_slots.map(|block| block.map(|block| block.first_slot));
    let mut rows = table.rows().iter().zip(next_slots.chain([Ok(frames.len())]));
    if !rows.all(|(row, next_slot)| next_slot == Ok(end_slot(row))) {
        return Err(MalformedFrames);
    }
    let table = Some(table);
    Ok(Frames { table, ..frames })
}

/// Decodes consecutive blocks. If none is compressed, the frames are slices of `stored`.
fn decode(
    stored: &Bytes,
    first_slot: usize,
    blocks: impl Iterator<Item = Range<usize>>,
) -> Result<Frames, MalformedFrames> {
    let blocks = blocks.map(|block| StoredBlock::parse(stored, block));
    let blocks: Vec<StoredBlock> = blocks.collect::<Result<_, _>>()?;
    let plain_bytes: usize = blocks.iter().map(|block| block.plain_bytes).sum();
    if plain_bytes > PLAIN_BYTES_MAX {
        return Err(MalformedFrames);
    }
    let is_compressed = blocks.iter().any(StoredBlock::is_compressed);
    let mut plain = Vec::with_capacity(if is_compressed { plain_bytes } else { 0 });
    let mut ranges = Vec::new();
    for block in blocks {
        if block.first_slot != first_slot + ranges.len() {
            return Err(MalformedFrames);
        }
        if !is_compressed {
            split_frames(stored, block.data, &mut ranges)?;
            continue;
        }
        let start = plain.len();
        if block.is_compressed() {
            plain.resize(start + block.plain_bytes, 0);
            if decompress_into(&stored[block.data], &mut plain[start..]).ok() != Some(block.plain_bytes) {
                return Err(MalformedFrames);
            }
        } else {
            plain.extend_from_slice(&stored[block.data]);
        }
        split_frames(&plain, start..plain.len(), &mut ranges)?;
    }
    Ok(Frames {
        data: if is_compressed { plain.into() } else { stored.clone() },
        ranges: ranges.into(),
        table: None,
    })
}

/// Appends the positions of the frames in the plain data of one block.
fn split_frames(bytes: &[u8], mut plain: Range<usize>, ranges: &mut Vec<Range<u32>>) -> Result<(), MalformedFrames> {
    while !plain.is_empty() {
        let length = bytes[plain.clone()].first_chunk::<LENGTH_BYTES>();
        let start = plain.start + LENGTH_BYTES;
        let end = start + u32::from_be_bytes(*length.ok_or(MalformedFrames)?) as usize;
        if end > plain.end || ranges.len() == FRAMES_MAX {
            return Err(MalformedFrames);
        }
        ranges.push(start as u32..end as u32);
        plain.start = end;
    }
    Ok(())
}

/// Packs frames into payloads of blocks.
#[derive(Debug)]
pub struct BlockPacker {
    /// The plain size that is expected to compress to [`BLOCK_BYTES`].
    plain_bytes_wanted: usize,
    plain: Vec<u8>,
    compressed: Vec<u8>,
    rows: Vec<u8>,
    blocks: Vec<u8>,
}

impl Default for BlockPacker {
    fn default() -> Self {
        Self {
            plain_bytes_wanted: BLOCK_BYTES,
            plain: Vec::new(),
            compressed: Vec::new(),
            rows: Vec::new(),
            blocks: Vec::new(),
        }
    }
}

impl BlockPacker {
    /// Packs `frames` into a payload. Uses version 1 where blocks gain nothing: for a single block that does not shrink.
    /// `allocate` returns a buffer of the given capacity.
    ///
    /// # Panics
    /// With more than [`FRAMES_MAX`] frames, or more than [`FRAMES_BYTES_MAX`] bytes of them.
    pub fn pack<'a>(
        &mut self,
        frames: impl Iterator<Item = &'a Bytes> + Clone,
        allocate: impl FnOnce(usize) -> BytesMut,
    ) -> Bytes {
        let (count, bytes) = (frames.clone().count(), frames.clone().map(Bytes::len).sum::<usize>());
        assert!(
            count <= FRAMES_MAX && bytes <= FRAMES_BYTES_MAX,
            "{count} frames of {bytes} bytes exceed the limits of an entry"
        );
        let mut first_slot = 0;
        for (slot, frame) in frames.clone().enumerate() {
            if slot > first_slot && self.plain.len() + LENGTH_BYTES + frame.len() > self.plain_bytes_wanted {
                let plain_bytes = self.plain.len();
                let wanted = BLOCK_BYTES * plain_bytes / self.close_block(first_slot..slot);
                (self.plain_bytes_wanted, first_slot) = (wanted.min(SHARED_PLAIN_BYTES_MAX), slot);
            }
            self.plain.put_u32(frame.len() as u32);
            self.plain.put_slice(frame);
        }
        if count > 0 {
            self.close_block(first_slot..count);
        }
        let blocks = self.rows.len() / ROW_BYTES;
        let payload_bytes = head_bytes(blocks) + self.blocks.len();
        let payload = if blocks > 1 || payload_bytes < bytes {
            let mut payload = allocate(payload_bytes);
            payload.put_u8(MARK);
            payload.put_u16(blocks as u16);
            payload.put_slice(&self.rows);
            payload.put_u32(crc32c::crc32c(&payload));
            payload.put_slice(&self.blocks);
            payload.freeze()
        } else {
            pack_all(frames, allocate)
        };
        self.rows.clear();
        self.blocks.clear();
        for buffer in [&mut self.plain, &mut self.compressed, &mut self.blocks] {
            if buffer.capacity() > KEPT_BUFFER_BYTES_MAX {
                *buffer = Vec::new();
            }
        }
        payload
    }

    /// Turns the collected frames into a block. Returns the stored size of its data.
    fn close_block(&mut self, slots: Range<usize>) -> usize {
        let room = get_maximum_output_size(self.plain.len());
        if self.compressed.len() < room {
            self.compressed.resize(room, 0);
        }
        let compressed = compress_into(&self.plain, &mut self.compressed).expect("there is room for any result");
        // A smaller gain is not worth a decompression on every replica and in every read.
        let is_worthwhile = compressed < self.plain.len() - self.plain.len() / 8;
        let data = match is_worthwhile {
            true => &self.compressed[..compressed],
            false => &self.plain[..],
        };
        let (start, data_bytes) = (self.blocks.len(), data.len());
        self.blocks.put_u16(slots.start as u16);
        self.blocks.put_u32(self.plain.len() as u32);
        self.blocks.put_slice(data);
        self.rows.put_u16(slots.end as u16);
        self.rows.put_u32(self.blocks.len() as u32);
        self.rows.put_u32(crc32c::crc32c(&self.blocks[start..]));
        self.plain.clear();
        data_bytes
    }
}

#[cfg(test)]
#[path = "blocks_test.rs"]
mod tests;
