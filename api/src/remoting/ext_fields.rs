//! Stores the named fields of a header, which are all strings on the wire.
//!
//! One string holds all keys and values, and one list holds their spans, so decoding a header takes two allocations
//! regardless of the number of fields. If a key is repeated, the last value wins.

/// A missing or malformed header field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A required field is missing or has the wrong type.
    #[error("the custom field <{0}> is null")]
    Missing(&'static str),
    /// A field of a strictly parsed header is malformed.
    #[error("the custom field <{0}> has a malformed value")]
    Malformed(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    start: u32,
    end: u32,
}

impl Span {
    /// Creates a span. A header is shorter than a frame, so every offset fits in 32 bits.
    pub(super) fn new(start: usize, end: usize) -> Span {
        Span {
            start: start as u32,
            end: end as u32,
        }
    }

    /// Returns the text of the span. This module and the decoders create spans only on character boundaries.
    pub(super) fn of(self, text: &str) -> &str {
        text.get(self.start as usize..self.end as usize).unwrap_or_default()
    }

    fn length(self) -> usize {
        (self.end - self.start) as usize
    }

    /// Decodes a span written by [`Span::to_bytes`]; returns `None` if it is not a valid range of `text`.
    pub(super) fn in_text(bytes: [u8; 8], text: &str) -> Option<Span> {
        let packed = u64::from_be_bytes(bytes);
        let (start, end) = ((packed >> 32) as u32, packed as u32);
        text.get(start as usize..end as usize).map(|_| Span { start, end })
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.start) << 32 | u64::from(self.end)).to_be_bytes()
    }
}

/// The keys and values of a header.
#[derive(Clone, Default)]
pub struct ExtFields {
    text: String,
    entries: Vec<(Span, Span)>,
}

impl ExtFields {
    /// Creates an empty set of fields.
    pub fn new() -> ExtFields {
        ExtFields::default()
    }

    /// Creates fields from spans into `text`, which may also contain other data.
    pub(super) fn from_spans(text: String, entries: Vec<(Span, Span)>) -> ExtFields {
        ExtFields { text, entries }
    }

    /// Returns the text and the spans; the inverse of [`ExtFields::from_spans`].
    pub(super) fn parts(&self) -> (&str, &[(Span, Span)]) {
        (&self.text, &self.entries)
    }

    /// Returns the value of a field.
    pub fn get(&self, key: &str) -> Option<&str> {
        // The keys of a send are single letters, so checking the first byte avoids most comparison calls.
        let (text, key) = (self.text.as_bytes(), key.as_bytes());
        let is_key = |k: Span| {
            let rest = &text[(k.start as usize).min(text.len())..];
            k.length() == key.len()
                && key.first().is_none_or(|first| rest.first() == Some(first))
                && rest.starts_with(key)
        };
        let found = self.entries.iter().rev().find(|(k, _)| is_key(*k));
        found.map(|(_, value)| self.at(*value))
    }

    /// Returns whether a field is present.
    pub fn contains(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Iterates over all fields in insertion order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> + ExactSizeIterator {
        self.entries.iter().map(|(key, value)| (self.at(*key), self.at(*value)))
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Reserves capacity for `fields` more fields with `bytes` bytes of keys and values.
    pub fn reserve(&mut self, fields: usize, bytes: usize) {
        self.entries.reserve(fields);
        self.text.reserve(bytes);
    }

    /// Adds a field.
    pub fn push(&mut self, key: &str, value: impl FieldValue) {
        if self.entries.capacity() == 0 {
            // Reserve enough for a typical response to avoid repeated reallocation.
            self.reserve(8, 192);
        }
        let key_start = self.text.len();
        self.text.push_str(key);
        let value_start = self.text.len();
        value.write(&mut self.text);
        self.entries.push((
            Span::new(key_start, value_start),
            Span::new(value_start, self.text.len()),
        ));
    }

    /// Adds a field if `value` is `Some`.
    pub fn push_some(&mut self, key: &str, value: Option<impl FieldValue>) {
        if let Some(value) = value {
            self.push(key, value);
        }
    }

    /// Adds a field, or replaces it.
    pub fn set(&mut self, key: &str, value: impl FieldValue) {
        let (text, entries) = (&self.text, &mut self.entries);
        entries.retain(|(k, _)| text.get(k.start as usize..k.end as usize) != Some(key));
        self.push(key, value);
    }

    /// Returns a field as a number, or `None` if it is missing or not a number.
    pub fn i32(&self, key: &str) -> Option<i32> {
        self.get(key)?.parse().ok()
    }

    /// Returns a field as a number, or `None` if it is missing or not a number.
    pub fn i64(&self, key: &str) -> Option<i64> {
        self.get(key)?.parse().ok()
    }

    /// Returns a field as a boolean, or `None` if it is missing. Any value other than `true` (case-insensitive) is
    /// false.
    pub fn bool(&self, key: &str) -> Option<bool> {
        self.get(key).map(parse_bool)
    }

    fn at(&self, span: Span) -> &str {
        span.of(&self.text)
    }
}

/// Parses a boolean like Java's `Boolean.parseBoolean`.
pub(super) fn parse_bool(text: &str) -> bool {
    text.eq_ignore_ascii_case("true")
}

impl std::fmt::Debug for ExtFields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl PartialEq for ExtFields {
    fn eq(&self, other: &ExtFields) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for ExtFields {}

impl<K: AsRef<str>, V: FieldValue> FromIterator<(K, V)> for ExtFields {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> ExtFields {
        let mut all = ExtFields::new();
        for (key, value) in fields {
            all.push(key.as_ref(), value);
        }
        all
    }
}

/// A value that can be written to a header field.
pub trait FieldValue {
    /// Appends the string representation.
    fn write(&self, out: &mut String);
}

impl FieldValue for str {
    fn write(&self, out: &mut String) {
        out.push_str(self);
    }
}

impl FieldValue for String {
    fn write(&self, out: &mut String) {
        out.push_str(self);
    }
}

impl FieldValue for bool {
    fn write(&self, out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }
}

impl<T: FieldValue + ?Sized> FieldValue for &T {
    fn write(&self, out: &mut String) {
        (**self).write(out);
    }
}

macro_rules! number_values {
    ($($number:ty),*) => {$(
        impl FieldValue for $number {
            fn write(&self, out: &mut String) {
                out.push_str(itoa::Buffer::new().format(*self));
            }
        }
    )*};
}

number_values!(i32, i64, u32, u16, u8);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_duplicate_key_wins_and_set_replaces_all() {
        let mut fields = ExtFields::new();
        fields.push("a", 1i32);
        fields.push("b", "x");
        fields.push("a", -2i64);
        assert_eq!(fields.get("a"), Some("-2"));
        fields.set("a", true);
        assert_eq!(fields.iter().collect::<Vec<_>>(), [("b", "x"), ("a", "true")]);
        fields.push_some("c", None::<&str>);
        assert!(!fields.contains("c") && fields.len() == 2);
    }

    #[test]
    fn value_parsing_matches_official_server() {
        let fields: ExtFields = [
            ("n", "12"),
            ("m", "-5"),
            ("bad", "1x"),
            ("t", "TRUE"),
            ("f", "yes"),
            ("e", ""),
        ]
        .into_iter()
        .collect();
        assert_eq!(
            (fields.i32("n"), fields.i64("m"), fields.i32("bad"), fields.i64("none")),
            (Some(12), Some(-5), None, None)
        );
        assert_eq!(
            (fields.bool("t"), fields.bool("f"), fields.bool("none")),
            (Some(true), Some(false), None)
        );
        assert_eq!((fields.get("e"), fields.i32("e")), (Some(""), None));
    }
}
