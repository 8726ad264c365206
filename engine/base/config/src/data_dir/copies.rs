//! Compares the copies of a log that several directories have, in folders or in journals.
//!
//! A move leaves a copy in its source. An older or rebuilt table can also name a log that began
//! again while the directory of the original was offline.
//!
//! **Invariant:** a copy is deleted only if the one that the table names has its first batch, or has
//! deleted that offset. Records of a log that began again are newer, so these would have expired too.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use millrace_model::{FrameHeader, LogId, Offset};
use millrace_storage::read_only::{base_of_segment, start_of_log};
use millrace_storage::{LOGS_DIR, START_FILE, find_frame_headers, log_id};

use super::error::{DataDirError, io_error};
use super::files::sync_directory;
use super::{DirectorySet, DirectoryState};

/// The first frame of a segment begins within this many bytes.
const HEAD_LEN: u64 = 64 << 10;

/// The subdirectory of a data directory for copies that cannot be compared.
const SET_ASIDE_DIR: &str = "set-aside";

/// The logs in a directory's journals, each with its frame at offset 0 if they have that.
pub type JournalLogs = BTreeMap<LogId, Option<FrameHeader>>;

/// What happens to a folder in another directory than the one that the table names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal {
    Delete,
    /// Compaction or eviction has removed the batch that would show whether it is the same log.
    SetAside,
}

impl DirectorySet {
    /// Places each log of `journals`, which is in the order of the directories, where its journal is,
    /// unless the table names another directory that has a copy or is offline. This call blocks.
    ///
    /// Returns the partitions whose runs are not known to be superseded. They must be drained into
    /// folders, and then passed to [`Self::dispose_of_copies`].
    ///
    /// # Errors
    /// The logs of a directory cannot be listed.
    pub fn place_journal_logs(
        &self,
        journals: &[JournalLogs],
    ) -> Result<BTreeSet<LogId>, DataDirError> {
        let (mut unproven, mut listed) = (BTreeSet::new(), BTreeMap::new());
        for (directory, logs) in self.all().iter().zip(journals) {
            for (&log, first) in logs {
                let Some(index) = self.directory_of(log) else {
                    self.assign(log, directory.index);
                    continue;
                };
                if index == directory.index || !is_readable(directory) {
                    continue;
                }
                let index = usize::from(index.0);
                let recorded = &self.all()[index];
                if !is_readable(recorded) {
                    if first.is_some() || folder(&directory.path, log).exists() {
                        unproven.insert(log.parent());
                    }
                    continue;
                }
                let Some(first) = first else { continue };
                let partitions = match listed.entry(index) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        entry.insert(partitions_in(recorded, &journals[index])?)
                    }
                };
                if !partitions.contains(&log.parent()) {
                    self.assign(log, directory.index);
                    continue;
                }
                let journaled = journals[index].get(&log).copied().flatten();
                let is_superseded = match journaled {
                    Some(current) => is_same(first, &current),
                    None => supersedes(&recorded.path, log, first),
                };
                if !is_superseded {
                    unproven.insert(log.parent());
                }
            }
        }
        Ok(unproven)
    }

    /// Compares and removes the folders of `partitions` outside their recorded directories, except
    /// where that directory is offline. This call blocks.
    ///
    /// # Errors
    /// A folder has other or later records than the recorded one, or cannot be listed or removed.
    pub fn dispose_of_copies(&self, partitions: &BTreeSet<LogId>) -> Result<(), DataDirError> {
        let directories = self.all().iter().filter(|_| !partitions.is_empty());
        for other in directories.filter(|it| is_readable(it)) {
            let logs = list_logs(&other.path)?.into_iter().flatten();
            for log in logs.filter(|it| partitions.contains(&it.parent())) {
                let index = self.directory_of(log).unwrap_or(other.index);
                let recorded = &self.all()[usize::from(index.0)];
                if index != other.index && is_readable(recorded) {
                    compare(&other.path, &recorded.path, log)?.apply(&other.path, log)?;
                }
            }
        }
        Ok(())
    }
}

impl Disposal {
    /// Takes the folder of `log` out of the logs of `directory`, durably.
    pub(super) fn apply(self, directory: &Path, log: LogId) -> Result<(), DataDirError> {
        let copy = folder(directory, log);
        match self {
            Self::Delete => {
                millrace_log::info!(path = %copy.display(), "removing a copy of a log that is in another directory");
                fs::remove_dir_all(&copy).map_err(io_error("remove", &copy))?;
            }
            Self::SetAside => {
                let root = directory.join(SET_ASIDE_DIR);
                let mut parents = (0_u32..).map(|serial| root.join(serial.to_string()));
                let parent = parents.find(|it| !it.join(log.to_string()).exists());
                let parent = parent.expect("a serial number is free");
                fs::create_dir_all(&parent).map_err(io_error("create", &parent))?;
                sync_directory(directory).and_then(|()| sync_directory(&root))?;
                let path = parent.join(log.to_string());
                fs::rename(&copy, &path).map_err(io_error("rename", &copy))?;
                sync_directory(&parent)?;
                millrace_log::warn!(path = %path.display(), "a copy of a log is set aside, because it cannot be compared with the one in use; if the partition was only moved, delete it");
            }
        }
        sync_directory(&directory.join(LOGS_DIR))
    }
}

/// Returns whether a directory is neither offline nor simulated.
fn is_readable(directory: &DirectoryState) -> bool {
    directory.id.is_some() && directory.failure().is_none()
}

/// Returns the partitions that a directory has a copy of.
fn partitions_in(
    directory: &DirectoryState,
    journaled: &JournalLogs,
) -> Result<BTreeSet<LogId>, DataDirError> {
    let folders = list_logs(&directory.path)?.unwrap_or_default();
    let logs = folders.iter().chain(journaled.keys());
    Ok(logs.map(|log| log.parent()).collect())
}

/// Lists the logs that have a folder. Returns `None` if there is no `logs` subdirectory.
pub(super) fn list_logs(directory: &Path) -> Result<Option<Vec<LogId>>, DataDirError> {
    let path = directory.join(LOGS_DIR);
    let entries = match fs::read_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(io_error("list", &path))?,
    };
    let mut logs = Vec::new();
    for entry in entries {
        let name = entry.map_err(io_error("list", &path))?.file_name();
        logs.extend(name.to_str().and_then(log_id));
    }
    Ok(Some(logs))
}

/// Compares a folder with the one that the table names, and rejects one with later or other records.
pub(super) fn compare(other: &Path, recorded: &Path, log: LogId) -> Result<Disposal, DataDirError> {
    let base = first_base(other, log);
    let (first, end) = (first_frame(other, log, base), end_offset(other, log));
    let both = first.zip(first_frame(recorded, log, base));
    if both.is_some_and(|(first, current)| differ(&first, &current)) {
        return Err(conflict(other, "other", recorded, log));
    }
    if end > end_offset(recorded, log) {
        return Err(conflict(other, "later", recorded, log));
    }
    match end == base || first.is_some_and(|first| supersedes(recorded, log, &first)) {
        true => Ok(Disposal::Delete),
        false => Ok(Disposal::SetAside),
    }
}

/// Returns whether the folder in `recorded` has the batch `first`, or has deleted its offset.
fn supersedes(recorded: &Path, log: LogId, first: &FrameHeader) -> bool {
    if first_frame(recorded, log, first.base_offset).is_some_and(|it| is_same(first, &it)) {
        return true;
    }
    let base = first_base(recorded, log);
    let start = match fs::read(folder(recorded, log).join(START_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(base),
        file => file.ok().and_then(|file| start_of_log(&file, log, base)),
    };
    start.is_some_and(|start| start > first.base_offset)
}

fn is_same(a: &FrameHeader, b: &FrameHeader) -> bool {
    let identity = |it: &FrameHeader| (it.base_offset, it.next_offset(), it.append_timestamp);
    identity(a) == identity(b)
}

/// Returns whether two frames are different batches at one offset. Compaction keeps the append time
/// of a batch, but merges those that it has emptied.
fn differ(a: &FrameHeader, b: &FrameHeader) -> bool {
    let is_comparable = a.base_offset == b.base_offset && a.record_count.min(b.record_count) > 0;
    is_comparable && a.append_timestamp != b.append_timestamp
}

fn conflict(other: &Path, kind: &str, recorded: &Path, log: LogId) -> DataDirError {
    DataDirError::Mismatch {
        path: folder(other, log),
        reason: format!(
            "has {kind} records than {}, which the file `placement` names; move the unwanted copy away",
            folder(recorded, log).display()
        ),
    }
}

fn folder(directory: &Path, log: LogId) -> PathBuf {
    directory.join(LOGS_DIR).join(log.to_string())
}

fn segments(directory: &Path, log: LogId) -> impl Iterator<Item = (Offset, PathBuf)> + use<> {
    let entries = fs::read_dir(folder(directory, log)).into_iter().flatten();
    let entries = entries.flatten();
    entries.filter_map(|it| Some((base_of_segment(it.file_name().to_str()?)?, it.path())))
}

fn first_base(directory: &Path, log: LogId) -> Offset {
    let bases = segments(directory, log).map(|(base, _)| base);
    bases.min().unwrap_or(Offset::ZERO)
}

/// Returns the first frame of the segment that begins at `base`, if it can be read.
fn first_frame(directory: &Path, log: LogId, base: Offset) -> Option<FrameHeader> {
    let (_, path) = segments(directory, log).find(|(at, _)| *at == base)?;
    let (mut head, mut first) = (Vec::new(), None);
    let file = File::open(path).ok()?;
    file.take(HEAD_LEN).read_to_end(&mut head).ok()?;
    let keep = |_, header| first = first.or(Some(header));
    find_frame_headers(io::Cursor::new(head), log, keep).ok()?;
    first
}

/// Returns the end offset of what can be read of a log's last segment.
fn end_offset(directory: &Path, log: LogId) -> Offset {
    let Some((mut end, path)) = segments(directory, log).max() else {
        return Offset::ZERO;
    };
    let extend = |_, header: FrameHeader| end = end.max(header.next_offset());
    let _ = File::open(path).and_then(|file| find_frame_headers(file, log, extend));
    end
}
