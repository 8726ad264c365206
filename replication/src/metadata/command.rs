//! What commands, snapshots and messages of the cluster share: settings, errors, and the prefix of their bytes.
//!
//! Byte map: four bytes of magic, version (u16, little-endian), two zero bytes, then the archive.

use rkyv::util::AlignedVec;

/// The latest version of a command.
pub(crate) const VERSION: u16 = 2;
const PREFIX_LEN: usize = 8;

/// A setting of a topic that differs from the broker's default.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Override {
    /// Kafka's name.
    pub name: String,
    /// The value.
    pub value: String,
}

/// Why bytes are no command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// They do not start as one.
    #[error("a metadata command starts with MRMC")]
    Magic,
    /// A later version of Millrace wrote them.
    #[error(
        "metadata command of version {0}, but this broker knows up to {VERSION}; run the version that wrote it or a later one"
    )]
    Version(u16),
    /// The archive does not hold.
    #[error("damaged metadata command: {0}")]
    Damaged(String),
}

/// What is wrong before the archive.
pub(crate) enum PrefixError {
    /// Another magic, or too short.
    Magic,
    /// Another version.
    Version(u16),
}

/// Puts magic and version before an archive.
pub(crate) fn encode(magic: [u8; 4], version: u16, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_LEN + body.len());
    bytes.extend_from_slice(&magic);
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&[0; 2]);
    bytes.extend_from_slice(body);
    bytes
}

/// Takes magic and version off; the archive comes back aligned.
pub(crate) fn decode(
    magic: [u8; 4],
    version: u16,
    bytes: &[u8],
) -> Result<AlignedVec, PrefixError> {
    let (prefix, body) = bytes
        .split_at_checked(PREFIX_LEN)
        .ok_or(PrefixError::Magic)?;
    if prefix[0..4] != magic {
        return Err(PrefixError::Magic);
    }
    let found = u16::from_le_bytes([prefix[4], prefix[5]]);
    if found != version || prefix[6..8] != [0; 2] {
        return Err(PrefixError::Version(found));
    }
    let mut aligned = AlignedVec::with_capacity(body.len());
    aligned.extend_from_slice(body);
    Ok(aligned)
}
