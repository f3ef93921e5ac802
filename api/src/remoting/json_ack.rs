//! Fast path for decoding the JSON header of an acknowledgement in the format of the Java client, which sends one for
//! each popped message. Unlike the other keys of the header, its fields come in any order.

use super::codes::request as codes;
use super::command::Envelope;
use super::headers::pop::AckMessageHeader;
use super::json_header::find_quote_or_backslash;
use super::json_send::read_envelope;

/// Decodes the header of an acknowledgement; returns `None` for any other format, and for further fields or escapes.
pub(super) fn read(header: &[u8]) -> Option<(Envelope, AckMessageHeader<'_>)> {
    let fields = header.strip_prefix(br#"{"code":200051,"extFields":{""#)?;
    let mut rest = std::str::from_utf8(fields).ok()?;
    let (mut consumer_group, mut topic, mut extra_info) = (None, None, None);
    let (mut queue, mut offset): (Option<&str>, Option<&str>) = (None, None);
    loop {
        let (key, after) = split_string(rest)?;
        let (value, after) = split_string(after.strip_prefix("\":\"")?)?;
        match key {
            "consumerGroup" => consumer_group = Some(value),
            "topic" => topic = Some(value),
            "queueId" => queue = Some(value),
            "extraInfo" => extra_info = Some(value),
            "offset" => offset = Some(value),
            // The broker name, which the server ignores.
            "bname" => {}
            _ => return None,
        }
        let Some(next) = after.strip_prefix("\",\"") else {
            rest = after;
            break;
        };
        rest = next;
    }
    let header = AckMessageHeader {
        consumer_group: consumer_group?,
        topic: topic?,
        queue: queue?.parse().ok()?,
        extra_info: extra_info?,
        offset: offset?.parse().ok()?,
    };
    Some((read_envelope(codes::ACK_MESSAGE, rest)?, header))
}

/// Splits `text` before its first quote or backslash.
fn split_string(text: &str) -> Option<(&str, &str)> {
    text.split_at_checked(find_quote_or_backslash(text.as_bytes(), 0)?)
}
