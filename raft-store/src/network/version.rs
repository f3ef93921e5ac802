//! Versions the frames exchanged between replicas.
//!
//! Frames of the first version start with their kind, which is below 0x80. Later versions start as described in
//! [`crate::format`], and are sent only to peers that announced support in their handshake. A peer that receives a
//! newer frame reports an error and reads no further.

use std::io;

use crate::bytes_reader::BytesReader;
use crate::format::{FRAME, Unreadable};

/// Reads the kind of a frame and rejects newer versions.
pub fn kind(reader: &mut BytesReader) -> Result<u8, Unreadable> {
    let kind = reader.u8()?;
    FRAME.check_first_byte(kind)?;
    Ok(kind)
}

/// Returns the error for an unreadable frame from a peer.
pub fn frame_error(error: impl Into<Unreadable>) -> io::Error {
    error.into().into_io("malformed frame from a peer")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft_rt_tokio::TokioRuntime;

    use super::*;
    use crate::network::{codec, files, records};

    #[test]
    fn all_decoders_report_newer_frame_version() {
        let newer = Bytes::from_static(&[0x82, 1, 99]);
        let expected = Some(Unreadable::Newer(FRAME.newer(2)));
        assert_eq!(codec::decode_request::<TokioRuntime, u8>(newer.clone()).err(), expected);
        assert_eq!(
            codec::decode_response::<TokioRuntime, u8>(newer.clone()).err(),
            expected
        );
        assert_eq!(records::decode_fetch_response(newer.clone()).err(), expected);
        let offer = files::read_offer(newer).expect_err("newer");
        let text = "Raft frame of version 2 was written by a newer release; this binary supports up to 1";
        assert_eq!(
            (offer.kind(), offer.to_string().as_str()),
            (io::ErrorKind::Unsupported, text)
        );
    }
}
