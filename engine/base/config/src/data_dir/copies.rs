//! Compares the copies of a log that several directories have, in folders or in journals.
//!
//! A move leaves a copy in its source. An older or rebuilt table can also name a log that began
//! again while the directory of the original was offline.
//!
//! **Invariant:** a copy is dropped only if the one that the table names can be its successor.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use millrace_model::{FrameHeader, LogId, Offset};
use millrace_storage::read_only::base_of_segment;
use millrace_storage::{LOGS_DIR, find_frame_headers, log_id};

use super::error::{DataDirError, io_error};
use super::{DirectorySet, DirectoryState};

/// The first frame of a segment begins within this many bytes.
const HEAD_LEN: u64 = 64 << 10;

/// The logs in a directory's journals, each with its frame at offset 0 if they have that.
pub type JournalLogs = BTreeMap<LogId, Option<FrameHeader>>;

impl DirectorySet {
    /// Places each log of `journals`, which is in the order of the directories, where its journal is,
    /// unless the table names another directory that has a copy. This call blocks.
    ///
    /// Returns the partitions whose runs that copy does not supersede, each with its error.
    ///
    /// # Errors
    /// The logs of a directory cannot be listed.
    pub fn place_journal_logs(
        &self,
        journals: &[JournalLogs],
    ) -> Result<BTreeMap<LogId, DataDirError>, DataDirError> {
        let (mut conflicts, mut held) = (BTreeMap::new(), Vec::new());
        for (directory, logs) in self.all().iter().zip(journals) {
            held.push(partitions_in(directory, logs)?);
        }
        for (directory, logs) in self.all().iter().zip(journals) {
            for (&log, first) in logs {
                let Some(recorded) = self.directory_of(log) else {
                    self.assign(log, directory.index);
                    continue;
                };
                let index = usize::from(recorded.0);
                let (Some(first), Some(partitions)) = (first, &held[index]) else {
                    continue;
                };
                if recorded == directory.index {
                    continue;
                }
                if !partitions.contains(&log.parent()) {
                    self.assign(log, directory.index);
                    continue;
                }
                let recorded = &self.all()[index].path;
                let journaled = journals[index].get(&log).copied().flatten();
                let is_superseded = match journaled.or_else(|| first_frame(recorded, log)) {
                    Some(current) => !differ(first, &current),
                    None => end_offset(recorded, log) > Offset::ZERO,
                };
                if !is_superseded {
                    let error = conflict(&directory.path, "other", recorded, log);
                    conflicts.insert(log.parent(), error);
                }
            }
        }
        Ok(conflicts)
    }
}

/// Returns the partitions that a directory has a copy of, unless it is offline or simulated.
fn partitions_in(
    directory: &DirectoryState,
    journaled: &JournalLogs,
) -> Result<Option<BTreeSet<LogId>>, DataDirError> {
    if directory.id.is_none() || directory.failure().is_some() {
        return Ok(None);
    }
    let folders = list_logs(&directory.path)?.unwrap_or_default();
    let logs = folders.iter().chain(journaled.keys());
    Ok(Some(logs.map(|log| log.parent()).collect()))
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

/// Rejects a folder that has later or other records than the one that the table names.
pub(super) fn check_superseded(
    other: &Path,
    recorded: &Path,
    log: LogId,
) -> Result<(), DataDirError> {
    match first_frame(other, log).zip(first_frame(recorded, log)) {
        Some((first, current)) if differ(&first, &current) => {
            Err(conflict(other, "other", recorded, log))
        }
        _ if end_offset(other, log) > end_offset(recorded, log) => {
            Err(conflict(other, "later", recorded, log))
        }
        _ => Ok(()),
    }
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

/// Returns the first frame of a log's first segment, if it can be read.
fn first_frame(directory: &Path, log: LogId) -> Option<FrameHeader> {
    let (_, path) = segments(directory, log).min()?;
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
