//! A test certificate authority for a cluster.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use flotilla_config::{Tls, TlsMode};

/// An authority of its own.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    /// The year from which on its certificates are valid.
    pub year: i32,
}

impl Authority {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::new([]).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = parameters.self_signed(&key).unwrap().pem();
        Self {
            issuer: Issuer::new(parameters, key),
            certificate,
            year: 1975,
        }
    }

    /// Writes a new certificate for a process into this directory, with this authority as its trust root.
    pub fn admit(&self, directory: &Path, peers: TlsMode) -> Tls {
        self.admit_with(directory, peers, |_| {})
    }

    /// Like [`Self::admit`], with changes to the certificate.
    pub fn admit_with(&self, directory: &Path, peers: TlsMode, change: fn(&mut CertificateParams)) -> Tls {
        fs::create_dir_all(directory).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::new(["any".to_owned()]).unwrap();
        parameters.not_before = date_time_ymd(self.year, 1, 1);
        change(&mut parameters);
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        let put = |name: &str, text: String| {
            let path = directory.join(name);
            fs::write(&path, text).unwrap();
            path
        };
        Tls {
            peers,
            peer_key: put("peer.key", key.serialize_pem()),
            peer_authority: put("authority.crt", self.certificate.clone()),
            peer_certificate: put("peer.crt", certificate.pem()),
            ..Tls::default()
        }
    }
}
