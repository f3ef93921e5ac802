//! Runs one call as an HTTP/2 stream: reads its request body and writes its response.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use flotilla_api::grpc::HEAD_BYTES;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::{Body, Frame};
use tracing::debug;

use super::unsent::{CountedBody, ResponseChunk};

/// Any error of a connection.
pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request and the handle for its response.
pub(super) struct Exchange {
    pub(super) request: Request<RequestBody>,
    pub(super) respond: SendResponse<ResponseChunk>,
}

impl Exchange {
    /// Returns true if the client has already reset the call.
    pub(super) fn is_cancelled(&mut self) -> bool {
        let mut noop_context = Context::from_waker(std::task::Waker::noop());
        self.respond.poll_reset(&mut noop_context).is_ready()
    }
}

/// The body of a request. Reading it releases flow control capacity to the client.
#[derive(Debug)]
pub(super) struct RequestBody {
    stream: RecvStream,
    /// Taken from the stream by [`Self::peek`] or [`Self::message_length`], and read first.
    peeked: Option<Result<Bytes, h2::Error>>,
}

impl RequestBody {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, peeked: None }
    }

    /// Returns the whole body if it has already arrived, without consuming it.
    pub(super) fn peek(&mut self) -> Option<&Bytes> {
        let mut noop_context = Context::from_waker(std::task::Waker::noop());
        let Poll::Ready(first) = self.poll_data(&mut noop_context) else {
            return None;
        };
        // Some clients end the stream with a frame of its own.
        self.peeked = match first {
            Some(Ok(first)) if !self.stream.is_end_stream() => Some(match self.poll_data(&mut noop_context) {
                Poll::Ready(Some(Ok(next))) if !next.is_empty() => Ok([first, next].concat().into()),
                Poll::Ready(Some(Err(error))) if error.reason() != Some(Reason::NO_ERROR) => Err(error),
                _ => Ok(first),
            }),
            first => first,
        };
        let whole = self.peeked.as_ref()?.as_ref().ok();
        whole.filter(|_| self.stream.is_end_stream())
    }

    /// Waits for the length of the first message, without consuming it. Returns `None` if the body ends or fails first.
    pub(super) async fn message_length(&mut self) -> Option<usize> {
        let mut start = Bytes::new();
        while start.len() < HEAD_BYTES {
            match poll_fn(|context| self.poll_data(context)).await {
                Some(Ok(data)) if start.is_empty() => start = data,
                Some(Ok(data)) => start = [start, data].concat().into(),
                Some(Err(error)) => {
                    self.peeked = Some(Err(error));
                    return None;
                }
                None => break,
            }
        }
        let head = start.first_chunk::<HEAD_BYTES>().copied();
        self.peeked = Some(Ok(start));
        head.map(|[_, length @ ..]| u32::from_be_bytes(length) as usize)
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if let Some(peeked) = self.peeked.take() {
            return Poll::Ready(Some(peeked));
        }
        let data = ready!(self.stream.poll_data(context));
        if let Some(Ok(data)) = &data {
            // Fails only for more than was received.
            let _ = self.stream.flow_control().release_capacity(data.len());
        }
        Poll::Ready(data)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(match ready!(self.get_mut().poll_data(context)) {
            Some(Ok(data)) => Some(Ok(Frame::data(data))),
            // The client has finished sending.
            Some(Err(error)) if error.reason() == Some(Reason::NO_ERROR) => None,
            Some(Err(error)) => Some(Err(error.into())),
            None => None,
        })
    }
}

/// Sends a response of one short message without waiting. HTTP/2 buffers it until the client has capacity.
pub(super) fn reply_immediately(mut respond: SendResponse<ResponseChunk>, message: ResponseChunk) {
    let mut head = Response::new(());
    let kind = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert(CONTENT_TYPE, kind);
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(
        const { HeaderName::from_static("grpc-status") },
        const { HeaderValue::from_static("0") },
    );
    let sent = respond.send_response(head, false).and_then(|mut stream| {
        stream.send_data(message, false)?;
        stream.send_trailers(trailers)
    });
    if let Err(error) = sent {
        debug!(%error, "failed to send gRPC response");
    }
}

/// Builds the response and sends it in chunks, as flow control allows. Stops if the client cancels the call.
pub(super) async fn reply(respond: SendResponse<ResponseChunk>, response: impl Future<Output = Response<CountedBody>>) {
    if let Err(error) = send_response(respond, response).await {
        debug!(%error, "failed to send gRPC response");
    }
}

/// Runs `work` unless the client resets the stream first.
pub(super) async fn unless_reset<T>(
    respond: &mut SendResponse<ResponseChunk>,
    work: impl Future<Output = T>,
) -> Result<T, h2::Error> {
    let mut work = pin!(work);
    poll_fn(|context| match respond.poll_reset(context) {
        Poll::Ready(reset) => Poll::Ready(Err(reset_error(reset))),
        Poll::Pending => work.as_mut().poll(context).map(Ok),
    })
    .await
}

async fn send_response(
    mut respond: SendResponse<ResponseChunk>,
    response: impl Future<Output = Response<CountedBody>>,
) -> Result<(), h2::Error> {
    let (mut stream, mut body) = {
        let (head, body) = unless_reset(&mut respond, response).await?.into_parts();
        let stream = respond.send_response(Response::from_parts(head, ()), body.is_end_stream())?;
        (stream, body)
    };
    if body.is_end_stream() {
        return Ok(());
    }
    loop {
        let frame = poll_fn(|context| match stream.poll_reset(context) {
            Poll::Ready(reset) => Poll::Ready(Err(reset_error(reset))),
            Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Ok),
        });
        let chunk = match frame.await?.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(chunk))) => chunk,
            Some(Ok(Err(trailers))) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
            // A gRPC response must end with trailers.
            Some(Err(_)) | None => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
        };
        if chunk.has_remaining() {
            wait_for_capacity(&mut stream).await?;
            stream.send_data(chunk, false)?;
        }
    }
}

/// Waits until the client can accept at least one more byte. Call it only with a chunk to send: a stream that reserves
/// capacity for later takes it from the others.
async fn wait_for_capacity(stream: &mut SendStream<ResponseChunk>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    poll_fn(|context| {
        if let Poll::Ready(reset) = stream.poll_reset(context) {
            return Poll::Ready(Err(reset_error(reset)));
        }
        while stream.capacity() == 0 {
            ready!(stream.poll_capacity(context)).unwrap_or_else(|| Err(Reason::STREAM_CLOSED.into()))?;
        }
        Poll::Ready(Ok(()))
    })
    .await
}

fn reset_error(reset: Result<Reason, h2::Error>) -> h2::Error {
    reset.map_or_else(|error| error, h2::Error::from)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// The server's side of a call whose client did this, once all of it has arrived.
    async fn call(
        client: impl FnOnce(&mut SendStream<Bytes>),
    ) -> (RequestBody, SendResponse<ResponseChunk>, impl Sized) {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (mut requests, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let mut server = h2::server::Builder::new()
            .handshake::<_, ResponseChunk>(far)
            .await
            .unwrap();
        let request = Request::post("http://node/call").body(()).unwrap();
        let (response, mut body) = requests.send_request(request, false).unwrap();
        let (request, respond) = server.accept().await.unwrap().unwrap();
        client(&mut body);
        // The client's frames are in order: a second call comes behind them.
        let next = requests.send_request(Request::post("http://node/next").body(()).unwrap(), true);
        server.accept().await.unwrap().unwrap();
        for _ in 0..100 {
            tokio::task::yield_now().await;
            assert!(server.accept().now_or_never().is_none());
        }
        (
            RequestBody::new(request.into_body()),
            respond,
            (server, response, body, next),
        )
    }

    #[tokio::test]
    async fn peek_returns_a_complete_body_without_consuming_it() {
        let cases: [(&[&'static str], bool, bool); 6] = [
            (&["whole"], true, true),
            (&["whole", ""], true, true),
            (&["wh", "ole"], true, true),
            (&["wh", "o", "le"], true, false),
            (&["whole"], false, false),
            (&["wh", "ole"], false, false),
        ];
        for (frames, ends, is_found) in cases {
            let (mut body, _, _open) = call(|stream| {
                for (number, frame) in frames.iter().enumerate() {
                    let is_last = ends && number + 1 == frames.len();
                    stream.send_data(Bytes::from(*frame), is_last).unwrap();
                }
            })
            .await;
            let found = body.peek().cloned();
            assert_eq!(found, is_found.then(|| Bytes::from("whole")), "{frames:?}");
            let mut read = Vec::new();
            while let Some(Some(data)) = poll_fn(|context| body.poll_data(context)).now_or_never() {
                read.extend(data.unwrap());
            }
            assert_eq!(read, b"whole", "{frames:?}");
        }
    }

    #[tokio::test]
    async fn message_length_is_read_across_frames_without_consuming_data() {
        let cases: [(&[&'static str], Option<usize>); 4] = [
            (&["\0\0\0\x01\x02rest"], Some(258)),
            (&["\0\0", "\0\x01", "\x02re", "st"], Some(258)),
            (&["\0\0", "\0"], None),
            (&[""], None),
        ];
        for (frames, length) in cases {
            let (mut body, _, _open) = call(|stream| {
                for (number, frame) in frames.iter().enumerate() {
                    let is_last = number + 1 == frames.len();
                    stream.send_data(Bytes::from(*frame), is_last).unwrap();
                }
            })
            .await;
            assert_eq!(body.message_length().await, length, "{frames:?}");
            let mut read = Vec::new();
            while let Some(data) = poll_fn(|context| body.poll_data(context)).await {
                read.extend(data.unwrap());
            }
            assert_eq!(read, frames.concat().into_bytes());
        }
    }

    #[tokio::test]
    async fn call_reset_by_the_client_is_not_processed() {
        let (_, mut respond, _open) = call(|_| {}).await;
        assert_eq!(unless_reset(&mut respond, async { 7 }).await.ok(), Some(7));
        let (_, mut respond, _open) = call(|stream| stream.send_reset(Reason::CANCEL)).await;
        let outcome = unless_reset(&mut respond, async { 7 }).await;
        assert_eq!(outcome.map_err(|error| error.reason()), Err(Some(Reason::CANCEL)));
    }
}
