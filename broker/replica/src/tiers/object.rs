//! Encodes and decodes an object with tiered messages: its blocks, then a footer.
//!
//! ```text
//! block:  | version: 1 | then per message: log index: 8, slot: 2, store time: 8, tag hash: 4, length: 4, message |
//! footer: | version: 1 | then per block: queue: 4, first offset: 8, count: 4, and that many short hashes: 4 |
//! ```
//!
//! The hashes are those of the messages' keys and positions. The state has the byte range and checksum of each part, as it
//! is stored. In version 2, all that follows the version is one zstd frame. Only blocks that shrink have that version.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use flotilla_api::message::peek_properties;
use flotilla_api::properties;
use flotilla_bucket::compression;
use flotilla_raft_store::format::Format;
use flotilla_state::KeyHashes;
use flotilla_state::codec::{Decoder, Malformed};
use flotilla_state::limits::STORED_MESSAGE_BYTES_MAX;
use flotilla_state::records::QueueId;
use flotilla_state::topics::archive::position_hash;
use flotilla_state::topics::tiers::{Block, ObjectPart, TieredObject};
use flotilla_store::machine::LocatedMessage;
use xxhash_rust::xxh3::xxh3_64;

const PLAIN: u8 = 1;
const COMPRESSED: u8 = 2;
pub const FORMAT: Format = Format::new("object of tiered messages", COMPRESSED as u32);

/// Maximum size of a block before compression, unless it has a single message.
pub(super) const BLOCK_BYTES_MAX: usize = 1 << 20;
/// Bytes before each message in a block.
const HEAD_BYTES: usize = 26;
/// Maximum size of any block after decompression.
const DECOMPRESSED_BYTES_MAX: usize = HEAD_BYTES + STORED_MESSAGE_BYTES_MAX;

/// Returns the hashes under which the key index has a message in wire form.
pub fn key_hashes(topic: &str, message: &[u8]) -> KeyHashes {
    let text = peek_properties(message).unwrap_or_default();
    let [unique_key, keys] = [properties::UNIQUE_KEY, properties::KEYS].map(|name| properties::get(text, name));
    KeyHashes::of(topic, unique_key, keys)
}

fn short_hash(hash: u64) -> [u8; 4] {
    (hash as u32).to_be_bytes()
}

struct BlockBuffer {
    block: Block,
    /// The end of the block's segment.
    segment_end: i64,
    bytes: Vec<u8>,
    hashes: Vec<[u8; 4]>,
}

impl BlockBuffer {
    fn accepts(&self, located: &LocatedMessage, message_bytes: usize) -> bool {
        located.queue_offset == self.block.offsets().end
            && located.queue_offset < self.segment_end
            && located.store_time >= self.block.last_store_time
            && self.bytes.len() + HEAD_BYTES + message_bytes <= BLOCK_BYTES_MAX
    }

    /// Compresses the block if it shrinks. It becomes the only copy of its messages, so it must decompress to them.
    fn compress(&mut self) {
        let plain = &self.bytes[1..];
        if let Some(frame) = compression::compress(&[plain])
            && compression::decompress(&frame, DECOMPRESSED_BYTES_MAX).is_ok_and(|read| read == plain)
        {
            self.bytes = [&[COMPRESSED][..], &frame].concat();
        }
    }
}

/// Collects the messages of one topic, in log order.
#[derive(Default)]
pub struct ObjectBuilder {
    queues: BTreeMap<u32, Vec<BlockBuffer>>,
    blocks: usize,
    bytes: u64,
    object: TieredObject,
}

impl ObjectBuilder {
    pub fn blocks(&self) -> usize {
        self.blocks
    }

    /// Returns the approximate size of the object before compression.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Describes the messages so far.
    pub fn object(&self) -> &TieredObject {
        &self.object
    }

    /// Adds a message. `segment` returns the generation and the end of its segment; if that is gone, so is the message.
    pub fn push(
        &mut self,
        topic: &str,
        located: &LocatedMessage,
        message: &[u8],
        segment: impl FnOnce() -> Option<(u32, i64)>,
    ) {
        let (queue, time) = (located.queue.queue(), located.store_time);
        let buffers = self.queues.entry(queue).or_default();
        if !buffers.last().is_some_and(|last| last.accepts(located, message.len())) {
            let Some((generation, segment_end)) = segment() else {
                return;
            };
            buffers.push(BlockBuffer {
                block: Block {
                    queue,
                    generation,
                    first_offset: located.queue_offset,
                    first_log_index: located.log_index,
                    first_store_time: time,
                    ..Block::default()
                },
                segment_end,
                bytes: vec![PLAIN],
                hashes: Vec::new(),
            });
            self.blocks += 1;
        }
        let Some(buffer) = buffers.last_mut() else { return };
        buffer.block.messages += 1;
        buffer.block.last_store_time = time;
        let out = &mut buffer.bytes;
        out.put_u64(located.log_index);
        out.put_u16(located.slot);
        out.put_i64(time);
        out.put_i32(located.tag_hash);
        out.put_u32(message.len() as u32);
        out.put_slice(message);
        let keys = key_hashes(topic, message);
        let position = position_hash(located.log_index, located.slot);
        let hashes = keys.as_slice().iter().copied().chain([position]);
        buffer.hashes.extend(hashes.map(short_hash));

        let object = &mut self.object;
        if self.bytes == 0 {
            object.first_log_index = located.log_index;
            (object.oldest_store_time, object.newest_store_time) = (time, time);
        }
        object.last_log_index = located.log_index;
        object.oldest_store_time = object.oldest_store_time.min(time);
        object.newest_store_time = object.newest_store_time.max(time);
        object.message_bytes += message.len() as u64;
        self.bytes += (HEAD_BYTES + message.len() + 4 * (keys.as_slice().len() + 1)) as u64;
    }

    /// Like [`Self::finish`], but compresses each block that shrinks. Needs `Feature::Compression` and a blocking thread.
    pub fn finish_compressed(mut self, name: String) -> (TieredObject, Vec<Block>, Vec<Bytes>) {
        self.queues.values_mut().flatten().for_each(BlockBuffer::compress);
        self.finish(name)
    }

    /// Returns the records of the object and its blocks, and the buffers that it consists of.
    pub fn finish(self, name: String) -> (TieredObject, Vec<Block>, Vec<Bytes>) {
        let (mut blocks, mut parts, mut start) = (Vec::new(), Vec::new(), 0);
        let mut add_part = |bytes: Vec<u8>| {
            let part = ObjectPart {
                start,
                bytes: bytes.len() as u64,
                checksum: xxh3_64(&bytes),
            };
            start += part.bytes;
            parts.push(Bytes::from(bytes));
            part
        };
        let mut footer = vec![PLAIN];
        for buffer in self.queues.into_values().flatten() {
            footer.put_u32(buffer.block.queue);
            footer.put_i64(buffer.block.first_offset);
            footer.put_u32(buffer.hashes.len() as u32);
            footer.put_slice(buffer.hashes.as_flattened());
            blocks.push(Block {
                part: add_part(buffer.bytes),
                ..buffer.block
            });
        }
        let object = TieredObject {
            name,
            footer: add_part(footer),
            ..self.object
        };
        (object, blocks, parts)
    }
}

/// A verified block or footer.
#[derive(Debug)]
pub struct Part {
    /// The bytes after the version, decompressed.
    bytes: Bytes,
    /// Where each message of a block starts.
    starts: Vec<usize>,
}

impl Part {
    /// Verifies and decompresses a part that holds this many messages. A footer holds none.
    pub fn verify(bytes: &Bytes, expected: &ObjectPart, messages: u32) -> Result<Self, String> {
        let is_intact = bytes.len() as u64 == expected.bytes && xxh3_64(bytes) == expected.checksum;
        let start = expected.start;
        let Some(version) = bytes.first().filter(|_| is_intact) else {
            return Err(format!(
                "the part at byte {start} is damaged: its checksum does not match"
            ));
        };
        FORMAT.check(u32::from(*version)).map_err(|newer| newer.to_string())?;
        let bytes = match *version {
            COMPRESSED => compression::decompress(&bytes[1..], DECOMPRESSED_BYTES_MAX)
                .map_err(|error| format!("the part at byte {start} cannot be decompressed: {error}"))?
                .into(),
            _ => bytes.slice(1..),
        };
        let mut from = Decoder::new(&bytes);
        let mut starts = Vec::new();
        for _ in 0..messages {
            starts.push(bytes.len() - from.rest().len());
            decode_message(&mut from, QueueId(0), 0).map_err(|_| "a block has too few messages".to_owned())?;
        }
        Ok(Self { bytes, starts })
    }

    /// Returns the size after decompression.
    pub(super) fn plain_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Returns the message at an offset, if this part, which `block` describes, holds it.
    pub fn message(&self, queue: QueueId, block: &Block, queue_offset: i64) -> Option<(LocatedMessage, &[u8])> {
        let number = usize::try_from(queue_offset.checked_sub(block.first_offset)?).ok()?;
        let mut from = Decoder::new(&self.bytes[*self.starts.get(number)?..]);
        decode_message(&mut from, queue, queue_offset).ok()
    }

    /// Returns a message of this part without copying it.
    pub fn share(&self, message: &[u8]) -> Bytes {
        self.bytes.slice_ref(message)
    }

    /// Searches a footer. Returns the queue and first offset of each block that may have a key or position with this hash.
    pub fn blocks_with(&self, hash: u64) -> Result<Vec<(u32, i64)>, Malformed> {
        let mut from = Decoder::new(&self.bytes);
        let mut blocks = Vec::new();
        while !from.rest().is_empty() {
            let (queue, first_offset, count) = (from.u32()?, from.i64()?, from.u32()?);
            let (hashes, _) = from.take(4 * count as usize)?.as_chunks::<4>();
            if hashes.contains(&short_hash(hash)) {
                blocks.push((queue, first_offset));
            }
        }
        Ok(blocks)
    }
}

fn decode_message<'a>(
    from: &mut Decoder<'a>,
    queue: QueueId,
    queue_offset: i64,
) -> Result<(LocatedMessage, &'a [u8]), Malformed> {
    let located = LocatedMessage {
        queue,
        queue_offset,
        log_index: from.u64()?,
        slot: from.u16()?,
        store_time: from.i64()?,
        tag_hash: from.i32()?,
    };
    let length = from.u32()? as usize;
    Ok((located, from.take(length)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Finish = fn(ObjectBuilder, String) -> (TieredObject, Vec<Block>, Vec<Bytes>);

    fn located(queue: u32, queue_offset: i64, log_index: u64, store_time: i64) -> LocatedMessage {
        LocatedMessage {
            queue: QueueId::new(1, queue),
            queue_offset,
            log_index,
            slot: 3,
            store_time,
            tag_hash: -4,
        }
    }

    #[test]
    fn blocks_split_at_gap_clock_correction_segment_and_size_limit() {
        check_blocks(ObjectBuilder::finish);
        check_blocks(ObjectBuilder::finish_compressed);
    }

    fn check_blocks(finish: Finish) {
        let sent = [
            (located(1, 0, 2, 10), 100),
            (located(0, 7, 3, 10), 100),
            (located(1, 1, 4, 20), 100),
            (located(1, 5, 5, 20), 100),
            (located(1, 6, 6, 5), 100),
            (located(1, 7, 7, 5), BLOCK_BYTES_MAX),
            (located(0, 8, 8, 30), 100),
        ];
        let mut builder = ObjectBuilder::default();
        for (located, bytes) in &sent {
            builder.push("T", located, &vec![located.log_index as u8; *bytes], || Some((1, 8)));
        }
        let (object, blocks, parts) = finish(builder, "name".to_owned());
        let offsets: Vec<_> = blocks.iter().map(|block| (block.queue, block.offsets())).collect();
        assert_eq!(
            offsets,
            [(0, 7..8), (0, 8..9), (1, 0..2), (1, 5..6), (1, 6..7), (1, 7..8)]
        );
        assert_eq!((object.first_log_index, object.last_log_index), (2, 8));
        assert_eq!((object.oldest_store_time, object.newest_store_time), (5, 30));

        let whole = Bytes::from(parts.concat());
        let bytes_of = |part: &ObjectPart| whole.slice(part.start as usize..(part.start + part.bytes) as usize);
        let footer = Part::verify(&bytes_of(&object.footer), &object.footer, 0).unwrap();
        for (located, bytes) in &sent {
            let found = footer.blocks_with(position_hash(located.log_index, 3)).unwrap();
            let block = blocks.iter().find(|block| found == [(block.queue, block.first_offset)]);
            let block = block.unwrap();
            let part = Part::verify(&bytes_of(&block.part), &block.part, block.messages).unwrap();
            let (read, message) = part.message(located.queue, block, located.queue_offset).unwrap();
            assert_eq!(
                (read, message.to_vec()),
                (*located, vec![located.log_index as u8; *bytes])
            );
            assert!(part.message(located.queue, block, block.offsets().end).is_none());
        }
        let mut damaged = bytes_of(&blocks[0].part).to_vec();
        damaged[40] ^= 1;
        let error = Part::verify(&damaged.into(), &blocks[0].part, 1).unwrap_err();
        assert!(error.contains("damaged"), "{error}");
    }

    /// Returns the stored block with this one message, and its record.
    fn block_of(message: &[u8], finish: Finish) -> (Bytes, ObjectPart) {
        let mut builder = ObjectBuilder::default();
        builder.push("T", &located(0, 0, 1, 1), message, || Some((1, 1)));
        let (object, blocks, mut parts) = finish(builder, String::new());
        assert_eq!(object.message_bytes, message.len() as u64);
        (parts.swap_remove(0), blocks[0].part)
    }

    #[test]
    fn truncation_or_bit_flip_fails_checksum_in_both_versions() {
        let versions: [(Finish, u8); 2] = [(ObjectBuilder::finish, 1), (ObjectBuilder::finish_compressed, 2)];
        for (finish, version) in versions {
            let (stored, part) = block_of(&[7; 500], finish);
            assert_eq!(stored[0], version);
            assert_eq!(Part::verify(&stored, &part, 1).unwrap().plain_bytes(), 526);
            for at in 0..stored.len() {
                let mut flipped = stored.to_vec();
                flipped[at] ^= 2;
                for damaged in [stored.slice(..at), flipped.into()] {
                    let error = Part::verify(&damaged, &part, 1).unwrap_err();
                    assert!(error.contains("its checksum does not match"), "byte {at}: {error}");
                }
            }
        }
    }

    #[test]
    fn incompressible_or_oversized_block_is_stored_uncompressed() {
        let random = (0..1_000_u64).flat_map(|number| xxh3_64(&number.to_be_bytes()).to_be_bytes());
        for (message, version) in [
            (random.collect(), PLAIN),
            (vec![0; STORED_MESSAGE_BYTES_MAX], COMPRESSED),
            (vec![0; STORED_MESSAGE_BYTES_MAX + 1], PLAIN),
        ] {
            let (stored, part) = block_of(&message, ObjectBuilder::finish_compressed);
            assert_eq!(stored[0], version);
            assert!(Part::verify(&stored, &part, 1).unwrap().bytes[HEAD_BYTES..] == message);
        }
    }

    #[test]
    fn an_intact_part_is_rejected_if_it_is_newer_or_oversized() {
        let frame = compression::compress(&[&vec![0; DECOMPRESSED_BYTES_MAX + 1]]).unwrap();
        for (version, reason) in [(COMPRESSED, "frame of at most"), (COMPRESSED + 1, "newer release")] {
            let stored = Bytes::from([&[version][..], &frame].concat());
            let part = ObjectPart {
                start: 0,
                bytes: stored.len() as u64,
                checksum: xxh3_64(&stored),
            };
            let error = Part::verify(&stored, &part, 1).map(drop).unwrap_err();
            assert!(error.contains(reason) && !error.contains("damaged"), "{error}");
        }
    }
}
