//! Fast path for decoding the JSON header of a send in the exact format of the Java client, which is most of a server's
//! input.
//!
//! That format has no whitespace, sorted keys and one-letter field names, apart from those of a signature. Matching its fixed pieces takes a fraction of
//! the time of [`super::json_header`], which decodes all other headers.

use super::codes::request as codes;
use super::command::Envelope;
use super::headers::send::{PROPERTIES_INDEX, SEND_FIELDS, SendMessageHeader, v2_field_index};
use super::json_header::{find_quote_or_backslash, unescape_into};

/// Maximum number of digits of a number in an envelope.
const DIGITS_MAX: usize = 10;

/// What precedes the values of [`super::signature::USER`] and [`super::signature::SIGNATURE`].
const USER_KEY: &str = r#""AccessKey":""#;
const SIGNATURE_KEY: &str = r#""Signature":""#;

/// The credentials of a send, and the fields that it has signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendSignature<'a> {
    pub user: Option<&'a str>,
    /// In Base64.
    pub signature: Option<&'a str>,
    values: [Option<&'a str>; SEND_FIELDS],
}

impl SendSignature<'_> {
    /// Replaces the content of `out` with what [`super::signature::signed_fields`] returns for the same request.
    pub fn signed_fields(&self, out: &mut Vec<u8>) {
        out.clear();
        // The name of the user's field sorts before the lower-case letters.
        for value in std::iter::once(&self.user).chain(&self.values).flatten() {
            out.extend_from_slice(value.as_bytes());
        }
    }
}

/// Decodes a send header; returns `None` for any other format. The unescaped properties are written to `unescaped`.
pub(super) fn read<'a>(
    header: &'a [u8],
    unescaped: &'a mut String,
) -> Option<(Envelope, SendMessageHeader<'a>, SendSignature<'a>)> {
    let text = std::str::from_utf8(header).ok()?;
    let mut rest = text.strip_prefix(r#"{"code":310,"extFields":{"#)?;
    let (mut values, mut user, mut signature) = ([None; SEND_FIELDS], None, None);
    loop {
        let (slot, name_len, has_escapes) = match *rest.as_bytes().first_chunk()? {
            [b'"', letter, b'"', b':', b'"'] => {
                let index = v2_field_index(letter)?;
                (&mut values[index], 5, index == PROPERTIES_INDEX)
            }
            _ if rest.starts_with(USER_KEY) => (&mut user, USER_KEY.len(), false),
            _ if rest.starts_with(SIGNATURE_KEY) => (&mut signature, SIGNATURE_KEY.len(), false),
            _ => return None,
        };
        rest = rest.get(name_len..)?;
        let (value, after) = rest.split_at_checked(value_len(has_escapes, rest.as_bytes())?)?;
        if slot.replace(value).is_some() {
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
    let header = SendMessageHeader::from_values(values, true).ok()?;
    Some((
        envelope,
        header,
        SendSignature {
            user,
            signature,
            values,
        },
    ))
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
fn value_len(has_escapes: bool, rest: &[u8]) -> Option<usize> {
    if !has_escapes {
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
