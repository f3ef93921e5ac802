//! Protects console forms against cross-site request forgery.
//!
//! A submission must have the same origin as the console, and must carry the token from the browser's cookie, which no
//! other site can read. Nodes store no tokens, so a form may be submitted to a different node than the one that served
//! it.
//!
//! If a proxy drops the port from `Host`, the origin may be another server on the same host, and cookies are shared
//! between ports. The token in the form then also carries a signature, which only a reader of the form's page knows.

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flotilla_http::origin::{PROXY_ADVICE, Sender, is_port_unknown, sender};
use flotilla_http::problem::Problem;
use ring::hmac;
use subtle::ConstantTimeEq;

/// The form field that carries the token.
pub const FIELD: &str = "token";
const COOKIE: &str = "flotilla-console";
const TOKEN_LENGTH: usize = 32;

/// Returns the browser's token, or generates a new one.
pub fn token(headers: &HeaderMap) -> String {
    cookie_token(headers).map_or_else(|| format!("{:032x}", rand::random::<u128>()), str::to_owned)
}

/// Returns the value of [`FIELD`] for a browser with this token.
pub fn field_value(headers: &HeaderMap, token: &str, cluster_id: [u8; 16]) -> String {
    match is_port_unknown(headers) {
        true => signed(headers, token, cluster_id),
        false => token.to_owned(),
    }
}

/// Appends a signature. It covers the credentials, because other users may know the cluster id. Without
/// authentication, knowing the id takes access to the cluster, and with that no forgery is needed.
fn signed(headers: &HeaderMap, token: &str, cluster_id: [u8; 16]) -> String {
    let mut signature = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &cluster_id));
    signature.update(token.as_bytes());
    if let Some(credentials) = headers.get(header::AUTHORIZATION) {
        signature.update(credentials.as_bytes());
    }
    format!("{token}.{}", URL_SAFE_NO_PAD.encode(signature.sign()))
}

/// Returns the `Set-Cookie` value that stores the token in the browser. Without a `Path`, it applies to the directory
/// of the form: `/console`, under any prefix that a proxy adds.
pub fn cookie(token: &str) -> String {
    format!("{COOKIE}={token}; HttpOnly; SameSite=Strict")
}

fn cookie_token(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).into_iter();
    let mut cookies = cookies
        .filter_map(|cookies| cookies.to_str().ok())
        .flat_map(|cookies| cookies.split(';'));
    let token = cookies.find_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='))?;
    (token.len() == TOKEN_LENGTH && token.bytes().all(|letter| letter.is_ascii_hexdigit())).then_some(token)
}

/// Rejects a submission that may come from another site.
pub fn check(headers: &HeaderMap, field: Option<&str>, cluster_id: [u8; 16]) -> Result<(), Problem> {
    let forbidden = |detail: &str| Err(Problem::new(StatusCode::FORBIDDEN, detail).refused());
    let needs_signature = match sender(headers) {
        Sender::SameOrigin => false,
        Sender::SameHost => true,
        Sender::NoPage | Sender::OtherOrigin => {
            return forbidden(&format!("This form was submitted from another origin. {PROXY_ADVICE}"));
        }
    };
    let is_valid = field.zip(cookie_token(headers)).is_some_and(|(field, token)| {
        let expected = signed(headers, token, cluster_id);
        bool::from(field.as_bytes().ct_eq(expected.as_bytes())) || (!needs_signature && field == token)
    });
    if !is_valid {
        return forbidden(
            "This form has expired, or cookies are disabled. Go back, reload the page and submit it again.",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: [u8; 16] = [1; 16];

    fn headers(origin: &str, cookie: &str) -> HeaderMap {
        let pairs = [
            (header::HOST, "n1:9880"),
            (header::ORIGIN, origin),
            (header::COOKIE, cookie),
        ];
        let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        given.map(|(name, value)| (name, value.parse().unwrap())).collect()
    }

    #[test]
    fn form_requires_same_origin_and_matching_token() {
        let token = token(&HeaderMap::new());
        let own = format!("other=1; {}", cookie(&token).split(';').next().unwrap());
        assert_eq!(super::token(&headers("", &own)), token);
        let taken = |origin, cookie: &str, token: &str| check(&headers(origin, cookie), Some(token), CLUSTER).is_ok();
        assert!(taken("http://n1:9880", &own, &token));
        assert!(taken("https://N1:9880", &own, &token));
        for origin in [
            "",
            "null",
            "http://n1",
            "http://n1:9881",
            "http://evil",
            "http://n1:9880.evil",
        ] {
            assert!(!taken(origin, &own, &token), "{origin}");
        }
        assert!(!taken("http://n1:9880", "", &token));
        assert!(!taken("http://n1:9880", "", ""));
        assert!(!taken("http://n1:9880", "flotilla-console=", ""));
        assert!(!taken("http://n1:9880", &own, &token.replace(|_: char| true, "0")));
        assert!(check(&headers("http://n1:9880", &own), None, CLUSTER).is_err());
    }

    #[test]
    fn without_a_port_in_host_the_cookie_alone_is_not_enough() {
        let token = token(&HeaderMap::new());
        let proxied = |credentials: &'static str| {
            let mut headers = headers("http://n1:8080", &format!("{COOKIE}={token}"));
            headers.insert(header::HOST, "n1".parse().unwrap());
            headers.insert(header::AUTHORIZATION, credentials.parse().unwrap());
            headers
        };
        let is_taken = |field: &str| check(&proxied("Basic ann"), Some(field), CLUSTER).is_ok();
        assert!(is_taken(&field_value(&proxied("Basic ann"), &token, CLUSTER)));
        assert!(!is_taken(&token));
        assert!(!is_taken(&field_value(&proxied("Basic bob"), &token, CLUSTER)));
        assert!(!is_taken(&field_value(&proxied("Basic ann"), &token, [2; 16])));
    }
}
