//! Bootstraps the first super user of a cluster from environment variables.

use std::env;
use std::time::Duration;

use anyhow::{Context, bail};
use flotilla_controller::access::{SealedSecret, User, user_name_error};
use flotilla_controller::state::Command;
use flotilla_transport::peer::controllers::{ControllerClient, ControllerError};
use tokio::time::sleep;
use tracing::{info, warn};

use super::Access;

/// Names the first user. The command line authenticates with the same variable.
pub const USER_VARIABLE: &str = "FLOTILLA_USER";
pub const PASSWORD_VARIABLE: &str = "FLOTILLA_PASSWORD";
const RETRY_DELAY: Duration = Duration::from_secs(2);

impl Access {
    /// Creates the user named in the environment once the controllers are reachable, unless the cluster has a super
    /// user. Regular users may already exist if they were created while authentication was disabled.
    pub async fn create_first_user(&self, controllers: &ControllerClient) -> anyhow::Result<()> {
        if !self.is_enabled {
            return Ok(());
        }
        if self.has_super_user() {
            self.warn_of_ignored_variables();
            return Ok(());
        }
        let (Ok(name), Ok(password)) = (env::var(USER_VARIABLE), env::var(PASSWORD_VARIABLE)) else {
            bail!(
                "the cluster has no super user, so users cannot be managed; set {USER_VARIABLE} and {PASSWORD_VARIABLE}"
            );
        };
        if let Some(fault) = user_name_error(&name) {
            bail!("{USER_VARIABLE}: {fault}");
        }
        let secret = self.seal(&name, &password).context(PASSWORD_VARIABLE)?;
        let mut last_error = String::new();
        loop {
            let made = self.propose_first_user(controllers, &name, &secret).await;
            if self.has_super_user() {
                info!("the cluster has a super user");
                self.warn_of_ignored_variables();
                return Ok(());
            }
            // This also fails until the cluster's upgrade is finished.
            if let Err(error) = made
                && error.to_string() != last_error
            {
                last_error = error.to_string();
                warn!(error = last_error, "failed to create first user; retrying");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Tells an operator who has lost the password that a restart with a new one does not set it.
    fn warn_of_ignored_variables(&self) {
        let (Ok(name), Ok(password)) = (env::var(USER_VARIABLE), env::var(PASSWORD_VARIABLE)) else {
            return;
        };
        let is_in_effect = |user: &User| user.is_super && user.enabled && self.has_password(&name, user, &password);
        if !self.user(&name).is_some_and(|user| is_in_effect(&user)) {
            warn!(
                user = name,
                "{USER_VARIABLE} and {PASSWORD_VARIABLE} match no super user and were not applied, because the cluster \
                 already has one; if its password is lost, see \"Reset a lost password\" in docs/security.md"
            );
        }
    }

    async fn propose_first_user(
        &self,
        controllers: &ControllerClient,
        name: &str,
        secret: &SealedSecret,
    ) -> Result<(), ControllerError> {
        // Wait for the latest metadata: a stale copy could bring back a user that has since been deleted.
        let newest = controllers.epoch().await?;
        let mut known = self.metadata.subscribe();
        // The sender lives as long as the process.
        let _ = known.wait_for(|known| *known >= newest).await;
        if self.has_super_user() {
            return Ok(());
        }
        let before = self.user(name);
        let command = match &before {
            Some(user) => Command::ChangeUser {
                name: name.to_owned(),
                is_super: Some(true),
                enabled: Some(true),
                secret: Some(secret.clone()),
                expected: Some(user.secret.clone()),
            },
            None => Command::CreateUser {
                name: name.to_owned(),
                is_super: true,
                enabled: true,
                secret: secret.clone(),
                if_first: self.metadata.read(|metadata| metadata.users.is_empty()),
            },
        };
        let made = controllers.propose(command).await?.epoch();
        if before.is_some() {
            warn!(
                user = name,
                "promoted an existing user to first super user, with the password in {PASSWORD_VARIABLE}"
            );
        }
        let _ = known.wait_for(|known| *known >= made).await;
        Ok(())
    }

    fn has_super_user(&self) -> bool {
        self.metadata
            .read(|metadata| metadata.users.values().any(|user| user.is_super && user.enabled))
    }
}
