//! The load that a broker reports to the controller. Reports are never stored.

use std::cmp::Reverse;

use millrace_model::LogId;

/// Maximum replicas in a report, which then fits a native message.
const MAX_REPORTED_REPLICAS: usize = 60_000;

/// The disks and replicas of one broker.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct LoadReport {
    /// The healthy, uncordoned log directories whose file systems report their space.
    pub directories: Vec<DirectoryLoad>,
    /// The replicas that are not empty.
    pub replicas: Vec<ReplicaLoad>,
    /// An upper bound on the size of any replica that is not listed.
    pub unlisted_bytes: u64,
}

/// The space of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DirectoryLoad {
    /// The directory's index on its broker.
    pub index: u16,
    /// The used and available bytes of the file system.
    pub capacity: u64,
    /// The used bytes, including files of other programs.
    pub used: u64,
}

/// The size and traffic of a replica, including its companion logs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct ReplicaLoad {
    /// The partition.
    pub log: LogId,
    /// The index of its directory.
    pub directory: u16,
    /// The local size.
    pub bytes: u64,
    /// Bytes received from producers since the log was opened.
    pub produced: u64,
    /// Bytes sent to consumers since the log was opened.
    pub consumed: u64,
}

/// A broker's response to a request for its load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadResponse {
    /// The load, measured after the request was sent.
    Report(LoadReport),
    /// The broker's release has no load reports.
    Unsupported,
}

impl LoadReport {
    /// Creates a report of the largest replicas.
    #[must_use]
    pub fn new(directories: Vec<DirectoryLoad>, mut replicas: Vec<ReplicaLoad>) -> Self {
        replicas.retain(|it| it.bytes > 0 || it.produced > 0 || it.consumed > 0);
        let mut unlisted_bytes = 0;
        if replicas.len() > MAX_REPORTED_REPLICAS {
            replicas.select_nth_unstable_by_key(MAX_REPORTED_REPLICAS, |it| Reverse(it.bytes));
            unlisted_bytes = replicas[MAX_REPORTED_REPLICAS].bytes;
            replicas.truncate(MAX_REPORTED_REPLICAS);
        }
        Self {
            directories,
            replicas,
            unlisted_bytes,
        }
    }

    /// Finds a replica in a report that is sorted by partition.
    pub(super) fn replica(&self, log: LogId) -> Option<&ReplicaLoad> {
        let index = self.replicas.binary_search_by_key(&log, |it| it.log).ok()?;
        Some(&self.replicas[index])
    }
}

impl LoadResponse {
    pub(super) fn report(&self) -> Option<&LoadReport> {
        match self {
            Self::Report(report) => Some(report),
            Self::Unsupported => None,
        }
    }
}
