//! Enables authentication and TLS in the matrix clusters, to measure their overhead.

use std::path::Path;
use std::sync::OnceLock;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use flotilla_client::credentials::{Credentials, PASSWORD, USER};
use rand::Rng;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};

use crate::credentials;
use crate::trust;

/// The user that sends and consumes. Not a superuser, which would bypass rule evaluation.
pub(super) const LOAD_USER: &str = "bench";
/// Number of the load user's rules that apply to other topics.
const OTHER_RULES: usize = 20;
const CERTIFICATE: &str = "node.crt";
const KEY: &str = "node.key";
const AUTHORITY: &str = "authority.crt";

#[derive(Debug, Clone, Args)]
pub(crate) struct SecurityArgs {
    /// Enable authentication and run the load as a user with ACL rules. The initial user is FLOTILLA_USER, if set.
    #[arg(long)]
    auth: bool,
    /// Require TLS on all ports, including those between nodes.
    #[arg(long)]
    tls: bool,
}

/// The security settings shared by all processes of all clusters.
#[derive(Debug, Default)]
struct SecuritySetup {
    first_user: Option<Credentials>,
    environment: Vec<(&'static str, String)>,
    /// Files to write into each cluster's directory.
    files: Vec<(&'static str, String)>,
}

static SECURITY: OnceLock<SecuritySetup> = OnceLock::new();

fn current_setup() -> &'static SecuritySetup {
    SECURITY.get_or_init(SecuritySetup::default)
}

impl SecurityArgs {
    /// Applies these options to all clusters started later, and configures this process as a matching client.
    pub(super) fn apply(&self) -> anyhow::Result<()> {
        let mut setup = SecuritySetup::default();
        if self.auth {
            let first_user = Credentials::given()?.unwrap_or_else(|| Credentials {
                user: "admin".to_owned(),
                password: random_secret(),
            });
            credentials::install_signer(Some(&Credentials {
                user: LOAD_USER.to_owned(),
                password: first_user.password.clone(),
            }));
            setup.environment = vec![
                ("FLOTILLA_AUTH_ENABLED", "true".to_owned()),
                ("FLOTILLA_AUTH_KEY", random_secret()),
                (USER, first_user.user.clone()),
                (PASSWORD, first_user.password.clone()),
            ];
            setup.first_user = Some(first_user);
        }
        if self.tls {
            setup.files = certificates()?;
        }
        SECURITY.set(setup).ok().context("security options are already set")
    }
}

fn random_secret() -> String {
    let mut bytes = [0; 32];
    rand::rng().fill_bytes(&mut bytes);
    BASE64.encode(bytes)
}

/// Generates a CA that this process trusts, and one certificate shared by all server processes.
fn certificates() -> anyhow::Result<Vec<(&'static str, String)>> {
    let key = KeyPair::generate()?;
    let mut authority = CertificateParams::new([])?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = authority.self_signed(&key)?;
    trust::enable_tls_with(vec![certificate.der().clone()])?;
    let issuer = Issuer::new(authority, key);
    let node_key = KeyPair::generate()?;
    let node = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&node_key, &issuer)?;
    Ok(vec![
        (AUTHORITY, certificate.pem()),
        (CERTIFICATE, node.pem()),
        (KEY, node_key.serialize_pem()),
    ])
}

/// Returns the environment variables of a server process.
pub(super) fn environment() -> impl Iterator<Item = (&'static str, &'static str)> {
    let given = current_setup().environment.iter();
    given.map(|(name, value)| (*name, value.as_str()))
}

/// Writes the certificate files to `directory` and returns the TLS section of the configuration file.
pub(super) fn settings(directory: &Path) -> anyhow::Result<String> {
    let files = &current_setup().files;
    if files.is_empty() {
        return Ok(String::new());
    }
    for (name, text) in files {
        std::fs::write(directory.join(name), text).with_context(|| format!("failed to write {name}"))?;
    }
    let [certificate, key, authority] = [CERTIFICATE, KEY, AUTHORITY].map(|name| directory.join(name));
    let (certificate, key, authority) = (certificate.display(), key.display(), authority.display());
    Ok(format!(
        "\n[tls]\nmode = \"enforcing\"\ncertificate = \"{certificate}\"\nkey = \"{key}\"\n\
         peers = \"enforcing\"\npeer_certificate = \"{certificate}\"\npeer_key = \"{key}\"\npeer_authority = \"{authority}\"\n"
    ))
}

/// Returns the `Authorization` header line for HTTP requests, or an empty string without authentication.
pub(super) fn authorization() -> String {
    current_setup().first_user.as_ref().map_or_else(String::new, |first| {
        let encoded = BASE64.encode(format!("{}:{}", first.user, first.password));
        format!("Authorization: Basic {encoded}\r\n")
    })
}

/// Returns the paths and bodies of the PUT requests that create the load user.
pub(super) fn load_user() -> Vec<(String, Value)> {
    let Some(first) = &current_setup().first_user else {
        return Vec::new();
    };
    let allow = |resource: String| json!({ "resource": resource, "actions": ["All"], "decision": "allow" });
    let others = (0..OTHER_RULES).map(|number| format!("Topic:orders-{number}"));
    let own = ["Topic:*", "Group:*", "Cluster:*"].map(str::to_owned);
    let rules: Vec<Value> = others.chain(own).map(allow).collect();
    vec![
        (format!("/v1/users/{LOAD_USER}"), json!({ "password": first.password })),
        (format!("/v1/acls/{LOAD_USER}"), json!({ "rules": rules })),
    ]
}
