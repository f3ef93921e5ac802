//! Encodes and decodes the frames of a remoting connection.
//!
//! | length of the rest: 4 | header encoding: 1, header length: 3 | header | body |
//!
//! An incomplete frame is not an error; an invalid frame closes the connection. The body is a slice of the connection's
//! buffer and is never copied.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::codes::response;
use super::ext_fields::ExtFields;
use super::headers::pop::AckMessageHeader;
use super::headers::send::{SendMessageHeader, SendMessageResponse};
use super::{binary_header, json_header, language};
use crate::limits::{EXT_FIELDS_MAX, FRAME_BYTES_MAX, FRAME_RESERVE_BYTES_MAX};

/// The protocol version we announce: 5.3.3.
pub const VERSION: i32 = 479;
/// Flag bit of a response.
pub const FLAG_RESPONSE: i32 = 1;
/// Flag bit of a one-way request, which gets no response.
pub const FLAG_ONE_WAY: i32 = 2;

/// The encoding of a header. A response uses the encoding of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HeaderEncoding {
    /// Type 0.
    #[default]
    Json,
    /// Type 1, used only by Java clients configured for it. Codes have 16 bits, and empty values decode as missing.
    Binary,
}

/// A request or a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemotingCommand {
    /// Request or response code, see [`super::codes`]. Unknown codes are preserved.
    pub code: i32,
    /// The sender's language, see [`language`].
    pub language: u8,
    /// The sender's protocol version.
    pub version: i32,
    /// Correlation id chosen by the requester and echoed in the response.
    pub opaque: i32,
    /// Flag bits: response, one-way.
    pub flag: i32,
    /// Error description.
    pub remark: Option<String>,
    /// The named fields.
    pub fields: ExtFields,
    /// Encoding of the header.
    pub encoding: HeaderEncoding,
    /// The body; empty when there is none.
    pub body: Bytes,
}

/// The parts of a request that are needed to build its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope {
    /// Request code.
    pub code: i32,
    pub(super) opaque: i32,
    pub(super) flag: i32,
    pub(super) encoding: HeaderEncoding,
}

impl Envelope {
    /// Returns the envelope that [`RemotingCommand::request`] uses for `code`.
    pub const fn of(code: i32) -> Envelope {
        Envelope {
            code,
            opaque: 0,
            flag: 0,
            encoding: HeaderEncoding::Json,
        }
    }

    /// Returns whether the request expects no response.
    pub fn is_one_way(self) -> bool {
        self.flag & FLAG_ONE_WAY != 0
    }

    pub(super) fn is_response(self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    /// Creates a request with this envelope and no fields or body.
    pub fn request(self) -> RemotingCommand {
        RemotingCommand {
            opaque: self.opaque,
            flag: self.flag,
            encoding: self.encoding,
            ..RemotingCommand::request(self.code)
        }
    }

    /// Creates a response with the same correlation id and encoding.
    pub fn response(self, code: i32) -> RemotingCommand {
        let flag = FLAG_RESPONSE;
        Envelope { code, flag, ..self }.request()
    }
}

/// An invalid frame. The connection is unusable afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds [`FRAME_BYTES_MAX`].
    #[error("a frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLong(usize),
    /// The length fields are inconsistent.
    #[error("the frame has inconsistent length fields")]
    Lengths,
    /// The header encoding is neither JSON nor binary.
    #[error("unknown header encoding {0}")]
    Encoding(u8),
    /// The header is malformed.
    #[error("malformed header at byte {0}")]
    Header(usize),
    /// The header has more than [`EXT_FIELDS_MAX`] fields.
    #[error("the header has more than {EXT_FIELDS_MAX} fields")]
    TooManyFields,
}

impl RemotingCommand {
    /// Creates a request. Set `opaque` before sending it.
    pub fn request(code: i32) -> RemotingCommand {
        RemotingCommand {
            code,
            language: language::JAVA,
            version: VERSION,
            opaque: 0,
            flag: 0,
            remark: None,
            fields: ExtFields::new(),
            encoding: HeaderEncoding::Json,
            body: Bytes::new(),
        }
    }

    /// Creates a response with the correlation id and encoding of `request`.
    pub fn response(request: &RemotingCommand, code: i32) -> RemotingCommand {
        request.envelope().response(code)
    }

    /// Returns the parts of this request that are needed to build its response.
    pub fn envelope(&self) -> Envelope {
        Envelope {
            code: self.code,
            opaque: self.opaque,
            flag: self.flag,
            encoding: self.encoding,
        }
    }

    /// Sets the remark.
    pub fn with_remark(mut self, remark: impl Into<String>) -> RemotingCommand {
        self.remark = Some(remark.into());
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Bytes>) -> RemotingCommand {
        self.body = body.into();
        self
    }

    /// Adds a field.
    pub fn with_field(mut self, key: &str, value: impl super::ext_fields::FieldValue) -> RemotingCommand {
        self.fields.push(key, value);
        self
    }

    /// Returns whether this is a response.
    pub fn is_response(&self) -> bool {
        self.envelope().is_response()
    }

    /// Returns whether the request expects no response.
    pub fn is_one_way(&self) -> bool {
        self.envelope().is_one_way()
    }

    /// Marks the request as one-way.
    pub fn mark_one_way(mut self) -> RemotingCommand {
        self.flag |= FLAG_ONE_WAY;
        self
    }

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
    let (header, body) = split_json_frame(frame)?;
    let (envelope, header) = super::json_send::read(header, unescaped)?;
    Some(SendFrame { envelope, header, body })
}

/// Like [`read_send`], for an acknowledgement.
pub fn read_ack(frame: &[u8]) -> Option<(Envelope, AckMessageHeader<'_>)> {
    super::json_ack::read(split_json_frame(frame)?.0)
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
