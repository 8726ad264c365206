//! The directories of a running broker, and the directory of each partition.
//!
//! A change takes effect in memory. [`DirectorySet::save`] makes all changes so far durable with one
//! write. A companion log has no entry: it is in the directory of its partition.
//!
//! **Invariant:** a log is opened only after its entry is durable. A partition without an entry
//! therefore has no records on this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_model::{LogId, SharedMap};

use super::table::Table;
use super::{DataDirError, DirectoryIndex, DirectoryState, Retirement};

/// Maximum remembered preferences for partitions that are not placed yet.
const MAX_PREFERENCES: usize = 100_000;

/// A directory with less than its size divided by this free gets partitions only as a last resort.
const LOW_SPACE_DIVISOR: u64 = 20;

/// A broker's data directories and its placement table.
#[derive(Debug)]
pub struct DirectorySet {
    directories: Vec<Arc<DirectoryState>>,
    placement: Mutex<Placement>,
    /// Held while the file is written.
    save_lock: Mutex<()>,
    /// The partitions that had folders in several directories at startup.
    pub(super) with_copies: BTreeSet<LogId>,
    /// Whether the broker can be a follower.
    pub(super) has_peers: bool,
}

#[derive(Debug, Default)]
struct Placement {
    entries: SharedMap<LogId, Entry>,
    /// The number of entries for each directory.
    counts: Vec<u32>,
    preferences: BTreeMap<LogId, DirectoryIndex>,
    is_rebuilt: bool,
    /// The number of changes, and how many of them are durable.
    changes: u64,
    saved: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    directory: DirectoryIndex,
    change: u64,
}

impl DirectorySet {
    /// Creates the set for a broker with one directory, which needs no table.
    #[must_use]
    pub fn single(path: &Path) -> Self {
        Self::in_memory(&[path.to_owned()])
    }

    /// Creates a set whose table is not stored, for a simulated broker.
    #[must_use]
    pub fn in_memory(paths: &[PathBuf]) -> Self {
        let directories = paths.iter().map(|path| DirectoryState::new(path, None));
        Self::new(directories.collect(), &Table::default())
    }

    pub(super) fn new(mut directories: Vec<DirectoryState>, table: &Table) -> Self {
        let has_multiple = directories.len() > 1;
        let mut placement = Placement {
            counts: vec![0; directories.len()],
            is_rebuilt: table.is_rebuilt,
            ..Placement::default()
        };
        for (index, directory) in (0..).zip(&mut directories) {
            (directory.index, directory.is_probed) = (DirectoryIndex(index), has_multiple);
            for (log, _) in table
                .partitions
                .iter()
                .filter(|(_, id)| Some(**id) == directory.id)
            {
                placement.set(*log, directory.index);
            }
        }
        placement.saved = placement.changes;
        Self {
            directories: directories.into_iter().map(Arc::new).collect(),
            placement: Mutex::new(placement),
            save_lock: Mutex::default(),
            with_copies: BTreeSet::new(),
            has_peers: false,
        }
    }

    /// Gives each of these partitions a directory, unless it has one.
    pub fn place(&self, partitions: impl IntoIterator<Item = LogId>) {
        let candidates = self.candidates();
        let mut placement = self.placement();
        for log in partitions {
            if placement.entries.contains_key(&log) {
                continue;
            }
            let preferred = placement.preferences.remove(&log);
            let preferred = preferred.filter(|it| candidates.iter().any(|(index, _)| index == it));
            let directory = preferred.unwrap_or_else(|| placement.least_loaded(&candidates));
            placement.set(log, directory);
        }
    }

    /// Returns the directory that the next new partition would get.
    pub fn next_directory(&self) -> DirectoryIndex {
        let candidates = self.candidates();
        self.placement().least_loaded(&candidates)
    }

    /// Changes the directory of a partition.
    pub fn assign(&self, log: LogId, directory: DirectoryIndex) {
        self.placement().set(log.parent(), directory);
    }

    /// Remembers until the broker stops where a partition should be placed.
    pub fn prefer(&self, log: LogId, directory: DirectoryIndex) {
        let preferences = &mut self.placement().preferences;
        if preferences.len() >= MAX_PREFERENCES {
            preferences.pop_first();
        }
        preferences.insert(log.parent(), directory);
    }

    /// Removes the entry of a partition that this broker no longer holds.
    pub fn remove(&self, log: LogId) {
        self.placement().remove(log);
    }

    /// Records that the cluster knows that the table was rebuilt.
    pub fn clear_rebuilt(&self) {
        let mut placement = self.placement();
        placement.is_rebuilt = false;
        placement.changes += 1;
    }

    /// Makes all changes durable. This call blocks.
    ///
    /// # Errors
    /// The file cannot be replaced. The changes may or may not be durable.
    pub fn save(&self) -> Result<(), DataDirError> {
        let _guard = self
            .save_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let placement = self.placement();
        if placement.saved == placement.changes {
            return Ok(());
        }
        let (entries, changes, is_rebuilt) = (
            placement.entries.clone(),
            placement.changes,
            placement.is_rebuilt,
        );
        drop(placement);
        let id = |entry: &Entry| self.directories[usize::from(entry.directory.0)].id;
        let table = Table {
            is_rebuilt,
            directories: self
                .directories
                .iter()
                .filter_map(|it| Some((it.id?, it.path.clone())))
                .collect(),
            partitions: entries
                .iter()
                .filter_map(|(log, it)| Some((*log, id(it)?)))
                .collect(),
        };
        if self.is_stored() {
            table.write(&self.directories[0].path)?;
        }
        self.placement().saved = changes;
        Ok(())
    }

    /// Returns the directories in the order of their indexes.
    pub fn all(&self) -> &[Arc<DirectoryState>] {
        &self.directories
    }

    /// Returns whether there is more than one directory.
    pub fn has_multiple(&self) -> bool {
        self.directories.len() > 1
    }

    /// Returns the directory of a log, if its partition is placed.
    pub fn directory_of(&self, log: LogId) -> Option<DirectoryIndex> {
        match self.has_multiple() {
            true => Some(self.placement().entries.get(&log.parent())?.directory),
            false => Some(DirectoryIndex::METADATA),
        }
    }

    /// Returns whether a log's directory is durably recorded.
    pub fn is_durable(&self, log: LogId) -> bool {
        !self.has_multiple() || {
            let placement = self.placement();
            placement
                .entries
                .get(&log.parent())
                .is_some_and(|it| it.change <= placement.saved)
        }
    }

    /// Returns a number that increases with every change.
    pub fn changes(&self) -> u64 {
        self.placement().changes
    }

    /// Returns whether all changes are durable.
    pub fn is_saved(&self) -> bool {
        let placement = self.placement();
        placement.saved == placement.changes
    }

    /// Returns whether the table was rebuilt, so that logs may be missing.
    pub fn is_rebuilt(&self) -> bool {
        self.placement().is_rebuilt
    }

    /// Checks that a rebuilt table has seen every directory, once the journals' logs are placed.
    ///
    /// # Errors
    /// A directory is offline. Its logs without a folder would begin again, empty, in another one.
    pub fn check_complete(&self) -> Result<(), DataDirError> {
        let needed = self.directories.iter().filter(|_| self.is_rebuilt());
        for directory in needed.filter(|it| it.retirement != Some(Retirement::Lost)) {
            if let (Some(_), Some(failure)) = (directory.id, directory.failure()) {
                return Err(DataDirError::Mismatch {
                    path: directory.path.clone(),
                    reason: format!(
                        "is needed to rebuild the file `placement`, but is offline: {failure}"
                    ),
                });
            }
        }
        Ok(())
    }

    /// Returns the placed partitions.
    pub fn partitions(&self) -> Vec<LogId> {
        let entries = self.placement().entries.clone();
        entries.keys().copied().collect()
    }

    /// Returns the directories in the best condition, with their free bytes. If all have failed, a
    /// new replica is placed in one of them and is offline.
    fn candidates(&self) -> Vec<(DirectoryIndex, u64)> {
        let usable = self
            .directories
            .iter()
            .filter(|it| it.holds_logs && (it.id.is_some() || !self.is_stored()));
        let rank = |it: &Arc<DirectoryState>| {
            let space = it.space();
            let is_short = space.is_some_and(|it| it.usable < it.total / LOW_SPACE_DIVISOR);
            let drawbacks = [
                it.failure().is_some(),
                it.is_cordoned(),
                it.fault().is_some(),
                is_short,
            ];
            (
                drawbacks,
                (it.index, space.map_or(1, |it| it.usable.max(1))),
            )
        };
        let ranked: Vec<_> = usable.map(rank).collect();
        let best = ranked.iter().map(|(drawbacks, _)| *drawbacks).min();
        let best = ranked
            .into_iter()
            .filter(|(drawbacks, _)| Some(*drawbacks) == best);
        best.map(|(_, candidate)| candidate).collect()
    }

    fn is_stored(&self) -> bool {
        self.directories[0].id.is_some()
    }

    fn placement(&self) -> MutexGuard<'_, Placement> {
        self.placement
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Placement {
    fn set(&mut self, log: LogId, directory: DirectoryIndex) {
        self.remove(log);
        self.changes += 1;
        self.counts[usize::from(directory.0)] += 1;
        let change = self.changes;
        self.entries.insert(log, Entry { directory, change });
    }

    fn remove(&mut self, log: LogId) {
        if let Some(entry) = self.entries.remove(&log) {
            self.counts[usize::from(entry.directory.0)] -= 1;
            self.changes += 1;
        }
    }

    /// Returns the candidate that would have the most free bytes per partition.
    fn least_loaded(&self, candidates: &[(DirectoryIndex, u64)]) -> DirectoryIndex {
        let load = |(index, free): &(DirectoryIndex, u64)| {
            f64::from(self.counts[usize::from(index.0)] + 1) / *free as f64
        };
        let min = candidates.iter().min_by(|a, b| load(a).total_cmp(&load(b)));
        min.map_or(DirectoryIndex::METADATA, |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::{Companion, PartitionId, TopicId};

    use super::*;
    use crate::file_system::Space;

    fn log(partition: u32) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(partition),
        }
    }

    #[test]
    fn partitions_are_spread_by_free_bytes_over_healthy_directories() {
        let set = DirectorySet::in_memory(&["/a", "/b", "/c", "/d", "/e"].map(PathBuf::from));
        for (directory, usable) in set.all().iter().zip([300, 600, 900, 900, 40]) {
            directory.set_space(Some(Space {
                used: 0,
                total: 1000,
                usable,
            }));
        }
        set.all()[2].set_cordoned(true);
        set.all()[3].fail("a test".into());
        set.prefer(log(0), DirectoryIndex(0));
        set.place((0..3000).map(log));
        assert_eq!(set.placement().counts, [1000, 2000, 0, 0, 0]);
        let companion = log(0).companion(Companion::Waiting);
        assert_eq!(set.directory_of(companion), Some(DirectoryIndex(0)));
        assert!(!set.is_durable(companion));
        assert!(set.save().is_ok() && set.is_durable(companion));
    }
}
