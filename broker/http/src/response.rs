//! Defines the successful response of an API operation: status, JSON body and epoch.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flotilla_api::http::MayBeStale;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The header with the metadata epoch that a response reflects.
pub const EPOCH_HEADER: HeaderName = HeaderName::from_static("flotilla-epoch");

/// The result of a successful operation. Between nodes, its body is sent as untyped JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ApiResponse<T = Value> {
    /// HTTP status.
    pub status: u16,
    /// The body; omitted for status 204.
    pub body: T,
    /// The metadata epoch that the response reflects.
    pub epoch: u64,
}

impl<T> ApiResponse<T> {
    /// Creates a response with the given status.
    pub fn new(status: StatusCode, body: T, epoch: u64) -> Self {
        Self {
            status: status.as_u16(),
            body,
            epoch,
        }
    }

    /// Creates a 200 response.
    pub fn ok(body: T, epoch: u64) -> Self {
        Self::new(StatusCode::OK, body, epoch)
    }
}

impl<T: MayBeStale> ApiResponse<T> {
    /// Marks the response as read from this node's local copy, which may be stale.
    pub fn stale(mut self) -> Self {
        self.body.set_stale();
        self
    }
}

impl<T: Serialize> IntoResponse for ApiResponse<T> {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let epoch = [(EPOCH_HEADER, self.epoch.to_string())];
        if status == StatusCode::NO_CONTENT {
            return (status, epoch).into_response();
        }
        let body = serde_json::to_vec(&self.body).expect("types of the API are plain values with text keys");
        (status, epoch, [(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}

/// The result of a read, and whether it may be stale.
#[derive(Clone, Debug)]
pub struct ReadResult<T> {
    /// The value that was read.
    pub value: T,
    /// True unless the value is confirmed to be up to date.
    pub stale: bool,
}

impl<T> ReadResult<T> {
    /// Wraps a value read from metadata that has just been brought up to date.
    pub fn fresh(value: T) -> Self {
        Self { value, stale: false }
    }

    /// Wraps a value that is not confirmed to be up to date.
    pub fn stale(value: T) -> Self {
        Self { value, stale: true }
    }

    /// Transforms the value and keeps the staleness flag.
    pub fn map<U>(self, into: impl FnOnce(T) -> U) -> ReadResult<U> {
        ReadResult {
            value: into(self.value),
            stale: self.stale,
        }
    }
}
