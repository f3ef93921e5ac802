//! Encrypts and decrypts user secrets. Verifying a signature requires the secret itself, so the metadata stores it
//! encrypted (AES-256-GCM) under a key that only the cluster's processes have, from a file or the environment.
//!
//! A sealed secret is text: `version:key:nonce and ciphertext in Base64`. It is bound to its user's name. Several keys
//! may be configured: the first encrypts and all decrypt, so keys can be rotated while the cluster runs.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::iter::once;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::limits::PASSWORD_BYTES_MAX;
use flotilla_api::remoting::signature;
use flotilla_api::text::{BYTE_ORDER_MARK, decode, trim_blank_lines};
use flotilla_config::Auth;
use flotilla_controller::access::SealedSecret;
use flotilla_controller::metadata::Metadata;
use flotilla_raft_store::blocking;
use flotilla_raft_store::format::Format;
use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;
use tracing::info;

/// The format of a sealed secret.
pub const SECRET_FORMAT: Format = Format::new("secret of a user", 1);
/// Environment variable that holds the keys if no key file is configured.
pub const KEY_VARIABLE: &str = "FLOTILLA_AUTH_KEY";
/// Minimum key length in characters.
const KEY_CHARACTERS_MIN: usize = 32;
const KEYS_MAX: usize = 16;
const RANDOM: &str = "the system random number generator works";

/// The encryption keys of this process.
pub struct KeyRing {
    file: PathBuf,
    keys: RwLock<Vec<EncryptionKey>>,
}

struct EncryptionKey {
    /// Identifies the key in a sealed secret.
    id: String,
    key: LessSafeKey,
    /// Derives each user's token key.
    tokens: hmac::Key,
    /// The same key with a byte order mark added or removed; it only decrypts. Released versions derive a key from its
    /// text including the mark, so encryption does too, but the mark comes and goes as people edit the file.
    variant: Option<Box<EncryptionKey>>,
}

/// A decrypted secret.
pub struct Secret {
    bytes: Box<[u8]>,
    /// The secret, prepared for signing.
    key: signature::SigningKey,
    /// Derived from the cluster's key and the sealed text, so a token reveals nothing about the password and becomes
    /// invalid when a password is set.
    tokens: hmac::Key,
    /// The secret without a byte order mark and blank lines around it, if it has any, as a Kubernetes secret made from
    /// a file does. Both forms authenticate: a program that reads the same file sends one, and a person types the other.
    trimmed: Option<Box<Secret>>,
}

/// An error in encrypting or decrypting a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("this process has no key for secrets: set auth.key_file or {KEY_VARIABLE}")]
    NoKey,
    #[error("the secret is encrypted under key {0}, which this process does not have")]
    UnknownKey(String),
    #[error("the stored secret is corrupt or belongs to another user")]
    Corrupt,
    #[error("{0}")]
    Newer(String),
    #[error("a password of 1 to {PASSWORD_BYTES_MAX} bytes is required")]
    Length,
}

impl KeyRing {
    pub fn open(settings: &Auth) -> anyhow::Result<Self> {
        let file = settings.key_file.clone();
        let known = match file.as_os_str().is_empty() {
            false => read_keys(&file).with_context(|| format!("auth.key_file {}", file.display()))?,
            true => parse_keys(&std::env::var(KEY_VARIABLE).unwrap_or_default()).context(KEY_VARIABLE)?,
        };
        if settings.enabled && known.is_empty() {
            bail!("auth.enabled requires a key to encrypt user secrets: set auth.key_file or {KEY_VARIABLE}");
        }
        let keys = RwLock::new(known);
        Ok(Self { file, keys })
    }

    /// Reloads the key file, if there is one and it has changed. `in_use` returns the secrets in the metadata.
    pub async fn reload(&self, in_use: impl Fn() -> Vec<SealedSecret>) -> anyhow::Result<()> {
        if self.file.as_os_str().is_empty() {
            return Ok(());
        }
        let file = self.file.clone();
        // The read may block on a stalled disk.
        let reloaded = match blocking::spawn(move || read_keys(&file)).await? {
            Ok(keys) if keys.is_empty() => Err(anyhow!("the file contains no key")),
            read => read.and_then(|keys| self.replace(keys, &in_use).map_err(|fault| anyhow!(fault))),
        };
        reloaded.with_context(|| {
            format!(
                "failed to reload key file {}; keeping the current keys",
                self.file.display()
            )
        })
    }

    /// Fails if that would drop a key which a secret in use needs.
    fn replace(&self, keys: Vec<EncryptionKey>, in_use: impl Fn() -> Vec<SealedSecret>) -> Result<(), String> {
        let ids = |keys: &[EncryptionKey]| -> Vec<String> { keys.iter().map(|key| key.id.clone()).collect() };
        let new = ids(&keys);
        if new == ids(&self.keys.read()) {
            return Ok(());
        }
        let in_use = in_use();
        let mut needed = in_use.iter().filter_map(|sealed| sealed.0.split(':').nth(1));
        if let Some(id) = needed.find(|id| find(&keys, id).is_none() && find(&self.keys.read(), id).is_some()) {
            return Err(format!(
                "it lacks the key {id}, which still encrypts a secret; append that key again, and run \
                 `flotilla user renew-secrets` before you remove it or restart"
            ));
        }
        info!(keys = ?new, "reloaded encryption keys for secrets");
        *self.keys.write() = keys;
        Ok(())
    }

    /// Encrypts a password for the metadata.
    pub fn seal(&self, user: &str, password: &str) -> Result<SealedSecret, SecretError> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(SecretError::Length);
        }
        self.seal_bytes(user, password.as_bytes())
    }

    /// Re-encrypts a secret under the first key. Returns `None` if it already uses that key.
    pub fn renew(&self, user: &str, sealed: &SealedSecret) -> Result<Option<SealedSecret>, SecretError> {
        let secret = self.open_secret(user, sealed)?;
        let first = self
            .keys
            .read()
            .first()
            .map(|key| format!("{}:{}:", SECRET_FORMAT.known, key.id));
        if first.is_some_and(|first| sealed.0.starts_with(&first)) {
            return Ok(None);
        }
        self.seal_bytes(user, &secret.bytes).map(Some)
    }

    fn seal_bytes(&self, user: &str, secret: &[u8]) -> Result<SealedSecret, SecretError> {
        let known = self.keys.read();
        let key = known.first().ok_or(SecretError::NoKey)?;
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).expect(RANDOM);
        let mut sealed = secret.to_vec();
        let (nonce_of_key, of_user) = (Nonce::assume_unique_for_key(nonce), Aad::from(user));
        key.key
            .seal_in_place_append_tag(nonce_of_key, of_user, &mut sealed)
            .expect("a secret is short");
        let text = BASE64.encode([&nonce[..], &sealed].concat());
        Ok(SealedSecret(format!("{}:{}:{text}", SECRET_FORMAT.known, key.id)))
    }

    /// Decrypts the secret of a user.
    pub fn open_secret(&self, user: &str, sealed: &SealedSecret) -> Result<Secret, SecretError> {
        let (version, rest) = sealed.0.split_once(':').ok_or(SecretError::Corrupt)?;
        let version = version.parse().map_err(|_| SecretError::Corrupt)?;
        SECRET_FORMAT
            .check(version)
            .map_err(|newer| SecretError::Newer(newer.to_string()))?;
        let (id, text) = rest.split_once(':').ok_or(SecretError::Corrupt)?;
        let known = self.keys.read();
        if known.is_empty() {
            return Err(SecretError::NoKey);
        }
        let key = find(&known, id).ok_or_else(|| SecretError::UnknownKey(id.to_owned()))?;
        let tokens = hmac::sign(&key.tokens, sealed.0.as_bytes());
        let bytes = BASE64.decode(text).map_err(|_| SecretError::Corrupt)?;
        let (nonce, sealed) = bytes.split_first_chunk().ok_or(SecretError::Corrupt)?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = key.key.open_in_place(nonce, Aad::from(user), &mut sealed);
        Ok(Secret::new(opened.map_err(|_| SecretError::Corrupt)?, tokens.as_ref()))
    }
}

fn find<'a>(keys: &'a [EncryptionKey], id: &str) -> Option<&'a EncryptionKey> {
    let mut candidates = keys.iter().flat_map(|key| once(key).chain(key.variant.as_deref()));
    candidates.find(|key| key.id == id)
}

impl Secret {
    fn new(bytes: &[u8], token_key: &[u8]) -> Self {
        let trimmed = std::str::from_utf8(bytes).ok().map(trim_blank_lines);
        let trimmed = trimmed.filter(|text| !text.is_empty() && text.len() < bytes.len());
        Self {
            bytes: bytes.into(),
            key: signature::SigningKey::new(bytes),
            tokens: hmac::Key::new(HMAC_SHA256, token_key),
            trimmed: trimmed.map(|text| Box::new(Self::new(text.as_bytes(), token_key))),
        }
    }

    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok()
    }

    /// Returns the key that signs the user's tokens.
    pub fn token_key(&self) -> &hmac::Key {
        &self.tokens
    }

    /// Verifies a signature over the concatenation of `parts` in constant time.
    pub fn verify_signature(&self, parts: &[&[u8]], signature: &[u8]) -> bool {
        self.forms()
            .any(|form| form.key.signature(parts).ct_eq(signature).into())
    }

    /// Compares the secret with a password, in constant time if their lengths are equal.
    pub fn matches(&self, password: &[u8]) -> bool {
        self.forms().any(|form| form.bytes.ct_eq(password).into())
    }

    fn forms(&self) -> impl Iterator<Item = &Self> {
        once(self).chain(self.trimmed.as_deref())
    }
}

/// Returns why the configured keys decrypt the secret of no user in `metadata`. Returns `None` if they decrypt any, or if
/// there are no users.
pub fn decryption_error(settings: &Auth, metadata: &Metadata) -> anyhow::Result<Option<SecretError>> {
    let keys = KeyRing::open(settings)?;
    let mut error = None;
    for (name, user) in &metadata.users {
        error = keys.open_secret(name, &user.secret).err();
        if error.is_none() {
            break;
        }
    }
    Ok(error)
}

/// Creates a file with a random key, unless the file exists.
pub fn create_key_file(path: &Path) -> io::Result<()> {
    let mut key = [0; 32];
    SystemRandom::new().fill(&mut key).expect(RANDOM);
    let temporary = path.with_extension("new");
    if path.exists() {
        return Ok(());
    }
    // A crash may have left the temporary file behind.
    let _ = fs::remove_file(&temporary);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    writeln!(file, "{}", BASE64.encode(key))?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    path.parent()
        .map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
}

fn read_keys(file: &Path) -> anyhow::Result<Vec<EncryptionKey>> {
    // UTF-8 is taken with its byte order mark: see `EncryptionKey::variant`.
    parse_keys(&String::from_utf8(fs::read(file)?).or_else(|error| decode(error.as_bytes()))?)
}

/// Parses whitespace-separated keys.
fn parse_keys(text: &str) -> anyhow::Result<Vec<EncryptionKey>> {
    let words = text.split_whitespace();
    let keys: Vec<&str> = words
        .filter(|word| !word.trim_start_matches(BYTE_ORDER_MARK).is_empty())
        .collect();
    if keys.iter().any(|key| key.len() < KEY_CHARACTERS_MIN) {
        bail!("a key must have at least {KEY_CHARACTERS_MIN} random characters");
    }
    if keys.len() > KEYS_MAX {
        bail!("more than {KEYS_MAX} keys");
    }
    Ok(keys.into_iter().map(EncryptionKey::new).collect())
}

impl EncryptionKey {
    fn new(text: &str) -> Self {
        let variant = match text.strip_prefix(BYTE_ORDER_MARK) {
            Some(unmarked) => Self::derive(unmarked),
            None => Self::derive(&format!("{BYTE_ORDER_MARK}{text}")),
        };
        Self {
            variant: Some(Box::new(variant)),
            ..Self::derive(text)
        }
    }

    /// Derives the keys with HKDF. The text is already random, so no slow password hash is needed.
    fn derive(text: &str) -> Self {
        let made = Salt::new(HKDF_SHA256, b"flotilla secrets").extract(text.as_bytes());
        let mut id = [0; 32];
        let derived = made.expand(&[b"id"], HKDF_SHA256).and_then(|id_of| id_of.fill(&mut id));
        derived.expect("as long as the hash");
        let key = made.expand(&[b"key"], &AES_256_GCM).expect("no longer than the hash");
        let tokens = made.expand(&[b"tokens"], HMAC_SHA256).expect("as long as the hash");
        Self {
            tokens: hmac::Key::from(tokens),
            id: format!("{:08x}", u32::from_be_bytes([id[0], id[1], id[2], id[3]])),
            key: LessSafeKey::new(UnboundKey::from(key)),
            variant: None,
        }
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn keys_of(text: &str) -> KeyRing {
        KeyRing {
            file: PathBuf::new(),
            keys: RwLock::new(parse_keys(text).unwrap()),
        }
    }

    const OLD: &str = "0123456789abcdef0123456789abcdef";
    const NEW: &str = "fedcba9876543210fedcba9876543210";

    #[test]
    fn secret_decrypts_only_with_its_key_and_user() {
        let old = keys_of(OLD);
        let sealed = old.seal("u", "password").unwrap();
        assert!(!sealed.0.contains("password"));
        assert_ne!(old.seal("u", "password").unwrap(), sealed);
        assert!(old.open_secret("u", &sealed).unwrap().matches(b"password"));
        assert_eq!(old.open_secret("v", &sealed).unwrap_err(), SecretError::Corrupt);
        let new = keys_of(NEW);
        assert!(matches!(new.open_secret("u", &sealed), Err(SecretError::UnknownKey(_))));
        let both = keys_of(&format!("{NEW}\n{OLD}\n"));
        assert!(both.open_secret("u", &sealed).unwrap().matches(b"password"));
        let again = both.renew("u", &sealed).unwrap().unwrap();
        assert!(new.open_secret("u", &again).unwrap().matches(b"password"));
        assert_eq!(both.renew("u", &again).unwrap(), None);
        assert_eq!(keys_of("").seal("u", "p").unwrap_err(), SecretError::NoKey);
    }

    #[test]
    fn a_byte_order_mark_does_not_change_what_a_key_decrypts() {
        let (plain, marked) = (keys_of(OLD), keys_of(&format!("\u{feff}{OLD}\r\n")));
        // The mark stays at the start of the file when a new key is put first.
        let rotated = keys_of(&format!("\u{feff}{NEW}\r\n{OLD}\r\n"));
        let after_blank_line = keys_of(&format!("\u{feff}\r\n{OLD}"));
        for sealed in [plain.seal("u", "p").unwrap(), marked.seal("u", "p").unwrap()] {
            for keys in [&plain, &marked, &rotated, &after_blank_line] {
                assert!(keys.open_secret("u", &sealed).unwrap().matches(b"p"));
            }
        }
        // Version 0.2.0 with the same file has only the key with this id.
        assert!(marked.seal("u", "p").unwrap().0.starts_with("1:5e280a5b:"));
    }

    #[test]
    fn a_password_with_blank_lines_also_matches_without_them() {
        let secret = Secret::new("\u{feff}sk\r\n \n".as_bytes(), b"tokens");
        assert!(secret.matches("\u{feff}sk\r\n \n".as_bytes()) && secret.matches(b"sk"));
        assert!(!secret.matches(b"s") && !secret.matches(b"sk "));
        let signature = BASE64.decode("vX6jW2Q9g11lvMjNC+gReuZ8fTQ=").unwrap();
        assert!(secret.verify_signature(&[b"akT"], &signature));
        assert!(!Secret::new(b"\n", b"tokens").matches(b""));
    }

    #[test]
    fn truncated_or_newer_version_secret_is_rejected() {
        let keys = keys_of(OLD);
        let sealed = keys.seal("u", "password").unwrap().0;
        for end in 0..sealed.len() {
            assert!(
                keys.open_secret("u", &SealedSecret(sealed[..end].to_owned())).is_err(),
                "{end}"
            );
        }
        let later = SealedSecret(format!("2{}", &sealed[1..]));
        assert!(matches!(keys.open_secret("u", &later), Err(SecretError::Newer(_))));
    }

    /// Both from the official Java client.
    #[test]
    fn signature_verification_matches_java_client() {
        let signature = BASE64.decode("vX6jW2Q9g11lvMjNC+gReuZ8fTQ=").unwrap();
        let secret = Secret::new(b"sk", b"tokens");
        assert!(secret.verify_signature(&[b"ak", b"T"], &signature));
        assert!(secret.verify_signature(&[b"akT"], &signature));
        assert!(
            !secret.verify_signature(&[b"akU"], &signature) && !secret.verify_signature(&[b"akT"], &signature[..19])
        );
        assert!(!Secret::new(b"sk2", b"tokens").verify_signature(&[b"akT"], &signature));
    }

    #[test]
    fn key_file_is_created_once_with_owner_only_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("auth.key");
        create_key_file(&path).unwrap();
        let made = fs::read_to_string(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        create_key_file(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), made);
        assert_eq!(read_keys(&path).unwrap().len(), 1);
        assert!(parse_keys("short").is_err() && parse_keys(&format!("{OLD} ").repeat(KEYS_MAX + 1)).is_err());
    }

    #[test]
    fn a_reload_drops_no_key_that_is_in_use() {
        let keys = keys_of(OLD);
        let sealed = keys.seal("u", "password").unwrap();
        let reload =
            |text: &str, sealed: &SealedSecret| keys.replace(parse_keys(text).unwrap(), || vec![sealed.clone()]);
        assert!(reload(NEW, &sealed).unwrap_err().contains("user renew-secrets"));
        reload(&format!("{NEW} {OLD}"), &sealed).unwrap();
        let renewed = keys.renew("u", &sealed).unwrap().unwrap();
        reload(NEW, &renewed).unwrap();
        assert!(keys.open_secret("u", &sealed).is_err());
    }
}
