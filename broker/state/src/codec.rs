//! Encodes and decodes commands and records: big-endian integers, and length-prefixed strings and lists.
//!
//! Decoding never trusts a length: the caller bounds every string and list, and a list never reserves more elements
//! than there are bytes left.

use std::collections::BTreeMap;

use super::limits::{ATTRIBUTES_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX};
pub use crate::deprecated::codec::*;

/// The input is truncated, exceeds a limit, or has an unknown kind or version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed bytes")]
pub struct Malformed;

/// Appends values to a buffer.
#[derive(Debug, Default)]
pub struct Encoder {
    bytes: Vec<u8>,
}

impl Encoder {
    /// Creates an empty encoder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an encoder that starts with `first`: a kind or prefix, usually followed by a version.
    pub fn starting(first: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(first);
        Self { bytes }
    }

    /// Creates an empty encoder with a capacity of `bytes`.
    pub fn with_room(bytes: usize) -> Self {
        let bytes = Vec::with_capacity(bytes);
        Self { bytes }
    }

    /// Returns the bytes written so far.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// Discards the contents and keeps the allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Returns the encoded bytes.
    pub fn finish(self) -> Vec<u8> {
        self.bytes
    }

    /// Writes one byte.
    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.bytes.push(value);
        self
    }

    /// Writes one byte, 0 or 1.
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u8(u8::from(value))
    }

    /// Writes two bytes.
    pub fn u16(&mut self, value: u16) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes four bytes.
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes four bytes.
    pub fn i32(&mut self, value: i32) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes eight bytes.
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes eight bytes.
    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.bytes.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes a LEB128 varint: seven bits per byte, least significant first, with the high bit set on all but the last
    /// byte.
    #[inline]
    pub fn varint(&mut self, mut value: u64) -> &mut Self {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.u8(value as u8)
    }

    /// Writes the difference between each of `values` and the corresponding element of `last` as a zigzag varint, then
    /// stores `values` in `last`.
    #[inline]
    pub fn deltas<const N: usize>(&mut self, last: &mut [u64; N], values: [u64; N]) -> &mut Self {
        for (last, value) in last.iter_mut().zip(values) {
            let delta = value.wrapping_sub(std::mem::replace(last, value)).cast_signed();
            self.varint((delta << 1 ^ delta >> 63).cast_unsigned());
        }
        self
    }

    /// Writes a presence byte, then the value.
    pub fn optional_u64(&mut self, value: Option<u64>) -> &mut Self {
        self.bool(value.is_some());
        if let Some(value) = value {
            self.u64(value);
        }
        self
    }

    /// Writes a two-byte length, then the string. A string of 64 KiB or more is truncated; it still exceeds every
    /// limit, so decoding rejects it.
    pub fn text(&mut self, value: &str) -> &mut Self {
        let value = &value[..value.floor_char_boundary(usize::from(u16::MAX))];
        self.bytes.extend_from_slice(&(value.len() as u16).to_be_bytes());
        self.bytes.extend_from_slice(value.as_bytes());
        self
    }

    /// Writes a presence byte, then the string.
    pub fn optional_text(&mut self, value: Option<&str>) -> &mut Self {
        self.bool(value.is_some());
        if let Some(value) = value {
            self.text(value);
        }
        self
    }

    /// Writes the number of list elements that follow.
    pub fn count(&mut self, value: usize) -> &mut Self {
        self.u32(u32::try_from(value).expect("lists are bounded far below 4 Gi elements"))
    }

    /// Writes the number of elements, then each element with `each`.
    pub fn list<T>(&mut self, values: &[T], mut each: impl FnMut(&mut Self, &T)) -> &mut Self {
        self.count(values.len());
        for value in values {
            each(self, value);
        }
        self
    }

    /// Writes an attribute map as a list of names and values.
    pub fn attributes(&mut self, values: &BTreeMap<String, String>) -> &mut Self {
        self.count(values.len());
        for (name, value) in values {
            self.text(name).text(value);
        }
        self
    }
}

/// The integer encoding of records that have one item per message of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberEncoding {
    /// Fixed-width integers, which release 0.1.0 can read.
    Whole,
    /// Compact deltas: see [`Encoder::deltas`].
    Deltas,
}

/// Reads values from the front of a slice.
#[derive(Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    /// Creates a decoder at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Fails if any bytes are unread.
    pub fn finish(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed) }
    }

    /// Returns the unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next `length` bytes.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
        self.rest = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed)?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.array::<1>()?[0])
    }

    /// See [`Encoder::varint`].
    pub fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    /// See [`Encoder::deltas`].
    pub fn deltas<const N: usize>(&mut self, last: &mut [u64; N]) -> Result<[u64; N], Malformed> {
        for value in last.iter_mut() {
            let delta = self.varint()?;
            *value = value.wrapping_add(delta >> 1 ^ (delta & 1).wrapping_neg());
        }
        Ok(*last)
    }

    /// Reads one byte, which must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }

    /// Reads two bytes.
    pub fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    /// Reads four bytes.
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    /// Reads four bytes.
    pub fn i32(&mut self) -> Result<i32, Malformed> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    /// Reads eight bytes.
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// Reads eight bytes.
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    /// The inverse of [`Encoder::optional_u64`].
    pub fn optional_u64(&mut self) -> Result<Option<u64>, Malformed> {
        if self.bool()? { self.u64().map(Some) } else { Ok(None) }
    }

    /// Reads a string of at most `bytes_max` bytes without copying it.
    pub fn text_slice(&mut self, bytes_max: usize) -> Result<&'a str, Malformed> {
        let length = usize::from(self.u16()?);
        if length > bytes_max {
            return Err(Malformed);
        }
        std::str::from_utf8(self.take(length)?).map_err(|_| Malformed)
    }

    /// Like [`Decoder::text_slice`], but returns an owned string.
    pub fn text(&mut self, bytes_max: usize) -> Result<String, Malformed> {
        self.text_slice(bytes_max).map(str::to_owned)
    }

    /// Reads a name: a non-empty string within the length limit for names.
    pub fn name(&mut self) -> Result<String, Malformed> {
        let name = self.text(NAME_BYTES_MAX)?;
        if name.is_empty() { Err(Malformed) } else { Ok(name) }
    }

    /// The inverse of [`Encoder::optional_text`].
    pub fn optional_text(&mut self, bytes_max: usize) -> Result<Option<String>, Malformed> {
        if self.bool()? {
            self.text(bytes_max).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Reads a list of at most `elements_max` elements, each with `each`.
    pub fn list<T>(
        &mut self,
        elements_max: usize,
        mut each: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let count = self.u32()? as usize;
        if count > elements_max {
            return Err(Malformed);
        }
        let mut values = Vec::with_capacity(count.min(self.rest.len()));
        for _ in 0..count {
            values.push(each(self)?);
        }
        Ok(values)
    }

    /// The inverse of [`Encoder::attributes`]. Names must ascend, so that equal maps have equal bytes.
    pub fn attributes(&mut self) -> Result<BTreeMap<String, String>, Malformed> {
        let pairs = self.list(ATTRIBUTES_MAX, |decoder| {
            Ok((decoder.name()?, decoder.text(TEXT_BYTES_MAX)?))
        })?;
        if pairs.windows(2).any(|pair| pair[0].0 >= pair[1].0) {
            return Err(Malformed);
        }
        Ok(pairs.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let attributes = BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
        let mut encoder = Encoder::new();
        encoder.u8(7).bool(true).u32(8).i32(-9).u64(u64::MAX).i64(i64::MIN);
        encoder
            .optional_u64(None)
            .optional_u64(Some(3))
            .text("name")
            .optional_text(Some("x"))
            .attributes(&attributes);
        let bytes = encoder.finish();

        let mut decoder = Decoder::new(&bytes);
        assert_eq!(decoder.u8(), Ok(7));
        assert_eq!(decoder.bool(), Ok(true));
        assert_eq!(decoder.u32(), Ok(8));
        assert_eq!(decoder.i32(), Ok(-9));
        assert_eq!(decoder.u64(), Ok(u64::MAX));
        assert_eq!(decoder.i64(), Ok(i64::MIN));
        assert_eq!(decoder.optional_u64(), Ok(None));
        assert_eq!(decoder.optional_u64(), Ok(Some(3)));
        assert_eq!(decoder.name(), Ok("name".to_owned()));
        assert_eq!(decoder.optional_text(1), Ok(Some("x".to_owned())));
        assert_eq!(decoder.attributes(), Ok(attributes));
        assert_eq!(decoder.finish(), Ok(()));
    }

    #[test]
    fn varints_and_deltas_round_trip() {
        let values = [0, 1, 0x7f, 0x80, 0x3fff, 0x4000, 1 << 63, u64::from(u32::MAX), u64::MAX];
        for (last, value) in values.into_iter().flat_map(|last| values.map(|value| (last, value))) {
            let mut encoder = Encoder::new();
            encoder.varint(value).deltas(&mut [last], [value]);
            let bytes = encoder.finish();
            let read = |bytes| {
                let mut from = Decoder::new(bytes);
                let read = (from.varint()?, from.deltas(&mut [last])?);
                from.finish().map(|()| read)
            };
            assert_eq!(read(&bytes), Ok((value, [value])));
            assert_eq!(read(&bytes[..bytes.len() - 1]), Err(Malformed));
        }
        assert_eq!(Decoder::new(&[0x80; 11]).varint(), Err(Malformed));
    }

    #[test]
    fn invalid_values_and_trailing_bytes_are_rejected() {
        let mut encoder = Encoder::new();
        encoder.text("abc");
        let bytes = encoder.finish();
        assert_eq!(Decoder::new(&bytes).text(2), Err(Malformed));
        assert_eq!(Decoder::new(&bytes[..4]).text(3), Err(Malformed));
        assert_eq!(Decoder::new(&[0, 0]).name(), Err(Malformed), "empty name");
        assert_eq!(Decoder::new(&[2]).bool(), Err(Malformed));
        assert_eq!(Decoder::new(&[0xff; 4]).list(10, |d| d.u8()), Err(Malformed));
        assert_eq!(Decoder::new(&[0]).finish(), Err(Malformed));
    }

    #[test]
    fn attributes_out_of_order_are_refused() {
        let mut encoder = Encoder::new();
        encoder.count(2).text("b").text("").text("a").text("");
        assert_eq!(Decoder::new(&encoder.finish()).attributes(), Err(Malformed));
    }
}
