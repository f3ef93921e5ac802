//! Defines the error of a request to the bucket, and explains the responses of S3 in terms of the settings.

use flotilla_api::text::escape_controls;
use http::StatusCode;

/// Maximum length of a server's own error message in ours.
const SERVER_MESSAGE_CHARS_MAX: usize = 200;

/// Why a request to the bucket failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageErrorKind {
    /// The bucket exists, and the object does not.
    Missing,
    /// No response, or one that says to try again. A write may have taken effect.
    Unreachable,
    /// The credentials are absent or wrong, or lack a permission.
    Denied,
    /// The request cannot succeed for another reason, such as a wrong bucket name or region.
    Rejected,
}

impl StorageErrorKind {
    /// Returns the `result` label of `flotilla_storage_requests_total`.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
            Self::Rejected => "rejected",
        }
    }
}

/// A failed request to the bucket. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StorageError {
    pub kind: StorageErrorKind,
    pub message: String,
}

impl StorageError {
    pub fn new(kind: StorageErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    pub fn is_missing(&self) -> bool {
        self.kind == StorageErrorKind::Missing
    }

    /// Explains an error response. Only its code and message are quoted: the rest of the body can repeat the signed
    /// request, which includes the session token.
    pub(super) fn of_response(endpoint: &str, status: StatusCode, body: &str) -> Self {
        use StorageErrorKind::{Denied, Missing, Rejected, Unreachable};
        let code = element(body, "Code");
        let message: String = element(body, "Message")
            .chars()
            .take(SERVER_MESSAGE_CHARS_MAX)
            .collect();
        let is_about_region = message.to_ascii_lowercase().contains("region");
        let (kind, advice) = match (status.as_u16(), code) {
            (404, "NoSuchKey") => return Self::new(Missing, "the object does not exist"),
            (_, "NoSuchBucket" | "InvalidBucketName") => (Rejected, "check the bucket name in storage.url"),
            (_, "InvalidAccessKeyId") => (Denied, "check the access key in AWS_ACCESS_KEY_ID"),
            (_, "ExpiredToken" | "InvalidToken") => (Denied, "check AWS_SESSION_TOKEN"),
            (_, "InvalidObjectState") => (
                Rejected,
                "a lifecycle rule has archived the object; restore it, and remove the rule",
            ),
            (_, "BadDigest") => (Unreachable, "the upload was damaged on the way; check the network"),
            (412, _) | (_, "FileAlreadyExists" | "FileImmutable" | "ObjectLockedByBucketPolicy") => (
                Rejected,
                "the bucket must allow overwriting and deleting objects below storage.url",
            ),
            (_, "RequestTimeTooSkewed") => (Denied, "check this machine's clock"),
            (_, "PermanentRedirect" | "AuthorizationHeaderMalformed") => (Rejected, "check storage.region"),
            (400 | 403, _) if is_about_region => (Rejected, "check storage.region"),
            (_, "SignatureDoesNotMatch") => (Denied, "check the secret key in AWS_SECRET_ACCESS_KEY"),
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => (Rejected, "check storage.path_style"),
            (401 | 403, _) => (
                Denied,
                "check that the access key is valid and may read, write, list and delete objects below storage.url",
            ),
            (416, _) => (Rejected, "the object is shorter than expected"),
            (408 | 429 | 500 | 502..=599, _) | (_, "RequestTimeout") => (Unreachable, "check the storage service"),
            _ => (Rejected, "check storage.endpoint and storage.path_style"),
        };
        let details = match code {
            "" => String::new(),
            _ => escape_controls(&format!(" ({code}: {message})")),
        };
        Self::new(kind, format!("{endpoint} responded with {status}{details}; {advice}"))
    }
}

/// Returns the text of the first XML element of that name, or nothing.
fn element<'a>(body: &'a str, name: &str) -> &'a str {
    let rest = body.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.split_once('<').map_or("", |(text, _)| text)
}

#[cfg(test)]
mod tests {
    use super::StorageErrorKind::{Denied, Missing, Rejected, Unreachable};
    use super::*;

    #[test]
    fn response_error_names_setting_to_check_and_omits_secrets() {
        for (status, code, kind, names) in [
            (404, "NoSuchKey", Missing, "does not exist"),
            (404, "NoSuchBucket", Rejected, "storage.url"),
            (404, "", Rejected, "storage.endpoint"),
            (403, "InvalidAccessKeyId", Denied, "AWS_ACCESS_KEY_ID"),
            (403, "SignatureDoesNotMatch", Denied, "AWS_SECRET_ACCESS_KEY"),
            (403, "AccessDenied", Denied, "may read, write"),
            (400, "AuthorizationHeaderMalformed", Rejected, "storage.region"),
            (403, "InvalidObjectState", Rejected, "lifecycle rule"),
            (400, "BadDigest", Unreachable, "damaged"),
            (409, "FileAlreadyExists", Rejected, "overwriting"),
            (503, "SlowDown", Unreachable, "SlowDown"),
            (501, "NotImplemented", Rejected, "NotImplemented"),
        ] {
            let body = format!(
                "<Error><Code>{code}</Code><Message>no</Message><CanonicalRequest>hunter2</CanonicalRequest></Error>"
            );
            let error = StorageError::of_response("https://s3", StatusCode::from_u16(status).unwrap(), &body);
            assert_eq!(error.kind, kind, "{error}");
            assert!(
                error.message.contains(names) && !error.message.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn control_characters_in_a_response_are_escaped() {
        let body = "<Error><Code>No\n</Code><Message>\x1b[2J</Message></Error>";
        let error = StorageError::of_response("https://s3", StatusCode::FORBIDDEN, body);
        assert!(error.message.contains(r"(No\n: \u{1b}[2J)"), "{error}");
    }
}
