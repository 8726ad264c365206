//! The identity and the health of one data directory, which all shards share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{fs, io};

use millrace_controller::FullFiles;
use millrace_model::{DirectoryId, LogId};
use millrace_replication::cluster::DiskFault;

use super::meta::{META, Meta};
use crate::file_system::{self, Space};

/// The position of a directory in this run of the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DirectoryIndex(pub u16);

impl DirectoryIndex {
    /// The directory that holds the metadata.
    pub const METADATA: Self = Self(0);
}

/// The operator's decision about a directory that is gone but still has partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retirement {
    /// It is no longer configured. A replica is recreated if another one leads.
    Removed,
    /// It is in `lost.log.dirs`. All its replicas are recreated.
    Lost,
}

/// One data directory of a broker.
#[derive(Debug, Default)]
pub struct DirectoryState {
    pub(super) index: DirectoryIndex,
    pub(super) id: Option<DirectoryId>,
    pub(super) path: PathBuf,
    pub(super) holds_logs: bool,
    pub(super) retirement: Option<Retirement>,
    /// Whether the directory is one of several, whose space a probe measures.
    pub(super) is_probed: bool,
    failure: OnceLock<String>,
    full_files: FullFiles,
    status: Mutex<Status>,
    /// The logs whose records a drain has had to leave in a journal, each with its number.
    undrained_logs: OnceLock<BTreeMap<LogId, u32>>,
}

#[derive(Debug, Default)]
struct Status {
    fault: Option<DiskFault>,
    space: Option<Space>,
    probe_latency: Duration,
    is_cordoned: bool,
}

impl DirectoryState {
    pub(super) fn new(path: &Path, id: Option<DirectoryId>) -> Self {
        Self {
            id,
            path: absolute(path),
            holds_logs: true,
            ..Self::default()
        }
    }

    /// Records the result of the start's drain, before any log is opened.
    pub fn set_undrained_logs(&self, logs: BTreeMap<LogId, u32>) {
        self.undrained_logs.get_or_init(|| logs);
    }

    /// Returns the number of a journal that is not in use, but has records that `log` may lack.
    pub fn undrained_journal(&self, log: LogId) -> Option<u32> {
        self.undrained_logs.get()?.get(&log).copied()
    }

    /// Takes the directory offline until the broker restarts. The first reason is kept.
    pub fn fail(&self, reason: String) {
        if self.failure.set(reason).is_ok() {
            millrace_log::error!(
                path = %self.path.display(),
                id = self.id.map(|id| id.to_string()),
                reason = self.failure(),
                "a data directory is offline"
            );
        }
    }

    /// Records the result of the probes.
    pub fn set_health(&self, fault: Option<DiskFault>, probe_latency: Duration) {
        let mut status = self.status();
        (status.fault, status.probe_latency) = (fault, probe_latency);
    }

    /// Sets whether new partitions avoid this directory.
    pub fn set_cordoned(&self, is_cordoned: bool) {
        self.status().is_cordoned = is_cordoned;
    }

    /// Checks that the directory is still mounted, and measures its space. This call blocks.
    ///
    /// # Errors
    /// `meta.properties` cannot be read, or belongs to another directory.
    pub fn verify(&self) -> io::Result<()> {
        // A simulated directory has no ID and no files.
        if self.id.is_none() {
            return Ok(());
        }
        let path = self.path.join(META);
        let meta = Meta::from_text(&fs::read_to_string(&path)?, &path);
        if meta.map_err(io::Error::other)?.id != self.id {
            return Err(io::Error::other("another directory is mounted here"));
        }
        self.measure_space();
        Ok(())
    }

    /// Returns the directory's position.
    pub fn index(&self) -> DirectoryIndex {
        self.index
    }

    /// Returns the ID. A directory gets one when it is first used together with another.
    pub fn id(&self) -> Option<DirectoryId> {
        self.id
    }

    /// Returns the absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory is configured for partitions.
    pub fn holds_logs(&self) -> bool {
        self.holds_logs
    }

    /// Returns whether the directory holds the cluster metadata.
    pub fn holds_metadata(&self) -> bool {
        self.index == DirectoryIndex::METADATA
    }

    /// Returns the operator's decision, if the directory is gone.
    pub fn retirement(&self) -> Option<Retirement> {
        self.retirement
    }

    /// Returns the reason why the directory is offline.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Returns whether the directory is full, hung or slow. A broker's only directory has no fault
    /// of its own, because the broker has it.
    pub fn fault(&self) -> Option<DiskFault> {
        self.status().fault
    }

    /// Returns the space of the file system. With several directories it is that of the last probe,
    /// so that a hung disk does not block the caller.
    pub fn space(&self) -> Option<Space> {
        match self.is_probed {
            true => self.status().space.filter(|_| self.failure().is_none()),
            false => file_system::space(&self.path).ok(),
        }
    }

    /// Returns the recent duration of a durable write, or zero for a broker's only directory.
    pub fn probe_latency(&self) -> Duration {
        self.status().probe_latency
    }

    /// Returns whether new partitions avoid this directory.
    pub fn is_cordoned(&self) -> bool {
        self.status().is_cordoned
    }

    /// Returns whether the directory is healthy and open to new replicas.
    pub fn accepts_replicas(&self) -> bool {
        self.holds_logs && self.failure().is_none() && self.fault().is_none() && !self.is_cordoned()
    }

    /// Returns the count of the directory's files that are out of space.
    pub fn full_files(&self) -> &FullFiles {
        &self.full_files
    }

    pub(super) fn measure_space(&self) {
        self.set_space(file_system::space(&self.path).ok());
    }

    pub(super) fn set_space(&self, space: Option<Space>) {
        self.status().space = space;
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
