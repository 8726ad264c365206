//! A tiered partition's link to its upload task, and the backpressure when uploads fall behind.

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use millrace_model::{ErrorCode, Offset, TierState};
use millrace_replication::Rejection;

use super::admission::Restriction;
use super::{BatchInput, Partition};
use crate::clock;

/// The result of comparing a log with the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Comparison {
    /// The log has only the head that its disk remembers.
    #[default]
    Pending,
    Matches,
    /// The store has records that the log lacks, so an append could reuse their offsets.
    Differs,
}

/// The task that uploads a partition's records.
pub trait UploadTask: Any {
    /// Makes the task check the partition without delay.
    fn wake(&self);

    /// Makes the task apply retention to the records in the bucket.
    fn check_retention(&self);

    /// Returns whether the store lacks an intact copy of the records that are due for eviction.
    fn is_eviction_stopped(&self) -> bool;
}

/// A partition's link to the upload task. It stays empty unless the topic has been tiered.
#[derive(Default)]
pub(super) struct UploadLink {
    task: OnceCell<Rc<dyn UploadTask>>,
    comparison: Cell<Comparison>,
}

impl Drop for UploadLink {
    fn drop(&mut self) {
        if let Some(task) = self.task.get() {
            task.wake();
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

    pub fn set_comparison(self, comparison: Comparison) {
        self.link().comparison.set(comparison);
        if comparison == Comparison::Differs && self.partition.log.settings().tiers() {
            // The suspension makes the upload task repeat the comparison and report it.
            self.set_eviction_suspended(true);
            self.set_rejects_appends(true);
        }
    }

    pub fn comparison(self) -> Comparison {
        self.link().comparison.get()
    }

    pub fn upload_task(self) -> Option<&'a Rc<dyn UploadTask>> {
        self.link().task.get()
    }

    pub(super) fn is_eviction_stopped(self) -> bool {
        self.upload_task()
            .is_some_and(|task| task.is_eviction_stopped())
    }

    /// Suspends or resumes eviction on this replica and, if it leads, on its followers.
    pub fn set_eviction_suspended(self, is_suspended: bool) {
        if self.is_eviction_suspended() != is_suspended {
            self.partition.log.set_eviction_suspended(is_suspended);
            self.partition.record_deadline();
            self.announce();
        }
    }

    /// Returns whether the store may no longer have what the known head lists.
    pub fn is_eviction_suspended(self) -> bool {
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

    /// Links the partition to its upload task. Only the first call takes effect.
    pub fn set_upload_task(self, task: Rc<dyn UploadTask>) {
        self.link().task.get_or_init(|| task);
    }

    /// Makes the upload task apply retention to the records in the bucket.
    pub(crate) fn check_remote_retention(self) {
        if let Some(task) = self.upload_task() {
            task.check_retention();
        }
    }

    pub fn rejects_appends(self) -> bool {
        self.partition.restrictions.contains(Restriction::Tiering)
    }

    /// Sets whether producers are rejected, and returns the previous value.
    pub fn set_rejects_appends(self, rejects: bool) -> bool {
        self.partition
            .restrictions
            .set(Restriction::Tiering, rejects)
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
