//! Finds the certificates on which a process depends, and reports their end: as a metric, in the log, and to the cluster's
//! health check. Open connections outlive a certificate, so nothing else shows an expiry before the next handshake.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_client::tls::provider;
use flotilla_client::tls::x509::{Certificate, utc};
use flotilla_controller::protocol::EndingCertificate;
use flotilla_process::clock::wall_ms;
use flotilla_process::metrics::Metrics;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tracing::warn;

use super::key_pair::KeyPair;

/// How long before its end a certificate is reported; the same as in the alert `FlotillaCertificateEnds`.
const NOTICE_SECONDS_MAX: i64 = 14 * 86_400;
/// A short-lived certificate is reported only in this last part of its life. Tools renew it after two thirds.
const NOTICE_DIVISOR: i64 = 4;

/// The validity of one certificate.
#[derive(Debug)]
pub struct Expiry {
    /// Names the certificate to an operator.
    name: String,
    start: i64,
    end: i64,
    /// Whether the process cannot start after the end.
    pub is_required: bool,
}

impl Expiry {
    fn of(certificate: &Certificate, setting: &str) -> Self {
        Self {
            name: format!("the certificate {:?} in `{setting}`", certificate.common_name),
            start: certificate.start,
            end: certificate.end,
            is_required: false,
        }
    }

    /// Follows the issuers of a process's certificate. Returns the first to end among those that it presents, in the file
    /// of `setting`, and the authority at which they arrive. Files may also hold certificates that play no part.
    pub fn of_chain(own: &KeyPair, setting: &str, authorities: &[CertificateDer<'_>]) -> (Self, Option<Self>) {
        let algorithms = provider().signature_verification_algorithms.all;
        let (presented, authorities) = (parse_all(&own.certified.cert[1..]), parse_all(authorities));
        let (mut last, mut earliest) = (&own.certificate, &own.certificate);
        let mut authority = None;
        // Issuers may form a loop; a root is its own.
        for _ in 0..=presented.len() {
            let signers = authorities.iter().filter(|one| last.has_signature_of(one, algorithms));
            authority = signers.max_by_key(|one| one.end);
            // The name suffices, because clients accept more types of signature than this process can verify.
            let named = presented.iter().filter(|one| last.names_as_issuer(one));
            match named.max_by_key(|one| (last.has_signature_of(one, algorithms), one.end)) {
                Some(issuer) if authority.is_none() => last = issuer,
                _ => break,
            }
            if last.end < earliest.end {
                earliest = last;
            }
        }
        // Only the peers' files may hold this process's issuer.
        let authority = authority.or_else(|| authorities.iter().max_by_key(|one| one.end));
        let authority = authority.map(|one| Self::of(one, "tls.peer_authority"));
        (Self::of(earliest, setting), authority)
    }

    fn ending(&self, now: i64) -> Option<EndingCertificate> {
        let notice = NOTICE_SECONDS_MAX.min((self.end - self.start) / NOTICE_DIVISOR);
        let has_expired = now > self.end;
        let verb = if has_expired { "expired" } else { "expires" };
        (now > self.end - notice).then(|| EndingCertificate {
            description: format!("{} {verb} at {}", self.name, utc(self.end)),
            blocks_start: has_expired && self.is_required,
        })
    }
}

/// Parses the certificates of a file, and skips the damaged ones.
pub fn parse_all(certificates: &[CertificateDer<'_>]) -> Vec<Certificate> {
    let parsed = certificates.iter().filter_map(|one| Certificate::parse(one).ok());
    parsed.collect()
}

/// The certificates in use, by the value of the metric's label.
#[derive(Debug)]
pub struct ExpiryWatch {
    metrics: Arc<Metrics>,
    watched: Mutex<BTreeMap<&'static str, Expiry>>,
}

impl ExpiryWatch {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let watched = Mutex::default();
        Self { metrics, watched }
    }

    /// Watches a newly loaded certificate instead of the previous one.
    pub fn set(&self, usage: &'static str, expiry: Expiry) {
        self.metrics.set_certificate_expiry(usage, expiry.end);
        self.report(usage, &expiry);
        self.watched.lock().insert(usage, expiry);
    }

    /// Reports the certificates that have come near their end, or passed it, since the last call.
    pub fn check(&self) {
        for (usage, expiry) in self.watched.lock().iter() {
            self.report(usage, expiry);
        }
    }

    fn report(&self, usage: &'static str, expiry: &Expiry) {
        let ending = expiry.ending(wall_ms() / 1_000);
        if self.metrics.set_ending_certificate(usage, ending.as_ref())
            && let Some(ending) = ending
        {
            let urgency = match ending.blocks_start {
                true => ", or this process can neither reconnect to its peers nor start again",
                false => "",
            };
            warn!("{}; replace it{urgency}", ending.description);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, date_time_ymd};

    use super::*;

    type Made = CertifiedIssuer<'static, rcgen::KeyPair>;

    fn make(name: &str, end_year: i32, issuer: Option<&Made>) -> Made {
        let mut parameters = CertificateParams::new([]).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = date_time_ymd(end_year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(parameters, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(parameters, key).unwrap(),
        }
    }

    /// Reported for Redpanda as redpanda-data/redpanda#16840.
    #[test]
    fn expiry_is_that_of_the_certificates_which_lead_to_the_authority() {
        let (old_root, new_root) = (make("root", 2037, None), make("root", 2040, None));
        let (intermediate, unused) = (make("middle", 2030, Some(&old_root)), make("other", 2001, None));
        let file = tempfile::NamedTempFile::new().unwrap();
        let ends = |leaf_year, chain: &[&Made], authorities: &[&Made]| {
            let leaf = make("leaf", leaf_year, Some(&intermediate));
            let mut text = vec![leaf.key().serialize_pem(), leaf.pem()];
            text.extend(chain.iter().map(|one| one.pem()));
            fs::write(file.path(), text.concat()).unwrap();
            let own = KeyPair::read(file.path(), file.path()).unwrap();
            let authorities: Vec<_> = authorities.iter().map(|one| one.der().clone()).collect();
            let (chain, authority) = Expiry::of_chain(&own, "file", &authorities);
            let year = |expiry: Expiry| utc(expiry.end)[..4].parse::<i32>().unwrap();
            (year(chain), authority.map(year))
        };
        let roots = [&old_root, &new_root];
        assert_eq!(ends(2035, &[&unused, &intermediate], &roots), (2030, Some(2037)));
        assert_eq!(ends(2028, &[&intermediate], &roots), (2028, Some(2037)));
        assert_eq!(ends(2035, &[&old_root, &intermediate], &[]), (2030, None));
        assert_eq!(ends(2035, &[], &[&intermediate, &new_root]), (2035, Some(2030)));
        assert_eq!(ends(2035, &[], &roots), (2035, Some(2040)), "no known issuer");
    }

    #[test]
    fn a_certificate_is_reported_for_two_weeks_or_the_last_quarter_of_its_life() {
        const DAY: i64 = 86_400;
        let blocks_start = |days: i64, is_required, now| {
            let expiry = Expiry {
                name: String::new(),
                start: 0,
                end: days * DAY,
                is_required,
            };
            expiry.ending(now).map(|ending| ending.blocks_start)
        };
        assert_eq!(blocks_start(365, true, 350 * DAY), None);
        assert_eq!(blocks_start(365, true, 352 * DAY), Some(false));
        assert_eq!(blocks_start(365, true, 366 * DAY), Some(true));
        assert_eq!(blocks_start(365, false, 366 * DAY), Some(false));
        assert_eq!(blocks_start(1, true, DAY * 2 / 3), None);
        assert_eq!(blocks_start(1, true, DAY * 4 / 5), Some(false));
    }
}
