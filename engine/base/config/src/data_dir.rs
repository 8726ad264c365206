//! The data directory: its lock, its identity, and the record of how the last run ended.
//!
//! | name | content |
//! | --- | --- |
//! | `lock` | locked (flock) by the running broker; contains its process ID |
//! | `meta.properties` | layout version, cluster ID, node ID, start epoch, checksum |
//! | `meta.properties.copy` | the same; used if that file is damaged or missing |
//! | `clean-shutdown` | exists only between a clean shutdown and the next start; contains that run's broker epoch |
//! | `logs/`, `metadata/` | the partitions and the cluster metadata |
//! | `clock` | the last reading of the wall clock, against which the next start is checked |
//! | `disk-probe` | one block that a cluster member overwrites to measure its disk; never read |
//! | `journal/` | batches not yet written to their logs, when the device is short of IOPS |
//! | `placement` | with several directories: their IDs, and the directory of each partition |
//!
//! At startup the broker takes the lock, reads `meta.properties`, increments the epoch, removes the
//! clean-shutdown marker, and makes both changes durable, in that order. An epoch is therefore
//! never reused, and a killed broker never appears to have shut down cleanly. `meta.properties` is
//! replaced atomically by a rename.
//!
//! **Invariant:** while a [`DataDir`] exists, no other process has one for the same directory.

mod copies;
mod discovery;
mod error;
mod files;
mod layout;
mod meta;
mod placement;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod upgrades;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, LeaderEpoch};
use millrace_replication::cluster::NO_LOGS;

pub use copies::JournalLogs;
pub use discovery::DirectorySettings;
use discovery::Discovery;
pub use error::DataDirError;
use error::io_error;
use files::{LOCK, lock, remove_unfinished_journals, sync_directory};
use meta::{MAX_META_LEN, META, Meta, check_cluster, next_start, read_meta, write_meta};
pub use placement::DirectorySet;
pub use state::{DirectoryIndex, DirectoryState, Retirement};
pub use upgrades::{
    raise_layout_for_companions, raise_layout_for_eviction_suspension, raise_layout_for_evictions,
    raise_layout_for_journals, raise_layout_for_mirrors, raise_layout_for_transactions,
};

/// The subdirectory that holds the cluster metadata.
pub const METADATA_DIR: &str = "metadata";

const CLEAN_MARKER: &str = "clean-shutdown";

/// The prefix of the broker epoch in the clean-shutdown marker.
const EPOCH_PREFIX: &str = "broker.epoch=";

/// How the previous run on a data directory ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastShutdown {
    /// The directory is new.
    None,
    /// All data was flushed.
    Clean,
    /// The broker was killed, or the host crashed.
    Unclean,
}

/// The data directory that holds the metadata, and the broker's other ones, locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    meta: Meta,
    last_shutdown: LastShutdown,
    previous_broker_epoch: Option<BrokerEpoch>,
    directories: Arc<DirectorySet>,
    /// Closing a file releases its lock.
    _locks: Vec<File>,
}

impl DataDir {
    /// Locks the directory, creating it if necessary, and durably starts a new epoch.
    ///
    /// # Errors
    /// The directory cannot be used. If it fails validation, only the lock file has been modified.
    pub fn open(path: &Path, node: BrokerId) -> Result<Self, DataDirError> {
        Self::open_in(path, node, None)
    }

    /// Like [`Self::open`], for a broker of the given cluster. If `cluster` is `None`, a new
    /// directory gets a random cluster ID and an existing one keeps its ID.
    ///
    /// # Errors
    /// As for [`Self::open`], or the directory belongs to another cluster.
    pub fn open_in(
        path: &Path,
        node: BrokerId,
        cluster: Option<ClusterId>,
    ) -> Result<Self, DataDirError> {
        Self::open_all(path, node, cluster, &DirectorySettings::default())
    }

    /// Like [`Self::open_in`], with further directories. Those that cannot be read are offline.
    ///
    /// # Errors
    /// As for [`Self::open_in`], or the directories do not belong together.
    pub fn open_all(
        path: &Path,
        node: BrokerId,
        cluster: Option<ClusterId>,
        settings: &DirectorySettings<'_>,
    ) -> Result<Self, DataDirError> {
        if !path.join(META).exists() {
            settings.check_mounted(path)?;
        }
        fs::create_dir_all(path).map_err(io_error("create", path))?;
        let mut locks = vec![lock(path)?];
        let stored = read_meta(path, node)?;
        check_cluster(path, stored.as_ref(), cluster)?;
        let clean = path.join(CLEAN_MARKER);
        let last_shutdown = match &stored {
            None => LastShutdown::None,
            Some(_) if clean.exists() => LastShutdown::Clean,
            Some(_) => LastShutdown::Unclean,
        };
        let mut meta = next_start(stored, node, cluster)?;
        let directories = match Discovery::discover(path, &meta, settings)? {
            Some(discovery) => discovery.open(&mut meta, &mut locks)?,
            None => DirectorySet::single(path),
        };
        let may_have_logs =
            |it: &Arc<DirectoryState>| it.failure().is_some() || has_logs(it.path());
        let previous_broker_epoch =
            match directories.all().iter().any(may_have_logs) && !directories.is_rebuilt() {
                true => read_clean_marker(&clean)?,
                false => Some(NO_LOGS),
            };
        remove_unfinished_journals(path);
        write_meta(path, &meta)?;
        match fs::remove_file(&clean) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("remove", &clean)(error));
            }
            _ => sync_directory(path)?,
        }
        let (display_path, epoch) = (path.display(), meta.epoch);
        millrace_log::info!(path = %display_path, epoch, ?last_shutdown, "data directory");
        Ok(Self {
            path: path.to_owned(),
            meta,
            last_shutdown,
            previous_broker_epoch,
            directories: Arc::new(directories),
            _locks: locks,
        })
    }

    /// Checks that no other process holds the directory, without keeping the lock.
    ///
    /// # Errors
    /// [`DataDirError::InUse`], or the lock file cannot be opened.
    pub fn probe(path: &Path) -> Result<(), DataDirError> {
        if path.join(LOCK).exists() {
            lock(path).map(drop)
        } else {
            Ok(())
        }
    }

    /// Durably records a clean shutdown for the next start. All data must have been flushed.
    ///
    /// # Errors
    /// The marker cannot be written or synced.
    pub fn mark_clean(&self) -> Result<(), DataDirError> {
        self.write_clean_marker("")
    }

    /// Like [`Self::mark_clean`], but also records the current broker epoch (replication rule R11:
    /// a broker that returns from this epoch has lost no data).
    ///
    /// # Errors
    /// The marker cannot be written or synced.
    pub fn mark_clean_with_epoch(&self, broker_epoch: BrokerEpoch) -> Result<(), DataDirError> {
        self.write_clean_marker(&format!("{EPOCH_PREFIX}{broker_epoch}\n"))
    }

    fn write_clean_marker(&self, text: &str) -> Result<(), DataDirError> {
        // A directory that has failed may lack records that were acknowledged from memory.
        if self
            .directories
            .all()
            .iter()
            .any(|it| it.failure().is_some())
        {
            return Ok(());
        }
        let path = self.path.join(CLEAN_MARKER);
        let mut file = File::create(&path).map_err(io_error("create", &path))?;
        file.write_all(text.as_bytes())
            .map_err(io_error("write", &path))?;
        file.sync_all().map_err(io_error("sync", &path))?;
        sync_directory(&self.path)
    }

    /// Returns all directories of the broker.
    #[must_use]
    pub fn directories(&self) -> &Arc<DirectorySet> {
        &self.directories
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the broker epoch of the previous run, if it had one and shut down cleanly. Returns
    /// [`NO_LOGS`] if the directory contains no logs.
    #[must_use]
    pub fn previous_broker_epoch(&self) -> Option<BrokerEpoch> {
        self.previous_broker_epoch
    }

    /// Returns the cluster ID: the configured one, or the one generated when the directory was
    /// created.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.meta.cluster_id
    }

    /// Returns the start epoch of this run, which is one more than the previous run's.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.meta.epoch)
    }

    /// Returns how the previous run ended.
    #[must_use]
    pub fn last_shutdown(&self) -> LastShutdown {
        self.last_shutdown
    }
}

/// Returns whether any partition log exists. Assumes that one does if the directory cannot be read.
fn has_logs(path: &Path) -> bool {
    match fs::read_dir(path.join(millrace_storage::LOGS_DIR)) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Reads the broker epoch from the clean-shutdown marker. Returns `None` if the broker had no epoch
/// or the marker is missing or truncated; the broker is then assumed to have lost data.
fn read_clean_marker(path: &Path) -> Result<Option<BrokerEpoch>, DataDirError> {
    let text = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path)(error)),
        Ok(file) => {
            let mut bytes = Vec::new();
            file.take(MAX_META_LEN)
                .read_to_end(&mut bytes)
                .map_err(io_error("read", path))?;
            String::from_utf8_lossy(&bytes).into_owned()
        }
    };
    let line = text.strip_prefix(EPOCH_PREFIX);
    let number = line.and_then(|line| line.strip_suffix('\n'));
    Ok(number.and_then(|number| number.parse().ok()))
}
