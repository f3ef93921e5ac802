//! Compresses data for the bucket into one zstd frame, which states its decompressed size.
//!
//! Both directions take milliseconds per MiB, so call them on a blocking thread.

use std::io::{self, Write as _};

use zstd::bulk::Decompressor;
use zstd::zstd_safe::get_frame_content_size;

/// Higher levels cost much more CPU time than they save bytes.
const LEVEL: i32 = 1;
/// Less data is not compressed.
const PLAIN_BYTES_MIN: usize = 256;
/// Compression must save the size divided by this number. Otherwise it is not worth the CPU time of every read.
const SAVING_DIVISOR: usize = 16;
/// From this size on, a sample is compressed first, so that incompressible data costs little.
const SAMPLED_BYTES_MIN: usize = 256 << 10;
/// The sample consists of one in [`SAMPLE_STEP`] chunks of this size.
const SAMPLE_CHUNK_BYTES: usize = 4 << 10;
/// A prime, so that the sample does not follow a period of the data.
const SAMPLE_STEP: usize = 31;

/// Compresses the concatenation of `parts`. Returns `None` if they should be stored as they are.
pub fn compress(parts: &[&[u8]]) -> Option<Vec<u8>> {
    let bytes = total_bytes(parts);
    if bytes < PLAIN_BYTES_MIN {
        return None;
    }
    if bytes >= SAMPLED_BYTES_MIN {
        let chunks = parts.iter().flat_map(|part| part.chunks(SAMPLE_CHUNK_BYTES));
        smaller_frame(&chunks.step_by(SAMPLE_STEP).collect::<Vec<_>>())?;
    }
    smaller_frame(parts)
}

/// Decompresses a frame, whose checksum the caller has verified. Allocates nothing for one of more than `bytes_max`.
pub fn decompress(frame: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
    let stated = get_frame_content_size(frame).ok().flatten();
    let Some(bytes) = stated.filter(|bytes| *bytes <= bytes_max as u64) else {
        let reason = format!("not a zstd frame of at most {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    };
    // The decompressor fails instead of growing the buffer.
    let mut plain = Vec::with_capacity(bytes as usize);
    Decompressor::new()?.decompress_to_buffer(frame, &mut plain)?;
    Ok(plain)
}

fn total_bytes(parts: &[&[u8]]) -> usize {
    parts.iter().map(|part| part.len()).sum()
}

/// Returns the frame if it saves enough. zstd fails only for lack of memory, and the plain data is then as good.
fn smaller_frame(parts: &[&[u8]]) -> Option<Vec<u8>> {
    let bytes = total_bytes(parts);
    let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL).ok()?;
    encoder.set_pledged_src_size(Some(bytes as u64)).ok()?;
    encoder.include_checksum(true).ok()?;
    parts.iter().try_for_each(|part| encoder.write_all(part)).ok()?;
    let frame = encoder.finish().ok()?;
    (frame.len() <= bytes - bytes / SAVING_DIVISOR).then_some(frame)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    fn random(bytes: usize) -> Vec<u8> {
        let mut data = vec![0; bytes];
        StdRng::seed_from_u64(1).fill_bytes(&mut data);
        data
    }

    #[test]
    fn only_data_that_shrinks_is_compressed() {
        for bytes in [PLAIN_BYTES_MIN, 4 * SAMPLED_BYTES_MIN] {
            let (random, same) = (random(bytes), vec![7; bytes]);
            assert_eq!(compress(&[&random]), None);
            assert_eq!(compress(&[&random, &same[..bytes / 32]]), None);
            let parts: [&[u8]; 3] = [&random, &[], &same];
            let frame = compress(&parts).unwrap();
            assert!(frame.len() < bytes * 5 / 4);
            assert!(decompress(&frame, 2 * bytes).unwrap() == parts.concat());
        }
        assert_eq!(compress(&[]), None);
        assert_eq!(compress(&[&[7; PLAIN_BYTES_MIN - 1]]), None);
    }

    #[test]
    fn the_decompressed_size_is_bounded() {
        let frame = compress(&[&[7; 1_000]]).unwrap();
        assert_eq!(decompress(&frame, 1_000).unwrap(), [7; 1_000]);
        assert!(decompress(&frame, 999).is_err());
        assert!(decompress(&frame.repeat(2), 2_000).is_err(), "a second frame");
        let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL).unwrap();
        encoder.include_contentsize(false).unwrap();
        encoder.write_all(&[7; 1_000]).unwrap();
        let without_size = encoder.finish().unwrap();
        assert!(decompress(&without_size, usize::MAX).is_err());
    }

    #[test]
    fn truncation_or_bit_flip_never_yields_wrong_data() {
        let plain = random(100).repeat(10);
        let frame = compress(&[&plain]).unwrap();
        for at in 0..frame.len() {
            assert!(decompress(&frame[..at], 1 << 20).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = frame.clone();
                flipped[at] ^= 1 << bit;
                let read = decompress(&flipped, 1 << 20).ok();
                assert!(read.is_none_or(|read| read == plain), "byte {at}, bit {bit}");
            }
        }
    }
}
