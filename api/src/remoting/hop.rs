//! Encodes commands that are forwarded between nodes. Commands keep their decoded form, so no header is parsed twice.
//!
//! | binary header: 1 | language: 1 | code: 4 | version: 4 | opaque: 4 | flag: 4 | remark length: 4, none: 2³² − 1 |
//! | text length: 4 | body length: 4 | fields: 4 | spans in the text, per field: 16 | remark | text | body |

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::command::{HeaderEncoding, RemotingCommand};
use super::ext_fields::{ExtFields, Span};
use crate::limits::EXT_FIELDS_MAX;

const FIXED_BYTES: usize = 2 + 8 * 4;
const FIELD_BYTES: usize = 4 * 4;
const NO_REMARK: u32 = u32::MAX;

/// Returns the number of bytes that [`encode`] writes.
pub fn encoded_len(command: &RemotingCommand) -> usize {
    let (text, entries) = command.fields.parts();
    let remark = command.remark.as_ref().map_or(0, String::len);
    FIXED_BYTES + entries.len() * FIELD_BYTES + remark + text.len() + command.body.len()
}

/// Encodes a command, including its body.
pub fn encode(command: &RemotingCommand, out: &mut BytesMut) {
    let (text, entries) = command.fields.parts();
    let remark = command.remark.as_deref();
    out.reserve(encoded_len(command));
    out.put_u8(u8::from(command.encoding == HeaderEncoding::Binary));
    out.put_u8(command.language);
    for number in [command.code, command.version, command.opaque, command.flag] {
        out.put_i32(number);
    }
    out.put_u32(remark.map_or(NO_REMARK, |remark| remark.len() as u32));
    out.put_u32(text.len() as u32);
    out.put_u32(command.body.len() as u32);
    out.put_u32(entries.len() as u32);
    let spans_start = out.len();
    out.resize(spans_start + entries.len() * FIELD_BYTES, 0);
    let (chunks, _) = out[spans_start..].as_chunks_mut::<FIELD_BYTES>();
    for (chunk, (key, value)) in chunks.iter_mut().zip(entries) {
        chunk[..8].copy_from_slice(&key.to_bytes());
        chunk[8..].copy_from_slice(&value.to_bytes());
    }
    out.put_slice(remark.unwrap_or_default().as_bytes());
    out.put_slice(text.as_bytes());
    out.put_slice(&command.body);
}

/// Decodes a command; returns `None` if the bytes are malformed. The body is not copied.
pub fn decode(mut bytes: Bytes) -> Option<RemotingCommand> {
    if bytes.len() < FIXED_BYTES {
        return None;
    }
    let encoding = match bytes.get_u8() {
        0 => HeaderEncoding::Json,
        1 => HeaderEncoding::Binary,
        _ => return None,
    };
    let language = bytes.get_u8();
    let [code, version, opaque, flag] = std::array::from_fn(|_| bytes.get_i32());
    let remark_length = Some(bytes.get_u32()).filter(|length| *length != NO_REMARK);
    let text_length = bytes.get_u32() as usize;
    let body_length = bytes.get_u32() as usize;
    let fields = bytes.get_u32() as usize;
    if fields > EXT_FIELDS_MAX {
        return None;
    }
    let spans = take(&mut bytes, fields * FIELD_BYTES)?;
    let remark = match remark_length {
        Some(length) => Some(text(take(&mut bytes, length as usize)?)?),
        None => None,
    };
    let text = text(take(&mut bytes, text_length)?)?;
    if bytes.len() != body_length {
        return None;
    }
    let span = |chunk: &[u8]| Span::in_text(chunk.try_into().ok()?, &text);
    let entries = spans.as_chunks::<FIELD_BYTES>().0.iter();
    let entries = entries.map(|chunk| Some((span(&chunk[..8])?, span(&chunk[8..])?)));
    let entries = entries.collect::<Option<Vec<_>>>()?;
    Some(RemotingCommand {
        code,
        language,
        version,
        opaque,
        flag,
        remark,
        fields: ExtFields::from_spans(text, entries),
        encoding,
        body: bytes,
    })
}

fn take(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn text(bytes: Bytes) -> Option<String> {
    std::str::from_utf8(&bytes).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> RemotingCommand {
        let mut command = RemotingCommand::request(310)
            .with_field("a", "PG")
            .with_field("i", "KEYS\u{1}é\u{2}")
            .with_field("empty", "")
            .with_body(&b"body"[..]);
        command.opaque = -7;
        command
    }

    fn written(command: &RemotingCommand) -> Bytes {
        let mut out = BytesMut::new();
        encode(command, &mut out);
        out.freeze()
    }

    #[test]
    fn all_command_fields_round_trip() {
        let mut binary = command().with_remark("é");
        binary.encoding = HeaderEncoding::Binary;
        let empty = RemotingCommand::response(&binary, 17).with_remark("");
        for command in [command(), binary, empty] {
            let written = written(&command);
            assert_eq!(written.len(), encoded_len(&command));
            assert_eq!(decode(written), Some(command));
        }
    }

    #[test]
    fn command_decoded_from_a_frame_round_trips() {
        let mut frame = BytesMut::new();
        command().encode(&mut frame);
        let read = super::super::frame::decode(&mut frame).unwrap().unwrap();
        assert_eq!(decode(written(&read)), Some(command()));
    }

    #[test]
    fn truncated_or_malformed_command_is_rejected() {
        let whole = written(&command());
        assert!((0..whole.len()).all(|end| decode(whole.slice(..end)).is_none()));
        for (at, byte) in [
            (0, 2),
            (FIXED_BYTES + 3, 200),
            (FIXED_BYTES + 7, 200),
            (FIXED_BYTES - 4, 1),
        ] {
            let mut changed = whole.to_vec();
            changed[at] = byte;
            assert_eq!(decode(changed.into()), None, "{at}");
        }
    }
}
