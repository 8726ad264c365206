//! This broker's health, and the observations from which it is derived.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::cluster::{DiskFault, DiskHealth};
use millrace_replication::quorum::Index;

use super::overload::Overload;

/// This broker's health, as reported to the shards and to operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// The disk fault, if any.
    pub disk: Option<DiskFault>,
    /// The reason why the broker must not serve clients, if any.
    pub outdated: Option<Outdated>,
    /// Whether the restarted quorum waits for a voter that may have later metadata.
    pub awaits_voters: bool,
}

/// Why a broker's copy of the metadata is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// The disk does not store metadata changes.
    Unstored,
    /// The broker cannot reach the controller, and a peer reports that it is fenced.
    Fenced,
    /// The broker cannot reach a majority of the voters, which may have elected other leaders.
    Isolated,
    /// The quorum has continued from an older state, and contradicts this broker's copy.
    Diverged,
}

impl Outdated {
    /// Returns the reason as a message for operators and clients.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Unstored => "the broker cannot store metadata changes on its disk",
            Self::Fenced => "the broker cannot reach the controller, which has fenced it",
            Self::Diverged => {
                "the quorum has continued from older metadata than this broker's (stop the broker, move its folder `metadata` aside and start it again)"
            }
            Self::Isolated => {
                "the broker cannot reach a majority of the voters (broker.isolation.timeout.ms)"
            }
        }
    }
}

impl fmt::Display for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}

/// Progress of a probe write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskProbe {
    /// The write has started.
    Started,
    /// The write has finished after this duration.
    Finished(Duration),
}

/// Counts the broker's files that are out of disk space. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct FullFiles(Arc<FullCount>);

#[derive(Debug, Default)]
struct FullCount {
    count: AtomicUsize,
    has_risen: AtomicBool,
}

/// A guard that counts one file in [`FullFiles`] until it is dropped.
#[derive(Debug)]
pub struct FullFile(FullFiles);

impl FullFiles {
    /// Counts one more file until the returned guard is dropped.
    #[must_use]
    pub fn add(&self) -> FullFile {
        self.0.count.fetch_add(1, Ordering::Relaxed);
        self.0.has_risen.store(true, Ordering::Relaxed);
        FullFile(self.clone())
    }

    /// Returns whether any file is out of space, or has been since the last call. The latter
    /// matters if the free space is unknown or limited by a quota: a log then reports space as
    /// available right after each failed write.
    pub fn any(&self) -> bool {
        self.0.has_risen.swap(false, Ordering::Relaxed) || self.0.count.load(Ordering::Relaxed) > 0
    }
}

impl Drop for FullFile {
    fn drop(&mut self) {
        self.0.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Tracks this broker's disk and its contact with the other brokers.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) disk: DiskHealth,
    pub(crate) full_files: FullFiles,
    pub(crate) condition: Condition,
    pub(crate) evaluate_at: Timestamp,
    pub(crate) next_query_at: Timestamp,
    pub(crate) calls: BTreeMap<u64, BrokerId>,
    /// The last fault that the controller acknowledged, and its log index. A hung broker does not
    /// apply that entry.
    pub(crate) reported: (Option<DiskFault>, Index),
    pub(crate) report_at: Timestamp,
    /// A commit index that is not applied yet, and the time at which it was first seen.
    pub(crate) unapplied: Option<(Index, Timestamp)>,
    pub(crate) renewed_at: Timestamp,
    pub(crate) lapse: Option<Lapse>,
    pub(crate) overload: Overload,
}

/// State collected while heartbeats fail to renew the lease.
#[derive(Debug)]
pub(crate) struct Lapse {
    pub(crate) since: Timestamp,
    pub(crate) responded_at: BTreeMap<BrokerId, Timestamp>,
    pub(crate) is_fenced: bool,
}

impl Monitor {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            disk: DiskHealth::new(now),
            full_files: FullFiles::default(),
            condition: Condition::default(),
            evaluate_at: now,
            next_query_at: now,
            calls: BTreeMap::new(),
            reported: (None, Index::ZERO),
            report_at: now,
            unapplied: None,
            renewed_at: now,
            lapse: None,
            overload: Overload::default(),
        }
    }

    pub(crate) fn condition(&self) -> Condition {
        self.condition
    }

    /// Returns whether heartbeats have failed to renew the lease in time.
    pub(crate) fn has_lapsed(&self) -> bool {
        self.lapse.is_some()
    }

    pub(crate) fn full_files(&self) -> FullFiles {
        self.full_files.clone()
    }

    pub(crate) fn deadline(&self) -> Timestamp {
        self.evaluate_at
    }

    pub(crate) fn record_disk_probe(&mut self, probe: DiskProbe) {
        match probe {
            DiskProbe::Started => self.disk.probe_started(),
            DiskProbe::Finished(time) => {
                let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                self.disk.probe_ended(ms);
            }
        }
    }

    /// Records that the controller has accepted a heartbeat.
    pub(crate) fn lease_renewed(&mut self, now: Timestamp) {
        (self.renewed_at, self.lapse) = (now, None);
    }

    /// Records that the controller has committed `fault` at index `at`.
    pub(crate) fn disk_reported(&mut self, fault: Option<DiskFault>, at: Index) {
        if at >= self.reported.1 {
            self.reported = (fault, at);
        }
    }
}
