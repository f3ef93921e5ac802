//! Defines a request or response and the errors of decoding one. [`super::frame`] encodes and decodes it.

use bytes::Bytes;

use super::ext_fields::ExtFields;
use super::language;
use crate::limits::{EXT_FIELDS_MAX, FRAME_BYTES_MAX};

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
}
