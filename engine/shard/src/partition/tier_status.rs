//! The progress of a tiered partition's uploads, and the backpressure when they fall behind.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

use millrace_model::{ErrorCode, Offset, TierState, Timestamp};
use millrace_replication::Rejection;

use super::{BatchInput, Partition};
use crate::clock;
use crate::notice::Notify;

/// Where the records of a tiered partition are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierStatus {
    /// The first offset in either tier.
    pub log_start: Offset,
    /// The first offset that is served from the disk.
    pub local_start: Offset,
    /// The part in the bucket.
    pub tier: TierState,
    /// The size of the local segments.
    pub local_bytes: u64,
    /// An upper bound on the size of the records that are not uploaded.
    pub backlog_bytes: u64,
    /// The append time of the oldest record that is not uploaded. Only the leader reports it.
    pub backlog_since: Option<Timestamp>,
    /// What delays the leader's uploads, other than the upload interval and the copy lag.
    pub cause: Option<BacklogCause>,
    /// Whether the backlog and a nearly full disk make the leader reject producers.
    pub rejects_appends: bool,
}

/// The reason why records are not uploaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BacklogCause {
    /// Requests to the store fail.
    Store(String),
    /// The bucket has another owner, is damaged or does not match the log.
    Stopped(String),
    /// The local log cannot be read or changed.
    Log(String),
    /// An open transaction holds the last stable offset.
    OpenTransaction,
    /// The broker has reached its copy quota.
    Quota,
    /// The topic has `remote.log.copy.disable`.
    CopyDisabled,
}

impl BacklogCause {
    /// Returns the label for metrics and JSON.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Store(_) => "store",
            Self::Stopped(_) => "stopped",
            Self::Log(_) => "log",
            Self::OpenTransaction => "open_transaction",
            Self::Quota => "quota",
            Self::CopyDisabled => "copy_disabled",
        }
    }
}

impl fmt::Display for BacklogCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Store(reason) | Self::Stopped(reason) | Self::Log(reason) => reason,
            Self::OpenTransaction => "an open transaction holds the last stable offset",
            Self::Quota => "uploads have reached remote.log.manager.copy.max.bytes.per.second",
            Self::CopyDisabled => "remote.log.copy.disable is true",
        })
    }
}

/// The result of comparing a log with the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// The log has only the head that its disk remembers.
    #[default]
    Pending,
    Matches,
    /// The store has records that the log lacks, so an append could reuse their offsets.
    Differs,
}

/// A part of the store that a leader's next turn checks and repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreRepair {
    /// The head and its pages.
    Head,
    /// The object with this offset, and the pages that lead to it.
    Object(Offset),
}

/// The state that a partition shares with its upload task.
#[derive(Default)]
pub(crate) struct UploadProgress {
    /// Wakes the task without delay.
    pub(crate) wake: Notify,
    /// Whether a retention round has asked the task to check the bucket's part.
    pub(crate) checks_retention: Cell<bool>,
    /// The backlog at the last request for early eviction.
    pub(crate) evicted_for: Cell<Range<Offset>>,
    /// The first offset that is not uploaded, and its append time.
    pub(crate) oldest: Cell<Option<(Offset, Timestamp)>>,
    /// Why the last attempt failed.
    pub(crate) failure: RefCell<Option<BacklogCause>>,
    pub(crate) awaits_quota: Cell<bool>,
    pub(crate) is_verifying: Cell<bool>,
    pub(crate) repair: Cell<Option<StoreRepair>>,
    /// Why the store does not confirm a due eviction.
    pub(crate) eviction_failure: RefCell<Option<BacklogCause>>,
}

/// A partition's link to the upload task. It stays empty unless the topic has been tiered.
#[derive(Default)]
pub(super) struct UploadLink {
    progress: OnceCell<Rc<UploadProgress>>,
    comparison: Cell<Comparison>,
    rejects_appends: Cell<bool>,
}

impl Drop for UploadLink {
    fn drop(&mut self) {
        if let Some(progress) = self.progress.get() {
            progress.wake.notify();
        }
    }
}

/// A replica's state in tiered storage, as [`Partition::tier`] returns it.
#[derive(Clone, Copy)]
pub struct Tier<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Tier<'a> {
    pub(super) fn new(partition: &'a Partition) -> Self {
        Self { partition }
    }

    /// Records a committed head, and schedules the maintenance that acts on it.
    pub fn record_head(self, head: TierState) {
        self.set_comparison(Comparison::Matches);
        self.partition.log.set_tier(head);
        self.announce();
        self.partition.record_deadline();
        self.partition.settle();
    }

    pub(crate) fn set_comparison(self, comparison: Comparison) {
        self.link().comparison.set(comparison);
        if comparison == Comparison::Differs && self.partition.log.settings().tiers() {
            // The suspension makes the upload task repeat the comparison and report it.
            self.set_eviction_suspended(true);
            self.set_rejects_appends(true);
        }
    }

    pub(crate) fn comparison(self) -> Comparison {
        self.link().comparison.get()
    }

    pub(crate) fn upload_progress(self) -> Option<&'a Rc<UploadProgress>> {
        self.link().progress.get()
    }

    /// Returns whether the store lacks an intact copy of the records that are due for eviction.
    pub(super) fn is_eviction_stopped(self) -> bool {
        self.upload_progress().is_some_and(|it| {
            matches!(
                *it.eviction_failure.borrow(),
                Some(BacklogCause::Stopped(_))
            )
        })
    }

    /// Suspends or resumes eviction on this replica and, if it leads, on its followers.
    pub(crate) fn set_eviction_suspended(self, is_suspended: bool) {
        if self.is_eviction_suspended() != is_suspended {
            self.partition.log.set_eviction_suspended(is_suspended);
            self.partition.record_deadline();
            self.announce();
        }
    }

    /// Returns whether the store may no longer have what the known head lists.
    pub(crate) fn is_eviction_suspended(self) -> bool {
        self.partition.log.is_eviction_suspended()
    }

    /// Returns the first offset that is not uploaded and has not expired.
    pub fn upload_start(self) -> Offset {
        self.partition
            .log
            .tier()
            .end
            .max(self.partition.log.log_start())
    }

    /// Returns where the records are, or `None` if the partition is not tiered. Does no I/O.
    pub fn status(self) -> Option<TierStatus> {
        let (settings, tier) = (self.partition.log.settings(), self.partition.log.tier());
        if !settings.tiers() && !tier.has_records() {
            return None;
        }
        let backlog = self.upload_start()..self.partition.high_watermark();
        let has_backlog = settings.tiers() && !backlog.is_empty();
        let progress = self
            .link()
            .progress
            .get()
            .filter(|_| self.partition.is_leader());
        let cause = progress.and_then(|progress| match progress.failure.borrow().clone() {
            Some(failure) => Some(failure),
            None if !has_backlog => None,
            None if !settings.uploads() => Some(BacklogCause::CopyDisabled),
            None if progress.awaits_quota.get() => Some(BacklogCause::Quota),
            None if self.partition.log.last_stable_offset(backlog.end) <= backlog.start => {
                Some(BacklogCause::OpenTransaction)
            }
            None => None,
        });
        let cause = progress
            .and_then(|it| it.eviction_failure.borrow().clone())
            .or(cause);
        let oldest = progress.and_then(|progress| progress.oldest.get());
        Some(TierStatus {
            log_start: self.partition.log.log_start(),
            local_start: self.partition.log.local_start(),
            tier,
            local_bytes: self.partition.log.stats().disk_bytes,
            backlog_bytes: self.partition.log.estimate_len(backlog),
            backlog_since: oldest.filter(|_| has_backlog).map(|(_, since)| since),
            cause,
            rejects_appends: self.rejects_appends() && self.comparison() != Comparison::Differs,
        })
    }

    /// Returns the shared state if the partition needs an upload task and has none yet.
    pub(crate) fn link_uploads(self) -> Option<Rc<UploadProgress>> {
        let settings = self.partition.log.settings();
        let is_needed =
            settings.remote_storage_activated && settings.remote_storage_source.is_none();
        let progress = &self.link().progress;
        (is_needed && progress.get().is_none())
            .then(|| Rc::clone(progress.get_or_init(Rc::default)))
    }

    /// Makes the upload task apply retention to the records in the bucket.
    pub(crate) fn check_remote_retention(self) {
        if let Some(progress) = self.link().progress.get() {
            progress.checks_retention.set(true);
            progress.wake.notify();
        }
    }

    /// Makes the upload task check and repair a part of the store, if this replica leads.
    pub(crate) fn request_store_repair(self, repair: StoreRepair) {
        if let Some(progress) = self.link().progress.get()
            && self.partition.leading_epoch().is_some()
            && self.partition.log.settings().tiers()
            && progress.repair.get() != Some(StoreRepair::Head)
        {
            progress.repair.set(Some(repair));
            progress.wake.notify();
        }
    }

    pub(super) fn rejects_appends(self) -> bool {
        self.link().rejects_appends.get()
    }

    /// Sets whether producers are rejected, and returns the previous value.
    pub(crate) fn set_rejects_appends(self, rejects: bool) -> bool {
        self.link().rejects_appends.replace(rejects)
    }

    /// Schedules maintenance, which links a tiered partition to the upload task.
    pub(super) fn schedule_link(self) {
        if self.partition.log.settings().remote_storage_activated {
            self.partition
                .context
                .schedule_maintenance(self.partition.id, clock::timestamp());
        }
    }

    /// Admits only markers, because their transactions may be what holds the backlog.
    #[cold]
    pub(super) fn admit_with_backlog(self, batch: BatchInput<'_>) -> Result<(), Rejection> {
        let reason = match self.comparison() {
            Comparison::Differs => "the log does not match the records in remote storage",
            _ => "the disk is nearly full, and uploads to remote storage have fallen behind",
        };
        match batch {
            BatchInput::Marker(..) => Ok(()),
            _ => Err(self
                .partition
                .rejection(ErrorCode::KafkaStorageError, reason)),
        }
    }

    fn link(self) -> &'a UploadLink {
        &self.partition.upload
    }
}
