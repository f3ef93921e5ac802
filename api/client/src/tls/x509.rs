//! Parses the fields of a certificate (RFC 5280, 4.1) that rustls does not expose. Unlike rustls, it also reads X.509
//! version 1, which `openssl x509 -req` writes when it is given no extensions.

use time::OffsetDateTime;
use tokio_rustls::rustls::pki_types::SignatureVerificationAlgorithm;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// Object identifiers are compared in DER, because yasna cannot decode those made from a UUID (2.25.N). The first byte
/// holds two numbers: 0x55 is 2.5, and 0x2b is 1.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const ANY_USAGE: &[u8] = &[0x55, 29, 37, 0];
/// First byte of the field that holds the extensions.
const EXTENSIONS_TAG: u8 = 0xa3;

/// A parsed certificate.
#[derive(Debug, Default)]
pub struct Certificate {
    pub is_version_1: bool,
    /// The validity period, in seconds since the Unix epoch.
    pub start: i64,
    pub end: i64,
    /// The encoded `SubjectPublicKeyInfo`.
    pub public_key_info: Vec<u8>,
    /// The subject's `CN`; empty if it has none.
    pub common_name: String,
    pub has_alternative_names: bool,
    /// The basic constraints say `CA:TRUE`.
    pub is_authority: bool,
    /// The certificate lists extended key usages, and `serverAuth` is not among them.
    pub excludes_servers: bool,
    has_name_constraints: bool,
    issuer: Vec<u8>,
    subject: Vec<u8>,
    signed_part: Vec<u8>,
    signature_algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl Certificate {
    /// Parses a certificate in DER format.
    pub fn parse(der: &[u8]) -> ASN1Result<Self> {
        let mut parsed = Self::default();
        let signed_part = yasna::parse_ber(der, |certificate| {
            certificate.read_sequence(|parts| {
                let signed_part = parts.next().read_der()?;
                parsed.signature_algorithm = read_contents(parts.next())?;
                parsed.signature = read_bits(parts.next())?;
                Ok(signed_part)
            })
        })?;
        yasna::parse_ber(&signed_part, |part| parsed.read_signed_part(part))?;
        parsed.signed_part = signed_part;
        Ok(parsed)
    }

    fn read_signed_part(&mut self, part: BERReader<'_, '_>) -> ASN1Result<()> {
        part.read_sequence(|fields| {
            let version = fields.read_optional(|field| field.read_tagged(Tag::context(0), |value| value.read_u8()))?;
            self.is_version_1 = version.unwrap_or(0) == 0;
            for _ in ["serial number", "algorithm"] {
                fields.next().read_der()?;
            }
            self.issuer = fields.next().read_der()?;
            (self.start, self.end) = fields
                .next()
                .read_sequence(|times| Ok((read_time(times.next())?, read_time(times.next())?)))?;
            self.subject = fields.next().read_der()?;
            self.common_name = common_name(&self.subject)?;
            self.public_key_info = fields.next().read_der()?;
            while let Some(field) = fields.read_optional(|field| field.read_der())? {
                if field.first() == Some(&EXTENSIONS_TAG) {
                    yasna::parse_ber(&field, |field| {
                        field.read_tagged(Tag::context(3), |list| {
                            list.read_sequence_of(|one| self.read_extension(one))
                        })
                    })?;
                }
            }
            Ok(())
        })
    }

    fn read_extension(&mut self, extension: BERReader<'_, '_>) -> ASN1Result<()> {
        let (id, value) = extension.read_sequence(|fields| {
            let id = read_contents(fields.next())?;
            fields.read_optional(|critical| critical.read_bool())?;
            Ok((id, fields.next().read_bytes()?))
        })?;
        match id.as_slice() {
            ALTERNATIVE_NAMES => self.has_alternative_names = true,
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            BASIC_CONSTRAINTS => yasna::parse_ber(&value, |constraints| {
                constraints.read_sequence(|fields| {
                    self.is_authority = fields.read_optional(|flag| flag.read_bool())? == Some(true);
                    fields.read_optional(|path_length| path_length.read_der())?;
                    Ok(())
                })
            })?,
            EXTENDED_KEY_USAGE => {
                let usages = yasna::parse_ber(&value, |list| list.collect_sequence_of(read_contents))?;
                self.excludes_servers = !usages
                    .iter()
                    .any(|usage| matches!(usage.as_slice(), SERVER_AUTH | ANY_USAGE));
            }
            _ => {}
        }
        Ok(())
    }

    /// Says why the certificate is not valid at `now`, in seconds since the Unix epoch.
    pub fn validity_fault(&self, now: i64) -> Option<String> {
        if now < self.start {
            return Some(format!(
                "the certificate is not valid before {}; wait until then, or correct this machine's clock",
                utc(self.start)
            ));
        }
        (now > self.end).then(|| {
            format!(
                "the certificate expired at {}; renew it, or correct this machine's clock",
                utc(self.end)
            )
        })
    }

    /// Returns true if `authority` signed this certificate. An authority with name constraints never counts, because
    /// this function does not check them.
    pub fn is_signed_by(&self, authority: &Self, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        !authority.has_name_constraints && self.has_signature_of(authority, algorithms)
    }

    /// Returns true if this certificate gives the subject of `authority` as its issuer.
    pub fn names_as_issuer(&self, authority: &Self) -> bool {
        authority.subject == self.issuer
    }

    /// Like [`Self::is_signed_by`], but ignores name constraints. It finds an issuer, and is no ground for trust.
    pub fn has_signature_of(&self, authority: &Self, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        if !self.names_as_issuer(authority) {
            return false;
        }
        let key = yasna::parse_ber(&authority.public_key_info, |info| {
            info.read_sequence(|fields| Ok((read_contents(fields.next())?, read_bits(fields.next())?)))
        });
        let Ok((key_algorithm, key)) = key else {
            return false;
        };
        algorithms.iter().any(|algorithm| {
            algorithm.signature_alg_id().as_ref() == self.signature_algorithm.as_slice()
                && algorithm.public_key_alg_id().as_ref() == key_algorithm.as_slice()
                && algorithm
                    .verify_signature(&key, &self.signed_part, &self.signature)
                    .is_ok()
        })
    }
}

/// Returns the last `CN` of an encoded name, which is the most specific one.
fn common_name(name: &[u8]) -> ASN1Result<String> {
    let mut found = String::new();
    yasna::parse_ber(name, |name| {
        name.read_sequence_of(|set| {
            set.read_set_of(|attribute| {
                attribute.read_sequence(|fields| {
                    let (id, value) = (read_contents(fields.next())?, read_contents(fields.next())?);
                    if id.as_slice() == COMMON_NAME {
                        found = String::from_utf8_lossy(&value).into_owned();
                    }
                    Ok(())
                })
            })
        })
    })?;
    Ok(found)
}

/// Reads a value without its tag and length.
fn read_contents(value: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    Ok(value.read_tagged_der()?.value().to_vec())
}

/// Reads a bit string without its first byte, which counts the unused bits.
fn read_bits(value: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    Ok(read_contents(value)?.into_iter().skip(1).collect())
}

fn read_time(time: BERReader<'_, '_>) -> ASN1Result<i64> {
    match time.lookahead_tag()? {
        TAG_UTCTIME => Ok(time.read_utctime()?.datetime().unix_timestamp()),
        _ => Ok(time.read_generalized_time()?.datetime().unix_timestamp()),
    }
}

/// Formats seconds since the Unix epoch.
pub fn utc(seconds: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(at) => format!(
            "{} {:02}:{:02}:{:02} UTC",
            at.date(),
            at.hour(),
            at.minute(),
            at.second()
        ),
        Err(_) => format!("Unix time {seconds}"),
    }
}
