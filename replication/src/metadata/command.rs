//! Types shared by the cluster's commands, snapshots and messages: settings, errors and the
//! encoding prefix.
//!
//! The layout is a four-byte magic, the version (u16, little-endian), two zero bytes and the
//! archive.

use rkyv::util::AlignedVec;

/// The latest version of a command.
pub(crate) const VERSION: u16 = 2;
/// The length of the magic, the version and the padding.
pub(crate) const PREFIX_LEN: usize = 8;

/// A setting of a topic that differs from the broker's default.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Override {
    /// The setting's name in Kafka.
    pub name: String,
    /// The value.
    pub value: String,
}

/// An error from decoding a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The magic is wrong.
    #[error("not a metadata command: the magic number is not MRCC")]
    Magic,
    /// A later version of Millrace wrote the command.
    #[error(
        "metadata command of version {0}, but this broker supports up to {VERSION}; run the version that wrote it or a later one"
    )]
    Version(u16),
    /// The archive fails validation.
    #[error("damaged metadata command: {0}")]
    Corrupt(String),
}

/// An error in the prefix before the archive.
pub(crate) enum PrefixError {
    /// The magic is wrong or the input is too short.
    Magic,
    /// The version is not the expected one.
    Version(u16),
}

/// Prepends the magic and version to an archive.
pub(crate) fn encode(magic: [u8; 4], version: u16, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_LEN + body.len());
    bytes.extend_from_slice(&magic);
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&[0; 2]);
    bytes.extend_from_slice(body);
    bytes
}

/// Checks and strips the magic and version, and returns an aligned copy of the archive.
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
    let actual_version = u16::from_le_bytes([prefix[4], prefix[5]]);
    if actual_version != version || prefix[6..8] != [0; 2] {
        return Err(PrefixError::Version(actual_version));
    }
    let mut aligned = AlignedVec::with_capacity(body.len());
    aligned.extend_from_slice(body);
    Ok(aligned)
}
