//! The errors of the TLS record layer, and their alerts.

use std::io;

use rustls::AlertDescription;

/// An error after the handshake. Each one ends the connection.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("cannot decrypt a TLS record")]
    BadMac,
    #[error("received a TLS record that is too long")]
    Overflow,
    #[error("received an unexpected TLS message")]
    Unexpected,
    #[error("received a malformed TLS message")]
    Malformed,
    #[error("received a TLS key update with an invalid request")]
    InvalidKeyUpdate,
    #[error("received too many consecutive TLS records without data")]
    NoData,
    #[error("TLS renegotiation is not supported")]
    Renegotiation,
    #[error("received fatal alert: {0:?}")]
    Alert(AlertDescription),
    #[error("the TLS key has reached its record limit")]
    KeyExhausted,
    #[error("cannot derive a TLS key")]
    NoKey,
}

impl RecordError {
    /// Returns the fatal alert to send to the client.
    pub(super) fn alert(self) -> Option<AlertDescription> {
        Some(match self {
            Self::BadMac => AlertDescription::BadRecordMac,
            Self::Overflow => AlertDescription::RecordOverflow,
            Self::Unexpected | Self::NoData => AlertDescription::UnexpectedMessage,
            Self::Malformed => AlertDescription::DecodeError,
            Self::InvalidKeyUpdate => AlertDescription::IllegalParameter,
            Self::Renegotiation => AlertDescription::NoRenegotiation,
            Self::KeyExhausted | Self::NoKey => AlertDescription::InternalError,
            Self::Alert(_) => return None,
        })
    }
}

impl From<RecordError> for io::Error {
    fn from(error: RecordError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}
