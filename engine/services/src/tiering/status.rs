//! The progress of a tiered partition's uploads.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

use millrace_model::{Offset, TierState, Timestamp};
use millrace_shard::notice::Notify;
use millrace_shard::partition::{Comparison, Partition, UploadTask};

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

impl UploadTask for UploadProgress {
    fn wake(&self) {
        self.wake.notify();
    }

    fn check_retention(&self) {
        self.checks_retention.set(true);
        self.wake.notify();
    }

    fn is_eviction_stopped(&self) -> bool {
        matches!(
            *self.eviction_failure.borrow(),
            Some(BacklogCause::Stopped(_))
        )
    }
}

/// The uploads of one partition, as [`crate::TieredPartition::upload`] returns them.
#[derive(Clone, Copy)]
pub struct PartitionUpload<'a> {
    pub(crate) partition: &'a Partition,
}

impl PartitionUpload<'_> {
    /// Returns where the records are, or `None` if the partition is not tiered. Does no I/O.
    pub fn status(self) -> Option<TierStatus> {
        let (settings, tier) = (self.partition.log().settings(), self.partition.log().tier());
        if !settings.tiers() && !tier.has_records() {
            return None;
        }
        let backlog = self.partition.tier().upload_start()..self.partition.high_watermark();
        let has_backlog = settings.tiers() && !backlog.is_empty();
        let progress = self.progress().filter(|_| self.partition.is_leader());
        let progress = progress.as_deref();
        let cause = progress.and_then(|progress| match progress.failure.borrow().clone() {
            Some(failure) => Some(failure),
            None if !has_backlog => None,
            None if !settings.uploads() => Some(BacklogCause::CopyDisabled),
            None if progress.awaits_quota.get() => Some(BacklogCause::Quota),
            None if self.partition.log().last_stable_offset(backlog.end) <= backlog.start => {
                Some(BacklogCause::OpenTransaction)
            }
            None => None,
        });
        let cause = progress
            .and_then(|it| it.eviction_failure.borrow().clone())
            .or(cause);
        let oldest = progress.and_then(|progress| progress.oldest.get());
        Some(TierStatus {
            log_start: self.partition.log().log_start(),
            local_start: self.partition.log().local_start(),
            tier,
            local_bytes: self.partition.log().stats().disk_bytes,
            backlog_bytes: self.partition.log().estimate_len(backlog),
            backlog_since: oldest.filter(|_| has_backlog).map(|(_, since)| since),
            cause,
            rejects_appends: self.partition.tier().rejects_appends()
                && self.partition.tier().comparison() != Comparison::Differs,
        })
    }

    /// Makes the upload task check and repair a part of the store, if this replica leads.
    pub(crate) fn request_store_repair(self, repair: StoreRepair) {
        if let Some(progress) = self.progress()
            && self.partition.leading_epoch().is_some()
            && self.partition.log().settings().tiers()
            && progress.repair.get() != Some(StoreRepair::Head)
        {
            progress.repair.set(Some(repair));
            progress.wake.notify();
        }
    }

    pub(crate) fn progress(self) -> Option<Rc<UploadProgress>> {
        let task: Rc<dyn Any> = Rc::clone(self.partition.tier().upload_task()?) as _;
        task.downcast().ok()
    }

    /// Returns the shared state if the partition needs an upload task and has none yet.
    pub(crate) fn link(self) -> Option<Rc<UploadProgress>> {
        let settings = self.partition.log().settings();
        let is_needed =
            settings.remote_storage_activated && settings.remote_storage_source.is_none();
        (is_needed && self.progress().is_none()).then(|| {
            let progress = Rc::<UploadProgress>::default();
            self.partition
                .tier()
                .set_upload_task(Rc::clone(&progress) as _);
            progress
        })
    }
}
