//! Decompresses message bodies. Producers may compress a body and name the algorithm in the message's system flag.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::read::ZlibDecoder;
use flotilla_api::message::SYS_COMPRESSED;

use crate::lz4_frame;

/// Maximum size of a decompressed body.
pub const PLAIN_BODY_BYTES_MAX: usize = 64 << 20;

/// Bits 8 to 10 of the system flag name the compression; old clients leave them 0 and mean zlib.
const COMPRESSION_SHIFT: i32 = 8;
const COMPRESSION_MASK: i32 = 0x7;

/// Compression types, as numbered in the system flag.
const ZLIB_LEGACY: i32 = 0;
const LZ4: i32 = 1;
const ZSTD: i32 = 2;
const ZLIB: i32 = 3;

/// First bytes of a frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

fn compression(sys_flag: i32) -> Option<i32> {
    (sys_flag & SYS_COMPRESSED != 0).then_some((sys_flag >> COMPRESSION_SHIFT) & COMPRESSION_MASK)
}

/// Returns whether a body starts with the header of the compression that its system flag names. True if it is
/// uncompressed.
pub fn has_valid_compression_header(sys_flag: i32, body: &[u8]) -> bool {
    match compression(sys_flag) {
        None => true,
        Some(ZLIB_LEGACY | ZLIB) => body
            .first_chunk()
            .is_some_and(|head: &[u8; 2]| head[0] & 0xf == 8 && u16::from_be_bytes(*head).is_multiple_of(31)),
        Some(ZSTD) => body.starts_with(&ZSTD_MAGIC),
        Some(LZ4) => body.starts_with(&LZ4_MAGIC),
        Some(_) => false,
    }
}

/// Returns the name of the body's compression if that is not supported.
pub fn unsupported_compression(sys_flag: i32) -> Option<&'static str> {
    match compression(sys_flag)? {
        ZLIB_LEGACY | ZLIB | LZ4 | ZSTD => None,
        _ => Some("unknown"),
    }
}

/// Returns the decompressed body. A body with an unknown compression is returned unchanged.
pub fn plain_body(sys_flag: i32, body: &Bytes) -> io::Result<Bytes> {
    let mut plain = Vec::new();
    let is_decompressed = decompress(sys_flag, body, PLAIN_BODY_BYTES_MAX, &mut plain)?;
    Ok(if is_decompressed { plain.into() } else { body.clone() })
}

/// Decompresses the bodies of one response within a total size limit.
#[derive(Debug)]
pub struct Decompressor {
    bytes_left: usize,
}

impl Decompressor {
    /// Allows `bytes_max` decompressed bytes in total, and [`PLAIN_BODY_BYTES_MAX`] per body.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_left: bytes_max }
    }

    /// Returns the decompressed body, or the stored body if it is corrupt or exceeds the limit.
    pub fn body(&mut self, sys_flag: i32, stored: &Bytes) -> Bytes {
        let mut plain = Vec::new();
        let bytes_max = self.bytes_left.min(PLAIN_BODY_BYTES_MAX);
        let decompressed = decompress(sys_flag, stored, bytes_max, &mut plain);
        // Partial output of a corrupt or oversized body also cost work, so it counts.
        self.bytes_left = self.bytes_left.saturating_sub(plain.len());
        match decompressed {
            Ok(true) => plain.into(),
            Ok(false) | Err(_) => stored.clone(),
        }
    }
}

/// Decompresses a body into `plain`, which must be empty. Returns false if it has no supported compression.
fn decompress(sys_flag: i32, body: &[u8], bytes_max: usize, plain: &mut Vec<u8>) -> io::Result<bool> {
    match compression(sys_flag) {
        Some(ZLIB_LEGACY | ZLIB) => decompress_from(ZlibDecoder::new(body), bytes_max, plain)?,
        Some(ZSTD) => decompress_from(zstd::Decoder::with_buffer(body)?.single_frame(), bytes_max, plain)?,
        Some(LZ4) => lz4_frame::decompress(body, bytes_max, plain)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn decompress_from(decoder: impl Read, bytes_max: usize, plain: &mut Vec<u8>) -> io::Result<()> {
    decoder.take(bytes_max as u64 + 1).read_to_end(plain)?;
    if plain.len() > bytes_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "decompressed body exceeds the size limit",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::ZlibEncoder;

    use super::*;

    /// An LZ4 frame of "hello", stored as it is.
    const HELLO_LZ4: &[u8] = b"\x04\x22\x4d\x18\x60\x40\x82\x05\0\0\x80hello\0\0\0\0";

    /// A zstd frame of "hello", stored as it is.
    const HELLO_ZSTD: &[u8] = b"\x28\xb5\x2f\xfd\x20\x05\x29\0\0hello";

    fn compressed(plain: &[u8]) -> Bytes {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap().into()
    }

    #[test]
    fn known_codecs_are_decompressed_and_other_bodies_pass_through() {
        let body = compressed(b"hello");
        assert_eq!(plain_body(SYS_COMPRESSED, &body).unwrap(), "hello");
        assert_eq!(plain_body(SYS_COMPRESSED | 3 << 8, &body).unwrap(), "hello");
        assert_eq!(plain_body(0, &body).unwrap(), body);
        assert_eq!(plain_body(SYS_COMPRESSED | 7 << 8, &body).unwrap(), body);
        assert_eq!(unsupported_compression(SYS_COMPRESSED | 7 << 8), Some("unknown"));
        let zstd = Bytes::from_static(HELLO_ZSTD);
        assert_eq!(plain_body(SYS_COMPRESSED | 2 << 8, &zstd).unwrap(), "hello");
        assert!(plain_body(SYS_COMPRESSED | 2 << 8, &body).is_err());
        for (kind, of_it) in [(0, &body), (3, &body), (2, &zstd), (1, &Bytes::from_static(HELLO_LZ4))] {
            assert!(
                has_valid_compression_header(SYS_COMPRESSED | kind << 8, of_it),
                "{kind}"
            );
            assert!(
                !has_valid_compression_header(SYS_COMPRESSED | kind << 8, b"hello"),
                "{kind}"
            );
            assert!(has_valid_compression_header(kind << 8, b"hello"), "not compressed");
        }
        let lz4 = Bytes::from_static(HELLO_LZ4);
        assert_eq!(plain_body(SYS_COMPRESSED | 1 << 8, &lz4).unwrap(), "hello");
        assert_eq!(unsupported_compression(SYS_COMPRESSED | 1 << 8), None);
        assert!(plain_body(SYS_COMPRESSED | 1 << 8, &body).is_err());
    }

    #[test]
    fn response_bodies_are_decompressed_until_budget_is_exhausted() {
        let (large, small) = (compressed(&[b'x'; 600]), compressed(b"small"));
        let mut unfolder = Decompressor::new(1_000);
        assert_eq!(unfolder.body(SYS_COMPRESSED, &large), [b'x'; 600][..]);
        assert_eq!(unfolder.body(0, &large), large, "not marked as compressed");
        assert_eq!(unfolder.body(SYS_COMPRESSED | 1 << 8, &large), large, "no LZ4");
        assert_eq!(unfolder.body(SYS_COMPRESSED, &small), "small");
        assert_eq!(unfolder.bytes_left, 395);
        assert_eq!(unfolder.body(SYS_COMPRESSED, &large), large, "no room");
        assert_eq!(unfolder.bytes_left, 0);
        assert_eq!(unfolder.body(SYS_COMPRESSED, &small), small, "none at all");
        assert_eq!(unfolder.body(0, &small), small);

        let damaged = Bytes::from([HELLO_LZ4, b"no frame"].concat());
        let mut unfolder = Decompressor::new(1_000);
        assert_eq!(unfolder.body(SYS_COMPRESSED | 1 << 8, &damaged), damaged);
        assert_eq!(unfolder.bytes_left, 995, "a damaged body costs what came of it");
    }

    #[test]
    fn invalid_or_oversized_compressed_body_is_an_error() {
        assert!(plain_body(SYS_COMPRESSED, &Bytes::from_static(b"plain")).is_err());
        assert!(plain_body(SYS_COMPRESSED, &compressed(&vec![0; PLAIN_BODY_BYTES_MAX + 1])).is_err());
    }
}
