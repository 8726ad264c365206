//! The framing of the JSON objects in a store: a line `millrace VERSION CRC32C`, then the body.

const MAGIC: &str = "millrace";
const VERSION: &str = "1";

/// The reason why a document cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The first line is missing or the checksum is wrong.
    #[error("it is damaged or was not written by Millrace")]
    Damaged,
    /// The version is unknown.
    #[error("a later version of Millrace wrote it")]
    Version,
}

/// Returns the line that precedes `body`.
#[must_use]
pub fn header(body: &[u8]) -> String {
    format!("{MAGIC} {VERSION} {:08x}\n", crc32c::crc32c(body))
}

/// Validates a document and returns its body.
///
/// # Errors
/// The document is damaged or has another version.
pub fn body(document: &[u8]) -> Result<&[u8], DocumentError> {
    let end = document.iter().position(|byte| *byte == b'\n');
    let (line, body) = document.split_at(end.ok_or(DocumentError::Damaged)? + 1);
    let line = String::from_utf8_lossy(line);
    let mut fields = line.split(' ');
    match (fields.next(), fields.next()) {
        _ if line == header(body) => Ok(body),
        (Some(MAGIC), Some(version)) if version != VERSION => Err(DocumentError::Version),
        _ => Err(DocumentError::Damaged),
    }
}
