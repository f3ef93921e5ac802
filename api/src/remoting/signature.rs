//! Signs remoting requests: clients authenticate with an HMAC of the request, keyed by their password. The fixed header
//! fields, including the code and the correlation id, are not signed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit as _, Mac};
use sha1::Sha1;

use super::{RemotingCommand, language};
pub use crate::deprecated::remoting_signature::*;

/// The field that names the user.
pub const USER: &str = "AccessKey";
/// The field with the signature, in Base64.
pub const SIGNATURE: &str = "Signature";
const TOKEN: &str = "SecurityToken";
/// Fields that Java clients add after signing.
const ZONE: [&str; 2] = ["__ZONE_NAME", "__ZONE_MODE"];
/// A field that clients up to this version (4.9.3) add after signing.
const UNIQUE_KEY_QUERY: (&str, i32) = ("_UNIQUE_KEY_QUERY", 399);

/// Returns the signed bytes that precede the body: the raw field values, sorted by field name. They are concatenated
/// because copying them is faster than hashing each one separately.
pub fn signed_fields(request: &RemotingCommand) -> Vec<u8> {
    let mut fields = Vec::with_capacity(request.fields.len());
    fields.extend(request.fields.iter().filter(|(name, _)| is_signed(request, name)));
    // The sort is stable, so the last value of a repeated name wins, as it does elsewhere.
    fields.sort_by_key(|(name, _)| *name);
    let mut values = Vec::with_capacity(fields.iter().map(|(_, value)| value.len()).sum());
    for (at, (name, value)) in fields.iter().enumerate() {
        if fields.get(at + 1).is_none_or(|(next, _)| next != name) {
            values.extend_from_slice(value.as_bytes());
        }
    }
    values
}

fn is_signed(request: &RemotingCommand, name: &str) -> bool {
    let (unique_key_query, unsigned_up_to) = UNIQUE_KEY_QUERY;
    match name {
        SIGNATURE => false,
        TOKEN => request.language != language::GO,
        name if name == unique_key_query => request.version > unsigned_up_to,
        name => !ZONE.contains(&name),
    }
}

/// Size of a signature in bytes.
pub const SIGNATURE_BYTES: usize = 20;

/// An HMAC key derived from a password.
#[derive(Clone)]
pub struct SigningKey(Hmac<Sha1>);

impl SigningKey {
    /// Creates a key from a password.
    pub fn new(password: &[u8]) -> Self {
        Self(Hmac::new_from_slice(password).expect("HMAC accepts keys of any length"))
    }

    /// Returns the signature of the concatenated parts.
    pub fn signature(&self, parts: &[&[u8]]) -> [u8; SIGNATURE_BYTES] {
        let mut signed = self.0.clone();
        parts.iter().for_each(|part| signed.update(part));
        signed.finalize().into_bytes().into()
    }
}

/// Signs requests with a user name and password, as clients do.
#[derive(Clone)]
pub struct Signer {
    user: String,
    key: SigningKey,
}

impl Signer {
    /// Creates a signer for this user.
    pub fn new(user: &str, password: &str) -> Self {
        Self {
            user: user.to_owned(),
            key: SigningKey::new(password.as_bytes()),
        }
    }

    /// Signs a request, which must not be changed afterwards.
    pub fn sign(&self, request: &mut RemotingCommand) {
        request.fields.set(USER, self.user.as_str());
        let signature = self.text(&[&signed_fields(request), &request.body]);
        request.fields.set(SIGNATURE, &signature);
    }

    /// Returns the signature of the concatenated parts in Base64, as used in the header field.
    pub fn text(&self, parts: &[&[u8]]) -> String {
        BASE64.encode(self.signature(parts))
    }

    /// Returns the signature of the concatenated parts.
    pub fn signature(&self, parts: &[&[u8]]) -> [u8; SIGNATURE_BYTES] {
        self.key.signature(parts)
    }

    /// Returns the user name.
    pub fn user(&self) -> &str {
        &self.user
    }
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Signer")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signed(request: &RemotingCommand) -> Vec<u8> {
        [&signed_fields(request), &request.body[..]].concat()
    }

    fn signature(request: &mut RemotingCommand) -> String {
        Signer::new("ak", "sk").sign(request);
        request.fields.get(SIGNATURE).unwrap().to_owned()
    }

    /// Both signatures were made by the official client.
    #[test]
    fn request_signature_matches_official_clients() {
        let mut request = RemotingCommand::request(105).with_field("topic", "T");
        assert_eq!(signature(&mut request), "vX6jW2Q9g11lvMjNC+gReuZ8fTQ=");
        assert_eq!(signed(&request), b"akT");

        let fields = [
            ("a", "PG"),
            ("b", "T"),
            ("c", "TBW102"),
            ("d", "4"),
            ("e", "1"),
            ("f", "0"),
            ("g", "1700000000000"),
            ("h", "0"),
            ("i", "UNIQ_KEY\u{1}X\u{2}"),
            ("j", "0"),
            ("k", "false"),
            ("m", "false"),
            ("n", "broker-a"),
        ];
        let mut request = RemotingCommand::request(310).with_body("Hello");
        // The order in which they come does not matter.
        request.fields = fields.into_iter().rev().collect();
        assert_eq!(signature(&mut request), "I9JDplPR1bb9Qw1Oov+g1ubqTDY=");
    }

    #[test]
    fn fields_added_after_signing_are_excluded_from_signed_content() {
        let mut request = RemotingCommand::request(12)
            .with_field("b", "2")
            .with_field("b", "3")
            .with_field("a", "1")
            .with_field("empty", "")
            .with_field("SecurityToken", "token")
            .with_field("__ZONE_NAME", "zone")
            .with_field("_UNIQUE_KEY_QUERY", "true")
            .with_field("Signature", "x")
            .with_body("body");
        assert_eq!(signed(&request), b"tokentrue13body");
        request.version = 399;
        assert_eq!(signed(&request), b"token13body");
        request.language = language::GO;
        assert_eq!(signed(&request), b"13body");
    }
}
