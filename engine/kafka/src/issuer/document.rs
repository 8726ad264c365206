//! Reads a small document from an HTTPS, HTTP or file URL. The calls block.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use millrace_shard::tls_client;

/// Maximum document size. Key sets are a few kilobytes.
const MAX_LEN: u64 = 1 << 20;

/// Timeout for the whole request, from DNS lookup to the last byte.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An error reading a document.
#[derive(Debug, thiserror::Error)]
pub(super) enum DocumentError {
    /// The URL scheme is not supported.
    #[error("the URL must begin with https://, http:// or file:///")]
    Scheme,
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The server is unreachable or returned an error.
    #[error(transparent)]
    Http(#[from] ureq::Error),
    /// The document exceeds the size limit.
    #[error("it is longer than {MAX_LEN} bytes")]
    TooLong,
}

/// Reads the document at `url`.
pub(super) fn read(url: &str) -> Result<Vec<u8>, DocumentError> {
    let lower = url.to_ascii_lowercase();
    if lower.starts_with("file:/") {
        // Accept both `file:/path` and `file:///path`.
        let path = &url["file:".len()..];
        let path = path.strip_prefix("//").unwrap_or(path);
        return read_file(path);
    }
    match lower.starts_with("https://") || lower.starts_with("http://") {
        true => fetch(url, lower.starts_with("https://")),
        false => Err(DocumentError::Scheme),
    }
}

fn read_file(path: &str) -> Result<Vec<u8>, DocumentError> {
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(MAX_LEN + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > MAX_LEN {
        true => Err(DocumentError::TooLong),
        false => Ok(bytes),
    }
}

fn fetch(url: &str, is_secret: bool) -> Result<Vec<u8>, DocumentError> {
    let mut response = tls_client::agent(TIMEOUT, is_secret).get(url).call()?;
    let body = response.body_mut().with_config().limit(MAX_LEN);
    Ok(body.read_to_vec()?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn files_are_read_up_to_a_length_and_other_schemes_are_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "{}").unwrap();
        let path = file.path().display();
        for url in [format!("file://{path}"), format!("file:{path}")] {
            assert_eq!(read(&url).unwrap(), b"{}");
        }
        file.as_file().set_len(MAX_LEN + 1).unwrap();
        let long = read(&format!("file://{path}"));
        assert!(matches!(long, Err(DocumentError::TooLong)));
        for other in ["", "ftp://host/keys", "/keys.json", "\u{e9}"] {
            assert!(matches!(read(other), Err(DocumentError::Scheme)));
        }
    }
}
