//! The errors of opening and updating a data directory.

use std::io;
use std::path::{Path, PathBuf};

use millrace_model::ClusterId;

use super::layout::LAST_LAYOUT;
use super::meta::META;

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
    #[error("data directory {path} is in use by another broker{}", process_suffix(.pid))]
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
        "{path} has layout version {version}, but this broker knows up to {LAST_LAYOUT}; run the version that made it or a later one"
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
    Corrupt {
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
    /// The directory would be formatted, but its disk is not mounted.
    #[error(
        "{path} has no data, and nothing is mounted at {mount_point}; mount that disk, or remove its line from /etc/fstab"
    )]
    Unmounted {
        /// The directory.
        path: PathBuf,
        /// The mount point that should contain it.
        mount_point: PathBuf,
    },
    /// The start epoch has reached its maximum.
    #[error("the data directory has been opened 4294967295 times and has no epochs left")]
    EpochsExhausted,
}

fn process_suffix(pid: &Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

pub(super) fn io_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io {
        operation,
        path,
        source,
    }
}
