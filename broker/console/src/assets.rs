//! Serves the embedded stylesheet, script and icon. Their URLs include a content hash, so browsers can cache them
//! indefinitely.

use std::sync::LazyLock;

use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use xxhash_rust::xxh3::xxh3_64;

/// A file that pages refer to.
pub struct Asset {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
    version: String,
}

pub static STYLE: LazyLock<Asset> =
    LazyLock::new(|| Asset::new("/console/style.css", "text/css", include_str!("style.css")));
pub static SCRIPT: LazyLock<Asset> =
    LazyLock::new(|| Asset::new("/console/script.js", "text/javascript", include_str!("script.js")));
pub static ICON: LazyLock<Asset> =
    LazyLock::new(|| Asset::new("/console/icon.svg", "image/svg+xml", include_str!("icon.svg")));

impl Asset {
    fn new(path: &'static str, content_type: &'static str, text: &'static str) -> Self {
        let version = format!("{:016x}", xxh3_64(text.as_bytes()));
        Self {
            path,
            content_type,
            text,
            version,
        }
    }

    /// Returns the versioned URL of the asset.
    pub fn url(&self) -> String {
        format!("{}?{}", self.path, self.version)
    }

    fn serve(&self, uri: &Uri) -> Response {
        // During a rolling upgrade, a node may get a request for another node's version.
        let cache_control = match uri.query() == Some(self.version.as_str()) {
            true => "public, max-age=31536000, immutable",
            false => "no-cache",
        };
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::CACHE_CONTROL, cache_control),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        (headers, self.text).into_response()
    }
}

pub async fn style(uri: Uri) -> Response {
    STYLE.serve(&uri)
}

pub async fn script(uri: Uri) -> Response {
    SCRIPT.serve(&uri)
}

pub async fn icon(uri: Uri) -> Response {
    ICON.serve(&uri)
}
