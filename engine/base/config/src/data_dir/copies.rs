//! Compares the copies of a log that several directories have, in folders or in journals.
//!
//! A move leaves a copy in its source. An older or rebuilt table can also name a log that began
//! again while the directory of the original was offline.
//!
//! **Invariant:** a copy is deleted only if the one that the table names has its last batch, and
//! therefore the same history, or has stored a log start offset after that batch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use millrace_model::{FrameHeader, LogId, Offset};
use millrace_storage::read_only::{LogStarts, base_of_segment};
use millrace_storage::{
    JournaledLog, LOGS_DIR, START_FILE, find_frame_header, find_frame_headers, log_id,
};

use super::error::{DataDirError, io_error};
use super::files::sync_directory;
use super::{DirectorySet, DirectoryState};

/// The subdirectory of a data directory for copies that cannot be compared.
const SET_ASIDE_DIR: &str = "set-aside";

/// The logs in a directory's journals.
pub type JournalLogs = BTreeMap<LogId, JournaledLog>;

/// What happens to a folder in another directory than the one that the table names.
#[derive(Clone, Copy, Debug)]
enum Disposal {
    Delete,
    /// The recorded log has compacted, evicted, truncated or lost the last batch of the copy, or the
    /// copy cannot be read.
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
            for (&log, journaled) in logs {
                let Some(index) = self.directory_of(log) else {
                    self.assign(log, directory.index);
                    continue;
                };
                if index == directory.index || !is_readable(directory) {
                    continue;
                }
                // Without their earlier records, these are the remains of a log that has moved.
                let is_copy = journaled.has_first_batch || folder(&directory.path, log).exists();
                let Some(last) = journaled.last.filter(|_| is_copy) else {
                    continue;
                };
                let index = usize::from(index.0);
                let recorded = &self.all()[index];
                if !is_readable(recorded) {
                    unproven.insert(log.parent());
                    continue;
                }
                let partitions = match listed.entry(index) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        entry.insert(partitions_in(recorded, &journals[index])?)
                    }
                };
                if !partitions.contains(&log.parent()) {
                    self.assign(log, directory.index);
                } else if !supersedes(&recorded.path, log, &last) {
                    unproven.insert(log.parent());
                }
            }
        }
        Ok(unproven)
    }

    /// Compares and removes the folders outside their recorded directories, except where that
    /// directory is offline: those found at startup, and those that were `drained`. This call blocks.
    ///
    /// # Errors
    /// A folder has other or later records than the recorded one, or cannot be listed.
    pub fn dispose_of_copies(&self, drained: &BTreeSet<LogId>) -> Result<(), DataDirError> {
        let partitions = drained | &self.with_copies;
        let directories = self.all().iter().filter(|_| !partitions.is_empty());
        for other in directories.filter(|it| is_readable(it)) {
            let logs = list_logs(&other.path)?.into_iter().flatten();
            for log in logs.filter(|it| partitions.contains(&it.parent())) {
                let index = self.directory_of(log).unwrap_or(other.index);
                let recorded = &self.all()[usize::from(index.0)];
                if index != other.index && is_readable(recorded) {
                    // A journal keeps the runs of a log that has left its directory, and a follower
                    // may since have truncated that log or begun it again.
                    let may_be_outdated =
                        self.has_peers && !self.with_copies.contains(&log.parent());
                    let disposal = match compare(&other.path, &recorded.path, log, self.has_peers) {
                        Err(_) if may_be_outdated => Disposal::SetAside,
                        compared => compared?,
                    };
                    if let Err(error) = disposal.apply(&other.path, log) {
                        other.fail(error.to_string());
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Disposal {
    /// Takes the folder of `log` out of the logs of `directory`, durably.
    fn apply(self, directory: &Path, log: LogId) -> Result<(), DataDirError> {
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
                millrace_log::warn!(path = %path.display(), "a copy of a log is set aside, because the one in use is not known to have its last batch; if the partition was only moved, delete it");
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
fn compare(
    other: &Path,
    recorded: &Path,
    log: LogId,
    has_peers: bool,
) -> Result<Disposal, DataDirError> {
    let last = match last_frame(other, log) {
        Ok(Some(last)) => last,
        Ok(None) => return Ok(disposal_of_remainder(other, log, Offset::ZERO)),
        Err(_) => return Ok(Disposal::SetAside),
    };
    if supersedes(recorded, log, &last) {
        return Ok(disposal_of_remainder(other, log, last.next_offset()));
    }
    let base = first_base(other, log);
    let both = frame_at(other, log, base).zip(frame_at(recorded, log, base));
    // Only a follower replaces its last batches, when it truncates.
    let is_replaced = !has_peers
        && frame_at(recorded, log, last.base_offset).is_some_and(|it| differ(&last, &it));
    if is_replaced || both.is_some_and(|(first, current)| differ(&first, &current)) {
        return Err(conflict(other, "other", recorded, log));
    }
    let local_start = starts(recorded, log).map_or(first_base(recorded, log), |it| it.local);
    let end = last_frame(recorded, log).ok().flatten();
    let end = end.map_or(local_start, |it| it.next_offset());
    match last.next_offset() > end.max(last_base(recorded, log)) {
        true => Err(conflict(other, "later", recorded, log)),
        false => Ok(Disposal::SetAside),
    }
}

/// Keeps a copy whose segments from `end` on, which have no valid frame, may be damaged ones.
fn disposal_of_remainder(other: &Path, log: LogId, end: Offset) -> Disposal {
    let mut later = segments(other, log).filter(|(base, _)| *base >= end);
    match later.all(|(_, path)| is_zeroed(&path).unwrap_or(false)) {
        true => Disposal::Delete,
        false => Disposal::SetAside,
    }
}

fn is_zeroed(path: &Path) -> io::Result<bool> {
    let (mut file, mut block) = (File::open(path)?, vec![0; 64 << 10]);
    loop {
        let len = file.read(&mut block)?;
        if len == 0 || block[..len].iter().any(|it| *it != 0) {
            return Ok(len == 0);
        }
    }
}

/// Returns whether the folder in `recorded` has the batch `last`, or has stored a start after it.
fn supersedes(recorded: &Path, log: LogId, last: &FrameHeader) -> bool {
    starts(recorded, log).is_some_and(|it| it.log >= last.next_offset())
        || frame_at(recorded, log, last.base_offset).is_some_and(|it| is_same(last, &it))
}

/// Returns `None` if the log-start file cannot be read.
fn starts(directory: &Path, log: LogId) -> Option<LogStarts> {
    let base = first_base(directory, log);
    match fs::read(folder(directory, log).join(START_FILE)) {
        // The file may be lost, so the first segment does not prove that earlier records were deleted.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(LogStarts {
            log: Offset::ZERO,
            local: base,
        }),
        file => LogStarts::decode(&file.ok()?, log, base),
    }
}

fn is_same(a: &FrameHeader, b: &FrameHeader) -> bool {
    let identity = |it: &FrameHeader| (it.base_offset, it.next_offset(), it.append_timestamp);
    identity(a) == identity(b)
}

/// Returns whether two frames are different batches at one offset. Compaction keeps the append time
/// of a batch, but merges those that it has emptied.
fn differ(a: &FrameHeader, b: &FrameHeader) -> bool {
    let overlap = a.base_offset < b.next_offset() && b.base_offset < a.next_offset();
    let is_comparable = overlap && a.record_count.min(b.record_count) > 0;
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

fn last_base(directory: &Path, log: LogId) -> Offset {
    let bases = segments(directory, log).map(|(base, _)| base);
    bases.max().unwrap_or(Offset::ZERO)
}

/// Returns the first frame that ends after `offset` in the segment of that offset, if it can be read.
fn frame_at(directory: &Path, log: LogId, offset: Offset) -> Option<FrameHeader> {
    let earlier = segments(directory, log).filter(|(base, _)| *base <= offset);
    let file = File::open(earlier.max()?.1).ok()?;
    find_frame_header(file, log, |_, it| it.next_offset() > offset).ok()?
}

/// Returns the last valid frame. A reused segment file can end with older frames.
fn last_frame(directory: &Path, log: LogId) -> io::Result<Option<FrameHeader>> {
    // `segments` omits what it cannot list.
    fs::read_dir(folder(directory, log))?.try_for_each(|entry| entry.map(drop))?;
    let segments: BTreeMap<Offset, PathBuf> = segments(directory, log).collect();
    for (base, path) in segments.iter().rev() {
        let mut last: Option<FrameHeader> = None;
        let keep = |_, header: FrameHeader| {
            if header.next_offset() > last.map_or(*base, |it| it.next_offset()) {
                last = Some(header);
            }
        };
        find_frame_headers(File::open(path)?, log, keep)?;
        if last.is_some() {
            return Ok(last);
        }
    }
    Ok(None)
}
