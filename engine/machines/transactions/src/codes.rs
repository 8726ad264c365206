//! Maps error codes by API and version. Older clients do not know every code, or treat some
//! retriable ones as fatal.
//!
//! The coordinator returns the same codes to all clients, and [`code_for`] translates them as the
//! last step.

use millrace_model::ErrorCode;

/// An API whose response can carry an error from the transaction coordinator. The last two are
/// served by a partition leader and a group coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// InitProducerId.
    InitProducerId,
    /// AddPartitionsToTxn.
    AddPartitionsToTxn,
    /// AddOffsetsToTxn.
    AddOffsetsToTxn,
    /// EndTxn.
    EndTxn,
    /// Produce.
    Produce,
    /// TxnOffsetCommit.
    TxnOffsetCommit,
}

/// The error for a partition that is not part of the transaction ([`crate::Response::Verified`]).
pub const NOT_IN_TRANSACTION: ErrorCode = ErrorCode::TransactionAbortable;

/// Returns the code that a client of this API version understands.
#[must_use]
pub const fn code_for(api: Api, version: i16, code: ErrorCode) -> ErrorCode {
    match api {
        Api::Produce => for_produce(version, code),
        Api::TxnOffsetCommit => for_offsets(version, code),
        Api::InitProducerId if version < 4 => without_producer_fenced(code),
        Api::AddPartitionsToTxn | Api::AddOffsetsToTxn | Api::EndTxn if version < 2 => {
            without_producer_fenced(code)
        }
        Api::AddPartitionsToTxn if version == 4 && matches!(code, NOT_IN_TRANSACTION) => {
            ErrorCode::InvalidTxnState
        }
        _ => code,
    }
}

/// Maps a code for versions that do not know `PRODUCER_FENCED`.
const fn without_producer_fenced(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}

/// Maps a code for Produce. Old clients retry `NOT_ENOUGH_REPLICAS` without refreshing metadata.
const fn for_produce(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        NOT_IN_TRANSACTION if version <= 10 => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version <= 11 => ErrorCode::NotEnoughReplicas,
        ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::BrokerNotAvailable
        | ErrorCode::RequestTimedOut => ErrorCode::NotEnoughReplicas,
        code => without_producer_fenced(code),
    }
}

/// Maps a code for TxnOffsetCommit. Java clients up to 3.7 treat `CONCURRENT_TRANSACTIONS` as fatal
/// here.
const fn for_offsets(version: i16, code: ErrorCode) -> ErrorCode {
    let code = match code {
        NOT_IN_TRANSACTION if version <= 3 => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version <= 4 => ErrorCode::CoordinatorLoadInProgress,
        // The transaction coordinator is unreachable.
        ErrorCode::BrokerNotAvailable | ErrorCode::RequestTimedOut => {
            ErrorCode::CoordinatorLoadInProgress
        }
        code => without_producer_fenced(code),
    };
    match code {
        ErrorCode::CoordinatorLoadInProgress if version <= 1 => ErrorCode::CoordinatorNotAvailable,
        code => code,
    }
}
