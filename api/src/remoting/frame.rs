//! Encodes and decodes the frames of a remoting connection.
//!
//! | length of the rest: 4 | header encoding: 1, header length: 3 | header | body |
//!
//! An incomplete frame is not an error; an invalid frame closes the connection. The body is a slice of the connection's
//! buffer and is never copied.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::codes::response;
pub use super::command::{Envelope, FLAG_ONE_WAY, FLAG_RESPONSE, FrameError, HeaderEncoding, RemotingCommand, VERSION};
use super::headers::pop::AckMessageHeader;
use super::headers::send::{SendMessageHeader, SendMessageResponse};
pub use super::json_send::SendSignature;
use super::{binary_header, json_ack, json_header, json_send};
use crate::limits::{FRAME_BYTES_MAX, FRAME_RESERVE_BYTES_MAX};

impl RemotingCommand {
    /// Writes length and header of a frame whose body of `body_len` bytes is written by the caller.
    pub fn encode_head(&self, out: &mut BytesMut, body_len: usize) {
        with_lengths(out, self.encoding, body_len, |out| match self.encoding {
            HeaderEncoding::Json => json_header::encode(self, out),
            HeaderEncoding::Binary => binary_header::encode(self, out),
        });
    }

    /// Writes the whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_head(out, self.body.len());
        out.put_slice(&self.body);
    }
}

impl SendMessageResponse<'_> {
    /// Writes a successful response frame with these fields. This is the most frequent response, so the JSON path skips
    /// building a command.
    pub fn encode_frame(&self, envelope: Envelope, out: &mut BytesMut) {
        if envelope.encoding == HeaderEncoding::Json {
            let header = |out: &mut BytesMut| json_header::encode_send_response(self, envelope.opaque, out);
            return with_lengths(out, HeaderEncoding::Json, 0, header);
        }
        let mut command = envelope.response(response::SUCCESS);
        self.encode(&mut command.fields);
        command.encode(out);
    }
}

/// Writes the length fields of a frame and calls `header` to write the header.
fn with_lengths(out: &mut BytesMut, encoding: HeaderEncoding, body_len: usize, header: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    header(out);
    let header_length = out.len() - start - 8;
    let length = (4 + header_length + body_len) as u32;
    let kind = u32::from(encoding == HeaderEncoding::Binary) << 24;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + 4..start + 8].copy_from_slice(&(kind | header_length as u32).to_be_bytes());
}

/// Removes and decodes the next frame of `buffer`; returns `None` if the frame is incomplete.
pub fn decode(buffer: &mut BytesMut) -> Result<Option<RemotingCommand>, FrameError> {
    let Some(length) = buffer.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > FRAME_BYTES_MAX - 4 {
        return Err(FrameError::TooLong(length.saturating_add(4)));
    }
    if length < 4 {
        return Err(FrameError::Lengths);
    }
    let missing = (4 + length).saturating_sub(buffer.len());
    if missing > 0 {
        buffer.reserve(missing.min(FRAME_RESERVE_BYTES_MAX));
        return Ok(None);
    }
    buffer.advance(4);
    decode_frame(buffer.split_to(length).freeze()).map(Some)
}

/// A send request that borrows from its frame.
#[derive(Debug, PartialEq, Eq)]
pub struct SendFrame<'a> {
    pub envelope: Envelope,
    pub header: SendMessageHeader<'a>,
    pub body: &'a [u8],
}

/// Decodes one complete frame, including its length field, without copying, if it is a send in the exact format of the
/// Java client. The unescaped properties are written to `unescaped`. Returns `None` for any other frame, valid or not;
/// use [`decode`] for those.
pub fn read_send<'a>(frame: &'a [u8], unescaped: &'a mut String) -> Option<SendFrame<'a>> {
    let (send, signature) = read_signed_send(frame, unescaped)?;
    signature.user.or(signature.signature).is_none().then_some(send)
}

/// Like [`read_send`], and also accepts a send with credentials.
pub fn read_signed_send<'a>(frame: &'a [u8], unescaped: &'a mut String) -> Option<(SendFrame<'a>, SendSignature<'a>)> {
    let (header, body) = split_json_frame(frame)?;
    let (envelope, header, signature) = json_send::read(header, unescaped)?;
    Some((SendFrame { envelope, header, body }, signature))
}

/// Like [`read_send`], for an acknowledgement.
pub fn read_ack(frame: &[u8]) -> Option<(Envelope, AckMessageHeader<'_>)> {
    json_ack::read(split_json_frame(frame)?.0)
}

/// Returns the header and the body of a complete frame, if the header is JSON.
#[inline]
fn split_json_frame(frame: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[_, _, _, _, 0, high, middle, low], rest) = frame.split_first_chunk()? else {
        return None;
    };
    rest.split_at_checked(u32::from_be_bytes([0, high, middle, low]) as usize)
}

/// Decodes one frame without its length field.
fn decode_frame(mut frame: Bytes) -> Result<RemotingCommand, FrameError> {
    let word = frame.get_u32();
    let header_length = (word & 0x00FF_FFFF) as usize;
    if header_length > frame.len() {
        return Err(FrameError::Lengths);
    }
    let header = frame.split_to(header_length);
    let mut command = match (word >> 24) as u8 {
        0 => json_header::decode(&header)?,
        1 => binary_header::decode(&header)?,
        other => return Err(FrameError::Encoding(other)),
    };
    command.body = frame;
    Ok(command)
}

#[cfg(test)]
mod tests;
