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
    /// `FLOTILLA_CREDENTIALS`.
    pub fn given() -> anyhow::Result<Option<Self>> {
        let (user, password, file) = (variable(USER)?, variable(PASSWORD)?, variable(FILE)?);
        match (user, password, file) {
            (Some(user), Some(password), _) => Ok(Some(Self { user, password })),
            (_, _, Some(file)) => Self::from_file(Path::new(&file), FILE).map(Some),
            (None, None, None) => Ok(None),
            (Some(_), None, None) => bail!("{USER} is set but {PASSWORD} is not; set both"),
            (None, Some(_), None) => bail!("{PASSWORD} is set but {USER} is not; set both"),
        }
    }

    /// Reads `USER:PASSWORD` from a file. `option` names the file's origin in errors.
    pub fn from_file(file: &Path, option: &str) -> anyhow::Result<Self> {
        let failed = || format!("{option}: failed to read {}", file.display());
        let text = decode(&std::fs::read(file).with_context(failed)?).with_context(failed)?;
        let parts = trim_blank_lines(&text).split_once(':');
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
