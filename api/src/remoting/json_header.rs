//! Encodes and decodes the JSON header: a flat object whose `extFields` holds strings.
//!
//! The parser is hand-written because this is the broker's most frequent input. It makes one pass, keeps the header
//! text, and copies only values that contain escapes. Keys may come in any order and unknown keys are skipped. Numbers
//! and booleans may be unquoted (the C++ client), numbers may be quoted, and trailing whitespace is allowed (the C++
//! client ends its header with a newline).

use std::borrow::Cow;

use bytes::BytesMut;

use super::command::{FrameError, HeaderEncoding, RemotingCommand, VERSION};
use super::ext_fields::{ExtFields, Span};
use super::headers::send::SendMessageResponse;
use super::language;
use crate::limits::{EXT_FIELDS_MAX, FRAME_BYTES_MAX, HEADER_DEPTH_MAX};

/// Upper bound on the size of a header without its strings.
const FIXED_BYTES_MAX: usize = 192;
/// Upper bound on the size of the field names and numbers in a send response.
const SEND_RESPONSE_NAMES_BYTES_MAX: usize = 192;
/// Capacity reserved for unescaping typical message properties.
const UNESCAPED_BYTES: usize = 256;
/// Maximum size of an escaped character.
const ESCAPED_BYTES_MAX: usize = 6;

pub(super) fn encode(command: &RemotingCommand, out: &mut BytesMut) {
    // Allocate once, because a header consists of many small pieces. Few strings need escaping.
    let fields = command.fields.iter();
    let fields: usize = fields.map(|(key, value)| key.len() + value.len() + 6).sum();
    let remark = command.remark.as_deref().map_or(0, str::len);
    let start = out.len();
    out.resize(start + FIXED_BYTES_MAX + fields + remark, 0);
    let mut header = HeaderWriter { out, at: start };
    write(command, &mut header);
    let end = header.at;
    out.truncate(end);
}

/// Writes the same bytes as [`encode`] would for a successful send response with these fields.
pub(super) fn encode_send_response(response: &SendMessageResponse<'_>, opaque: i32, out: &mut BytesMut) {
    let texts = [
        Some(response.message_id),
        response.transaction_id,
        response.batch_unique_id,
        response.recall_handle,
        response.region,
    ];
    let start = out.len();
    let texts: usize = texts.iter().flatten().map(|text| text.len()).sum();
    out.resize(start + FIXED_BYTES_MAX + SEND_RESPONSE_NAMES_BYTES_MAX + texts, 0);
    let mut header = HeaderWriter { out, at: start };
    header.field(b"{\"code\":0,\"extFields\":{\"msgId\":\"", Some(response.message_id));
    header.put(b"\",\"queueId\":\"");
    header.number(response.queue);
    header.put(b"\",\"queueOffset\":\"");
    header.number(response.queue_offset);
    header.field(b"\",\"transactionId\":\"", response.transaction_id);
    header.field(b"\",\"batchUniqId\":\"", response.batch_unique_id);
    header.field(b"\",\"recallHandle\":\"", response.recall_handle);
    header.field(b"\",\"MSG_REGION\":\"", response.region);
    match response.trace_on {
        Some(true) => header.put(b"\",\"TRACE_ON\":\"true"),
        Some(false) => header.put(b"\",\"TRACE_ON\":\"false"),
        None => {}
    }
    header.put(b"\"},\"flag\":1,\"language\":\"JAVA\",\"opaque\":");
    header.number(opaque);
    header.put(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
    header.number(VERSION);
    header.put(b"}");
    let end = header.at;
    out.truncate(end);
}

fn write(command: &RemotingCommand, out: &mut HeaderWriter<'_>) {
    out.put(b"{\"code\":");
    out.number(command.code);
    if !command.fields.is_empty() {
        out.put(b",\"extFields\":{");
        for (index, (key, value)) in command.fields.iter().enumerate() {
            if index > 0 {
                out.put(b",");
            }
            out.put(b"\"");
            out.text(key);
            out.put(b"\":\"");
            out.text(value);
            out.put(b"\"");
        }
        out.put(b"}");
    }
    out.put(b",\"flag\":");
    out.number(command.flag);
    out.put(b",\"language\":\"");
    out.bytes(language::name(command.language).as_bytes());
    out.put(b"\",\"opaque\":");
    out.number(command.opaque);
    if let Some(remark) = &command.remark {
        out.put(b",\"remark\":\"");
        out.text(remark);
        out.put(b"\"");
    }
    out.put(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
    out.number(command.version);
    out.put(b"}");
}

/// Writes into a buffer that has already been sized.
struct HeaderWriter<'a> {
    out: &'a mut BytesMut,
    at: usize,
}

impl HeaderWriter<'_> {
    /// Writes a piece of constant length, which compiles to a few instructions.
    #[inline(always)]
    fn put<const N: usize>(&mut self, piece: &[u8; N]) {
        let end = self.at + N;
        self.out[self.at..end].copy_from_slice(piece);
        self.at = end;
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let end = self.at + bytes.len();
        self.out[self.at..end].copy_from_slice(bytes);
        self.at = end;
    }

    /// Writes `before` and `text` if `text` is present.
    #[inline(always)]
    fn field<const N: usize>(&mut self, before: &[u8; N], text: Option<&str>) {
        if let Some(text) = text {
            self.put(before);
            self.text(text);
        }
    }

    fn number(&mut self, value: impl itoa::Integer) {
        self.bytes(itoa::Buffer::new().format(value).as_bytes());
    }

    fn text(&mut self, text: &str) {
        if is_plain(text.as_bytes()) {
            return self.bytes(text.as_bytes());
        }
        let more = text.len() * (ESCAPED_BYTES_MAX - 1);
        self.out.resize(self.out.len() + more, 0);
        text.bytes().for_each(|byte| self.escaped(byte));
    }

    fn escaped(&mut self, byte: u8) {
        match byte {
            b'"' => self.put(b"\\\""),
            b'\\' => self.put(b"\\\\"),
            b'\n' => self.put(b"\\n"),
            b'\r' => self.put(b"\\r"),
            b'\t' => self.put(b"\\t"),
            control if control < 0x20 => {
                let [high, low] = [control >> 4, control & 15].map(|digit| HEX[usize::from(digit)]);
                self.put(&[b'\\', b'u', b'0', b'0', high, low]);
            }
            other => self.put(&[other]),
        }
    }
}

const HEX: &[u8; 16] = b"0123456789abcdef";

/// A word whose eight bytes are all 1.
const ONES: u64 = u64::from_ne_bytes([1; 8]);
/// A word with the high bit of each byte set.
const HIGH_BITS: u64 = ONES << 7;

/// Returns whether the text needs no escaping.
fn is_plain(text: &[u8]) -> bool {
    // Checks eight bytes at a time: `below` is 0 exactly if no byte of the word is less than the limit.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & HIGH_BITS;
    let escaped = |word: u64| {
        below(word, 0x20) | below(word ^ (ONES * u64::from(b'"')), 1) | below(word ^ (ONES * u64::from(b'\\')), 1)
    };
    let (words, rest) = text.as_chunks::<8>();
    let mut last = [b' '; 8];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]);
    words.fold(0, |any, word| any | escaped(u64::from_le_bytes(*word))) == 0
}

pub(super) fn decode(header: &[u8]) -> Result<RemotingCommand, FrameError> {
    // Like the official server, replace invalid UTF-8 instead of rejecting it.
    let header = match std::str::from_utf8(header) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => String::from_utf8_lossy(header),
    };
    // Replacement can triple the length, so the header may now exceed the frame limit.
    if header.len() > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(header.len()));
    }
    let mut command = RemotingCommand::request(0);
    command.encoding = HeaderEncoding::Json;
    command.version = 0;
    let mut scanner = Scanner {
        text: &header,
        bytes: header.as_bytes(),
        at: 0,
    };
    let mut fields = FieldsBuilder::new(&header);
    match read(&mut scanner, &mut command, &mut fields) {
        Some(()) => command.fields = fields.finish(),
        None if fields.too_many => return Err(FrameError::TooManyFields),
        None => return Err(FrameError::Header(scanner.at)),
    }
    Ok(command)
}

/// Parses the header; returns `None` on malformed input or too many fields.
fn read(scanner: &mut Scanner<'_>, command: &mut RemotingCommand, fields: &mut FieldsBuilder<'_>) -> Option<()> {
    scanner.expect(b'{')?;
    if scanner.accept(b'}') {
        return Some(());
    }
    loop {
        let key = scanner.string()?;
        scanner.expect(b':')?;
        match &*key.unescaped(scanner.text) {
            "extFields" if scanner.peek() == Some(b'{') => read_fields(scanner, fields)?,
            "code" => command.code = scanner.integer()?,
            "version" => command.version = scanner.integer()?,
            "opaque" => command.opaque = scanner.integer()?,
            "flag" => command.flag = scanner.integer()?,
            "language" => {
                if let JsonValue::Text(token) = scanner.value(0)? {
                    command.language = language::code(&token.unescaped(scanner.text));
                }
            }
            "remark" => {
                if let JsonValue::Text(token) = scanner.value(0)? {
                    command.remark = Some(token.unescaped(scanner.text).into_owned());
                }
            }
            _ => {
                scanner.value(0)?;
            }
        }
        if !scanner.accept(b',') {
            return scanner.expect(b'}');
        }
    }
}

fn read_fields(scanner: &mut Scanner<'_>, fields: &mut FieldsBuilder<'_>) -> Option<()> {
    scanner.expect(b'{')?;
    if scanner.accept(b'}') {
        return Some(());
    }
    loop {
        let key = scanner.string()?;
        scanner.expect(b':')?;
        let value = scanner.value(0)?;
        fields.add(key, value)?;
        if !scanner.accept(b',') {
            return scanner.expect(b'}');
        }
    }
}

/// Collects fields as spans into the header text, or into the unescaped text appended to it.
struct FieldsBuilder<'a> {
    header: &'a str,
    /// The header followed by the unescaped strings. Empty until the first field is added.
    text: String,
    entries: Vec<(Span, Span)>,
    too_many: bool,
}

impl<'a> FieldsBuilder<'a> {
    fn new(header: &'a str) -> FieldsBuilder<'a> {
        FieldsBuilder {
            header,
            text: String::new(),
            entries: Vec::new(),
            too_many: false,
        }
    }

    /// Adds a field; returns `None` if there are too many.
    fn add(&mut self, key: JsonToken, value: JsonValue) -> Option<()> {
        let value = match value {
            JsonValue::Text(token) => token,
            JsonValue::Raw(token) if token.raw(self.header) == "null" => return Some(()),
            JsonValue::Raw(token) => token,
        };
        if self.entries.len() == EXT_FIELDS_MAX {
            self.too_many = true;
            return None;
        }
        if self.entries.capacity() == 0 {
            self.entries.reserve(16);
            self.text
                .reserve(self.header.len() + UNESCAPED_BYTES.min(self.header.len()));
            self.text.push_str(self.header);
        }
        let entry = (self.span(key), self.span(value));
        self.entries.push(entry);
        Some(())
    }

    fn span(&mut self, token: JsonToken) -> Span {
        if !token.escaped {
            return token.span;
        }
        let start = self.text.len();
        unescape_into(token.raw(self.header), &mut self.text);
        Span::new(start, self.text.len())
    }

    fn finish(self) -> ExtFields {
        ExtFields::from_spans(self.text, self.entries)
    }
}

/// The span of a string's contents or of an unquoted value in the header.
#[derive(Clone, Copy)]
struct JsonToken {
    span: Span,
    escaped: bool,
}

enum JsonValue {
    Text(JsonToken),
    /// A number, `true`, `false`, `null`, or an unparsed object or array.
    Raw(JsonToken),
}

impl JsonToken {
    /// Returns the text as it appears in the header.
    fn raw(self, header: &str) -> &str {
        self.span.of(header)
    }

    fn unescaped(self, header: &str) -> Cow<'_, str> {
        let raw = self.raw(header);
        if !self.escaped {
            return Cow::Borrowed(raw);
        }
        let mut out = String::with_capacity(raw.len());
        unescape_into(raw, &mut out);
        Cow::Owned(out)
    }
}

/// Appends the unescaped form of a string. An invalid escape is taken literally.
pub(super) fn unescape_into(mut rest: &str, out: &mut String) {
    while let Some(at) = memchr::memchr(b'\\', rest.as_bytes()) {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        // Fast path for the property separators, which occur in every send.
        if let [b'u', b'0', b'0', b'0', digit @ (b'1' | b'2'), ..] = rest.as_bytes() {
            out.push(char::from(digit - b'0'));
            rest = &rest[5..];
            continue;
        }
        let Some(kind) = rest.chars().next() else {
            return;
        };
        rest = &rest[kind.len_utf8()..];
        match kind {
            'n' => out.push('\n'),
            'r' => out.push('\r'),
            't' => out.push('\t'),
            'b' => out.push('\u{8}'),
            'f' => out.push('\u{c}'),
            'u' => rest = unescape_unit(rest, out),
            other => out.push(other),
        }
    }
    out.push_str(rest);
}

/// Decodes the digits after `\u`, and the low surrogate if one follows. Returns the remaining input.
fn unescape_unit<'a>(rest: &'a str, out: &mut String) -> &'a str {
    let Some((unit, after)) = hex_unit(rest) else {
        out.push(char::REPLACEMENT_CHARACTER);
        return rest;
    };
    if (0xD800..0xDC00).contains(&unit)
        && let Some((low, end)) = after.strip_prefix("\\u").and_then(hex_unit)
        && (0xDC00..0xE000).contains(&low)
    {
        let point = 0x10000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
        out.push(char::from_u32(point).unwrap_or(char::REPLACEMENT_CHARACTER));
        return end;
    }
    out.push(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER));
    after
}

fn hex_unit(text: &str) -> Option<(u32, &str)> {
    let digits: &[u8; 4] = text.as_bytes().first_chunk()?;
    let mut digits = digits.iter().map(|digit| char::from(*digit).to_digit(16));
    let unit = digits.try_fold(0, |unit, digit| Some(unit << 4 | digit?))?;
    Some((unit, &text[4..]))
}

/// Returns the offset of the next quote or backslash at or after `at`.
#[inline]
pub(super) fn find_quote_or_backslash(bytes: &[u8], mut at: usize) -> Option<usize> {
    // Scans eight bytes at a time; the test is exact for the lowest zero byte of a word. Most strings are shorter than
    // a word.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & HIGH_BITS;
    while let Some(eight) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*eight);
        let found = zeros(word ^ (ONES * u64::from(b'"'))) | zeros(word ^ (ONES * u64::from(b'\\')));
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        at += 8;
    }
    let rest = bytes.get(at..)?;
    let ahead = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
    Some(at + ahead)
}

/// A cursor over the header. On failure its methods return `None` and `at` is the error offset. The caller builds the
/// error, so that tokens fit in registers.
struct Scanner<'a> {
    text: &'a str,
    bytes: &'a [u8],
    at: usize,
}

impl Scanner<'_> {
    /// Skips whitespace and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while let Some(byte) = self.bytes.get(self.at) {
            if !matches!(byte, b' ' | b'\n' | b'\r' | b'\t') {
                return Some(*byte);
            }
            self.at += 1;
        }
        None
    }

    #[inline]
    fn accept(&mut self, byte: u8) -> bool {
        let found = self.bytes.get(self.at) == Some(&byte) || self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Option<()> {
        self.accept(byte).then_some(())
    }

    #[inline(always)]
    fn string(&mut self) -> Option<JsonToken> {
        self.expect(b'"')?;
        let start = self.at;
        // Half the strings of a send are one letter long, and a predicted branch is faster than a search.
        if let Some(&[letter, b'"']) = self.bytes[start..].first_chunk()
            && !matches!(letter, b'"' | b'\\')
        {
            self.at += 2;
            let span = Span::new(start, start + 1);
            return Some(JsonToken { span, escaped: false });
        }
        let mut escaped = false;
        loop {
            let Some(at) = find_quote_or_backslash(self.bytes, self.at) else {
                self.at = self.bytes.len();
                return None;
            };
            self.at = at + 1;
            if self.bytes[at] == b'"' {
                let span = Span::new(start, at);
                return Some(JsonToken { span, escaped });
            }
            // Skip the escaped byte, which may be a quote.
            escaped = true;
            self.at += 1;
        }
    }

    #[inline(always)]
    fn value(&mut self, depth: usize) -> Option<JsonValue> {
        match self.peek()? {
            b'"' => self.string().map(JsonValue::Text),
            other => self.raw_value(other, depth).map(JsonValue::Raw),
        }
    }

    fn raw_value(&mut self, first: u8, depth: usize) -> Option<JsonToken> {
        let start = self.at;
        match first {
            b'{' | b'[' => self.skip_nested(depth)?,
            b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => {
                let rest = self.bytes[start..].iter();
                self.at += rest
                    .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
                    .count();
            }
            _ => return None,
        }
        Some(JsonToken {
            span: Span::new(start, self.at),
            escaped: false,
        })
    }

    fn skip_nested(&mut self, depth: usize) -> Option<()> {
        if depth == HEADER_DEPTH_MAX {
            return None;
        }
        let object = self.peek() == Some(b'{');
        let close = if object { b'}' } else { b']' };
        self.at += 1;
        if self.accept(close) {
            return Some(());
        }
        loop {
            if object {
                self.string()?;
                self.expect(b':')?;
            }
            self.value(depth + 1)?;
            if !self.accept(b',') {
                return self.expect(close);
            }
        }
    }

    /// Parses an integer, quoted or not. Larger values keep their low 32 bits, because clients send counters that wrap
    /// around.
    fn integer(&mut self) -> Option<i32> {
        let (JsonValue::Text(token) | JsonValue::Raw(token)) = self.value(0)?;
        match token.raw(self.text) {
            "null" | "" => Some(0),
            text => text.parse::<i64>().ok().map(|value| value as i32),
        }
    }
}
