//! Verifies the AWS Signature Version 4 of a request to S3.

use flotilla_bench::local::s3::{Request, header_of, parameters_of};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use time::format_description::well_known::Iso8601;
use time::{Duration, OffsetDateTime};

use super::{REGION, SECRET_KEY};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The clock skew that S3 accepts.
const SKEW_MAX: Duration = Duration::minutes(15);
/// The characters that are escaped in a signed query.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns whether the request was signed recently, with [`SECRET_KEY`] for [`REGION`]. Signed bodies are not supported.
pub(super) fn is_valid(request: &Request) -> bool {
    let field = |prefix: &str| {
        let mut fields = header_of(request, "authorization").split([' ', ',']);
        fields.find_map(|field| field.strip_prefix(prefix)).unwrap_or_default()
    };
    let time = header_of(request, "x-amz-date");
    let is_recent = OffsetDateTime::parse(time, &Iso8601::DEFAULT)
        .is_ok_and(|time| (OffsetDateTime::now_utc() - time).abs() <= SKEW_MAX);
    if !is_recent || header_of(request, "x-amz-content-sha256") != "UNSIGNED-PAYLOAD" {
        return false;
    }
    let scope = format!("{}/{REGION}/s3/aws4_request", time.get(..8).unwrap_or_default());
    let canonical = canonical_request(request, field("SignedHeaders="));
    let hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let key = scope.split('/').fold(format!("AWS4{SECRET_KEY}").into_bytes(), sign);
    field("Signature=") == hex(&sign(key, &format!("{ALGORITHM}\n{time}\n{scope}\n{hash}")))
}

fn canonical_request(request: &Request, signed_headers: &str) -> String {
    let query: Vec<String> = parameters_of(request)
        .iter()
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED)))
        .collect();
    let headers: Vec<String> = signed_headers
        .split(';')
        .map(|name| format!("{name}:{}\n", header_of(request, name)))
        .collect();
    let (method, path) = (request.method().as_str(), request.uri().path());
    let body_hash = header_of(request, "x-amz-content-sha256");
    [
        method,
        path,
        &query.join("&"),
        &headers.concat(),
        signed_headers,
        body_hash,
    ]
    .join("\n")
}

fn sign(key: Vec<u8>, text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
