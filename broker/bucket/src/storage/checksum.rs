//! Adds `Content-MD5` to uploads, so that the service rejects an object that was damaged on the way.
//!
//! Buckets with Object Lock require a checksum. `object_store` offers only the `x-amz-checksum` headers, which many
//! S3-compatible services ignore or reject.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::HeaderValue;
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

/// The extension of a request that becomes its header.
#[derive(Clone, Debug)]
pub(super) struct ContentMd5(HeaderValue);

impl ContentMd5 {
    /// Hashes an object. A large one takes tens of milliseconds.
    pub(super) fn of(parts: &[Bytes]) -> Self {
        let digest = parts.iter().fold(Md5::new(), Md5::chain_update).finalize();
        Self(HeaderValue::try_from(BASE64.encode(digest)).expect("Base64 is valid in a header"))
    }
}

#[derive(Debug)]
pub(super) struct ChecksumConnector;

impl HttpConnector for ChecksumConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(ChecksumService(inner)))
    }
}

#[derive(Debug)]
struct ChecksumService(HttpClient);

#[async_trait]
impl HttpService for ChecksumService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(ContentMd5(value)) = request.extensions_mut().remove() {
            request.headers_mut().insert("content-md5", value);
        }
        self.0.execute(request).await
    }
}
