//! Client errors.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use millrace_model::text::hex;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId};
use millrace_wire::{DecodeError, WireError};

/// An error from a client operation.
///
/// The type is `Clone` because one error may apply to all records of a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The connection could not be established.
    #[error("cannot connect to {broker} over QUIC (UDP): {reason}")]
    Connect {
        /// The broker's address.
        broker: SocketAddr,
        /// The attempts made and their results.
        reason: String,
    },
    /// A broker's host name could not be resolved.
    #[error("cannot resolve host {host}: {reason}")]
    UnknownHost {
        /// The host name.
        host: String,
        /// The resolver's error.
        reason: String,
    },
    /// The connection or stream broke. A retry opens a new one.
    #[error("the connection to {broker} was lost: {reason}")]
    Disconnected {
        /// The broker's address.
        broker: SocketAddr,
        /// The transport's error.
        reason: String,
    },
    /// The broker's certificate differs from the one pinned on first use.
    #[error(transparent)]
    CertificateChanged(Box<CertificateChange>),
    /// The broker's certificate is not trusted.
    #[error(
        "{broker} presented the certificate sha256:{found}, which is not trusted (expected {trusted})",
        found = hex(found)
    )]
    CertificateUntrusted {
        /// The broker's address.
        broker: SocketAddr,
        /// The fingerprint of the presented certificate.
        found: [u8; 32],
        /// A description of the trusted certificates.
        trusted: String,
    },
    /// The file of trusted certificates is unusable.
    #[error("{file}: {reason}", file = file.display())]
    TrustFile {
        /// The file.
        file: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The broker returned an error.
    #[error("{code}: {message}")]
    Broker {
        /// The Kafka error code.
        code: ErrorCode,
        /// The broker's error message.
        message: String,
    },
    /// The response did not arrive in time. The request may or may not have taken effect.
    #[error("{what} timed out after {after:?}")]
    TimedOut {
        /// The operation that timed out.
        what: &'static str,
        /// The timeout.
        after: Duration,
    },
    /// The broker's response violates the protocol.
    #[error("invalid response from the broker: {0}")]
    Protocol(String),
    /// The broker sent a corrupt frame.
    #[error("a corrupt frame in {log} at or after offset {position}: {reason}")]
    Damaged {
        /// The partition.
        log: LogId,
        /// The position of the consumer.
        position: Offset,
        /// The check that failed.
        reason: String,
    },
    /// Stored records were corrupted and no replica has a copy. The consumer reports the loss once
    /// and continues with the following records.
    #[error(
        "{topic}-{partition}: the records from offset {from} to {to} are lost because they were corrupted on the broker's disk; \
         reading continues after them"
    )]
    Lost {
        /// The topic.
        topic: String,
        /// The partition.
        partition: PartitionId,
        /// The first lost offset.
        from: Offset,
        /// The last lost offset.
        to: Offset,
    },
    /// The client rejected a record or request that no broker would accept.
    #[error("{code}: {message}")]
    Refused {
        /// The Kafka error code.
        code: ErrorCode,
        /// A description of the problem.
        message: String,
    },
    /// The options are invalid or inconsistent.
    #[error("option {name}: {reason}")]
    Options {
        /// The option.
        name: &'static str,
        /// The problem with its value.
        reason: String,
    },
    /// A callback of an [`crate::AsyncRebalanceListener`] failed.
    #[error("rebalance listener: {reason}")]
    Callback {
        /// The callback and its error.
        reason: String,
    },
    /// The producer, consumer or client was closed.
    #[error("closed")]
    Closed,
}

/// Details of a broker certificate that differs from the one pinned on first use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the certificate of {broker} has changed! Line {line} of {file} pins sha256:{pinned}, but the \
     broker presented sha256:{found}. The connection may have been intercepted. If the broker was \
     reinstalled, remove that line.",
    file = file.display(), pinned = hex(pinned), found = hex(found)
)]
pub struct CertificateChange {
    /// The broker's address.
    pub broker: SocketAddr,
    /// The file of known brokers.
    pub file: PathBuf,
    /// The line number of the pin, starting at 1.
    pub line: usize,
    /// The pinned fingerprint.
    pub pinned: [u8; 32],
    /// The fingerprint of the presented certificate.
    pub found: [u8; 32],
}

impl ClientError {
    /// Returns the Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Broker { code, .. } | Self::Refused { code, .. } => *code,
            Self::TimedOut { .. } => ErrorCode::RequestTimedOut,
            Self::Damaged { .. } | Self::Lost { .. } => ErrorCode::CorruptMessage,
            _ => ErrorCode::UnknownServerError,
        }
    }

    /// Returns whether the same operation may succeed if retried.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::UnknownHost { .. }
            | Self::Disconnected { .. }
            | Self::TimedOut { .. }
            | Self::Lost { .. } => true,
            Self::Broker { code, .. } => code.is_retriable(),
            _ => false,
        }
    }

    /// Returns whether the broker does not know the partition. A recreated topic has a different id.
    pub(crate) fn is_gone(&self) -> bool {
        let deleted_codes = [
            ErrorCode::UnknownTopicId,
            ErrorCode::UnknownTopicOrPartition,
        ];
        matches!(self, Self::Broker { code, .. } if deleted_codes.contains(code))
    }

    pub(crate) fn rejected(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Refused {
            code,
            message: message.into(),
        }
    }
}

impl From<WireError> for ClientError {
    fn from(error: WireError) -> Self {
        Self::Broker {
            code: ErrorCode::from_i16(error.code),
            message: error.message,
        }
    }
}

impl From<DecodeError> for ClientError {
    fn from(error: DecodeError) -> Self {
        match error.code() {
            code @ ErrorCode::UnsupportedVersion => Self::Broker {
                code,
                message: error.to_string(),
            },
            _ => Self::Protocol(error.to_string()),
        }
    }
}
