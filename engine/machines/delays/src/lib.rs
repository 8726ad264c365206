//! Delayed delivery: decides when the records of a partition become visible. Does no I/O.
//!
//! A partition with delayed delivery has three replicated logs:
//!
//! | log | writer | contents |
//! | --- | --- | --- |
//! | waiting | producers | all produced batches and markers; an offset here is a *ticket* |
//! | schedule | the leader | sorted [`Run`]s of records that wait long, and [`Checkpoint`]s |
//! | visible | the leader | the delivered records, each batch with its [`Cursor`] |
//!
//! The [`Schedule`] is an external priority queue: recent records are in memory, and the others are
//! in runs, of which it holds at most one page each.
//!
//! Delivery is exactly once if the caller follows these rules:
//!
//! 1. Read the waiting log only below its last stable offset, and skip aborted records.
//! 2. Load from the last checkpoint and the last batch of the visible log, even if that batch is
//!    above the high watermark, because the new leader will commit it.
//! 3. Append a checkpoint only after its [`Checkpoint::visible_end`] is committed.
//! 4. Delete from the three logs only what a committed checkpoint no longer needs.

mod checkpoint;
mod cursor;
mod delay;
mod delivery;
mod page;
pub mod planted;
mod recent;
mod record;
mod runs;
mod schedule;
mod spill;

pub use checkpoint::Checkpoint;
pub use cursor::{Cursor, Key};
pub use delay::{Delay, DelayError, MAX_BATCH_BYTES, MAX_BATCH_HEADERS, MAX_BATCH_RECORDS};
pub use delivery::Delivery;
pub use page::Page;
pub use record::WaitingRecord;
pub use runs::Run;
pub use schedule::{Backlog, Input, Limits, Memory, Schedule};
pub use spill::{SortedSpill, Spill};

/// The version of pages, checkpoints and cursors.
const VERSION: u16 = 1;

/// Stored data that cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// A later release wrote it.
    #[error("format version {0} of delayed delivery is not supported; upgrade this broker")]
    Version(u16),
    /// Its lengths or numbers are inconsistent.
    #[error("stored data of delayed delivery is malformed")]
    Malformed,
}

impl From<bytes::TryGetError> for FormatError {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Malformed
    }
}

const fn check_version(version: u16) -> Result<(), FormatError> {
    match version {
        VERSION => Ok(()),
        other => Err(FormatError::Version(other)),
    }
}
