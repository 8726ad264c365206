//! User credentials, and loading them from a file or the environment.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use millrace_model::Secret;

use crate::ClientError;

/// Environment variable with the path of the credentials file, used if no option sets it.
const FILE_VARIABLE: &str = "MILLRACE_CREDENTIALS";

/// Environment variables for the user and password, used if there is no file.
const USER_VARIABLE: &str = "MILLRACE_USER";
const PASSWORD_VARIABLE: &str = "MILLRACE_PASSWORD";

/// Permission bits for group and others.
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// A user name and password, or a delegation token. The secret is never formatted and never leaves
/// the process; the broker receives only a proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) user: String,
    pub(crate) password: Secret,
    pub(crate) is_delegation_token: bool,
}

impl Credentials {
    /// Creates credentials from a user name and password.
    #[must_use]
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            user: user.into(),
            password: Secret::from(password.into()),
            is_delegation_token: false,
        }
    }

    /// Creates credentials from the ID of a delegation token and its HMAC in Base64, as
    /// `kafka-delegation-tokens.sh` prints them. The client acts as the token's owner.
    #[must_use]
    pub fn delegation_token(id: impl Into<String>, hmac: impl Into<String>) -> Self {
        Self {
            is_delegation_token: true,
            ..Self::new(id, hmac)
        }
    }

    /// Reads the `id:hmac` of a delegation token from a file that only its owner can access.
    ///
    /// # Errors
    /// Same as [`Credentials::from_file`].
    pub fn delegation_token_from_file(file: impl AsRef<Path>) -> Result<Self, ClientError> {
        Ok(Self {
            is_delegation_token: true,
            ..Self::from_file(file)?
        })
    }

    /// Reads `name:password` from a file that only its owner can access.
    ///
    /// # Errors
    /// [`ClientError::Options`] if the file is accessible to other users, unreadable or malformed.
    pub fn from_file(file: impl AsRef<Path>) -> Result<Self, ClientError> {
        let file = file.as_ref();
        let reject = |reason: String| options_error(format!("{}: {reason}", file.display()));
        let metadata = fs::metadata(file).map_err(|error| reject(error.to_string()))?;
        if metadata.permissions().mode() & GROUP_AND_OTHER_BITS != 0 {
            let reason = "other users can read or write the file; restrict it with `chmod 600`";
            return Err(reject(reason.to_owned()));
        }
        let line = fs::read(file).map_err(|error| reject(error.to_string()))?;
        let parts = Secret::new(line).name_and_password();
        let (user, password) =
            parts.ok_or_else(|| reject("the file has no name:password line".to_owned()))?;
        Ok(Self {
            user,
            password,
            is_delegation_token: false,
        })
    }

    /// Reads credentials from the file in `MILLRACE_CREDENTIALS` (see [`Credentials::from_file`]),
    /// or else from `MILLRACE_USER` and `MILLRACE_PASSWORD`. Returns `None` if none of them is set.
    ///
    /// # Errors
    /// [`ClientError::Options`] if the file is unusable, or only one of user and password is set.
    pub fn from_environment() -> Result<Option<Self>, ClientError> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        if let Some(file) = variable(FILE_VARIABLE) {
            return Self::from_file(PathBuf::from(file)).map(Some);
        }
        let text = |name: &str| match variable(name) {
            None => Ok(None),
            Some(value) => match value.into_string() {
                Ok(text) => Ok(Some(text)),
                Err(_) => Err(options_error(format!("{name} is not valid UTF-8"))),
            },
        };
        match (text(USER_VARIABLE)?, text(PASSWORD_VARIABLE)?) {
            (Some(user), Some(password)) => Ok(Some(Self::new(user, password))),
            (None, None) => Ok(None),
            _ => Err(options_error(format!(
                "{USER_VARIABLE} and {PASSWORD_VARIABLE} must be set together"
            ))),
        }
    }
}

fn options_error(reason: String) -> ClientError {
    let name = "credentials";
    ClientError::Options { name, reason }
}
