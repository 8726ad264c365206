//! Matches the configured paths with the placement table at startup, and formats new directories.
//!
//! A directory is recognized by its ID, so its path may change.
//!
//! **Invariant:** an empty path is not formatted if it could be the mount point of a known
//! directory, unless the operator has declared that directory lost.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{io, thread};

use millrace_controller::random_cluster_id;
use millrace_model::{BrokerId, DirectoryId, LogId};
use millrace_storage::{LOGS_DIR, MOVING_SUFFIX};

use super::copies::list_logs;
use super::error::{DataDirError, io_error};
use super::files::{lock, remove_unfinished_journals, sync_directory};
use super::layout::LAYOUT_WITH_DIRECTORIES;
use super::meta::{Meta, is_stored, read_meta, write_meta};
use super::state::absolute;
use super::table::Table;
use super::{DirectorySet, DirectoryState, Retirement, has_logs};
use crate::file_system::MountTable;

/// The file in which the other directories record the path of the metadata directory.
const METADATA_PATH: &str = "metadata-path";

/// The configuration of a broker's directories.
#[derive(Clone, Copy, Debug, Default)]
pub struct DirectorySettings<'a> {
    /// The directories for partitions. If there are none, the metadata directory is used.
    pub log_dirs: &'a [PathBuf],
    /// The directories whose data the operator has given up.
    pub lost: &'a [DirectoryId],
    /// A directory that does not respond within this time is offline.
    pub timeout: Duration,
    /// Whether other brokers have the metadata too.
    pub has_peers: bool,
    /// The host's mounts, if they are known.
    pub mounts: Option<&'a MountTable>,
}

impl DirectorySettings<'_> {
    /// Refuses to format a path whose disk is known not to be mounted.
    pub(super) fn check_mounted(&self, path: &Path) -> Result<(), DataDirError> {
        match self.mounts.and_then(|it| it.missing_mount(path)) {
            Some(point) => Err(DataDirError::Unmounted {
                path: path.to_owned(),
                mount_point: point.to_owned(),
            }),
            None => Ok(()),
        }
    }
}

/// The content of the configured paths.
pub(super) struct Discovery<'a> {
    settings: &'a DirectorySettings<'a>,
    table: Table,
    /// The first is the metadata directory.
    online: Vec<OnlineDirectory>,
    /// The other paths, each with its error. A path without an error is empty.
    unavailable: Vec<(PathBuf, Option<DataDirError>)>,
}

struct OnlineDirectory {
    id: DirectoryId,
    path: PathBuf,
    meta: Meta,
    /// `None` if there is no `logs` subdirectory.
    logs: Option<Vec<LogId>>,
    lock: Option<File>,
}

impl<'a> Discovery<'a> {
    /// Locks and reads the directories. Returns `None` if the broker has only ever had the one at
    /// `path`, which the caller has locked.
    pub(super) fn discover(
        path: &Path,
        meta: &Meta,
        settings: &'a DirectorySettings<'a>,
    ) -> Result<Option<Self>, DataDirError> {
        let path = absolute(path);
        if meta.metadata_id.is_some() {
            return mismatch(
                &path,
                "does not hold the metadata; list the directory that does first in log.dirs, or name it in metadata.log.dir",
            );
        }
        let others = settings.log_dirs.iter().map(|it| absolute(it));
        let others: Vec<PathBuf> = others.filter(|it| *it != path).collect();
        if others.is_empty() && meta.id.is_none() {
            return Ok(None);
        }
        let table = match meta.id {
            Some(_) => Table::read(&path)?,
            None => None,
        };
        let has_table = table.is_some();
        let mut discovery = Self {
            settings,
            table: table.unwrap_or_default(),
            online: vec![OnlineDirectory {
                id: meta.id.map_or_else(new_id, Ok)?,
                logs: list_logs(&path)?,
                path,
                meta: meta.clone(),
                lock: None,
            }],
            unavailable: Vec::new(),
        };
        discovery.inspect_all(others, BrokerId(meta.node_id))?;
        discovery.table.is_rebuilt |=
            !has_table && (meta.id.is_some() || discovery.online.len() > 1);
        discovery.check()?;
        for (path, error) in &discovery.unavailable {
            if error.is_none() && !discovery.may_be_missing_directory(path) {
                settings.check_mounted(path)?;
            }
        }
        Ok(Some(discovery))
    }

    /// Formats the new directories, brings the table up to date, and adds the locks to `locks`.
    pub(super) fn open(
        mut self,
        meta: &mut Meta,
        locks: &mut Vec<File>,
    ) -> Result<DirectorySet, DataDirError> {
        let with_copies = self.record_logs()?;
        let (id, path) = (self.online[0].id, self.online[0].path.clone());
        if meta.id.is_none() {
            // The table precedes the ID, because an ID without a table means that it was lost.
            meta.version = meta.version.max(LAYOUT_WITH_DIRECTORIES);
            store_meta(&path, meta)?;
            self.record_directories()?;
            meta.id = Some(id);
            store_meta(&path, meta)?;
        }
        for directory in &mut self.online[1..] {
            if directory.meta.metadata_id.replace(id) != Some(id) {
                store_meta(&directory.path, &directory.meta)?;
            } else if !is_stored(&directory.path, &directory.meta) {
                // A directory that cannot be written goes offline when it is probed.
                let _ = store_meta(&directory.path, &directory.meta);
            }
        }
        self.format_new(meta)?;
        for directory in &self.online[1..] {
            // Without this file, offline tools show topic IDs instead of names.
            let _ = fs::write(
                directory.path.join(METADATA_PATH),
                path.as_os_str().as_encoded_bytes(),
            );
        }
        self.record_directories()?;
        let states = self.states();
        for state in states.iter().filter(|it| it.failure().is_none()) {
            if let Err(error) = remove_partial_copies(&state.path.join(LOGS_DIR)) {
                state.fail(error.to_string());
            }
        }
        locks.extend(self.online.into_iter().filter_map(|it| it.lock));
        let mut set = DirectorySet::new(states, &self.table);
        (set.with_copies, set.has_peers) = (with_copies, self.settings.has_peers);
        Ok(set)
    }

    /// Reads each path on its own thread, because a disk may hang.
    fn inspect_all(&mut self, paths: Vec<PathBuf>, node: BrokerId) -> Result<(), DataDirError> {
        let (started_at, mut pending) = (Instant::now(), Vec::new());
        for path in paths {
            let ((sender, receiver), owned) = (mpsc::channel(), path.clone());
            let spawned =
                thread::Builder::new().spawn(move || drop(sender.send(inspect(owned, node))));
            spawned.map_err(io_error("start a thread for", &path))?;
            pending.push((path, receiver));
        }
        for (path, receiver) in pending {
            let result =
                receiver.recv_timeout(self.settings.timeout.saturating_sub(started_at.elapsed()));
            match result
                .unwrap_or_else(|_| Err(io_error("read", &path)(io::ErrorKind::TimedOut.into())))
            {
                Ok(Some(directory))
                    if directory.logs.is_none() && self.table.has_partitions(directory.id) =>
                {
                    let error =
                        io_error("list", &path.join(LOGS_DIR))(io::ErrorKind::NotFound.into());
                    self.unavailable.push((path, Some(error)));
                }
                Ok(Some(directory)) => self.online.push(directory),
                Ok(None) => self.unavailable.push((path, None)),
                Err(
                    error @ (DataDirError::Io { .. }
                    | DataDirError::Corrupt { .. }
                    | DataDirError::Foreign { .. }),
                ) if self.is_known(&path) => self.unavailable.push((path, Some(error))),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Rejects directories that do not belong together.
    fn check(&self) -> Result<(), DataDirError> {
        let first = &self.online[0];
        if first.logs.is_none() && self.table.has_partitions(first.id) {
            return mismatch(
                &first.path,
                "has lost its logs; restore them, or remove the file `placement` to continue without them",
            );
        }
        for (index, directory) in self.online.iter().enumerate() {
            let OnlineDirectory { id, path, .. } = directory;
            if self.settings.lost.contains(id) {
                return mismatch(
                    path,
                    format!(
                        "is intact, but lost.log.dirs has its ID {id}; remove the ID, or move the contents away"
                    ),
                );
            }
            if let Some(other) = self.online[..index].iter().find(|it| it.id == *id) {
                return mismatch(
                    path,
                    format!(
                        "is a copy of {}; use only one of them",
                        other.path.display()
                    ),
                );
            }
            if index > 0 {
                self.check_membership(directory)?;
            }
        }
        match self
            .unavailable
            .iter()
            .find(|(path, _)| !self.is_known(path))
        {
            Some((path, _)) if self.table.is_rebuilt => mismatch(
                path,
                "is empty, and the placement table is lost; mount its disk, or, only if it is new or its data is lost, remove it from log.dirs for one start",
            ),
            _ => Ok(()),
        }
    }

    fn check_membership(&self, directory: &OnlineDirectory) -> Result<(), DataDirError> {
        let (first, path) = (&self.online[0], &directory.path);
        let is_replaced = |id| self.settings.has_peers && self.settings.lost.contains(&id);
        if let Some(id) = directory
            .meta
            .metadata_id
            .filter(|id| *id != first.id && !is_replaced(*id))
        {
            let hint = match self.settings.has_peers {
                true => format!("set lost.log.dirs={id} if it is lost"),
                false => "restore it from a backup, and keep the other directories as they are"
                    .to_owned(),
            };
            let expected = first.path.display();
            return mismatch(
                path,
                format!(
                    "belongs to a metadata directory that is not at {expected}; mount that disk, or {hint}"
                ),
            );
        }
        if directory.meta.cluster_id != first.meta.cluster_id {
            return mismatch(
                path,
                format!("belongs to cluster.id {}", directory.meta.cluster_id),
            );
        }
        let is_expected =
            self.table.is_rebuilt || self.table.directories.contains_key(&directory.id);
        if !is_expected && has_logs(path) {
            return mismatch(
                path,
                "has logs, but the file `placement` does not list it. If the directory was removed from this broker, its logs are outdated: move its contents away. Otherwise remove `placement`, which is then rebuilt",
            );
        }
        Ok(())
    }

    /// Adds the logs that were found to the table. Returns the partitions that have a folder in
    /// their recorded directory and in another one.
    fn record_logs(&mut self) -> Result<BTreeSet<LogId>, DataDirError> {
        let mut log_copies: BTreeMap<LogId, Vec<(usize, LogId)>> = BTreeMap::new();
        for (index, directory) in self.online.iter().enumerate() {
            for log in directory.logs.iter().flatten() {
                log_copies
                    .entry(log.parent())
                    .or_default()
                    .push((index, *log));
            }
        }
        let mut with_copies = BTreeSet::new();
        for (partition, copies) in log_copies {
            let recorded = self.table.partitions.get(&partition).copied();
            let is_recorded =
                |(index, _): &(usize, LogId)| Some(self.online[*index].id) == recorded;
            if copies.iter().any(is_recorded) {
                if !copies.iter().all(is_recorded) {
                    with_copies.insert(partition);
                }
            } else if recorded.is_none_or(|id| self.is_online(id)) {
                let directory = &self.online[copies[0].0];
                if let Some((other, _)) = copies.iter().find(|(index, _)| *index != copies[0].0) {
                    let other = self.online[*other].path.display();
                    return mismatch(
                        &directory.path,
                        format!("and {other} both have the log {partition}; remove the older copy"),
                    );
                }
                self.table.partitions.insert(partition, directory.id);
            }
        }
        Ok(with_copies)
    }

    fn format_new(&mut self, first: &Meta) -> Result<(), DataDirError> {
        for (path, error) in std::mem::take(&mut self.unavailable) {
            if error.is_some() || self.may_be_missing_directory(&path) {
                self.unavailable.push((path, error));
                continue;
            }
            fs::create_dir_all(&path).map_err(io_error("create", &path))?;
            let (lock, id) = (Some(lock(&path)?), new_id()?);
            let meta = Meta {
                id: Some(id),
                metadata_id: first.id,
                ..first.clone()
            };
            store_meta(&path, &meta)?;
            millrace_log::info!(path = %path.display(), %id, "formatted a new data directory");
            self.online.push(OnlineDirectory {
                id,
                path,
                meta,
                logs: None,
                lock,
            });
        }
        Ok(())
    }

    /// Stores the table with the current paths, without retired directories that have no partitions.
    fn record_directories(&mut self) -> Result<(), DataDirError> {
        let is_needed = |(id, path): &(DirectoryId, &Path)| {
            // A rebuilt table may still lack the logs that are only in that directory's journals.
            let is_unseen = self.table.is_rebuilt && !self.settings.lost.contains(id);
            is_unseen || self.table.has_partitions(*id) || self.is_unavailable(path)
        };
        let needed: BTreeSet<DirectoryId> =
            self.missing().filter(is_needed).map(|(id, _)| id).collect();
        self.table.directories.retain(|id, _| needed.contains(id));
        for directory in &self.online {
            if directory.logs.is_none() {
                let logs = directory.path.join(LOGS_DIR);
                fs::create_dir_all(&logs).map_err(io_error("create", &logs))?;
                sync_directory(&directory.path)?;
            }
            self.table
                .directories
                .insert(directory.id, directory.path.clone());
        }
        self.table.write(&self.online[0].path)
    }

    /// Returns the state of each directory, beginning with those that are online.
    fn states(&self) -> Vec<DirectoryState> {
        let online = self
            .online
            .iter()
            .map(|it| DirectoryState::new(&it.path, Some(it.id)));
        let mut states: Vec<DirectoryState> = online.collect();
        states.iter().for_each(DirectoryState::measure_space);
        let log_dirs = self.settings.log_dirs;
        states[0].holds_logs =
            log_dirs.is_empty() || log_dirs.iter().any(|it| absolute(it) == states[0].path);
        let unavailable = self.unavailable.iter().map(|(path, _)| path);
        let unformatted: Vec<&PathBuf> = unavailable.filter(|path| !self.is_known(path)).collect();
        for (id, path) in self.missing() {
            let mut state = DirectoryState::new(path, Some(id));
            state.holds_logs = self.is_unavailable(path);
            // A new path may be this directory's, mistyped.
            let is_removed = !state.holds_logs && unformatted.is_empty();
            let lost = self.settings.lost.contains(&id).then_some(Retirement::Lost);
            state.retirement = lost.or(is_removed.then_some(Retirement::Removed));
            state.fail(self.reason(id, &state));
            states.push(state);
        }
        for path in unformatted {
            let state = DirectoryState::new(path, None);
            state.fail(
                "a new directory is not formatted while one with partitions is missing".into(),
            );
            states.push(state);
        }
        states
    }

    fn reason(&self, id: DirectoryId, state: &DirectoryState) -> String {
        let cause = match self
            .unavailable
            .iter()
            .find(|(path, _)| *path == state.path)
        {
            _ if state.retirement == Some(Retirement::Lost) => {
                return "it is in lost.log.dirs".into();
            }
            Some((_, Some(error))) => error.to_string(),
            Some((_, None)) => {
                "the directory is empty or missing, so its disk may not be mounted".into()
            }
            None => "it is no longer in log.dirs".into(),
        };
        format!("{cause}; if its data is lost, set lost.log.dirs={id}")
    }

    /// Returns the directories in the table that were not found.
    fn missing(&self) -> impl Iterator<Item = (DirectoryId, &Path)> {
        let known = self
            .table
            .directories
            .iter()
            .map(|(id, path)| (*id, path.as_path()));
        known.filter(|(id, _)| !self.is_online(*id))
    }

    /// Returns whether an empty path could be the mount point of a directory that is still needed.
    fn may_be_missing_directory(&self, path: &Path) -> bool {
        self.missing().any(|(id, recorded_path)| {
            !self.settings.lost.contains(&id)
                && (recorded_path == path || self.table.has_partitions(id))
        })
    }

    fn is_online(&self, id: DirectoryId) -> bool {
        self.online.iter().any(|it| it.id == id)
    }

    fn is_unavailable(&self, path: &Path) -> bool {
        self.unavailable.iter().any(|(it, _)| it == path)
    }

    fn is_known(&self, path: &Path) -> bool {
        self.table.directories.values().any(|it| it == path)
    }
}

/// Locks and reads a directory. Returns `None`, and writes nothing, if it is empty or missing.
fn inspect(path: PathBuf, node: BrokerId) -> Result<Option<OnlineDirectory>, DataDirError> {
    if !path.try_exists().map_err(io_error("open", &path))? {
        return Ok(None);
    }
    let Some(meta) = read_meta(&path, node)? else {
        return Ok(None);
    };
    let (Some(id), Some(_)) = (meta.id, meta.metadata_id) else {
        return mismatch(
            &path,
            "holds cluster metadata; list it first in log.dirs, or name it in metadata.log.dir",
        );
    };
    let file = lock(&path)?;
    // Reads may come from the kernel's caches, so only this detects a hung or failed disk.
    file.sync_all().map_err(io_error("sync", &path))?;
    let lock = Some(file);
    remove_unfinished_journals(&path);
    let logs = list_logs(&path)?;
    Ok(Some(OnlineDirectory {
        id,
        path,
        meta,
        logs,
        lock,
    }))
}

fn store_meta(directory: &Path, meta: &Meta) -> Result<(), DataDirError> {
    write_meta(directory, meta)?;
    sync_directory(directory)
}

fn new_id() -> Result<DirectoryId, DataDirError> {
    let random =
        random_cluster_id().map_err(io_error("read random bytes from", Path::new("getrandom")));
    Ok(DirectoryId(random?.0))
}

fn mismatch<T>(path: &Path, reason: impl Into<String>) -> Result<T, DataDirError> {
    Err(DataDirError::Mismatch {
        path: path.to_owned(),
        reason: reason.into(),
    })
}

/// Removes the copies of interrupted moves.
fn remove_partial_copies(logs: &Path) -> Result<(), DataDirError> {
    for entry in fs::read_dir(logs).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().ends_with(MOVING_SUFFIX) {
            fs::remove_dir_all(entry.path()).map_err(io_error("remove", &entry.path()))?;
        }
    }
    Ok(())
}
