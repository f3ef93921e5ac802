//! Decodes the LZ4 frames in which clients compress message bodies.
//!
//! A frame is `magic 4 | flags 1 | block size 1 | [content size 8] | [dictionary 4] | header checksum 1`, then blocks
//! `size 4, highest bit: uncompressed | data | [checksum 4]` up to one of size 0, then `[content checksum 4]`, all
//! little-endian. Frames may be concatenated. The frame reader of `lz4_flex` is unsuitable for clients' input: it zeroes
//! a whole block buffer for every frame, 4 MiB for Java clients, and accepts a frame that is cut off between two blocks.
//!
//! Invariant: the cost is linear in the input and output sizes. Every frame and block consumes input, and no block gets
//! a larger buffer than its bytes can fill.

use std::io::{self, ErrorKind};

use lz4_flex::block::{DecompressError, decompress_into_with_dict};
use xxhash_rust::xxh32::xxh32;

const MAGIC: u32 = 0x184D_2204;
const FLAG_VERSION: u8 = 0b1100_0000;
const VERSION_1: u8 = 0b0100_0000;
const FLAG_INDEPENDENT: u8 = 0b0010_0000;
const FLAG_BLOCK_CHECKSUMS: u8 = 0b0001_0000;
const FLAG_CONTENT_SIZE: u8 = 0b0000_1000;
const FLAG_CONTENT_CHECKSUM: u8 = 0b0000_0100;
const FLAG_DICTIONARY: u8 = 0b0000_0001;
const STORED: u32 = 1 << 31;
/// How far back a dependent block may refer.
const WINDOW: usize = 64 * 1024;
/// Maximum output bytes per input byte of a block.
const GROWTH_MAX: usize = 255;

/// Decompresses the frames in `input` and appends them to `plain`, which grows to at most `bytes_max` bytes. After an
/// error, `plain` holds the output so far.
pub fn decompress(mut input: &[u8], bytes_max: usize, plain: &mut Vec<u8>) -> io::Result<()> {
    let mut scratch = Vec::new();
    while !input.is_empty() {
        decompress_frame(&mut input, plain, &mut scratch, bytes_max)?;
    }
    Ok(())
}

/// Decompresses one frame. `scratch` is a block buffer, reused across frames.
fn decompress_frame(input: &mut &[u8], plain: &mut Vec<u8>, scratch: &mut Vec<u8>, bytes_max: usize) -> io::Result<()> {
    if u32::from_le_bytes(take(input)?) != MAGIC {
        return Err(invalid("not an LZ4 frame"));
    }
    let descriptor = *input;
    let [flags, block] = take(input)?;
    if flags & FLAG_VERSION != VERSION_1 || flags & FLAG_DICTIONARY != 0 {
        return Err(invalid("unsupported LZ4 frame: unknown version or dictionary"));
    }
    let content_size = match flags & FLAG_CONTENT_SIZE {
        0 => None,
        _ => Some(u64::from_le_bytes(take(input)?)),
    };
    let block_bytes_max = match (block >> 4) & 0x7 {
        size @ 4..=7 => 1_usize << (8 + 2 * size),
        _ => return Err(invalid("invalid block size in LZ4 frame")),
    };
    let described = &descriptor[..descriptor.len() - input.len()];
    let [checksum] = take(input)?;
    if (xxh32(described, 0) >> 8) as u8 != checksum {
        return Err(invalid("LZ4 header checksum mismatch"));
    }
    let start = plain.len();
    loop {
        let size = u32::from_le_bytes(take(input)?);
        if size == 0 {
            break;
        }
        let length = (size & !STORED) as usize;
        if length > block_bytes_max {
            return Err(invalid("LZ4 block exceeds the frame's block size"));
        }
        let (data, rest) = input.split_at_checked(length).ok_or_else(truncated)?;
        *input = rest;
        if flags & FLAG_BLOCK_CHECKSUMS != 0 && u32::from_le_bytes(take(input)?) != xxh32(data, 0) {
            return Err(invalid("LZ4 block checksum mismatch"));
        }
        let left = bytes_max.saturating_sub(plain.len());
        if size & STORED != 0 {
            if length > left {
                return Err(too_long());
            }
            plain.extend_from_slice(data);
        } else {
            let window = match flags & FLAG_INDEPENDENT {
                0 => start.max(plain.len().saturating_sub(WINDOW)),
                _ => plain.len(),
            };
            // Many tiny blocks must not each cost a full block buffer.
            let capacity = block_bytes_max.min(left).min(length * GROWTH_MAX);
            if scratch.len() < capacity {
                scratch.resize(capacity, 0);
            }
            let decompressed = decompress_into_with_dict(data, &mut scratch[..capacity], &plain[window..]);
            let decompressed = decompressed.map_err(|error| match error {
                DecompressError::OutputTooSmall { .. } if capacity == left => too_long(),
                error => io::Error::new(ErrorKind::InvalidData, error),
            })?;
            plain.extend_from_slice(&scratch[..decompressed]);
        }
    }
    let content = &plain[start..];
    if content_size.is_some_and(|size| size != content.len() as u64)
        || (flags & FLAG_CONTENT_CHECKSUM != 0 && u32::from_le_bytes(take(input)?) != xxh32(content, 0))
    {
        return Err(invalid("LZ4 content size or checksum mismatch"));
    }
    Ok(())
}

fn take<const N: usize>(input: &mut &[u8]) -> io::Result<[u8; N]> {
    let (taken, rest) = input.split_first_chunk().ok_or_else(truncated)?;
    *input = rest;
    Ok(*taken)
}

fn truncated() -> io::Error {
    ErrorKind::UnexpectedEof.into()
}

fn too_long() -> io::Error {
    invalid("decompressed body exceeds the size limit")
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLAIN_MAX: usize = 1 << 20;
    const KIB64: u8 = 4 << 4;
    const MIB4: u8 = 7 << 4;

    fn decompress(input: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        super::decompress(input, bytes_max, &mut plain)?;
        Ok(plain)
    }

    /// A frame of independent blocks with all checksums.
    fn fold(plain: &[u8], block_bytes: usize) -> Vec<u8> {
        let flags = VERSION_1 | FLAG_INDEPENDENT | FLAG_BLOCK_CHECKSUMS | FLAG_CONTENT_SIZE | FLAG_CONTENT_CHECKSUM;
        let blocks = plain.chunks(block_bytes).map(|block| {
            let folded = lz4_flex::block::compress(block);
            if folded.len() < block.len() {
                (false, folded)
            } else {
                (true, block.to_vec())
            }
        });
        framed(flags, plain, blocks.collect())
    }

    fn framed(flags: u8, plain: &[u8], blocks: Vec<(bool, Vec<u8>)>) -> Vec<u8> {
        let mut out = MAGIC.to_le_bytes().to_vec();
        out.extend([flags, KIB64]);
        if flags & FLAG_CONTENT_SIZE != 0 {
            out.extend((plain.len() as u64).to_le_bytes());
        }
        out.push((xxh32(&out[4..], 0) >> 8) as u8);
        for (stored, data) in blocks {
            out.extend((data.len() as u32 | if stored { STORED } else { 0 }).to_le_bytes());
            out.extend(&data);
            if flags & FLAG_BLOCK_CHECKSUMS != 0 {
                out.extend(xxh32(&data, 0).to_le_bytes());
            }
        }
        out.extend(0_u32.to_le_bytes());
        if flags & FLAG_CONTENT_CHECKSUM != 0 {
            out.extend(xxh32(plain, 0).to_le_bytes());
        }
        out
    }

    #[test]
    fn reference_lz4_frames_decompress() {
        // `printf 'hello hello hello hello hello\n' | lz4 -9`, and with `-BX`: lz4 1.9.4.
        let plain = [
            0x04, 0x22, 0x4d, 0x18, 0x64, 0x40, 0xa7, 0x10, 0x00, 0x00, 0x00, 0x6f, 0x68, 0x65, 0x6c, 0x6c, 0x6f, 0x20,
            0x06, 0x00, 0x00, 0x50, 0x65, 0x6c, 0x6c, 0x6f, 0x0a, 0x00, 0x00, 0x00, 0x00, 0x2d, 0x82, 0x03, 0x39,
        ];
        let with_block_checksums = [
            0x04, 0x22, 0x4d, 0x18, 0x74, 0x40, 0xbd, 0x10, 0x00, 0x00, 0x00, 0x6f, 0x68, 0x65, 0x6c, 0x6c, 0x6f, 0x20,
            0x06, 0x00, 0x00, 0x50, 0x65, 0x6c, 0x6c, 0x6f, 0x0a, 0x8f, 0xf1, 0x2d, 0x4f, 0x00, 0x00, 0x00, 0x00, 0x2d,
            0x82, 0x03, 0x39,
        ];
        for frame in [&plain[..], &with_block_checksums[..]] {
            assert_eq!(
                decompress(frame, PLAIN_MAX).unwrap(),
                b"hello hello hello hello hello\n"
            );
            for end in 1..frame.len() {
                assert!(decompress(&frame[..end], PLAIN_MAX).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn linked_blocks_decompress_unless_flagged_independent() {
        let plain = b"flotilla flotilla flotilla flotilla flotilla flotilla".repeat(3);
        let (first, second) = plain.split_at(60);
        let blocks = vec![
            (true, first.to_vec()),
            (false, lz4_flex::block::compress_with_dict(second, first)),
        ];
        let flags = VERSION_1;
        assert_eq!(
            decompress(&framed(flags, &plain, blocks.clone()), PLAIN_MAX).unwrap(),
            plain
        );
        let independent = framed(flags | FLAG_INDEPENDENT, &plain, blocks);
        assert!(decompress(&independent, PLAIN_MAX).is_err());
    }

    #[test]
    fn concatenated_frames_decompress_up_to_size_limit() {
        let mut two = fold(b"one", 10);
        two.extend(fold(&[b'x'; 1_000], 300));
        assert_eq!(decompress(&two, 1_003).unwrap().len(), 1_003);
        assert!(decompress(&two, 1_002).is_err());
        let bomb = fold(&vec![0; 16 * PLAIN_MAX], 64 * 1024);
        assert!(bomb.len() < PLAIN_MAX / 4);
        assert!(decompress(&bomb, PLAIN_MAX).is_err());
    }

    #[test]
    fn partial_output_is_kept_on_error() {
        let folded = fold(&[b'x'; 1_000], 300);
        let mut plain = Vec::new();
        assert!(super::decompress(&folded, 700, &mut plain).is_err());
        assert_eq!(plain, [b'x'; 600]);
        let stored = framed(VERSION_1, b"xx", vec![(true, b"xx".to_vec())]);
        let mut plain = Vec::new();
        assert!(super::decompress(&stored, 1, &mut plain).is_err());
        assert!(plain.is_empty());
    }

    #[test]
    fn scratch_buffer_is_sized_by_block_not_frame_maximum() {
        let block = [0x10, b'x'];
        let mut frame = MAGIC.to_le_bytes().to_vec();
        frame.extend([VERSION_1 | FLAG_INDEPENDENT, MIB4]);
        frame.push((xxh32(&frame[4..], 0) >> 8) as u8);
        frame.extend((block.len() as u32).to_le_bytes());
        frame.extend(block);
        frame.extend(0_u32.to_le_bytes());
        let (mut plain, mut scratch) = (Vec::new(), Vec::new());
        for _ in 0..1_000 {
            super::decompress_frame(&mut &frame[..], &mut plain, &mut scratch, PLAIN_MAX).unwrap();
        }
        assert_eq!(plain, [b'x'; 1_000]);
        assert_eq!(scratch.len(), block.len() * GROWTH_MAX);
        // What grows most still fits.
        let zeros = vec![0; PLAIN_MAX];
        assert_eq!(decompress(&fold(&zeros, 64 * 1024), PLAIN_MAX).unwrap(), zeros);
    }

    proptest! {
        #[test]
        fn compressed_bodies_decompress(plain in prop::collection::vec(0_u8..4, 0..4_000), block in 1_usize..2_000) {
            prop_assert_eq!(decompress(&fold(&plain, block), PLAIN_MAX).unwrap(), plain);
        }

        #[test]
        fn a_damaged_frame_is_an_error(
            plain in prop::collection::vec(0_u8..4, 1..600), at in any::<prop::sample::Index>(), bit in 0_u8..8,
        ) {
            let mut folded = fold(&plain, 200);
            let at = at.index(folded.len());
            folded[at] ^= 1 << bit;
            // But for reserved bits of the block size, which are in the header's checksum.
            prop_assert!(decompress(&folded, PLAIN_MAX).is_err());
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), headed in any::<bool>()) {
            let mut input = if headed { fold(b"", 1)[..15].to_vec() } else { Vec::new() };
            input.extend(bytes);
            let _ = decompress(&input, PLAIN_MAX);
        }
    }
}
