//! The delivery state of share groups on a partition's leader (KIP-932), without I/O.
//!
//! | file | purpose |
//! | --- | --- |
//! | `state` | all groups of one partition: state epochs, replay, writes and checkpoints |
//! | `share_partition` | one group: acquisition, acknowledgement, lock expiry and backoff |
//! | `ranges` | the unfinished records, as indexed ranges |
//! | `holes` | counts the offsets of a backlog that have nothing to deliver |
//! | `entry` | the stored format |
//! | `divergence` | finds the offsets that a new leader may have assigned to other records |
//!
//! A change takes effect in memory at once, and is confirmed when its write is committed. A failed
//! write is repeated, so memory is never rolled back. Locks are not stored. Group membership is
//! not known here.

mod divergence;
mod entry;
mod holes;
pub mod planted;
mod ranges;
mod settings;
mod share_partition;
mod state;

pub use divergence::LogView;
pub use entry::{Entry, EntryError, Progress, StateEpoch, StoredState};
pub use holes::HoleCounts;
pub use ranges::{Cause, Holder};
pub use settings::{Context, Settings};
pub use share_partition::{
    AcknowledgeError, AcknowledgeType, Acknowledgement, AcquireMode, AcquireRequest, AcquiredRange,
    Acquisition, Activity, DeadRange, MAX_RANGES, SharePartition, Summary,
};
pub use state::{FencedStateEpoch, ShareState, Write, WriteId, WriteLimits};
