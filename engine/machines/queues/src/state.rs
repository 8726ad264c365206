//! The share-partitions of all groups on one partition, and the writes to their log.
//!
//! One write is in flight at a time, and contains everything that changed during the previous one.
//!
//! A checkpoint writes the whole state again, one bounded part per write, between the ordinary
//! changes. Each part is current when it is written, so replay gives the same state whether it
//! starts before the checkpoint or at its first write. The earlier entries are deleted only after
//! the last part is committed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use millrace_model::{EpochStart, Offset};

use crate::planted::{Planted, is_planted};
use crate::{Entry, LogView, Progress, SharePartition, StateEpoch, StoredState};

/// The log may grow to this multiple of the last checkpoint's size.
const MAX_LOG_TO_STATE_RATIO: usize = 3;

/// The share-partitions of all groups on one partition.
#[derive(Debug, Default)]
pub struct ShareState {
    limits: WriteLimits,
    groups: BTreeMap<Arc<str>, Group>,
    epochs: Vec<EpochStart>,
    /// Entries that must precede all further changes in the log.
    queued: Vec<Entry>,
    /// The groups with changes to write.
    dirty: BTreeSet<Arc<str>>,
    submitted: WriteId,
    committed: WriteId,
    checkpoint: Option<Checkpoint>,
    /// Bytes in the log since the last checkpoint began, and the part that belongs to it.
    log_bytes: usize,
    checkpoint_bytes: usize,
}

/// The sizes of entries and checkpoints.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimits {
    /// Maximum ranges in an entry, and in the part of a checkpoint that one write carries.
    pub ranges: usize,
    /// The minimum log size for a checkpoint.
    pub log_bytes: usize,
}

impl Default for WriteLimits {
    /// Keeps the replay short, because a broker may take over thousands of partitions at once.
    fn default() -> Self {
        Self {
            ranges: 2048,
            log_bytes: 128 << 10,
        }
    }
}

/// The sequence number of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(u64);

/// Entries to append in order. After a failure, they must be appended again.
#[derive(Clone, Debug)]
pub struct Write {
    /// The encoded entries.
    pub entries: Vec<Vec<u8>>,
    /// The offset below which the log can be deleted once this write is committed.
    pub log_start: Option<Offset>,
}

/// A change has an outdated state epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the share-partition already has state epoch {}", .0.0)]
pub struct FencedStateEpoch(pub StateEpoch);

#[derive(Debug, Default)]
struct Group {
    epoch: StateEpoch,
    /// `None` after a deletion, whose epoch is kept to fence delayed requests.
    partition: Option<Box<SharePartition>>,
}

impl Group {
    fn entry(&self, name: &Arc<str>, ranges: Vec<(Range<Offset>, StoredState)>) -> Entry {
        Entry::Group {
            name: Arc::clone(name),
            epoch: self.epoch,
            progress: self.partition.as_ref().map(|it| it.progress(ranges)),
        }
    }
}

#[derive(Debug)]
struct Checkpoint {
    log_start: Offset,
    /// The group and the offset at which the next part begins.
    group: Arc<str>,
    offset: Offset,
}

impl ShareState {
    /// Creates the state of an empty log.
    pub fn new(limits: WriteLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Applies the next entry of the log.
    ///
    /// # Errors
    /// The entry cannot be parsed.
    pub fn replay(&mut self, bytes: &[u8]) -> Result<(), crate::EntryError> {
        self.log_bytes += bytes.len();
        self.apply(&Entry::decode(bytes)?);
        Ok(())
    }

    /// Ends the replay, and discards the state of records that this leader does not have. Returns
    /// the offset from which state was discarded, if any was.
    pub fn become_leader(&mut self, log: &LogView<'_>) -> Option<Offset> {
        let end = match is_planted(Planted::EpochsNotCompared) {
            true => log.end,
            false => log.common_end(&self.epochs),
        };
        let is_truncated = self.truncate(end);
        self.epochs = log.history();
        // This entry waits for the first change, so an idle partition writes nothing.
        self.queued.push(Entry::Epochs(self.epochs.clone()));
        is_truncated.then_some(end)
    }

    /// Discards the state from `end` on, because the log has lost these records. Returns whether
    /// there was any.
    pub fn truncate(&mut self, end: Offset) -> bool {
        let before = self.queued.len();
        for (name, group) in &mut self.groups {
            if group.partition.as_mut().is_some_and(|it| it.truncate(end)) {
                self.queued.push(group.entry(name, Vec::new()));
                self.dirty.insert(Arc::clone(name));
            }
        }
        self.queued.len() > before
    }

    /// Replaces a group's state with one that begins at `start`, or deletes it if that is `None`.
    /// A repetition with the same epoch changes nothing.
    ///
    /// # Errors
    /// The group has a higher epoch.
    pub fn reset(
        &mut self,
        name: &str,
        epoch: StateEpoch,
        start: Option<Offset>,
        log_end: Offset,
    ) -> Result<(), FencedStateEpoch> {
        if let Some(group) = self.groups.get(name) {
            match epoch.cmp(&group.epoch) {
                Ordering::Less => return Err(FencedStateEpoch(group.epoch)),
                Ordering::Equal if !is_planted(Planted::RepeatResets) => return Ok(()),
                _ => {}
            }
        }
        let progress = start.map(|start| Progress {
            start,
            end: start,
            floor: if start > log_end { start } else { Offset::ZERO },
            ..Progress::default()
        });
        self.dirty.insert(name.into());
        let entry = Entry::Group {
            name: name.into(),
            epoch,
            progress,
        };
        self.apply(&entry);
        self.queued.push(entry);
        Ok(())
    }

    /// Runs an operation on a group's share-partition, if it has one.
    pub fn update<T>(
        &mut self,
        name: &Arc<str>,
        operation: impl FnOnce(&mut SharePartition) -> T,
    ) -> Option<T> {
        let partition = self.groups.get_mut(name)?.partition.as_mut()?;
        let result = operation(partition);
        if partition.is_dirty() {
            self.dirty.insert(Arc::clone(name));
        }
        Some(result)
    }

    /// Starts a write at `log_end` of the share log, if one is needed and none is in flight.
    pub fn take_write(&mut self, log_end: Offset) -> Option<Write> {
        if !self.needs_write() {
            return None;
        }
        let mut entries: Vec<_> = self.queued.drain(..).map(|it| it.encode()).collect();
        let limit = self
            .limits
            .log_bytes
            .max(MAX_LOG_TO_STATE_RATIO * self.checkpoint_bytes);
        if self.checkpoint.is_none() && self.log_bytes >= limit {
            (self.log_bytes, self.checkpoint_bytes) = (0, 0);
            entries.push(Entry::Epochs(self.epochs.clone()).encode());
            self.checkpoint = Some(Checkpoint {
                log_start: log_end,
                group: "".into(),
                offset: Offset::ZERO,
            });
        }
        while let Some(name) = self.dirty.pop_first() {
            self.write_changes(&name, &mut entries);
        }
        let log_start = self.continue_checkpoint(&mut entries);
        self.log_bytes += entries.iter().map(Vec::len).sum::<usize>();
        self.submitted.0 += 1;
        Some(Write { entries, log_start })
    }

    /// Records that the write in flight is committed.
    pub fn write_committed(&mut self) {
        assert!(self.committed < self.submitted, "a write is in flight");
        self.committed = self.submitted;
    }

    /// Returns whether [`Self::take_write`] would start a write.
    pub fn needs_write(&self) -> bool {
        self.committed == self.submitted && (!self.dirty.is_empty() || self.checkpoint.is_some())
    }

    /// Returns the write that must be committed before any change so far is confirmed.
    pub fn barrier(&self) -> WriteId {
        WriteId(self.submitted.0 + u64::from(!self.dirty.is_empty()))
    }

    /// Returns whether a write is committed.
    pub fn is_committed(&self, write: WriteId) -> bool {
        match is_planted(Planted::ConfirmBeforeCommit) {
            true => write <= self.submitted,
            false => write <= self.committed,
        }
    }

    /// Returns the state epoch of a group that has a share-partition.
    pub fn epoch(&self, name: &str) -> Option<StateEpoch> {
        let group = self.groups.get(name)?;
        group.partition.as_ref().map(|_| group.epoch)
    }

    /// Iterates over the groups that have a share-partition.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        let groups = self.groups.iter();
        groups.filter_map(|(name, group)| group.partition.as_ref().map(|_| name))
    }

    fn apply(&mut self, entry: &Entry) {
        match entry {
            Entry::Epochs(epochs) => self.epochs.clone_from(epochs),
            Entry::Group {
                name,
                epoch,
                progress,
            } => {
                let group = self.groups.entry(Arc::clone(name)).or_default();
                if group.epoch != *epoch {
                    (group.epoch, group.partition) = (*epoch, None);
                }
                if let Some(progress) = progress {
                    group.partition.get_or_insert_default().replay(progress);
                }
            }
        }
    }

    fn write_changes(&mut self, name: &Arc<str>, entries: &mut Vec<Vec<u8>>) {
        let group = self.groups.get_mut(name).expect("groups are never removed");
        let Some(partition) = group.partition.as_mut().filter(|it| it.is_dirty()) else {
            return;
        };
        let changes = partition.take_changes();
        let mut parts = changes.chunks(self.limits.ranges);
        // An entry without ranges still advances the start offset.
        let parts = std::iter::once(parts.next().unwrap_or_default()).chain(parts);
        entries.extend(parts.map(|part| group.entry(name, part.to_vec()).encode()));
    }

    /// Adds the next part of the checkpoint. Returns the new log start offset if it is the last.
    fn continue_checkpoint(&mut self, entries: &mut Vec<Vec<u8>>) -> Option<Offset> {
        let Checkpoint {
            log_start,
            group,
            mut offset,
        } = self.checkpoint.take()?;
        let mut budget = self.limits.ranges;
        for (name, group) in self.groups.range(group..) {
            let rest = group
                .partition
                .iter()
                .flat_map(|it| it.stored(offset..Offset(u64::MAX)));
            let ranges: Vec<_> = rest.take(budget).collect();
            let is_full = ranges.len() == budget;
            budget = budget.saturating_sub(ranges.len() + 1);
            offset = ranges.last().map_or(offset, |(last, _)| last.end);
            let entry = group.entry(name, ranges).encode();
            self.checkpoint_bytes += entry.len();
            entries.push(entry);
            if is_full && !is_planted(Planted::CheckpointCutShort) {
                self.checkpoint = Some(Checkpoint {
                    log_start,
                    group: Arc::clone(name),
                    offset,
                });
                return None;
            }
            offset = Offset::ZERO;
        }
        Some(log_start)
    }
}
