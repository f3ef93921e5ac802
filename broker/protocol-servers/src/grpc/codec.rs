//! Encodes and decodes the protobuf messages of a call. Buffers start small, because most calls are short and mostly
//! idle streams stay open indefinitely.

use std::marker::PhantomData;

use bytes::Bytes;
use flotilla_api::grpc::HEAD_BYTES;
use futures_util::stream;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBody, EncodeBuf, SingleMessageCompressionOverride};

const BUFFER_BYTES: usize = 512;
/// Bytes of consecutive messages that are written together.
const YIELD_THRESHOLD_BYTES: usize = 32 * 1024;

/// Decodes `bytes` if they hold exactly one uncompressed message.
pub(super) fn decode_single<M: Message + Default>(bytes: &Bytes) -> Option<M> {
    let (&[flag, ref length @ ..], message) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let is_whole = flag == 0 && u32::from_be_bytes(*length) as usize == message.len();
    is_whole.then(|| M::decode(bytes.slice(HEAD_BYTES..)).ok())?
}

/// Builds a response of one message, for a call whose request is not read.
pub(super) fn single_response<M: Message + 'static>(message: M) -> http::Response<Body> {
    let messages = stream::iter([Ok::<M, Status>(message)]);
    let compression = SingleMessageCompressionOverride::Disable;
    let body = EncodeBody::new_server(Coder::<M>(PhantomData), messages, None, compression, None);
    let mut response = http::Response::new(Body::new(body));
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

#[derive(Debug)]
pub(super) struct Codec<A, Q>(PhantomData<(A, Q)>);

/// One direction of [`Codec`].
#[derive(Debug)]
pub(super) struct Coder<M>(PhantomData<M>);

impl<A, Q> Default for Codec<A, Q> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<A, Q> codec::Codec for Codec<A, Q>
where
    A: Message + 'static,
    Q: Message + Default + 'static,
{
    type Encode = A;
    type Decode = Q;
    type Encoder = Coder<A>;
    type Decoder = Coder<Q>;

    fn encoder(&mut self) -> Coder<A> {
        Coder(PhantomData)
    }

    fn decoder(&mut self) -> Coder<Q> {
        Coder(PhantomData)
    }
}

impl<M: Message> codec::Encoder for Coder<M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(message.encoded_len());
        message.encode(out).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_THRESHOLD_BYTES)
    }
}

impl<M: Message + Default> codec::Decoder for Coder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        M::decode(from)
            .map(Some)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_THRESHOLD_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::grpc::{Resource, framed};

    use super::*;

    #[test]
    fn decode_single_accepts_only_one_complete_uncompressed_message() {
        let message = super::super::names::resource("orders");
        let whole = framed(&message);
        assert_eq!(decode_single(&whole), Some(message));
        let compressed = [&[1], &whole[1..]].concat();
        let twice = [&whole[..], &whole[..]].concat();
        let garbled = [&whole[..HEAD_BYTES], &vec![0xff; whole.len() - HEAD_BYTES]].concat();
        let cut = (0..whole.len()).map(|length| whole[..length].to_vec());
        for other in cut.chain([compressed, twice, garbled]) {
            assert_eq!(decode_single::<Resource>(&other.clone().into()), None, "{other:?}");
        }
    }
}
