//! Encodes and verifies bearer tokens: `version.user.expiry.signature`, with user and signature in URL-safe Base64 and
//! the expiry in Unix milliseconds.
//!
//! Tokens are not stored. The signature is an HMAC-SHA256 of the preceding text, under a key that every process derives
//! from the user's sealed secret (`secrets.rs`).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use flotilla_raft_store::format::Format;
use ring::hmac;

/// The format of a token.
pub const TOKEN_FORMAT: Format = Format::new("bearer token", 1);

/// The unverified claims of a token.
pub struct BearerToken<'a> {
    pub user: String,
    pub expires_ms: i64,
    signed: &'a str,
    signature: Vec<u8>,
}

/// The reason a token is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Deliberately vague, so that it does not reveal which users exist.
    #[error("invalid token: it was not issued by this cluster, or its user was deleted or has a new password")]
    Invalid,
    #[error("the token has expired")]
    Expired,
    #[error("{0}")]
    Newer(String),
}

impl<'a> BearerToken<'a> {
    /// Encodes and signs a new token.
    pub fn encode(user: &str, end_ms: i64, key: &hmac::Key) -> String {
        let signed = format!("{}.{}.{end_ms}", TOKEN_FORMAT.known, BASE64.encode(user));
        let signature = BASE64.encode(hmac::sign(key, signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    /// Decodes the claims without verifying them.
    pub fn decode(text: &'a str) -> Result<Self, TokenError> {
        let version = text.split_once('.').and_then(|(version, _)| version.parse().ok());
        TOKEN_FORMAT
            .check(version.ok_or(TokenError::Invalid)?)
            .map_err(|newer| TokenError::Newer(newer.to_string()))?;
        Self::parts(text).ok_or(TokenError::Invalid)
    }

    fn parts(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (user, end_ms) = signed.split_once('.')?.1.split_once('.')?;
        Some(Self {
            user: String::from_utf8(BASE64.decode(user).ok()?).ok()?,
            expires_ms: end_ms.parse().ok()?,
            signed,
            signature: BASE64.decode(signature).ok()?,
        })
    }

    /// Verifies the signature in constant time.
    pub fn is_signed_with(&self, key: &hmac::Key) -> bool {
        hmac::verify(key, self.signed.as_bytes(), &self.signature).is_ok()
    }
}
