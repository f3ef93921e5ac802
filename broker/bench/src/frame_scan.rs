//! Extracts the response code and request id from a remoting frame without decoding the rest.
//!
//! The load generator needs little else, and decoding every header would take a third of its CPU time. Frames that do
//! not look like a plain response are decoded in full.

use bytes::BytesMut;
use flotilla_api::limits::FRAME_BYTES_MAX;
use flotilla_api::remoting::frame::{self, FrameError};

/// The fields of a frame that the load generator needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameSummary {
    /// Response code.
    pub(crate) code: i32,
    /// Request id.
    pub(crate) opaque: i32,
    /// Whether the frame is a response; servers also send requests.
    pub(crate) is_response: bool,
    /// Frame length in bytes.
    pub(crate) bytes: usize,
}

/// Scans the frame at the start of `input`. Returns `None` if the frame is incomplete.
pub(crate) fn scan(input: &[u8]) -> Result<Option<FrameSummary>, FrameError> {
    let Some(length) = input.first_chunk::<4>() else {
        return Ok(None);
    };
    let bytes = u32::from_be_bytes(*length) as usize + 4;
    if bytes > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(bytes));
    }
    let Some(frame) = input.get(..bytes) else {
        return Ok(None);
    };
    if let Some((code, opaque)) = scan_json_response(frame) {
        return Ok(Some(FrameSummary {
            code,
            opaque,
            is_response: true,
            bytes,
        }));
    }
    let command = frame::decode(&mut BytesMut::from(frame))?.ok_or(FrameError::Lengths)?;
    Ok(Some(FrameSummary {
        code: command.code,
        opaque: command.opaque,
        is_response: command.is_response(),
        bytes,
    }))
}

/// Handles the common case: a JSON header that starts with the code and contains `"flag":1` and a request id.
fn scan_json_response(frame: &[u8]) -> Option<(i32, i32)> {
    let word = u32::from_be_bytes(*frame.get(4..)?.first_chunk::<4>()?) as usize;
    let header = frame.get(8..8 + word)?;
    let code = parse_integer(header.strip_prefix(b"{\"code\":")?)?;
    // The extension fields follow the code; flag and id are near the end. Quotes inside a string would be escaped.
    let tail = &header[header.len().saturating_sub(160)..];
    let opaque = parse_integer(after_last(tail, b"\"opaque\":")?)?;
    (parse_integer(after_last(tail, b"\"flag\":")?)? & 1 == 1).then_some((code, opaque))
}

fn after_last<'a>(text: &'a [u8], mark: &[u8]) -> Option<&'a [u8]> {
    let at = text.windows(mark.len()).rposition(|window| window == mark)?;
    (at == 0 || text[at - 1] != b'\\').then(|| &text[at + mark.len()..])
}

fn parse_integer(text: &[u8]) -> Option<i32> {
    let end = text.iter().position(|b| !b.is_ascii_digit() && *b != b'-')?;
    std::str::from_utf8(&text[..end]).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::frame::{HeaderEncoding, RemotingCommand};

    use super::*;

    #[test]
    fn scan_matches_full_decoder() {
        let mut request = RemotingCommand::request(310);
        request.opaque = -12;
        let mut binary = request.clone();
        binary.encoding = HeaderEncoding::Binary;
        let responses = [
            RemotingCommand::response(&request, 0)
                .with_field("msgId", "0A")
                .with_body(&b"body"[..]),
            RemotingCommand::response(&request, 14).with_remark("\"opaque\":5,\"flag\":0, no leader"),
            RemotingCommand::response(&request, 1).with_remark("x".repeat(500)),
            RemotingCommand::response(&binary, 2),
            request,
        ];
        for command in responses {
            let mut out = BytesMut::new();
            command.encode(&mut out);
            let response = scan(&out).expect("a frame").expect("whole");
            assert_eq!(
                (response.code, response.opaque, response.is_response),
                (command.code, -12, command.is_response())
            );
            assert_eq!(response.bytes, out.len());
            assert_eq!(scan(&out[..out.len() - 1]), Ok(None));
        }
        assert!(scan(&[0xff; 8]).is_err());
    }
}
