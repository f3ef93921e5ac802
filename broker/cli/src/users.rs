//! Implements `flotilla user` and `flotilla token`.

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use flotilla_api::http::{TokenRequest, UserSettings};
use flotilla_api::text::{decode, trim_blank_lines};
use serde_json::{Value, json};
use tracing::warn;

use super::admin_client::AdminClient;
use super::outcome::all_renewed;
use super::resource::{PutMode, Resource};
use super::session::{Session, Verb, example};
use super::table::Column;

/// Environment variable that holds the password to set.
const NEW_PASSWORD_VARIABLE: &str = "FLOTILLA_NEW_PASSWORD";

pub(super) const USERS: &[Column] = &[
    ("user", "user"),
    ("super", "super"),
    ("enabled", "enabled"),
    ("rules", "rules"),
];
pub(super) const RENEWED: &[Column] = &[("renewed", "renewed"), ("unreadable", "unreadable")];

#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Create a user. The password is read from FLOTILLA_NEW_PASSWORD or --password-file.
    #[command(after_help = example("user create shop --password-file shop.txt"))]
    Create {
        /// User name.
        user: String,
        #[command(flatten)]
        options: UserOptions,
    },
    /// List the users.
    #[command(after_help = example("user list"))]
    List,
    /// Show a user.
    #[command(after_help = example("user describe shop"))]
    Describe {
        /// User name.
        user: String,
    },
    /// Change a user. A new password is read from FLOTILLA_NEW_PASSWORD or --password-file.
    #[command(after_help = example("user update shop --enabled false"))]
    Update {
        /// User name.
        user: String,
        #[command(flatten)]
        options: UserOptions,
    },
    /// Delete a user and its ACL rules.
    #[command(after_help = example("user delete shop"))]
    Delete {
        /// User name.
        user: String,
    },
    /// Re-encrypt the secrets of all users with the first key, so that the other keys can be removed. Fails if a secret
    /// cannot be decrypted.
    #[command(after_help = example("user renew-secrets"))]
    RenewSecrets,
    #[command(skip)]
    Upsert { user: String, options: UserOptions },
}

#[derive(Debug, Args)]
pub struct UserOptions {
    /// File that contains the password, or `-` for standard input.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Whether the user is a superuser, with all permissions.
    #[arg(long = "super", value_name = "BOOL")]
    is_super: Option<bool>,
    /// Whether the user can authenticate.
    #[arg(long, value_name = "BOOL")]
    enabled: Option<bool>,
}

impl Verb for UserVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let resource = |user| Resource::new("user", user);
        let response = match self {
            Self::List => return session.print(&client.get("/v1/users")?, &[("items", USERS)]),
            Self::Delete { user } => return session.print(&client.delete(&resource(user).path)?, &[]),
            Self::RenewSecrets => {
                let response = client.post("/v1/cluster/renew-secrets", &json!({}))?;
                session.print(&response, &[("", RENEWED)])?;
                return all_renewed(&response);
            }
            Self::Describe { user } => client.get(&resource(user).path)?,
            Self::Create { user, options } => options.put(client, &resource(user), PutMode::Create)?,
            Self::Update { user, options } => options.put(client, &resource(user), PutMode::Update)?,
            Self::Upsert { user, options } => options.put(client, &resource(user), PutMode::Upsert)?,
        };
        session.print(&response, &[("", USERS)])
    }
}

impl UserOptions {
    fn put(self, client: &AdminClient, user: &Resource, mode: PutMode) -> anyhow::Result<Value> {
        let settings = UserSettings {
            password: new_password(self.password_file)?,
            is_super: self.is_super,
            enabled: self.enabled,
        };
        ensure!(
            settings != UserSettings::default(),
            "nothing to set: give a password in {NEW_PASSWORD_VARIABLE} or --password-file, or use --super or --enabled"
        );
        user.put(client, mode, || client.put(&user.path, &settings))
    }
}

#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    #[command(after_help = example("token create --lifetime 15m"))]
    Create(TokenArgs),
}

/// Print a bearer token for the current user. It replaces the password in HTTP requests until it expires.
#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Token lifetime, from 1s to 30d. Defaults to 1h.
    #[arg(long, value_name = "TIME")]
    lifetime: Option<String>,
}

impl Verb for TokenVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let Self::Create(TokenArgs { lifetime }) = self;
        session.print(&session.client.post("/v1/tokens", &TokenRequest { lifetime })?, &[])
    }
}

/// Reads the password from a file, standard input or the environment. Arguments are not an option: all local users can
/// see them.
pub(super) fn new_password(file: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let bytes = match file {
        None => return Ok(std::env::var(NEW_PASSWORD_VARIABLE).ok()),
        Some(file) if file.as_os_str() == "-" => {
            let mut bytes = Vec::new();
            io::stdin()
                .read_to_end(&mut bytes)
                .context("failed to read password from standard input")?;
            bytes
        }
        Some(file) => fs::read(&file).with_context(|| file.display().to_string())?,
    };
    let text = decode(&bytes).context("failed to read password file")?;
    let password = trim_blank_lines(&text);
    ensure!(!password.is_empty(), "password file is empty");
    if password.contains('\n') || password.trim() != password {
        warn!("the password file has several lines, or spaces around the password; they are part of the password");
    }
    Ok(Some(password.to_owned()))
}
