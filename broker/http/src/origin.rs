//! Decides where a browser's request comes from. Pages cannot set the headers that this relies on: browsers reserve
//! `Sec-Fetch-Site`, `Origin` and `Host`, and send `X-Forwarded-Host` across origins only if CORS allows it.

use axum::http::{HeaderMap, header};

const SEC_FETCH_SITE: &str = "sec-fetch-site";
const X_FORWARDED_HOST: &str = "x-forwarded-host";

/// What to do about a rejected request that came from the console after all.
pub const PROXY_ADVICE: &str =
    "If there is a proxy in between, it must forward the Host header; in nginx, use proxy_set_header Host $http_host.";

/// The sender of a request, from the most to the least trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sender {
    /// No page: a program, or the browser's user directly.
    NoPage,
    /// A page of this server.
    SameOrigin,
    /// A page on this host name, at a port that may or may not be this server's. nginx's `$host` drops the port, and
    /// browsers send `Sec-Fetch-Site` only over HTTPS and to loopback addresses.
    SameHost,
    /// A page of another server.
    OtherOrigin,
}

/// Classifies a request by its headers.
pub fn sender(headers: &HeaderMap) -> Sender {
    match (headers.get(SEC_FETCH_SITE), headers.get(header::ORIGIN)) {
        (Some(site), _) if site == "same-origin" => Sender::SameOrigin,
        (Some(site), _) if site == "none" => Sender::NoPage,
        (Some(_), _) => Sender::OtherOrigin,
        (None, None) => Sender::NoPage,
        (None, Some(origin)) => {
            let origin = origin.to_str().unwrap_or_default();
            let [direct, forwarded] = hosts(headers);
            let forwarded = forwarded.map(|host| match split_port(host).1 {
                Some(_) => compare(origin, host),
                // The proxy may have dropped the port, so a page at the default port may be another server's.
                None => compare(origin, host).max(Sender::SameHost),
            });
            let senders = direct.map(|host| compare(origin, host)).into_iter().chain(forwarded);
            senders.min().unwrap_or(Sender::OtherOrigin)
        }
    }
}

/// Returns true if forms on the requested page may be classified as [`Sender::SameHost`].
pub fn is_port_unknown(headers: &HeaderMap) -> bool {
    let mut hosts = hosts(headers).into_iter().flatten();
    !headers.contains_key(SEC_FETCH_SITE) && hosts.any(|host| split_port(host).1.is_none())
}

/// Returns `Host` and `X-Forwarded-Host`, either of which the browser may have addressed. Each proxy appends to the
/// latter, so only its first entry counts.
fn hosts(headers: &HeaderMap) -> [Option<&str>; 2] {
    let values = [headers.get(header::HOST), headers.get(X_FORWARDED_HOST)];
    values.map(|value| value?.to_str().ok()?.split(',').next())
}

fn compare(origin: &str, host: &str) -> Sender {
    let Some((scheme, origin)) = origin.split_once("://") else {
        return Sender::OtherOrigin;
    };
    let default_port = if scheme == "https" { "443" } else { "80" };
    let ((origin_name, origin_port), (name, port)) = (split_port(origin), split_port(host));
    if !origin_name.eq_ignore_ascii_case(name) {
        Sender::OtherOrigin
    } else if origin_port.unwrap_or(default_port) == port.unwrap_or(default_port) {
        Sender::SameOrigin
    } else if port.is_none() {
        Sender::SameHost
    } else {
        Sender::OtherOrigin
    }
}

fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => (name, Some(port)),
        _ => (authority, None),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::Sender::{NoPage, OtherOrigin, SameHost, SameOrigin};
    use super::*;

    #[test]
    fn request_origin_is_classified_with_and_without_proxies() {
        for (host, forwarded, site, origin, expected) in [
            ("n1:9880", "", "", "", NoPage),
            ("n1:9880", "", "none", "", NoPage),
            ("n1:9880", "", "", "http://N1:9880", SameOrigin),
            ("n1:9880", "", "same-origin", "https://mq", SameOrigin),
            ("n1:9880", "mq:8080, inner", "", "http://mq:8080", SameOrigin),
            ("mq:80", "", "", "http://mq", SameOrigin),
            ("mq:8080", "mq", "", "http://mq:8080", SameOrigin),
            ("mq:8080", "mq", "", "http://mq", SameHost),
            ("mq", "", "", "http://mq:8080", SameHost),
            ("[::1]", "", "", "http://[::1]:8080", SameHost),
            ("mq", "", "same-site", "http://mq:8080", OtherOrigin),
            ("mq", "", "", "http://mq.evil:8080", OtherOrigin),
            ("mq", "", "", "http://mq:8080.evil", OtherOrigin),
            ("n1:9880", "", "cross-site", "http://evil", OtherOrigin),
            ("n1:9880", "", "cross-site", "", OtherOrigin),
            ("n1:9880", "", "", "http://n1:8000", OtherOrigin),
            ("n1:9880", "", "", "http://n1", OtherOrigin),
            ("n1:9880", "", "", "http://evil", OtherOrigin),
            ("n1:9880", "", "", "null", OtherOrigin),
        ] {
            let mut headers = HeaderMap::new();
            let names = ["host", X_FORWARDED_HOST, SEC_FETCH_SITE, "origin"];
            for (name, value) in names.into_iter().zip([host, forwarded, site, origin]) {
                if !value.is_empty() {
                    headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
                }
            }
            assert_eq!(sender(&headers), expected, "{headers:?}");
        }
    }
}
