//! Stored SCRAM credentials (RFC 5802).

use std::fmt;

use millrace_model::ErrorCode;

use super::super::{MAX_NAME_LEN, reject};
use crate::metadata::Rejection;

/// Maximum salt length in bytes. Kafka's tools generate about 25.
const MAX_SALT_LEN: usize = 256;

/// A SCRAM mechanism. Credentials for both are derived from one password, so that a client can use
/// either.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum ScramMechanism {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

/// The data that verifies a SCRAM proof. It does not reveal the password, but it allows
/// impersonating the broker and offline guessing, so it is never printed.
#[derive(Clone, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct ScramCredential {
    /// Number of PBKDF2 iterations that the client computes.
    pub iterations: u32,
    /// The random salt.
    pub salt: Vec<u8>,
    /// The hash of the client key.
    pub stored_key: Vec<u8>,
    /// The key with which the broker authenticates itself to the client.
    pub server_key: Vec<u8>,
}

/// A user's credential for one mechanism.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct UserCredential {
    /// The mechanism.
    pub mechanism: ScramMechanism,
    /// The credential.
    pub credential: ScramCredential,
}

/// A change to a user's credential for one mechanism.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct CredentialChange {
    /// The mechanism.
    pub mechanism: ScramMechanism,
    /// The new credential, or `None` to delete it.
    pub credential: Option<ScramCredential>,
}

impl ScramMechanism {
    /// Both mechanisms, ordered by code.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Returns the code in the Kafka protocol.
    #[must_use]
    pub const fn number(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// Returns the mechanism with this code.
    #[must_use]
    pub const fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// Returns the length of the hash, and thus of each key, in bytes.
    #[must_use]
    pub const fn hash_len(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }
}

impl ScramCredential {
    /// Rejects a credential that is malformed for `mechanism`.
    pub(super) fn check(&self, mechanism: ScramMechanism) -> Result<(), Rejection> {
        let len = mechanism.hash_len();
        let has_keys = self.stored_key.len() == len && self.server_key.len() == len;
        let has_salt = (1..=MAX_SALT_LEN).contains(&self.salt.len());
        match has_keys && has_salt && self.iterations > 0 {
            true => Ok(()),
            false => reject(
                ErrorCode::UnacceptableCredential,
                format!(
                    "a credential must have a salt of 1 to {MAX_SALT_LEN} bytes, a positive iteration count, and keys of {len} bytes"
                ),
            ),
        }
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Rejects an invalid user name.
pub(super) fn check_user(name: &str) -> Result<(), Rejection> {
    match (1..=MAX_NAME_LEN).contains(&name.len()) {
        true => Ok(()),
        false => reject(
            ErrorCode::UnacceptableCredential,
            format!("a user name must have 1 to {MAX_NAME_LEN} bytes"),
        ),
    }
}
