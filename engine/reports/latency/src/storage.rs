//! A broker's report of its data directories and object stores.
//!
//! Absent fields are read as their defaults, so that releases can add fields.

use serde::{Deserialize, Serialize};

use crate::display::{age, size};

/// The diagnostic page that returns a [`StorageDocument`] as JSON.
pub const PATH: &str = "/storage";

/// The storage of one broker. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageDocument {
    /// The broker ID.
    pub broker: u32,
    /// The data directories.
    pub directories: Vec<DirectoryEntry>,
    /// The number of replicas that are moving between directories.
    pub moving: u64,
    /// The moves that have failed, followed by those in progress. The list may be truncated.
    pub moves: Vec<MoveEntry>,
    /// The broker's own store, followed by the sources of read-only topics.
    pub stores: Vec<StoreEntry>,
    /// Totals of tiered storage.
    pub tiering: TieringTotals,
    /// The partitions with records to upload: first the stalled ones, then by age. The list may be
    /// truncated.
    pub backlogs: Vec<BacklogEntry>,
}

/// A data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectoryEntry {
    /// The absolute path.
    pub path: String,
    /// One of [`DirectoryEntry::STATES`].
    pub state: String,
    /// The reason why it is offline.
    pub failure: Option<String>,
    /// Whether it receives no new replicas.
    pub cordoned: bool,
    /// Whether it contains the cluster metadata.
    pub metadata: bool,
    /// The size of its file system.
    pub total_bytes: Option<u64>,
    /// The space that is available to the broker.
    pub usable_bytes: Option<u64>,
    /// The space that files occupy. Reserved blocks are neither used nor usable.
    pub used_bytes: Option<u64>,
    /// The number of its replicas.
    pub replicas: u64,
    /// The size of its replicas.
    pub log_bytes: u64,
}

/// A replica that moves between two directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveEntry {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The target directory.
    pub to: String,
    /// Bytes in the target directory.
    pub copied_bytes: u64,
    /// Bytes to copy, or `None` while the move is queued.
    pub remaining_bytes: Option<u64>,
    /// The reason why the move was abandoned.
    pub failure: Option<String>,
}

/// The directory of a replica. `/storage?topic=NAME` returns a list of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementEntry {
    /// The partition.
    pub partition: u32,
    /// The directory, or `None` before the replica is first used.
    pub directory: Option<String>,
    /// The target of the move in progress.
    pub moving_to: Option<String>,
    /// The reason why the last move was abandoned.
    pub failure: Option<String>,
}

/// An object store, with the requests since the broker started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreEntry {
    /// The name in `remote.storage.sources`, or `None` for the broker's own store.
    pub source: Option<String>,
    /// The location, without credentials.
    pub url: String,
    /// The reason why the store cannot be used now.
    pub failure: Option<String>,
    /// Write requests.
    pub puts: u64,
    /// Read requests.
    pub gets: u64,
    /// List requests.
    pub lists: u64,
    /// Delete requests.
    pub deletes: u64,
    /// Requests that failed.
    pub errors: u64,
    /// Requests that the store throttled.
    pub throttled: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Bytes read.
    pub read_bytes: u64,
}

/// Totals of tiered storage. Sizes and backlogs cover the partitions that the broker leads, so they
/// can be added across brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TieringTotals {
    /// Bytes in the store.
    pub remote_bytes: u64,
    /// Bytes to upload.
    pub backlog_bytes: u64,
    /// The age of the oldest record to upload.
    pub backlog_age_ms: u64,
    /// Partitions whose uploads fail or are overdue.
    pub stalled_partitions: u64,
    /// The cause in the stalled partition with the oldest record.
    pub stall_cause: Option<String>,
    /// Partitions that reject appends because their backlog fills the disk.
    pub refusing_partitions: u64,
    /// Partitions whose reads from a store fail.
    pub unreadable_partitions: u64,
    /// The error in one of those partitions.
    pub read_failure: Option<String>,
    /// The reason why snapshots of the metadata or purges of deleted topics fail.
    pub backup_failure: Option<String>,
    /// Memory in use by records that were read from a store.
    pub cache_bytes: u64,
    /// Reads of remote records that were served from memory.
    pub cache_hits: u64,
    /// Reads that had to wait for a store.
    pub cache_misses: u64,
}

/// A partition with records that are not uploaded yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BacklogEntry {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Bytes to upload.
    pub bytes: u64,
    /// The age of the oldest record to upload.
    pub age_ms: u64,
    /// Whether the upload fails or is overdue.
    pub stalled: bool,
    /// What the upload waits for.
    pub cause: String,
}

impl DirectoryEntry {
    /// The states of a directory.
    pub const STATES: [&'static str; 5] = ["online", "offline", "full", "hung", "slow"];
}

impl StorageDocument {
    /// Describes all problems, without naming topics.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = self.directory_problems();
        problems.extend(self.store_problems());
        problems.extend(self.upload_problems());
        problems
    }

    /// Describes the directories that have a fault. The fault of a broker's only directory is
    /// reported as [`crate::ProblemsDocument::disk`] instead.
    #[must_use]
    pub fn directory_problems(&self) -> Vec<String> {
        let has_several = self.directories.len() > 1;
        let faulty = self
            .directories
            .iter()
            .filter(|it| has_several && it.state != "online");
        let describe = |it: &DirectoryEntry| match &it.failure {
            Some(reason) => format!("directory {} is offline: {reason}", it.path),
            None => format!("directory {} is {}", it.path, it.state),
        };
        faulty.map(describe).collect()
    }

    /// Describes the working directories that have less than a twentieth of their disk left.
    #[must_use]
    pub fn nearly_full_directories(&self) -> Vec<String> {
        let describe = |it: &DirectoryEntry| {
            let (free, total) = (it.usable_bytes?, it.total_bytes?);
            (it.state == "online" && free < total / 20).then(|| {
                format!(
                    "directory {} has {} left; add space or lower the retention",
                    it.path,
                    size(free as f64)
                )
            })
        };
        self.directories.iter().filter_map(describe).collect()
    }

    /// Describes the failures of stores, and of reads and backups that use them.
    #[must_use]
    pub fn store_problems(&self) -> Vec<String> {
        let stores = self.stores.iter().filter_map(|it| {
            let reason = it.failure.as_ref()?;
            Some(format!("the store {} cannot be used: {reason}", it.url))
        });
        let count = partitions(self.tiering.unreadable_partitions);
        let reads = self.tiering.read_failure.iter();
        let reads = reads.map(|reason| format!("remote reads fail in {count}: {reason}"));
        let backup = self.tiering.backup_failure.iter();
        let backup = backup.map(|reason| format!("metadata backups or purges fail: {reason}"));
        stores.chain(reads).chain(backup).collect()
    }

    /// Describes stalled uploads and their effect on producers.
    #[must_use]
    pub fn upload_problems(&self) -> Vec<String> {
        let totals = &self.tiering;
        let stalled = totals.stall_cause.iter().map(|cause| {
            format!(
                "uploads are stalled in {} (backlog {}, oldest record {}): {cause}",
                partitions(totals.stalled_partitions),
                size(totals.backlog_bytes as f64),
                age(totals.backlog_age_ms as f64 / 1e3),
            )
        });
        let rejecting = (totals.refusing_partitions > 0).then(|| {
            let count = partitions(totals.refusing_partitions);
            format!("appends to {count} are refused until uploads free disk space")
        });
        stalled.chain(rejecting).collect()
    }
}

fn partitions(count: u64) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}
