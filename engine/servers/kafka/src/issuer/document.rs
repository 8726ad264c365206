//! Loads an issuer's key set from a URL or a file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::Duration;

use millrace_security::token::{KeySet, KeySetError, KeySetSource};
use millrace_services::tls_client::{self, HttpClient, RequestError};

/// Maximum document size. Key sets are a few kilobytes.
const MAX_LEN: usize = 1 << 20;

/// Timeout for the whole request, from DNS lookup to the last byte.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An error in loading a key set.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The server is unreachable or returned an error.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The document is not a usable key set.
    #[error(transparent)]
    Keys(#[from] KeySetError),
}

/// Loads and parses the key set on a separate thread, for which a shutdown does not wait.
pub(super) async fn load(source: KeySetSource) -> Result<KeySet, LoadError> {
    let load = move || {
        let json = match source {
            KeySetSource::File(path) => read_file(&path)?,
            KeySetSource::Url(url) => HttpClient::new(TIMEOUT).get(&url, MAX_LEN)?,
        };
        Ok(KeySet::from_json(&json)?)
    };
    tls_client::detached(load).await?
}

/// Returns the location for the log, without credentials.
pub(super) fn describe(source: &KeySetSource) -> String {
    match source {
        KeySetSource::File(path) => format!("file://{}", path.display()),
        KeySetSource::Url(url) => tls_client::redacted(url),
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a pipe could block forever.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(MAX_LEN as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() > MAX_LEN {
        true => Err(io::Error::other(format!(
            "the file is longer than {MAX_LEN} bytes"
        ))),
        false => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_up_to_a_length_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "{}").unwrap();
        assert_eq!(read_file(file.path()).unwrap(), b"{}");
        let error = |path: &Path| read_file(path).unwrap_err().to_string();
        file.as_file().set_len(MAX_LEN as u64 + 1).unwrap();
        assert!(error(file.path()).contains("longer"));
        assert!(error(file.path().parent().unwrap()).contains("regular"));
    }
}
