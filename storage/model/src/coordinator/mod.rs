//! Types shared by the group and transaction coordinators: partition assignment, log records, and
//! the ids that a coordinator and its I/O shell use for requests and writes.

mod bytes;
mod placement;

pub use bytes::{LengthEncoding, Reader, Writer};
pub use placement::coordinator_partition;

use ::bytes::Bytes;

use crate::{ErrorCode, ProducerEpoch, ProducerId, TransactionFlow, TransactionMarker};

/// The shell's id for a pending request. Each request gets exactly one response, unless the shell
/// has cancelled it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The id of an append that the state machine requested. Ids are consecutive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// A record in a coordinator's log, in Kafka's format. A later record with the same key replaces an
/// earlier one, or deletes it if it has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key. Its leading version identifies the record type.
    pub key: Bytes,
    /// The value, or `None`: a tombstone.
    pub value: Option<Bytes>,
}

/// A batch that a coordinator's state machine appends to its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogBatch {
    /// Records that take effect immediately. Never empty.
    Records(Vec<Record>),
    /// Records that take effect when the producer's transaction commits. Never empty.
    InTransaction {
        /// The producer id.
        producer: ProducerId,
        /// The producer epoch.
        epoch: ProducerEpoch,
        /// The records.
        records: Vec<Record>,
    },
    /// The end of a producer's transaction.
    Marker(TransactionMarker, TransactionFlow),
}

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record type is unknown. Replay skips such records, as Kafka does.
    #[error("unknown record kind {0}")]
    UnknownKind(i16),
    /// The value's version is newer than this release supports.
    #[error("unknown value version {version} for record kind {kind}")]
    UnknownVersion {
        /// The record type.
        kind: i16,
        /// The value's version.
        version: i16,
    },
    /// A length, number or string is invalid.
    #[error("a record is damaged: its lengths or numbers are inconsistent")]
    Malformed,
}

/// Maps the error of a failed append to the code returned to the coordinator's clients, as Kafka
/// does.
#[must_use]
pub const fn code_of_failed_write(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut
        | ErrorCode::ThrottlingQuotaExceeded => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::MessageTooLarge
        | ErrorCode::RecordListTooLarge
        | ErrorCode::InvalidFetchSize => ErrorCode::UnknownServerError,
        other => other,
    }
}
