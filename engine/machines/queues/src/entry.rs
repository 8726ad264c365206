//! The entries of a partition's share log. `storage/FORMAT.md` describes their bytes.
//!
//! **Invariant:** an entry states facts and not differences, so writing it twice is harmless.

use std::ops::Range;
use std::sync::Arc;

use millrace_model::{EpochStart, LeaderEpoch, Offset, Timestamp};

use crate::Cause;

const VERSION: u8 = 1;

const EPOCHS: u8 = 0;
const PROGRESS: u8 = 1;
const DELETION: u8 = 2;

const FINISHED: u8 = 0;
const AVAILABLE: u8 = 1;
const BACKOFF: u8 = 2;
const REJECTED: u8 = 3;
const OUT_OF_DELIVERIES: u8 = 4;

/// Orders the initializations, resets and deletions of a share-partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StateEpoch(pub u64);

/// An entry of the share log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The leader epochs of the partition's log, to which the state refers from here on.
    Epochs(Vec<EpochStart>),
    /// A part of a group's state.
    Group {
        /// The group ID.
        name: Arc<str>,
        /// A different epoch discards the group's earlier entries.
        epoch: StateEpoch,
        /// `None` if the state is deleted.
        progress: Option<Progress>,
    },
}

/// A part of the state of a share-partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// All offsets below this one are finished.
    pub start: Offset,
    /// No offset from this one on has been delivered.
    pub end: Offset,
    /// The target of a reset beyond the log end offset, which truncation must keep. Otherwise 0.
    pub floor: Offset,
    /// See [`crate::Summary::dead`].
    pub dead: u64,
    /// See [`crate::Summary::expired`].
    pub expired: u64,
    /// Ascending, disjoint ranges between `start` and `end`. Other offsets keep their state.
    pub ranges: Vec<(Range<Offset>, StoredState)>,
}

/// The stored state of a record. The number is its delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredState {
    /// It is never delivered again.
    Finished,
    /// It can be delivered.
    Available(u16),
    /// It can be delivered from the given time on.
    Backoff(u16, Timestamp),
    /// It needs a dead letter.
    Archiving(u16, Cause),
}

/// The reason why an entry cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// A later release wrote it.
    #[error("the entry has version {0}, which requires a later release")]
    Version(u8),
    /// It violates the format.
    #[error("the entry is malformed")]
    Malformed,
}

impl Entry {
    /// Parses an entry.
    ///
    /// # Errors
    /// See [`EntryError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        match bytes {
            [VERSION, rest @ ..] => Reader(rest).entry().ok_or(EntryError::Malformed),
            [version, ..] => Err(EntryError::Version(*version)),
            [] => Err(EntryError::Malformed),
        }
    }

    /// Returns the stored bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        match self {
            Self::Epochs(epochs) => {
                out.extend([VERSION, EPOCHS]);
                for EpochStart { epoch, start } in epochs {
                    out.extend(epoch.0.to_be_bytes());
                    out.extend(start.0.to_be_bytes());
                }
            }
            Self::Group {
                name,
                epoch,
                progress,
            } => {
                out.extend([VERSION, progress.as_ref().map_or(DELETION, |_| PROGRESS)]);
                let len = u32::try_from(name.len()).expect("a group ID fits in a request");
                out.extend(len.to_be_bytes());
                out.extend(name.as_bytes());
                out.extend(epoch.0.to_be_bytes());
                if let Some(progress) = progress {
                    progress.encode(&mut out);
                }
            }
        }
        out
    }
}

impl Progress {
    fn encode(&self, out: &mut Vec<u8>) {
        for number in [
            self.start.0,
            self.end.0,
            self.floor.0,
            self.dead,
            self.expired,
        ] {
            out.extend(number.to_be_bytes());
        }
        for (offsets, state) in &self.ranges {
            let (tag, count) = match *state {
                StoredState::Finished => (FINISHED, 0),
                StoredState::Available(count) => (AVAILABLE, count),
                StoredState::Backoff(count, _) => (BACKOFF, count),
                StoredState::Archiving(count, Cause::Rejected) => (REJECTED, count),
                StoredState::Archiving(count, Cause::DeliveryLimit) => (OUT_OF_DELIVERIES, count),
            };
            out.extend(offsets.start.0.to_be_bytes());
            out.extend(offsets.end.0.to_be_bytes());
            out.push(tag);
            out.extend(count.to_be_bytes());
            if let StoredState::Backoff(_, until) = state {
                out.extend(until.0.to_be_bytes());
            }
        }
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn entry(&mut self) -> Option<Entry> {
        let [kind] = self.take()?;
        if kind == EPOCHS {
            return self.epochs().map(Entry::Epochs);
        }
        let len = u32::from_be_bytes(self.take()?) as usize;
        Some(Entry::Group {
            name: str::from_utf8(self.0.split_off(..len)?).ok()?.into(),
            epoch: StateEpoch(self.number()?),
            progress: match kind {
                PROGRESS => Some(self.progress()?),
                DELETION if self.0.is_empty() => None,
                _ => return None,
            },
        })
    }

    fn epochs(&mut self) -> Option<Vec<EpochStart>> {
        let mut epochs = Vec::new();
        while !self.0.is_empty() {
            epochs.push(EpochStart {
                epoch: LeaderEpoch(u32::from_be_bytes(self.take()?)),
                start: Offset(self.number()?),
            });
        }
        Some(epochs)
    }

    fn progress(&mut self) -> Option<Progress> {
        let mut progress = Progress {
            start: Offset(self.number()?),
            end: Offset(self.number()?),
            floor: Offset(self.number()?),
            dead: self.number()?,
            expired: self.number()?,
            ranges: Vec::new(),
        };
        let mut next = progress.start;
        while !self.0.is_empty() {
            let offsets = Offset(self.number()?)..Offset(self.number()?);
            if offsets.start < next || offsets.is_empty() {
                return None;
            }
            next = offsets.end;
            progress.ranges.push((offsets, self.state()?));
        }
        (next <= progress.end).then_some(progress)
    }

    fn state(&mut self) -> Option<StoredState> {
        let ([tag], count) = (self.take()?, u16::from_be_bytes(self.take()?));
        Some(match tag {
            FINISHED if count == 0 => StoredState::Finished,
            AVAILABLE => StoredState::Available(count),
            BACKOFF => StoredState::Backoff(count, Timestamp(i64::from_be_bytes(self.take()?))),
            REJECTED => StoredState::Archiving(count, Cause::Rejected),
            OUT_OF_DELIVERIES => StoredState::Archiving(count, Cause::DeliveryLimit),
            _ => return None,
        })
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
