//! Authenticates and authorizes clients against the users and rules in the current metadata.
//!
//! Every listener checks a request here exactly once, on the node that the client is connected to. Requests between
//! nodes carry no user, except the end of a transaction: only the leader knows its topic (`leader/end_transaction.rs`).
//!
//! Secrets are decrypted in memory only, and this module never prints one.

mod acl;
pub mod audit;
pub mod audit_detail;
mod first_user;
pub mod permissions;
mod refusal_log;
mod rejection_limiter;
mod secrets;
mod throttle;
mod token;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

pub use acl::Resource;
use flotilla_config::Auth;
pub use flotilla_controller::access::Action;
use flotilla_controller::access::{Rule, SealedSecret, User};
use flotilla_controller::feed::Feed;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::controllers::ControllerClient;
use parking_lot::RwLock;
use refusal_log::RefusalLog;
pub use secrets::SECRET_FORMAT;
pub use secrets::{KEY_VARIABLE, SecretError, create_key_file, decryption_error};
use secrets::{KeyRing, Secret};
use throttle::AuthThrottle;
pub use token::TOKEN_FORMAT;
pub use token::{BearerToken, TokenError};
use tokio::sync::watch;
use tracing::warn;

/// Maximum number of users whose decrypted secrets are cached.
const CACHED_USERS_MAX: usize = 1_024;
/// Maximum number of known addresses per user.
const ADDRESSES_MAX: usize = 1_024;

#[derive(Debug)]
pub struct Access {
    is_enabled: bool,
    cluster: String,
    metadata: Arc<Feed>,
    keys: KeyRing,
    /// Users that have authenticated at this process, by name.
    authenticated: RwLock<HashMap<Arc<str>, CachedUser>>,
    throttle: AuthThrottle,
    refusals: RefusalLog,
}

/// A user that has authenticated at this process.
#[derive(Debug)]
struct CachedUser {
    name: Arc<str>,
    /// The user's record at the time of authentication.
    user: Arc<User>,
    secret: Arc<Secret>,
    /// Networks that the user has authenticated from. Failures do not lock it out there, because other clients behind
    /// the same address may be using an old secret. They are not stored: guessing from there would be unlimited for good.
    networks: HashSet<IpAddr>,
}

/// The kind of credential that a client presents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CredentialKind {
    /// The password, or a signature made with it.
    Password,
    /// Does not exempt the address from throttling, or the token's holder could guess the password from there.
    Token,
}

/// An authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedUser {
    pub name: Arc<str>,
    /// Only super users may change users and rules: any other user could grant itself every permission.
    pub is_super: bool,
    pub address: IpAddr,
}

/// The reason a request is denied. Messages start like those of RocketMQ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    #[error("username cannot be null.")]
    Unauthenticated,
    #[error("User:{0} is not found.")]
    UnknownUser(Arc<str>),
    #[error("check signature failed.")]
    WrongCredentials,
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("User:{0} is disabled.")]
    Disabled(Arc<str>),
    #[error("too many failed authentication attempts from {0}; try again in a minute")]
    TooManyFailures(IpAddr),
    /// This process lacks the key under which the secret is encrypted.
    #[error("User:{0} cannot be authenticated by this process: {1}")]
    Unreadable(Arc<str>, String),
    #[error("User:{0} has no permission for this operation: a super user is required")]
    NotSuper(Arc<str>),
    #[error(
        "User:{user} has no permission to access {resource} from {address}, {}. Required action: {action}.",
        if *.forbidden { "the decision is deny" } else { "no matched policies" }
    )]
    NoPermission {
        user: Arc<str>,
        action: Action,
        /// Such as `Topic:orders`.
        resource: String,
        address: IpAddr,
        /// True if a rule denies the request, false if no rule matches.
        forbidden: bool,
    },
}

impl Access {
    /// Loads the encryption keys and sets up access control for the cluster that `metadata` describes.
    pub fn open(settings: &Auth, metadata: Arc<Feed>) -> anyhow::Result<Self> {
        Ok(Self {
            is_enabled: settings.enabled,
            cluster: metadata.read(|metadata| metadata.cluster.name.clone()),
            keys: KeyRing::open(settings)?,
            metadata,
            authenticated: RwLock::default(),
            throttle: AuthThrottle::default(),
            refusals: RefusalLog::default(),
        })
    }

    /// Returns whether clients must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Authenticates a user by an HMAC-SHA1 signature over the concatenation of `parts`.
    pub fn verify_signature(
        &self,
        user: &str,
        parts: &[&[u8]],
        signature: &[u8],
        address: IpAddr,
    ) -> Result<AuthenticatedUser, AccessDenied> {
        let verify = |secret: &Secret| secret.verify_signature(parts, signature);
        Ok(self.authenticate(user, address, CredentialKind::Password, verify)?.0)
    }

    /// Authenticates a user by password.
    pub fn verify_password(
        &self,
        user: &str,
        candidate: &str,
        address: IpAddr,
    ) -> Result<AuthenticatedUser, AccessDenied> {
        let verify = |secret: &Secret| secret.matches(candidate.as_bytes());
        Ok(self.authenticate(user, address, CredentialKind::Password, verify)?.0)
    }

    /// Verifies a user's password and issues a token.
    pub fn issue_token(
        &self,
        user: &str,
        password: &str,
        address: IpAddr,
        end_ms: i64,
    ) -> Result<String, AccessDenied> {
        let verify = |secret: &Secret| secret.matches(password.as_bytes());
        let (_, secret) = self.authenticate(user, address, CredentialKind::Password, verify)?;
        Ok(BearerToken::encode(user, end_ms, secret.token_key()))
    }

    /// Authenticates a user by token. `now_ms` comes from the cluster clock.
    pub fn verify_token(&self, text: &str, address: IpAddr, now_ms: i64) -> Result<AuthenticatedUser, AccessDenied> {
        let token = BearerToken::decode(text).map_err(|error| self.refuse("", address, error.into()))?;
        // Not counted as a failure: the response is the same for every signature, and the client needs a new token.
        if token.expires_ms <= now_ms {
            return Err(self.refuse(&token.user, address, TokenError::Expired.into()));
        }
        let verify = |secret: &Secret| token.is_signed_with(secret.token_key());
        match self.authenticate(&token.user, address, CredentialKind::Token, verify) {
            Ok((caller, _)) => Ok(caller),
            Err(AccessDenied::UnknownUser(_) | AccessDenied::WrongCredentials) => Err(TokenError::Invalid.into()),
            Err(denied) => Err(denied),
        }
    }

    /// Checks the caller's permission for an action against the current rules, and logs a denial.
    pub fn authorize(
        &self,
        caller: &AuthenticatedUser,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), AccessDenied> {
        self.authorize_any(caller, &[action], resource)
    }

    /// Checks that the caller is permitted at least one of `actions`, and logs a denial. An empty list requires a super
    /// user.
    pub fn authorize_any(
        &self,
        caller: &AuthenticatedUser,
        actions: &[Action],
        resource: Resource<'_>,
    ) -> Result<(), AccessDenied> {
        let decision = self.preview(caller, actions, resource);
        decision.map_err(|denied| self.refuse(&caller.name, caller.address, denied))
    }

    /// Like [`Self::authorize_any`], for a check whose failure refuses no request, and so is not logged.
    pub fn preview(
        &self,
        caller: &AuthenticatedUser,
        actions: &[Action],
        resource: Resource<'_>,
    ) -> Result<(), AccessDenied> {
        let user = self.user(&caller.name);
        let user = user.ok_or_else(|| AccessDenied::UnknownUser(caller.name.clone()))?;
        self.decide(&user, caller, actions, resource).0
    }

    /// Logs that a client is refused, and returns the reason. The checks of this type call it themselves.
    #[cold]
    pub fn refuse(&self, user: &str, address: IpAddr, denied: AccessDenied) -> AccessDenied {
        // RocketMQ's words for these would not tell an operator the cause.
        let reason = match &denied {
            AccessDenied::Unauthenticated => "no credentials".to_owned(),
            AccessDenied::WrongCredentials => "wrong password or token".to_owned(),
            AccessDenied::TooManyFailures(_) => "locked out for up to a minute, even with the right password; correct \
                the client at this address that keeps failing to authenticate"
                .to_owned(),
            other => other.to_string(),
        };
        self.refusals
            .record(user, address.to_canonical(), &reason, Instant::now());
        denied
    }

    /// Returns the decision for a hypothetical request and the deciding rule; `None` if no rule was consulted or
    /// matched.
    pub fn explain(
        &self,
        name: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> (Result<(), AccessDenied>, Option<Rule>) {
        let Some(user) = self.user(name) else {
            return (Err(AccessDenied::UnknownUser(name.into())), None);
        };
        let caller = AuthenticatedUser {
            name: name.into(),
            is_super: user.is_super,
            address,
        };
        let (outcome, rule) = self.decide(&user, &caller, &[action], resource);
        (outcome, rule.cloned())
    }

    fn decide<'a>(
        &self,
        user: &'a User,
        caller: &AuthenticatedUser,
        actions: &[Action],
        resource: Resource<'_>,
    ) -> (Result<(), AccessDenied>, Option<&'a Rule>) {
        if !user.enabled {
            return (Err(AccessDenied::Disabled(caller.name.clone())), None);
        }
        if user.is_super {
            return (Ok(()), None);
        }
        let request = resource.to_request(actions, &self.cluster);
        let Some(last) = request.actions.last() else {
            return (Err(AccessDenied::NotSuper(caller.name.clone())), None);
        };
        let rule = acl::decide(&user.rules, &request, caller.address);
        if rule.is_some_and(|rule| rule.allows) {
            return (Ok(()), rule);
        }
        let is_denied = |action: &&Action| rule.is_some_and(|rule| rule.actions.contains(action));
        let denied = AccessDenied::NoPermission {
            user: caller.name.clone(),
            action: *request.actions.iter().rfind(is_denied).unwrap_or(last),
            resource: request.to_string(),
            address: caller.address,
            forbidden: rule.is_some(),
        };
        (Err(denied), rule)
    }

    /// Encrypts a new password for the metadata.
    pub fn seal(&self, user: &str, password: &str) -> Result<SealedSecret, SecretError> {
        self.keys.seal(user, password)
    }

    /// Decrypts a password that this cluster uses to authenticate elsewhere.
    pub fn reveal(&self, owner: &str, secret: &SealedSecret) -> Result<String, SecretError> {
        let secret = self.keys.open_secret(owner, secret)?;
        secret.text().map(str::to_owned).ok_or(SecretError::Corrupt)
    }

    /// Returns whether `password` is the user's password.
    pub fn has_password(&self, name: &str, user: &User, password: &str) -> bool {
        let secret = self.keys.open_secret(name, &user.secret);
        secret.is_ok_and(|secret| secret.matches(password.as_bytes()))
    }

    /// Re-encrypts a secret under the first key. Returns `None` if it already uses that key.
    pub fn renew(&self, user: &str, secret: &SealedSecret) -> Result<Option<SealedSecret>, SecretError> {
        self.keys.renew(user, secret)
    }

    /// Subscribes to changes of users and rules, after which earlier authorizations must be rechecked.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.metadata.subscribe_users()
    }

    fn user(&self, name: &str) -> Option<Arc<User>> {
        self.metadata.read(|metadata| metadata.users.get(name).cloned())
    }

    fn authenticate(
        &self,
        name: &str,
        address: IpAddr,
        proof: CredentialKind,
        verify: impl Fn(&Secret) -> bool,
    ) -> Result<(AuthenticatedUser, Arc<Secret>), AccessDenied> {
        let checked = self.check_credentials(name, address, proof, verify);
        checked.map_err(|denied| self.refuse(name, address, denied))
    }

    fn check_credentials(
        &self,
        name: &str,
        address: IpAddr,
        proof: CredentialKind,
        verify: impl Fn(&Secret) -> bool,
    ) -> Result<(AuthenticatedUser, Arc<Secret>), AccessDenied> {
        let address = address.to_canonical();
        let network = throttle::network(address);
        let user = self.user(name);
        let known = self.authenticated.read().get(name).map(|known| {
            let same = user.as_ref().is_some_and(|user| Arc::ptr_eq(user, &known.user));
            let secret = user.as_ref().filter(|user| user.secret == known.user.secret);
            let secret = secret.map(|_| (known.name.clone(), known.secret.clone()));
            (secret, known.networks.contains(&network), same)
        });
        let (secret, is_known_address, same) = known.unwrap_or_default();
        let fail = |why: AccessDenied| {
            if !is_known_address {
                self.throttle.record_failure(network, name, Instant::now());
            }
            Err(why)
        };
        if !is_known_address
            && self
                .throttle
                .is_throttled(network, name, user.is_some(), Instant::now())
        {
            return Err(AccessDenied::TooManyFailures(address));
        }
        let Some(user) = user else {
            return fail(AccessDenied::UnknownUser(name.into()));
        };
        let (name, secret) = match secret {
            Some(known) => known,
            None => {
                let secret = self.keys.open_secret(name, &user.secret);
                let secret = secret.map_err(|error| AccessDenied::Unreadable(name.into(), error.to_string()))?;
                (name.into(), Arc::new(secret))
            }
        };
        if !verify(&secret) {
            return fail(AccessDenied::WrongCredentials);
        }
        if !user.enabled {
            return Err(AccessDenied::Disabled(name));
        }
        let is_super = user.is_super;
        if proof == CredentialKind::Password && !(same && is_known_address) {
            self.cache_user(name.clone(), user, secret.clone(), network);
        }
        let caller = AuthenticatedUser {
            name,
            is_super,
            address,
        };
        Ok((caller, secret))
    }

    fn cache_user(&self, name: Arc<str>, user: Arc<User>, secret: Arc<Secret>, network: IpAddr) {
        let mut authenticated = self.authenticated.write();
        if authenticated.len() >= CACHED_USERS_MAX && !authenticated.contains_key(&name) {
            // An active user is cached again on its next request.
            authenticated.clear();
        }
        let mut networks = authenticated
            .remove(&name)
            .map_or_else(HashSet::new, |known| known.networks);
        if networks.len() >= ADDRESSES_MAX {
            networks.clear();
        }
        networks.insert(network);
        let known = CachedUser {
            name: name.clone(),
            user,
            secret,
            networks,
        };
        authenticated.insert(name, known);
    }
}

/// Creates the first user if necessary, then reloads the keys whenever their file changes.
pub struct KeyReloader {
    pub access: Arc<Access>,
    /// Taken by the first round.
    pub controllers: Option<Arc<ControllerClient>>,
}

impl Task<()> for KeyReloader {
    const SCHEDULE: Schedule = Schedule::every(Duration::from_secs(5), "key-file");

    async fn round(&mut self, _: &Arc<()>) -> Outcome {
        let access = &self.access;
        if let Some(controllers) = self.controllers.take()
            && let Err(error) = access.create_first_user(&controllers).await
        {
            warn!(error = format!("{error:#}"), "failed to create first user");
        }
        let in_use = || {
            access.metadata.read(|metadata| {
                let links = metadata.links.values();
                let of_links = links.filter_map(|link| Some(link.settings.credentials.as_ref()?.secret.clone()));
                let of_users = metadata.users.values().map(|user| user.secret.clone());
                of_users.chain(of_links).collect()
            })
        };
        access.keys.reload(in_use).await?;
        Ok(Next::Interval)
    }
}

#[cfg(test)]
#[path = "mod_test.rs"]
mod tests;
