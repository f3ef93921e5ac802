//! Fast path for decoding the JSON header of a send in the exact format of the Java client, which is most of a server's
//! input.
//!
//! That format has no whitespace, sorted keys and one-letter field names. Matching its fixed pieces takes a fraction of
//! the time of [`super::json_header`], which decodes all other headers.

use super::codes::request as codes;
use super::command::Envelope;
use super::headers::send::{PROPERTIES_INDEX, SEND_FIELDS, SendMessageHeader, v2_field_index};
use super::json_header::{find_quote_or_backslash, unescape_into};

/// Maximum number of digits of a number in an envelope.
const DIGITS_MAX: usize = 10;

/// Decodes a send header; returns `None` for any other format. The unescaped properties are written to `unescaped`.
pub(super) fn read<'a>(header: &'a [u8], unescaped: &'a mut String) -> Option<(Envelope, SendMessageHeader<'a>)> {
    let text = std::str::from_utf8(header).ok()?;
    let mut rest = text.strip_prefix(r#"{"code":310,"extFields":{"#)?;
    let mut values = [None; SEND_FIELDS];
    loop {
        let [b'"', letter, b'"', b':', b'"'] = *rest.as_bytes().first_chunk()? else {
            return None;
        };
        let index = v2_field_index(letter)?;
        rest = rest.get(5..)?;
        let (value, after) = rest.split_at_checked(value_len(index, rest.as_bytes())?)?;
        if values[index].replace(value).is_some() {
            return None;
        }
        let Some(next) = after.strip_prefix("\",") else {
            rest = after;
            break;
        };
        rest = next;
    }
    let envelope = read_envelope(codes::SEND_MESSAGE_V2, rest)?;
    if let Some(properties) = values[PROPERTIES_INDEX] {
        unescaped.clear();
        unescape_into(properties, unescaped);
        values[PROPERTIES_INDEX] = Some(unescaped);
    }
    Some((envelope, SendMessageHeader::from_values(values, true).ok()?))
}

/// Decodes the rest of a request's header, from the closing quote of its last field.
#[inline]
pub(super) fn read_envelope(code: i32, rest: &str) -> Option<Envelope> {
    let (flag, rest) = number(rest.strip_prefix(r#""},"flag":"#)?)?;
    let (opaque, rest) = number(rest.strip_prefix(r#","language":"JAVA","opaque":"#)?)?;
    let (_version, rest) = number(rest.strip_prefix(r#","serializeTypeCurrentRPC":"JSON","version":"#)?)?;
    let envelope = Envelope {
        opaque,
        flag,
        ..Envelope::of(code)
    };
    (rest == "}" && !envelope.is_response()).then_some(envelope)
}

/// Returns the length of the value at the start of `rest`. Only the properties may contain escapes.
#[inline]
fn value_len(index: usize, rest: &[u8]) -> Option<usize> {
    if index != PROPERTIES_INDEX {
        return find_quote_or_backslash(rest, 0);
    }
    let mut quotes = memchr::memchr_iter(b'"', rest);
    quotes.find(|at| rest[..*at].iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0)
}

/// Parses up to [`DIGITS_MAX`] digits at the start of `text`. Returns the low 32 bits of the number and the remaining
/// input.
#[inline]
fn number(text: &str) -> Option<(i32, &str)> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let digits = text.bytes().take(DIGITS_MAX).take_while(u8::is_ascii_digit);
    let (count, value) = digits.fold((0, 0), |(count, value), digit| {
        (count + 1, value * 10 + i64::from(digit - b'0'))
    });
    (count > 0).then(|| ((sign * value) as i32, &text[count..]))
}
