//! Reads credentials from a file or the environment. Errors never quote a value.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::{Credentials, OpenError};

/// The size limit of a file with credentials or certificates.
const MAX_FILE_LEN: usize = 4 << 20;

/// Values by the names of a provider's environment variables.
pub(crate) enum Variables {
    File(PathBuf, BTreeMap<String, String>),
    Environment,
}

impl Variables {
    /// Reads the source. A file may be a list of variables, or an AWS file with one profile.
    pub(crate) fn load(source: &Credentials) -> Result<Self, OpenError> {
        let Credentials::File(path) = source else {
            return Ok(Self::Environment);
        };
        let (mut values, mut profiles) = (BTreeMap::new(), 0);
        let text = read(path)?.replace("\r\n", "\n");
        for (number, line) in (1..).zip(text.split(['\n', '\r']).map(str::trim)) {
            let error = |reason| OpenError(format!("line {number} of {} {reason}", path.display()));
            profiles += usize::from(line.starts_with('['));
            if profiles > 1 {
                return Err(error("begins a second profile; only one is allowed"));
            }
            if line.is_empty() || line.starts_with(['#', ';', '[']) {
                continue;
            }
            let line = line.strip_prefix("export ").unwrap_or(line);
            let (name, value) = line
                .split_once('=')
                .ok_or_else(|| error("is not NAME=VALUE"))?;
            let value = value.trim().trim_matches(['"', '\'']).to_owned();
            if values
                .insert(name.trim().to_ascii_uppercase(), value)
                .is_some()
            {
                return Err(error("repeats a name"));
            }
        }
        Ok(Self::File(path.clone(), values))
    }

    pub(crate) fn optional(&self, name: &str) -> Result<Option<String>, OpenError> {
        let value = match self {
            Self::File(_, values) => values.get(name).cloned(),
            Self::Environment => std::env::var(name).ok(),
        };
        match value.as_deref().map(str::trim) {
            None | Some("") => Ok(None),
            Some(value) if value.bytes().all(|it| it.is_ascii_graphic()) => {
                Ok(Some(value.to_owned()))
            }
            Some(_) => Err(self.error(
                name,
                "contains a space or a character that is not printable ASCII",
            )),
        }
    }

    pub(crate) fn required(&self, name: &str) -> Result<String, OpenError> {
        self.optional(name)?
            .ok_or_else(|| self.error(name, "is not set"))
    }

    pub(crate) fn error(&self, name: &str, reason: &str) -> OpenError {
        OpenError(match self {
            Self::File(path, _) => format!("{name} {reason} in {}", path.display()),
            Self::Environment => format!("{name} {reason} in the environment"),
        })
    }
}

/// Reads a text file, without its byte order mark.
pub(crate) fn read(path: &Path) -> Result<String, OpenError> {
    let mut text = String::new();
    let read =
        File::open(path).and_then(|it| it.take(MAX_FILE_LEN as u64).read_to_string(&mut text));
    match read {
        Ok(MAX_FILE_LEN) => Err(OpenError(format!("{} is too large", path.display()))),
        Ok(_) => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Err(error) => Err(OpenError(format!(
            "cannot read {}: {error}",
            path.display()
        ))),
    }
}
