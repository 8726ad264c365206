//! The errors of tiered storage.

use millrace_model::{FrameError, LeaderEpoch, Offset};

use crate::{BucketError, Owner};

/// The reason an operation on a partition's objects failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// A request failed. The operation can be repeated.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// An object does not exist. A newer head may no longer list it.
    #[error("the object {key} is missing")]
    Missing {
        /// The object's key.
        key: String,
    },
    /// An object was invalid in two consecutive reads.
    #[error("the object {key} is damaged: {reason}")]
    Damaged {
        /// The object's key.
        key: String,
        /// The check that failed.
        reason: FormatError,
    },
    /// The head belongs to another cluster.
    #[error("another cluster (generation {}) owns the partition in the store", .0.generation)]
    ForeignOwner(Owner),
    /// A later leader has claimed the head.
    #[error("the leader of epoch {0} has claimed the partition in the store")]
    Fenced(LeaderEpoch),
    /// The head is a tombstone.
    #[error("the partition is marked as deleted in the store")]
    Deleted,
    /// Another writer replaced the head. Only a new claim can continue.
    #[error("another writer changed the partition in the store")]
    Superseded,
    /// A head cannot be rebuilt, because the last evicted records have no objects.
    #[error(
        "the store ends at offset {end}, but the local log starts at {local_start}; restore the objects, or delete the records before {local_start}"
    )]
    Incomplete {
        /// The end of the last object.
        end: Offset,
        /// The first offset on the leader's disk.
        local_start: Offset,
    },
    /// The objects would leave a gap or an overlap.
    #[error("offsets {base} to {end} do not line up with the objects in the store")]
    Misaligned {
        /// The first offset of the rejected objects.
        base: Offset,
        /// Their end offset.
        end: Offset,
    },
}

/// The reason bytes are not a valid object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The magic number does not match.
    #[error("its type or format version is not supported")]
    Magic,
    /// The bytes are corrupt or belong to another partition.
    #[error("the checksum does not match")]
    Checksum,
    /// The bytes are truncated.
    #[error("the data ends too early")]
    Truncated,
    /// The checksum matches, but the content is inconsistent.
    #[error("{0}")]
    Content(&'static str),
    /// A frame is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
}
