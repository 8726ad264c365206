//! The file of certificates trusted on first use. It has one `host:port sha256:hex` line per
//! broker. Empty lines and lines that start with `#` are ignored.
//!
//! Every change replaces the file atomically while holding a lock file, so a crash leaves either
//! the old or the new version, and concurrent clients do not lose each other's lines.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use millrace_model::text::{hex, unhex};

use crate::ClientError;

/// Only the owner may read or write the file.
const FILE_MODE: u32 = 0o600;

/// A line that pins a broker's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pin {
    /// The line number, starting at 1.
    pub(crate) line: usize,
    pub(crate) fingerprint: [u8; 32],
}

/// The file maintained by [`crate::Trust::FirstUse`], for programs that list or remove its entries.
#[derive(Clone, Debug)]
pub struct KnownBrokers(PathBuf);

/// A broker whose certificate is pinned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownBroker {
    /// The address as written in the file.
    pub broker: String,
    /// The SHA-256 fingerprint of the certificate.
    pub fingerprint: [u8; 32],
}

impl KnownBrokers {
    /// Creates a handle for this file, which need not exist.
    #[must_use]
    pub fn in_file(file: impl Into<PathBuf>) -> Self {
        Self(file.into())
    }

    /// Returns all entries in file order.
    ///
    /// # Errors
    /// [`ClientError::TrustFile`] if the file cannot be read or a line is malformed.
    pub fn list(&self) -> Result<Vec<KnownBroker>, ClientError> {
        let content = read(&self.0)?;
        let brokers = pins(&content).map(|pin| {
            let (broker, pin) = pin.map_err(|error| line_error(&self.0, error))?;
            Ok(KnownBroker {
                broker: broker.to_owned(),
                fingerprint: pin.fingerprint,
            })
        });
        brokers.collect()
    }

    /// Removes the pins of these addresses, so that each broker's next certificate is trusted.
    /// Returns the number of lines removed. Other lines are kept, even if malformed.
    ///
    /// # Errors
    /// [`ClientError::TrustFile`] if the file cannot be read or written.
    pub fn forget(&self, brokers: &[String]) -> Result<usize, ClientError> {
        let mut forgotten = 0;
        update(&self.0, |content| {
            let should_remove = |line: &str| {
                let broker = line.split_whitespace().next();
                broker.is_some_and(|broker| brokers.iter().any(|candidate| candidate == broker))
            };
            forgotten = content.lines().filter(|line| should_remove(line)).count();
            let retained = content.lines().filter(|line| !should_remove(line));
            (forgotten > 0).then(|| retained.flat_map(|line| [line, "\n"]).collect())
        })?;
        Ok(forgotten)
    }
}

/// Returns this broker's pin, if any.
pub(crate) fn find(file: &Path, broker: &str) -> Result<Option<Pin>, ClientError> {
    find_in(&read(file)?, broker).map_err(|error| line_error(file, error))
}

fn line_error(file: &Path, (line, reason): LineError) -> ClientError {
    ClientError::TrustFile {
        file: file.to_owned(),
        reason: format!("line {line}: {reason}"),
    }
}

/// Pins a broker that has no line yet.
pub(crate) fn add(file: &Path, broker: &str, fingerprint: &[u8; 32]) -> Result<(), ClientError> {
    update(file, |content| {
        // A malformed line may be this broker's pin, so never override it.
        matches!(find_in(content, broker), Ok(None)).then(|| with_pin(content, broker, fingerprint))
    })
}

/// Replaces a broker's pin.
pub(crate) fn replace(
    file: &Path,
    broker: &str,
    fingerprint: &[u8; 32],
) -> Result<(), ClientError> {
    update(file, |content| {
        let others = content
            .lines()
            .filter(|line| line.split_whitespace().next() != Some(broker));
        let others: String = others.flat_map(|line| [line, "\n"]).collect();
        Some(with_pin(&others, broker, fingerprint))
    })
}

fn with_pin(content: &str, broker: &str, fingerprint: &[u8; 32]) -> String {
    let line_end = match content.is_empty() || content.ends_with('\n') {
        true => "",
        false => "\n",
    };
    format!("{content}{line_end}{broker} sha256:{}\n", hex(fingerprint))
}

/// Replaces the file's content with the result of `edit`, unless that is `None`.
fn update(file: &Path, edit: impl FnOnce(&str) -> Option<String>) -> Result<(), ClientError> {
    let file_error = |error: io::Error| ClientError::TrustFile {
        file: file.to_owned(),
        reason: error.to_string(),
    };
    if let Some(directory) = file.parent().filter(|path| !path.as_os_str().is_empty()) {
        fs::create_dir_all(directory).map_err(file_error)?;
    }
    let lock = create(&sibling_path(file, "lock")).map_err(file_error)?;
    lock.lock().map_err(file_error)?;
    match edit(&read(file)?) {
        Some(content) => write(file, &content).map_err(file_error),
        None => Ok(()),
    }
}

fn write(file: &Path, content: &str) -> io::Result<()> {
    let new = sibling_path(file, "new");
    let mut written = create(&new)?;
    written.set_len(0)?;
    written.write_all(content.as_bytes())?;
    written.sync_all()?;
    fs::rename(new, file)
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(path)
}

fn sibling_path(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

fn read(file: &Path) -> Result<String, ClientError> {
    match fs::read_to_string(file) {
        // An editor's byte order mark would hide the first pin.
        Ok(content) => Ok(content.trim_start_matches('\u{feff}').to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(ClientError::TrustFile {
            file: file.to_owned(),
            reason: error.to_string(),
        }),
    }
}

/// A line number, starting at 1, and the parse error.
type LineError = (usize, &'static str);

/// Finds a broker's pin. A malformed line is an error because it may be that pin.
fn find_in(content: &str, broker: &str) -> Result<Option<Pin>, LineError> {
    for pin in pins(content) {
        let (host, pin) = pin?;
        if host == broker {
            return Ok(Some(pin));
        }
    }
    Ok(None)
}

/// Parses each line into a broker and its pin.
fn pins(content: &str) -> impl Iterator<Item = Result<(&str, Pin), LineError>> {
    let lines = (1..).zip(content.lines().map(str::trim));
    let lines = lines.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    lines.map(|(line, text)| {
        let (host, fingerprint) = text
            .split_once(char::is_whitespace)
            .ok_or((line, "expected `host:port sha256:hex`"))?;
        let fingerprint = parse_fingerprint(fingerprint.trim())
            .ok_or((line, "expected `sha256:` and 64 hexadecimal digits"))?;
        Ok((host, Pin { line, fingerprint }))
    })
}

fn parse_fingerprint(text: &str) -> Option<[u8; 32]> {
    unhex(text.strip_prefix("sha256:")?)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn find_returns_the_pin_and_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("deeper/known_brokers");
        assert_eq!(find(&file, "127.0.0.1:1").unwrap(), None);
        add(&file, "127.0.0.1:1", &[1; 32]).unwrap();
        add(&file, "[::1]:2", &[0xab; 32]).unwrap();
        let pin = find(&file, "[::1]:2").unwrap().unwrap();
        assert_eq!(
            pin,
            Pin {
                line: 2,
                fingerprint: [0xab; 32]
            }
        );
        assert_eq!(
            fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            FILE_MODE
        );
    }

    #[test]
    fn a_first_pin_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("known_brokers");
        add(&file, "a:1", &[1; 32]).unwrap();
        add(&file, "a:1", &[2; 32]).unwrap();
        assert_eq!(find(&file, "a:1").unwrap().unwrap().fingerprint, [1; 32]);
    }

    #[test]
    fn pins_are_listed_replaced_and_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("known_brokers");
        let known_brokers = KnownBrokers::in_file(&file);
        assert_eq!(known_brokers.list().unwrap(), []);
        assert_eq!(known_brokers.forget(&["a:1".to_owned()]).unwrap(), 0);
        fs::write(&file, format!("# mine\na:1 sha256:{}", "01".repeat(32))).unwrap();
        add(&file, "b:1", &[2; 32]).unwrap();
        replace(&file, "a:1", &[3; 32]).unwrap();
        let entries = |known_brokers: &KnownBrokers| -> Vec<(String, u8)> {
            let list = known_brokers.list().unwrap().into_iter();
            list.map(|entry| (entry.broker, entry.fingerprint[0]))
                .collect()
        };
        assert_eq!(
            entries(&known_brokers),
            [("b:1".to_owned(), 2), ("a:1".to_owned(), 3)]
        );
        assert_eq!(
            known_brokers
                .forget(&["b:1".to_owned(), "c:1".to_owned()])
                .unwrap(),
            1
        );
        assert_eq!(entries(&known_brokers), [("a:1".to_owned(), 3)]);
        assert!(fs::read_to_string(&file).unwrap().starts_with("# mine\n"));
    }

    #[test]
    fn a_line_that_cannot_be_read_is_reported() {
        assert_eq!(find_in("# x\n\na:1 sha256:zz\n", "b:1").unwrap_err().0, 3);
        assert_eq!(find_in("a:1", "a:1").unwrap_err().0, 1);
    }
}
