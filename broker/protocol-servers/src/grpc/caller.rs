//! Extracts the caller's identity and deadline from the headers of a call.

use std::net::SocketAddr;
use std::time::Duration;

use flotilla_api::grpc::Code;
use flotilla_api::remoting::language;
use http::HeaderMap;
use tokio::time::Instant;

/// The first release of the Rust client exits its process when it receives an unknown status code.
const CRASHES_ON_UNKNOWN_CODE: (&str, &str) = ("RUST", "5.0.0");

/// The caller as it describes itself. Headers are unverified.
#[derive(Clone, Debug)]
pub(super) struct GrpcCaller {
    /// Empty if the header is missing.
    pub(super) client_id: String,
    /// Empty if it has none.
    pub(super) namespace: String,
    /// The remoting protocol's language code.
    pub(super) language: u8,
    pub(super) address: SocketAddr,
    /// When the client times out.
    pub(super) deadline: Option<Instant>,
    /// Node.js clients name HTTP as their language.
    pub(super) is_nodejs: bool,
    knows_new_codes: bool,
}

impl GrpcCaller {
    pub(super) fn of(address: SocketAddr, headers: &HeaderMap) -> Self {
        // One pass over the headers: every call has these, and a lookup by name would hash each name.
        let (mut client_id, mut language_name, mut version, mut timeout_header) = ("", "", "", "");
        let mut namespace = "";
        for (name, value) in headers {
            let wanted = match name.as_str() {
                "x-mq-client-id" => &mut client_id,
                "x-mq-namespace" => &mut namespace,
                "x-mq-language" => &mut language_name,
                "x-mq-client-version" => &mut version,
                "grpc-timeout" => &mut timeout_header,
                _ => continue,
            };
            if wanted.is_empty() {
                *wanted = value.to_str().unwrap_or_default();
            }
        }
        let timeout = parse_timeout(timeout_header);
        Self {
            client_id: client_id.to_owned(),
            namespace: namespace.to_owned(),
            language: language::code(language_name),
            address,
            // Some clients request decades, which counts as no deadline.
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
            is_nodejs: matches!(language_name, "HTTP" | "NODE_JS"),
            knows_new_codes: (language_name, version) != CRASHES_ON_UNKNOWN_CODE,
        }
    }

    /// Maps a status code to one that this client knows.
    pub(super) fn compatible_code(&self, code: Code) -> Code {
        if self.knows_new_codes {
            return code;
        }
        match code {
            Code::IllegalOffset | Code::IllegalLiteTopic | Code::InvalidClientProperties | Code::MessageBodyEmpty => {
                Code::BadRequest
            }
            Code::OffsetNotFound => Code::NotFound,
            Code::LiteTopicQuotaExceeded | Code::LiteSubscriptionQuotaExceeded => Code::TooManyRequests,
            code => code,
        }
    }

    /// Returns the time until the caller's deadline.
    pub(super) fn time_left(&self) -> Option<Duration> {
        Some(self.deadline?.saturating_duration_since(Instant::now()))
    }
}

/// Parses `grpc-timeout`: up to eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok().filter(|_| number.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3_600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn caller(headers: &[(&'static str, &'static str)]) -> GrpcCaller {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        GrpcCaller::of(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 1), &headers.collect())
    }

    #[test]
    fn grpc_timeouts_of_any_duration_are_parsed() {
        assert_eq!(parse_timeout("3S"), Some(Duration::from_secs(3)));
        assert_eq!(parse_timeout("3000m"), Some(Duration::from_secs(3)));
        assert_eq!(
            parse_timeout("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3_600))
        );
        for text in ["", "S", "3", "3s", "-3S", "123456789S", "\u{e4}"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
        assert!(
            caller(&[("grpc-timeout", "31536000M")])
                .time_left()
                .is_some_and(|left| left.as_secs() > 1 << 30)
        );
        assert_eq!(caller(&[]).time_left(), None);
    }

    #[test]
    fn old_rust_client_gets_compatible_status_codes() {
        let old = caller(&[("x-mq-language", "RUST"), ("x-mq-client-version", "5.0.0")]);
        let new = caller(&[("x-mq-language", "RUST"), ("x-mq-client-version", "5.1.0")]);
        for (code, known) in [
            (Code::MessageBodyEmpty, Code::BadRequest),
            (Code::OffsetNotFound, Code::NotFound),
            (Code::LiteTopicQuotaExceeded, Code::TooManyRequests),
            (Code::MessageNotFound, Code::MessageNotFound),
        ] {
            assert_eq!((old.compatible_code(code), new.compatible_code(code)), (known, code));
        }
    }
}
