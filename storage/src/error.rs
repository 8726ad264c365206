//! The error types of log operations.

use crate::disk::DiskError;
use crate::lost_file::LostRange;
use crate::origin::MisplacedFile;
use crate::position::Position;
use crate::producers::{MarkerError, SequenceError};
use millrace_model::{ErrorCode, LeaderEpoch, Offset, ProduceError};
use std::path::PathBuf;
use std::rc::Rc;

/// The reason why a log rejects appends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Latch {
    /// A write failed. The log is read-only until the broker restarts and reopens it.
    #[error("a write failed, the log is read-only until the broker restarts: {0}")]
    Failed(Rc<str>),
    /// Acknowledged data is corrupt. Data below the corruption is still served, and the files are
    /// left unchanged.
    #[error("the log is damaged at offset {offset} ({file} at {position}), read-only")]
    Damaged {
        /// Everything below this offset is intact.
        offset: Offset,
        /// File name of the damaged segment.
        file: Rc<str>,
        /// The position in the segment where the damage begins.
        position: Position,
    },
    /// The disk is full, or the process has too many open files. Appends are rejected until
    /// resources are available again; no restart is needed.
    #[error("the disk is full, appends are refused until space returns")]
    Full,
}

/// A problem with a log, as reported to operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogProblem {
    /// The log rejects appends.
    #[error(transparent)]
    Latched(Latch),
    /// A reader found damage in this file, which has not been repaired yet.
    #[error("records in {0} are damaged")]
    Damaged(Rc<str>),
    /// Records were damaged and are skipped.
    #[error("the records from offset {} to {} were damaged and are skipped", .0.from, .0.to.0 - 1)]
    Lost(LostRange),
}

/// The reason why an append was rejected. The log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The topic does not accept the frame.
    #[error(transparent)]
    Frame(#[from] ProduceError),
    /// An idempotent producer's batch is out of order, too old to be recognized, or fenced.
    #[error(transparent)]
    Sequence(#[from] SequenceError),
    /// A transaction's marker is fenced.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// The log rejects appends.
    #[error(transparent)]
    Latched(#[from] Latch),
    /// The frame is shorter than a header or longer than the maximum frame size.
    #[error("a frame of {0} bytes is too short or too long")]
    Length(usize),
    /// The log is being truncated.
    #[error("the log is being truncated")]
    Truncating,
    /// The bytes waiting to be written exceed [`crate::StorageLimits::pending_bytes`].
    #[error("{0} bytes are waiting to be written, which is the limit")]
    Overloaded(usize),
}

impl AppendError {
    /// Returns the Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Frame(error) => error.code(),
            Self::Sequence(error) => error.code(),
            Self::Marker(error) => error.code(),
            Self::Latched(_) | Self::Truncating => ErrorCode::KafkaStorageError,
            Self::Length(_) => ErrorCode::CorruptMessage,
            Self::Overloaded(_) => ErrorCode::ThrottlingQuotaExceeded,
        }
    }
}

/// An error from reading a log.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the log start or above the end.
    #[error("offset {offset} is out of range: the log holds {start} to {end}")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// Log start offset.
        start: Offset,
        /// The end of the acknowledged data.
        end: Offset,
    },
    /// The offset is in range, but must be read from the bucket.
    #[error("offset {offset} is in remote storage: the local log starts at {local_start}")]
    Evicted {
        /// The requested offset.
        offset: Offset,
        /// The first offset that is served from the disk.
        local_start: Offset,
    },
    /// The records are in an object store that cannot be read. Another replica would fail too.
    #[error("cannot read from remote storage: {0}")]
    Remote(String),
    /// The stored bytes are damaged.
    #[error("{path} is damaged at {position}: {reason}")]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The position in the segment.
        position: Position,
        /// The check that failed.
        reason: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl ReadError {
    /// Returns the Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::Evicted { .. } | Self::Remote(_) | Self::Damaged { .. } | Self::Disk(_) => {
                ErrorCode::KafkaStorageError
            }
        }
    }
}

/// An error from opening a log. Corrupt content does not prevent opening; see [`Latch::Damaged`].
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// At least one file is not where its log wrote it. Nothing has been changed.
    #[error("a file is misplaced: {}", .0[0])]
    Misplaced(Vec<MisplacedFile>),
}

/// An error from changing the log's start or end offset, or from flushing it.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The offset is below the log start or above the end.
    #[error("offset {offset} is out of range: the log holds {start} to {end}")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// Log start offset.
        start: Offset,
        /// Log end offset.
        end: Offset,
    },
    /// The log has records of a later epoch.
    #[error("epoch {epoch} cannot begin because the log has records of epoch {latest}")]
    Epoch {
        /// The requested epoch.
        epoch: LeaderEpoch,
        /// The latest epoch in the log.
        latest: LeaderEpoch,
    },
    /// The log is read-only.
    #[error(transparent)]
    Latched(#[from] Latch),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl ChangeError {
    /// Returns the Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::Epoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::Latched(_) | Self::Disk(_) => ErrorCode::KafkaStorageError,
        }
    }
}
