//! The JSON dialect of the official server's library (fastjson), which allows objects and numbers as map keys.
//!
//! `{{"brokerName":"b","queueId":0,"topic":"T"}:5}` is not valid JSON, but every Java client and the Go client expect
//! it in tables keyed by queue. Such keys are only written, never parsed. Neither is `{0:"host"}` valid, which is both
//! written and parsed.

use std::io::{self, Write};

use bytes::Bytes;
use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};

/// Writes plain JSON.
pub(super) fn push_json(out: &mut String, value: &impl Serialize) {
    out.push_str(&serde_json::to_string(value).expect("these types always serialize to JSON"));
}

/// Serializes a body without quotes around its `i64` map keys.
pub(super) fn with_unquoted_keys(body: &impl Serialize) -> Bytes {
    let mut out = Vec::new();
    body.serialize(&mut Serializer::with_formatter(&mut out, UnquotedKeys::default()))
        .expect("these types always serialize to JSON");
    out.into()
}

/// serde_json writes a numeric key as a string that holds a number, so the opening quote waits for the content.
#[derive(Default)]
struct UnquotedKeys {
    is_open: bool,
    is_number: bool,
}

impl UnquotedKeys {
    fn open<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(());
        }
        out.write_all(b"\"")
    }
}

impl Formatter for UnquotedKeys {
    fn begin_string<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        *self = Self::default();
        Ok(())
    }

    fn write_i64<W: ?Sized + Write>(&mut self, out: &mut W, value: i64) -> io::Result<()> {
        self.is_number = true;
        CompactFormatter.write_i64(out, value)
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        self.open(out)?;
        out.write_all(fragment.as_bytes())
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, out: &mut W, escape: CharEscape) -> io::Result<()> {
        self.open(out)?;
        CompactFormatter.write_char_escape(out, escape)
    }

    fn end_string<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        if self.is_number {
            return Ok(());
        }
        self.open(out)?;
        out.write_all(b"\"")
    }
}

/// Quotes the numeric keys that RocketMQ leaves unquoted: `{0:"a"}` becomes `{"0":"a"}`.
pub fn with_quoted_keys(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + 16);
    let (mut at, mut in_string, mut escaped) = (0, false, false);
    while let Some(&byte) = body.get(at) {
        if byte == b'"' && !escaped {
            in_string = !in_string;
        }
        escaped = byte == b'\\' && !escaped;
        out.push(byte);
        at += 1;
        if in_string || (byte != b'{' && byte != b',') {
            continue;
        }
        let digits = body[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits > 0 && body.get(at + digits) == Some(&b':') {
            out.push(b'"');
            out.extend_from_slice(&body[at..at + digits]);
            out.push(b'"');
            at += digits;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_numeric_keys_are_unquoted_and_requoted() {
        let addresses = BTreeMap::from([(0_i64, ""), (1, "\"x,1:\\"), (10, "{2:")]);
        let body = (BTreeMap::from([("7", addresses)]), [1_i64, 2], "3");
        let unquoted = with_unquoted_keys(&body);
        assert_eq!(unquoted, r#"[{"7":{0:"",1:"\"x,1:\\",10:"{2:"}},[1,2],"3"]"#);
        let standard = serde_json::to_vec(&body).unwrap();
        assert_eq!(with_quoted_keys(&unquoted), standard);
        assert_eq!(with_quoted_keys(&standard), standard);
    }
}
