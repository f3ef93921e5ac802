//! Reads certificates and private keys from PEM or DER files, as editors, shells and `cat` leave them. For any other
//! format, the error names the format and the command that converts it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::x509::Certificate;

/// Maximum size of a file. A bundle of all public authorities is much smaller.
const FILE_BYTES_MAX: u64 = 16 << 20;
const KEY: &str = "private key";
const BEGIN: &str = "-----BEGIN ";
/// The first bytes of a Java key store.
const JKS_MAGIC: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];
/// In DER: the object identifier of PKCS#7 signed data, and version 3 followed by a sequence, which begins PKCS#12.
const PKCS7_START: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07, 0x02];
const PKCS12_START: &[u8] = &[0x02, 0x01, 0x03, 0x30];

/// Returns an error that names the file.
pub fn invalid_file(path: &Path, what: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {what}", path.display()))
}

/// Reads all certificates of a file; at least one.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let bytes = read(path)?;
    if Certificate::parse(&bytes).is_ok() {
        return Ok(vec![CertificateDer::from(bytes)]);
    }
    let text = normalize(&bytes);
    let found: Result<Vec<CertificateDer<'static>>, pem::Error> =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let error = match found {
        Ok(certificates) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => pem::Error::NoItemsFound,
        Err(error) => error,
    };
    Err(invalid_file(path, explain(path, &bytes, "certificate", &error)))
}

/// Reads the first private key of a file.
pub fn read_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    let bytes = read(path)?;
    if let Ok(key) = PrivateKeyDer::try_from(bytes.as_slice()) {
        return Ok(key.clone_key());
    }
    PrivateKeyDer::from_pem_slice(normalize(&bytes).as_bytes())
        .map_err(|error| invalid_file(path, explain(path, &bytes, KEY, &error)))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(invalid_file(path, "too large for a certificate or key")),
        Ok(_) => Ok(bytes),
        Err(error) => Err(invalid_file(path, error)),
    }
}

/// Restores plain PEM. Undoes byte order marks, UTF-16, indentation, line breaks that were escaped or turned into
/// spaces, and files joined without a line break. Lines that were commented out stay so.
fn normalize(bytes: &[u8]) -> String {
    // PEM is ASCII, so byte order marks and the zero bytes of UTF-16 can simply be dropped.
    let ascii = bytes.iter().filter(|byte| (1..0x80).contains(*byte));
    let ascii: String = ascii.map(|byte| char::from(*byte)).collect();
    let lines = ascii.split(['\n', '\r']).map(|line| {
        let line = line.trim().trim_matches(['"', '\'']);
        match line.starts_with("-----") {
            true => line
                .replace("\\r", "")
                .replace("\\n", "\n")
                .replace("----------", "-----\n-----")
                .replace("----- ", "-----\n")
                .replace(" -----", "\n-----"),
            false => line.to_owned(),
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Says why a file yields no `wanted` item, and what to do.
fn explain(path: &Path, bytes: &[u8], wanted: &str, error: &pem::Error) -> String {
    let (file, text) = (path.display(), normalize(bytes));
    let labels = text.lines().filter_map(|line| line.strip_prefix(BEGIN));
    let labels: Vec<&str> = labels.map(|label| label.trim_end_matches('-')).collect();
    // The header of a DER sequence has two to five bytes.
    let is_der_of = |start: &[u8]| (2..=5_usize).any(|at| bytes.get(at..).is_some_and(|rest| rest.starts_with(start)));
    let is_missing = matches!(error, pem::Error::NoItemsFound);
    if text.contains("Proc-Type: 4,ENCRYPTED")
        || (is_missing && wanted == KEY && labels.contains(&"ENCRYPTED PRIVATE KEY"))
    {
        format!(
            "the private key in this file is protected by a password; decrypt it with `openssl pkey -in {file} -out \
             plain.key`. For a key from RocketMQ's TLS guide, add `-provider legacy -provider default`"
        )
    } else if !is_missing {
        match error {
            pem::Error::MissingSectionEnd { .. } => "the file is truncated: an END line is missing".to_owned(),
            _ => format!("the PEM text is damaged ({error}); copy the file again"),
        }
    } else if bytes.starts_with(JKS_MAGIC) {
        format!(
            "this is a Java key store; convert it with `keytool -importkeystore -srckeystore {file} -destkeystore \
             tls.p12` and `openssl pkcs12 -in tls.p12 -nodes -out tls.pem`"
        )
    } else if is_der_of(PKCS12_START) {
        format!("this is a PKCS#12 key store; convert it with `openssl pkcs12 -in {file} -nodes -out tls.pem`")
    } else if labels.contains(&"PKCS7") || is_der_of(PKCS7_START) {
        let form = if labels.is_empty() { "DER" } else { "PEM" };
        format!(
            "this is a PKCS#7 bundle; extract its certificates with `openssl pkcs7 -inform {form} -in {file} \
             -print_certs -out tls.crt`"
        )
    } else if labels.contains(&"TRUSTED CERTIFICATE") {
        format!(
            "this certificate has OpenSSL's trust settings; remove them with `openssl x509 -in {file} -out tls.crt`"
        )
    } else if text.starts_with("LS0tLS1CRUdJT") {
        format!("this is PEM encoded in Base64, as in a Kubernetes Secret; decode it with `base64 -d {file}`")
    } else if let Some(label) = labels.first() {
        format!("no {wanted} found: the file holds a section \"{label}\"; name the file with the {wanted}")
    } else if text.trim().is_empty() {
        format!("no {wanted} found: the file is empty")
    } else {
        format!("no {wanted} found: the file is neither PEM nor an unencrypted {wanted} in DER format")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAQID\nBAUG\n-----END CERTIFICATE-----\n";

    fn certificates(bytes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        Ok(read_certificates(file.path())?.iter().map(|one| one.to_vec()).collect())
    }

    #[test]
    fn pem_parsing_tolerates_encodings_and_line_endings() {
        let marked = format!("\u{feff}{}", PEM.replace('\n', "\r\n"));
        for saved in [
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            PEM.replace('\n', "\r").into_bytes(),
            PEM.replace('\n', " ").into_bytes(),
            PEM.replace('\n', "\\n").into_bytes(),
            PEM.trim().as_bytes().to_vec(),
            format!("    {}", PEM.replace('\n', " \n    ")).into_bytes(),
            format!("Bag Attributes\n  friendlyName: 证书\n{PEM}").into_bytes(),
        ] {
            let shown = String::from_utf8_lossy(&saved);
            assert_eq!(certificates(&saved).unwrap(), [[1, 2, 3, 4, 5, 6]], "{shown}");
            let twice = certificates(&saved.repeat(2)).unwrap();
            assert_eq!(twice, [[1, 2, 3, 4, 5, 6]; 2], "{shown}");
        }
    }

    #[test]
    fn a_certificate_that_is_commented_out_is_not_trusted() {
        for removed in [PEM.to_owned(), PEM.replace('\n', " "), PEM.replace('\n', "\\n")] {
            let text = format!("# {removed}\n{PEM}");
            assert_eq!(certificates(text.as_bytes()).unwrap().len(), 1, "{text}");
        }
    }

    #[test]
    fn invalid_certificate_file_errors_report_the_cause() {
        for (saved, cause) in [
            (Vec::new(), "empty"),
            (PEM.as_bytes()[..35].to_vec(), "truncated"),
            (PEM.replace("AQID", "A?ID").into_bytes(), "damaged"),
            (PEM.replace("CATE", "CATE REQUEST").into_bytes(), "CERTIFICATE REQUEST"),
            (PEM.replace("CERT", "TRUSTED CERT").into_bytes(), "openssl x509"),
            (b"LS0tLS1CRUdJTiBDRVJU".to_vec(), "base64 -d"),
            (JKS_MAGIC.to_vec(), "keytool"),
        ] {
            let error = certificates(&saved).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
