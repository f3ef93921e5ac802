//! Loads the credentials that commands authenticate with. They are never taken from arguments, which every local user
//! can read.

use std::env::VarError;
use std::fmt;
use std::path::Path;

use anyhow::{Context, bail};
use flotilla_api::remoting::signature::Signer;
use flotilla_api::text::{decode, trim_blank_lines};

/// The environment variable with the user name.
pub const USER: &str = "FLOTILLA_USER";
/// The environment variable with the password.
pub const PASSWORD: &str = "FLOTILLA_PASSWORD";
const FILE: &str = "FLOTILLA_CREDENTIALS";
/// The `USER:PASSWORD` with which a pod started. A pod's variables keep their values when their Secret changes, but the
/// chart must still set them: servers and older images read them.
const INITIAL: &str = "FLOTILLA_INITIAL_CREDENTIALS";
/// The directory in which that Secret is mounted. Its files `username` and `password` follow the changes.
const CURRENT: &str = "FLOTILLA_CURRENT_CREDENTIALS";

/// A user name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl Credentials {
    /// Loads credentials from `FLOTILLA_USER` and `FLOTILLA_PASSWORD`, or as `USER:PASSWORD` from the file named by
    /// `FLOTILLA_CREDENTIALS`. In a pod of the chart, the current Secret replaces the values that the pod started with.
    pub fn given() -> anyhow::Result<Option<Self>> {
        Self::from_variables(variable)
    }

    fn from_variables(variable: impl Fn(&str) -> anyhow::Result<Option<String>>) -> anyhow::Result<Option<Self>> {
        let (user, password, file) = (variable(USER)?, variable(PASSWORD)?, variable(FILE)?);
        match (user, password, file) {
            (Some(user), Some(password), _) => match variable(CURRENT)? {
                Some(secret) if variable(INITIAL)? == Some(format!("{user}:{password}")) => {
                    let read = |name| read_trimmed(&Path::new(&secret).join(name), CURRENT);
                    let (user, password) = (read("username")?, read("password")?);
                    Ok(Some(Self { user, password }))
                }
                _ => Ok(Some(Self { user, password })),
            },
            (_, _, Some(file)) => Self::from_file(Path::new(&file), FILE).map(Some),
            (None, None, None) => Ok(None),
            (Some(_), None, None) => bail!("{USER} is set but {PASSWORD} is not; set both"),
            (None, Some(_), None) => bail!("{PASSWORD} is set but {USER} is not; set both"),
        }
    }

    /// Reads `USER:PASSWORD` from a file. `option` names the file's origin in errors.
    pub fn from_file(file: &Path, option: &str) -> anyhow::Result<Self> {
        let text = read_trimmed(file, option)?;
        let parts = text.split_once(':');
        let (user, password) =
            parts.with_context(|| format!("{option}: {} must contain USER:PASSWORD", file.display()))?;
        Ok(Self {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    /// Returns a request signer for these credentials.
    pub fn signer(&self) -> Signer {
        Signer::new(&self.user, &self.password)
    }
}

fn read_trimmed(file: &Path, option: &str) -> anyhow::Result<String> {
    let failed = || format!("{option}: failed to read {}", file.display());
    let text = decode(&std::fs::read(file).with_context(failed)?).with_context(failed)?;
    Ok(trim_blank_lines(&text).to_owned())
}

/// Reads an environment variable, treating an empty value as unset.
fn variable(name: &str) -> anyhow::Result<Option<String>> {
    match std::env::var(name) {
        Ok(value) => Ok(Some(value).filter(|value| !value.is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => bail!("{name} is not valid UTF-8"),
    }
}

/// Omits the password.
impl fmt::Debug for Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mounted_secret_replaces_only_the_variables_that_the_pod_started_with() {
        let secret = tempfile::tempdir().unwrap();
        std::fs::write(secret.path().join("username"), "admin").unwrap();
        std::fs::write(secret.path().join("password"), "new\n").unwrap();
        let given = |(user, password, initial): (&str, &str, Option<&str>)| {
            let variables = [
                (USER, Some(user)),
                (PASSWORD, Some(password)),
                (FILE, None),
                (CURRENT, secret.path().to_str()),
                (INITIAL, initial),
            ];
            let variables = std::collections::BTreeMap::from(variables);
            let found = Credentials::from_variables(|name| Ok(variables[name].map(str::to_owned)));
            let found = found.unwrap().unwrap();
            format!("{}:{}", found.user, found.password)
        };
        assert_eq!(given(("admin", "old", Some("admin:old"))), "admin:new");
        assert_eq!(given(("admin", "typed", Some("admin:old"))), "admin:typed");
        assert_eq!(given(("shop", "old", Some("admin:old"))), "shop:old");
        assert_eq!(given(("admin", "old", None)), "admin:old");
    }

    #[test]
    fn credentials_file_is_parsed_and_errors_omit_the_secret() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("credentials");
        std::fs::write(&file, "\u{feff}\r\nann:a:b c\r\n \r\n").unwrap();
        let read = Credentials::from_file(&file, FILE).unwrap();
        assert_eq!((read.user.as_str(), read.password.as_str()), ("ann", "a:b c"));
        std::fs::write(&file, "secret").unwrap();
        let error = format!("{:#}", Credentials::from_file(&file, FILE).err().unwrap());
        assert!(error.contains("USER:PASSWORD") && !error.contains("secret"), "{error}");
    }
}
