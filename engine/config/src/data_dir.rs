//! The data directory: its lock, its identity, and the record of how the last run ended.
//!
//! | name | content |
//! | --- | --- |
//! | `lock` | locked (flock) by the running broker; contains its process ID |
//! | `meta.properties` | layout version, cluster ID, node ID, start epoch, checksum |
//! | `clean-shutdown` | exists only between a clean shutdown and the next start; contains that run's broker epoch |
//! | `logs/`, `metadata/` | the partitions and the cluster metadata |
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

mod discovery;
mod placement;
mod state;
mod table;

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, DirectoryId, LeaderEpoch};

use millrace_replication::cluster::NO_LOGS;

use millrace_controller::random_cluster_id;

pub use discovery::DirectorySettings;
use discovery::Discovery;
pub use placement::DirectorySet;
pub use state::{DirectoryIndex, DirectoryState, Retirement};

/// The subdirectory that holds the cluster metadata.
pub const METADATA_DIR: &str = "metadata";

const LOCK: &str = "lock";
const META: &str = "meta.properties";
const NEW_META: &str = "meta.properties.new";
const CLEAN: &str = "clean-shutdown";

/// The prefix of the broker epoch in the clean-shutdown marker.
const CLEAN_EPOCH: &str = "broker.epoch=";

/// The initial layout version.
const FIRST_LAYOUT: u32 = 1;

/// The layout version from the first transaction on. Earlier releases would treat transactions in
/// the logs as corruption.
const LAYOUT_WITH_TRANSACTIONS: u32 = 2;

/// The layout version set before the first journal is created, and kept afterwards. Earlier
/// releases would ignore the journals and lose the batches that are only stored there.
const LAYOUT_WITH_JOURNALS: u32 = 3;

/// The layout version set before the first companion log is created. Earlier releases would ignore
/// these logs and discard their batches in the journals.
const LAYOUT_WITH_COMPANIONS: u32 = 4;

/// The layout version set before a second directory is used. Earlier releases would recreate the
/// logs of the other directories empty.
const LAYOUT_WITH_DIRECTORIES: u32 = 5;

/// The layout version set before the first segment is evicted to an object store. Earlier releases
/// would take the local start offset for the log start offset.
const LAYOUT_WITH_EVICTIONS: u32 = 6;

/// Serializes updates of `meta.properties` by different shards.
static CHANGING: Mutex<()> = Mutex::new(());

/// Maximum length of `meta.properties`, which has only a few short lines.
const MAX_META_LEN: u64 = 4096;

/// Entries allowed in an unused directory: the lock, the leftover of an interrupted first start,
/// and `lost+found`.
const NAMES_OF_AN_UNUSED_DIRECTORY: [&str; 3] = [LOCK, NEW_META, "lost+found"];

/// The reason a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The operating system error.
        source: io::Error,
    },
    /// Another broker holds the lock.
    #[error("data directory {path} is in use by another broker{}", process(.pid))]
    InUse {
        /// The directory.
        path: PathBuf,
        /// That broker's process ID, if known.
        pid: Option<u32>,
    },
    /// The directory is not empty and is not a Millrace data directory.
    #[error(
        "{path} is not a data directory: it has no {META}, but `{found}`; name an empty directory, or restore {META} from a copy"
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the names found.
        found: String,
    },
    /// The layout version is from a later Millrace release.
    #[error(
        "{path} has layout version {version}, but this broker knows up to {LAYOUT_WITH_EVICTIONS}; run the version that made it or a later one"
    )]
    Version {
        /// The path of `meta.properties`.
        path: PathBuf,
        /// The stored layout version.
        version: u32,
    },
    /// The directory belongs to another broker.
    #[error("{path} belongs to node.id {found}, but this broker is configured as {configured}")]
    Node {
        /// The path of `meta.properties`.
        path: PathBuf,
        /// The stored node ID.
        found: u32,
        /// The configured node ID.
        configured: u32,
    },
    /// The directory belongs to another cluster.
    #[error("{path} belongs to cluster.id {found}, but this broker is configured for {configured}")]
    Cluster {
        /// The path of `meta.properties`.
        path: PathBuf,
        /// The stored cluster ID.
        found: String,
        /// The configured cluster ID.
        configured: ClusterId,
    },
    /// `meta.properties` is corrupt.
    #[error("{path} is damaged: {reason}; restore it from a copy")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The configured directories do not belong together.
    #[error("{path} {reason}")]
    Mismatch {
        /// The directory.
        path: PathBuf,
        /// The problem and its remedy, as the rest of a sentence.
        reason: String,
    },
    /// The start epoch has reached its maximum.
    #[error("the data directory has been opened 4294967295 times and has no epochs left")]
    EpochsSpent,
}

fn process(pid: &Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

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
    clean_from: Option<BrokerEpoch>,
    directories: Arc<DirectorySet>,
    /// Closing a file releases its lock.
    _locks: Vec<File>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Meta {
    version: u32,
    cluster_id: String,
    node_id: u32,
    epoch: u32,
    /// Set once the broker has had several directories.
    id: Option<DirectoryId>,
    /// The directory that holds the metadata, unless this one does.
    metadata_id: Option<DirectoryId>,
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
        fs::create_dir_all(path).map_err(io_error("create", path))?;
        let mut locks = vec![lock(path)?];
        let stored = read_meta(path, node)?;
        check_cluster(path, stored.as_ref(), cluster)?;
        let clean = path.join(CLEAN);
        let last_shutdown = match &stored {
            None => LastShutdown::None,
            Some(_) if clean.exists() => LastShutdown::Clean,
            Some(_) => LastShutdown::Unclean,
        };
        let mut meta = next_life(stored, node, cluster)?;
        let directories = match Discovery::of(path, &meta, settings)? {
            Some(discovery) => discovery.open(&mut meta, &mut locks)?,
            None => DirectorySet::single(path),
        };
        let may_have_logs =
            |it: &Arc<DirectoryState>| it.failure().is_some() || has_logs(it.path());
        let clean_from =
            match directories.all().iter().any(may_have_logs) && !directories.is_rebuilt() {
                true => read_clean(&clean)?,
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
        let (shown, epoch) = (path.display(), meta.epoch);
        millrace_log::info!(path = %shown, epoch, ?last_shutdown, "data directory");
        Ok(Self {
            path: path.to_owned(),
            meta,
            last_shutdown,
            clean_from,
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
        self.write_clean("")
    }

    /// Like [`Self::mark_clean`], but also records the current broker epoch (replication rule R11:
    /// a broker that returns from this epoch has lost no data).
    ///
    /// # Errors
    /// The marker cannot be written or synced.
    pub fn mark_clean_of(&self, broker_epoch: BrokerEpoch) -> Result<(), DataDirError> {
        self.write_clean(&format!("{CLEAN_EPOCH}{broker_epoch}\n"))
    }

    fn write_clean(&self, text: &str) -> Result<(), DataDirError> {
        // A directory that has failed may lack records that were acknowledged from memory.
        if self
            .directories
            .all()
            .iter()
            .any(|it| it.failure().is_some())
        {
            return Ok(());
        }
        let path = self.path.join(CLEAN);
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
    pub fn clean_from(&self) -> Option<BrokerEpoch> {
        self.clean_from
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

impl Meta {
    fn to_text(&self) -> String {
        let Self {
            version,
            cluster_id,
            node_id,
            epoch,
            id,
            metadata_id,
        } = self;
        let mut text = format!(
            "version={version}\ncluster.id={cluster_id}\nnode.id={node_id}\nstart.epoch={epoch}\n"
        );
        text.extend(id.map(|id| format!("directory.id={id}\n")));
        text.extend(metadata_id.map(|id| format!("metadata.directory.id={id}\n")));
        let checksum = crc32c::crc32c(text.as_bytes());
        writeln!(text, "checksum={checksum:08x}").expect("writing to a string does not fail");
        text
    }

    fn from_text(text: &str, path: &Path) -> Result<Self, DataDirError> {
        let damaged = |reason: String| DataDirError::Damaged {
            path: path.to_owned(),
            reason,
        };
        let value = |key: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once('='));
            let found = lines.find(|(name, _)| *name == key).map(|(_, value)| value);
            found.ok_or_else(|| damaged(format!("it has no line {key}=")))
        };
        let number = |key: &str| {
            value(key)?
                .parse::<u32>()
                .map_err(|_| damaged(format!("{key} is not a number")))
        };
        let version = number("version")?;
        if !(FIRST_LAYOUT..=LAYOUT_WITH_EVICTIONS).contains(&version) {
            return Err(DataDirError::Version {
                path: path.to_owned(),
                version,
            });
        }
        let id = |key: &str| value(key).ok()?.parse().ok();
        let meta = Self {
            version,
            cluster_id: value("cluster.id")?.to_owned(),
            node_id: number("node.id")?,
            epoch: number("start.epoch")?,
            id: id("directory.id"),
            metadata_id: id("metadata.directory.id"),
        };
        if meta.to_text() != text {
            return Err(damaged("its checksum does not match".to_owned()));
        }
        Ok(meta)
    }
}

/// Durably raises the layout version of this process's data directory so that logs may contain
/// transactions. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn admit_transactions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_TRANSACTIONS)
}

/// Durably raises the layout version of this process's data directory so that it may contain
/// journals with batches not yet in the logs. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn admit_journals(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_JOURNALS)
}

/// Durably raises the layout version of this process's data directory so that it may contain
/// companion logs. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn admit_companions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_COMPANIONS)
}

/// Durably raises the layout version of this process's data directory so that the start of a log
/// may be only in an object store. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn admit_evictions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_EVICTIONS)
}

fn raise_layout(directory: &Path, version: u32) -> Result<(), DataDirError> {
    let _alone = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let path = directory.join(META);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        // A simulated broker has no directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let meta = Meta::from_text(&text, &path)?;
    if meta.version >= version {
        return Ok(());
    }
    write_meta(directory, &Meta { version, ..meta })?;
    sync_directory(directory)
}

fn next_life(
    stored: Option<Meta>,
    node: BrokerId,
    cluster: Option<ClusterId>,
) -> Result<Meta, DataDirError> {
    match stored {
        Some(meta) => {
            let epoch = meta.epoch.checked_add(1).ok_or(DataDirError::EpochsSpent)?;
            Ok(Meta { epoch, ..meta })
        }
        None => {
            let draw = || {
                random_cluster_id()
                    .map_err(io_error("read random bytes from", Path::new("getrandom")))
            };
            let cluster = cluster.map_or_else(draw, Ok)?;
            Ok(Meta {
                version: FIRST_LAYOUT,
                cluster_id: cluster.to_string(),
                node_id: node.0,
                epoch: 1,
                id: None,
                metadata_id: None,
            })
        }
    }
}

fn check_cluster(
    directory: &Path,
    stored: Option<&Meta>,
    configured: Option<ClusterId>,
) -> Result<(), DataDirError> {
    match (stored, configured) {
        (Some(stored), Some(configured)) if stored.cluster_id != configured.to_string() => {
            Err(DataDirError::Cluster {
                path: directory.join(META),
                found: stored.cluster_id.clone(),
                configured,
            })
        }
        _ => Ok(()),
    }
}

/// Returns whether any partition log exists. Assumes that one does if the directory cannot be read.
fn has_logs(path: &Path) -> bool {
    match fs::read_dir(path.join(millrace_storage::LOGS_DIR)) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Removes journals whose creation was interrupted. They hold no records.
fn remove_unfinished_journals(directory: &Path) {
    let entries = fs::read_dir(directory.join("journal"))
        .into_iter()
        .flatten();
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|it| it == "new")
            && let Err(error) = fs::remove_file(&path)
        {
            millrace_log::warn!(path = %path.display(), %error, "cannot remove an unfinished journal");
        }
    }
}

/// Reads the broker epoch from the clean-shutdown marker. Returns `None` if the broker had no epoch
/// or the marker is missing or truncated; the broker is then assumed to have lost data.
fn read_clean(path: &Path) -> Result<Option<BrokerEpoch>, DataDirError> {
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
    let line = text.strip_prefix(CLEAN_EPOCH);
    let number = line.and_then(|line| line.strip_suffix('\n'));
    Ok(number.and_then(|number| number.parse().ok()))
}

fn lock(directory: &Path) -> Result<File, DataDirError> {
    let path = directory.join(LOCK);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = options.open(&path).map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            // The process ID only improves the error message, so a failed read is ignored.
            let _ = (&file).take(32).read_to_string(&mut text);
            let pid = text.trim().parse().ok();
            return Err(DataDirError::InUse {
                path: directory.to_owned(),
                pid,
            });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("lock", &path)(error)),
    }
    file.set_len(0).map_err(io_error("write", &path))?;
    writeln!(file, "{}", std::process::id()).map_err(io_error("write", &path))?;
    Ok(file)
}

fn read_meta(directory: &Path, node: BrokerId) -> Result<Option<Meta>, DataDirError> {
    let path = directory.join(META);
    let text = match File::open(&path) {
        Ok(file) => {
            let mut text = String::new();
            file.take(MAX_META_LEN)
                .read_to_string(&mut text)
                .map_err(io_error("read", &path))?;
            text
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return check_unused(directory).map(|()| None);
        }
        Err(error) => return Err(io_error("open", &path)(error)),
    };
    let meta = Meta::from_text(&text, &path)?;
    if meta.node_id != node.0 {
        return Err(DataDirError::Node {
            path,
            found: meta.node_id,
            configured: node.0,
        });
    }
    Ok(Some(meta))
}

fn check_unused(directory: &Path) -> Result<(), DataDirError> {
    for entry in fs::read_dir(directory).map_err(io_error("list", directory))? {
        let name = entry.map_err(io_error("list", directory))?.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with('.') && !NAMES_OF_AN_UNUSED_DIRECTORY.contains(&name.as_ref()) {
            let found = name.into_owned();
            return Err(DataDirError::Foreign {
                path: directory.to_owned(),
                found,
            });
        }
    }
    Ok(())
}

/// Replaces `meta.properties`. The rename is durable once the directory is synced.
fn write_meta(directory: &Path, meta: &Meta) -> Result<(), DataDirError> {
    replace_file(directory, META, &meta.to_text())
}

fn replace_file(directory: &Path, name: &str, text: &str) -> Result<(), DataDirError> {
    let (new, path) = (directory.join(format!("{name}.new")), directory.join(name));
    let mut file = File::create(&new).map_err(io_error("create", &new))?;
    file.write_all(text.as_bytes())
        .map_err(io_error("write", &new))?;
    file.sync_all().map_err(io_error("sync", &new))?;
    fs::rename(&new, &path).map_err(io_error("rename", &new))
}

fn sync_directory(path: &Path) -> Result<(), DataDirError> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(io_error("sync", path))
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io {
        operation,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const NODE: BrokerId = BrokerId(7);

    #[test]
    fn each_start_has_a_new_epoch_and_knows_how_the_last_life_ended() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("made/when/missing");
        let first = DataDir::open(&path, NODE).unwrap();
        let cluster = first.cluster_id().to_owned();
        assert_eq!(
            (first.epoch().0, first.last_shutdown()),
            (1, LastShutdown::None)
        );
        drop(first);
        let second = DataDir::open(&path, NODE).unwrap();
        assert_eq!(
            (second.epoch().0, second.last_shutdown()),
            (2, LastShutdown::Unclean)
        );
        second.mark_clean().unwrap();
        drop(second);
        let third = DataDir::open(&path, NODE).unwrap();
        assert_eq!(
            (third.epoch().0, third.last_shutdown()),
            (3, LastShutdown::Clean)
        );
        assert_eq!(third.cluster_id(), cluster);
        drop(third);
        let fourth = DataDir::open(&path, NODE).unwrap();
        assert_eq!(
            fourth.last_shutdown(),
            LastShutdown::Unclean,
            "the marker holds once"
        );
    }

    #[test]
    fn a_clean_end_names_its_life_once() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!(first.clean_from(), Some(NO_LOGS));
        fs::create_dir_all(dir.path().join("logs/of-a-partition")).unwrap();
        first.mark_clean_of(BrokerEpoch(42)).unwrap();
        drop(first);
        let second = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!(second.last_shutdown(), LastShutdown::Clean);
        assert_eq!(second.clean_from(), Some(BrokerEpoch(42)));
        drop(second);
        let third = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!(third.clean_from(), None);
        third.mark_clean().unwrap();
        drop(third);
        let fourth = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!(fourth.last_shutdown(), LastShutdown::Clean);
        assert_eq!(fourth.clean_from(), None);
        fourth.mark_clean_of(BrokerEpoch(43)).unwrap();
        drop(fourth);
        fs::remove_dir_all(dir.path().join("logs")).unwrap();
        let emptied = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!(emptied.clean_from(), Some(NO_LOGS), "what it lost counts");
    }

    #[test]
    fn a_directory_of_another_cluster_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let ours = ClusterId([1; 16]);
        let first = DataDir::open_in(dir.path(), NODE, Some(ours)).unwrap();
        assert_eq!(first.cluster_id(), ours.to_string());
        drop(first);
        let other = DataDir::open_in(dir.path(), NODE, Some(ClusterId([2; 16]))).unwrap_err();
        assert!(matches!(other, DataDirError::Cluster { .. }), "{other}");
        assert_eq!(
            DataDir::open(dir.path(), NODE).unwrap().epoch().0,
            2,
            "what was refused has not begun a life"
        );
    }

    #[test]
    fn a_directory_in_use_names_the_process() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::probe(dir.path()).unwrap();
        let held = DataDir::open(dir.path(), NODE).unwrap();
        let refused = DataDir::open(dir.path(), NODE).unwrap_err();
        let pid = std::process::id();
        assert!(
            refused.to_string().contains(&format!("(process {pid})")),
            "{refused}"
        );
        assert!(matches!(
            DataDir::probe(dir.path()),
            Err(DataDirError::InUse { .. })
        ));
        drop(held);
        DataDir::probe(dir.path()).unwrap();
    }

    #[test]
    fn files_of_somebody_else_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "").unwrap();
        let refused = DataDir::open(dir.path(), NODE).unwrap_err();
        assert!(refused.to_string().contains("`thesis.tex`"), "{refused}");
    }

    #[test]
    fn a_damaged_foreign_or_later_meta_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), NODE).unwrap());
        let path = dir.path().join(META);
        let text = fs::read_to_string(&path).unwrap();
        let with = |from: &str, to: &str| {
            fs::write(&path, text.replace(from, to)).unwrap();
            DataDir::open(dir.path(), NODE).unwrap_err()
        };
        assert!(matches!(
            with("start.epoch=1", "start.epoch=0"),
            DataDirError::Damaged { .. }
        ));
        assert!(matches!(
            with("start.epoch=1\n", ""),
            DataDirError::Damaged { .. }
        ));
        assert!(matches!(
            with("version=1", "version=9"),
            DataDirError::Version { version: 9, .. }
        ));
        fs::write(&path, text).unwrap();
        let other = DataDir::open(dir.path(), BrokerId(8)).unwrap_err();
        assert!(matches!(
            other,
            DataDirError::Node {
                found: 7,
                configured: 8,
                ..
            }
        ));
    }

    #[test]
    fn a_directory_with_transactions_says_so_from_life_to_life() {
        let dir = tempfile::tempdir().unwrap();
        let version = || {
            let text = fs::read_to_string(dir.path().join(META)).unwrap();
            text.lines().next().unwrap().to_owned()
        };
        drop(DataDir::open(dir.path(), NODE).unwrap());
        assert_eq!(version(), "version=1");
        admit_transactions(dir.path()).unwrap();
        admit_transactions(dir.path()).unwrap();
        assert_eq!(version(), "version=2");
        let next = DataDir::open(dir.path(), NODE).unwrap();
        assert_eq!((version().as_str(), next.epoch().0), ("version=2", 2));
    }

    #[test]
    fn journals_raise_the_layout_of_any_directory() {
        for with_transactions in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            drop(DataDir::open(dir.path(), NODE).unwrap());
            if with_transactions {
                admit_transactions(dir.path()).unwrap();
            }
            admit_journals(dir.path()).unwrap();
            admit_transactions(dir.path()).unwrap();
            let text = fs::read_to_string(dir.path().join(META)).unwrap();
            assert!(text.starts_with("version=3\n"), "{text}");
            assert_eq!(DataDir::open(dir.path(), NODE).unwrap().epoch().0, 2);
        }
    }

    #[test]
    fn the_meta_file_is_as_documented() {
        let meta = Meta {
            version: 1,
            cluster_id: "c0ffee".to_owned(),
            node_id: 3,
            epoch: 12,
            id: None,
            metadata_id: None,
        };
        assert_eq!(
            meta.to_text(),
            "version=1\ncluster.id=c0ffee\nnode.id=3\nstart.epoch=12\nchecksum=bb83b1f1\n"
        );
    }
}
