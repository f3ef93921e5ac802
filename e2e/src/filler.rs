//! Deterministic message bodies that take their full size in the log, which compresses bodies such as `"x".repeat(n)`.
//!
//! The text has six random bits per byte. LZ4 cannot shrink it, and zstd by at most a quarter. Both find repetitions, so
//! messages that may share a block or an object need different seeds.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

/// Returns `bytes` characters from `0` to `o`, which `seed` determines.
pub fn text(seed: impl Hash, bytes: usize) -> String {
    generate(BuildHasherDefault::<DefaultHasher>::default().hash_one(seed), bytes)
}

/// Extends `label` to `bytes` with text that the label determines.
pub fn padded(label: &str, bytes: usize) -> String {
    label.to_owned() + &text(label, bytes.saturating_sub(label.len()))
}

/// Uses SplitMix64, because tests generate hundreds of MiB in an unoptimized build.
fn generate(mut state: u64, bytes: usize) -> String {
    let mut words = vec![[0; 8]; bytes.div_ceil(8)];
    for word in &mut words {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        *word = (((bits ^ (bits >> 31)) & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030).to_le_bytes();
    }
    let mut text = words.into_flattened();
    text.truncate(bytes);
    String::from_utf8(text).expect("ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_determines_a_body_of_the_exact_size() {
        let body = padded("7 ", 1_001);
        assert!(body.len() == 1_001 && body.starts_with("7 "));
        assert_eq!(body, padded("7 ", 1_001));
        assert_ne!(body[2..], padded("8 ", 1_001)[2..]);
    }

    #[test]
    fn zstd_saves_at_most_a_quarter() {
        let bodies: String = (0..100).map(|seed| text(seed, 1_000)).collect();
        assert!(zstd::bulk::compress(bodies.as_bytes(), 3).unwrap().len() >= bodies.len() * 3 / 4);
    }
}
