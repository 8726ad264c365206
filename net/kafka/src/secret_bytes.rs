//! Bytes that must not appear in logs.

use std::fmt;

use bytes::Bytes;

use crate::field::Field;
use crate::reader::{DecodeError, Reader};
use crate::sample::Sampler;
use crate::writer::{EncodeError, Writer};

/// A password, token or proof in a message. `Debug` prints `[hidden]`, so whole messages can be
/// logged.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretBytes(Bytes);

impl SecretBytes {
    /// Returns the secret bytes, for verifying or sending them.
    #[must_use]
    pub const fn expose(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl<T: Into<Bytes>> From<T> for SecretBytes {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

/// Encoded as ordinary bytes.
impl Field for SecretBytes {
    fn min_len(version: i16, flexible: bool) -> usize {
        Bytes::min_len(version, flexible)
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        Bytes::read(r).map(Self)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        self.0.write(w)
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        Self(Bytes::sample(s))
    }
}
