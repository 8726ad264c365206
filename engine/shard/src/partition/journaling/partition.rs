//! A partition's use of its shard's journal.

use std::cell::Cell;
use std::rc::Rc;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, spawn};
use millrace_storage::IoClass;

use crate::budget::Permit;
use crate::partition::dirty::Retained;
use crate::partition::{Partition, PartitionLog};

/// The device's operations for a write with its flush, and for the first write of a log.
const DURABLE_WRITE_OPERATIONS: u64 = 2;
const SEGMENT_CREATION_OPERATIONS: u64 = 8;

/// A log's journal membership.
#[derive(Default)]
pub(in crate::partition) struct Member {
    membership: Cell<JournalMembership>,
    has_had_batch: Cell<bool>,
    /// Whether the log is in the destaging queue.
    is_queued: Cell<bool>,
    /// The durable end offset when the log entered that queue.
    queued_end: Cell<Offset>,
    /// Present while the log's frames are queued for the journal or being written to it.
    waiting: Cell<Option<Retained>>,
    /// The durable end offset when the waiting log was last checked.
    durable: Cell<Offset>,
}

impl Member {
    /// Makes the log join the journal of its new directory when it needs it.
    pub(in crate::partition) fn change_journal(&self) {
        self.membership.set(JournalMembership::Direct);
        self.is_queued.set(false);
    }

    pub(in crate::partition) fn is_waiting(&self) -> bool {
        self.waiting.get().is_some()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum JournalMembership {
    /// The log writes directly.
    #[default]
    Direct,
    /// The log is entering a generation.
    Joining,
    /// The log's batches can be journaled.
    Joined,
    /// The log failed to join the journal.
    Rejected,
}

/// Permission for a log to write directly.
pub(in crate::partition) struct WritePermit {
    /// Present if direct writes are limited and the log had to queue.
    permit: Option<Permit>,
    /// Whether the log must request a new permit after one write.
    pub(in crate::partition) is_for_one_write: bool,
}

impl WritePermit {
    pub(in crate::partition) const fn was_awaited(&self) -> bool {
        self.permit.is_some()
    }
}

/// The log's membership in its shard's journal.
#[derive(Clone, Copy)]
pub(crate) struct JournalMember<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> JournalMember<'a> {
    /// Returns whether the log has data to make durable and no active writer. Journaled data counts
    /// as durable.
    pub(in crate::partition) fn needs_writer(self) -> bool {
        let log = self.log();
        // A delayed write needs its timer even while another task is flushing the log.
        let is_delayed =
            || log.pending_bytes() > 0 && log.may_delay_write() || log.deferred_from().is_some();
        log.has_volatile() && (log.needs_writer() || log.can_join_journal() || is_delayed())
    }

    /// Adds the log's non-durable data to the next journal write, if the policy prefers that.
    /// Returns whether it did.
    pub(in crate::partition) fn join(self) -> bool {
        let (new, pending) = (self.log().volatile_bytes(), self.log().pending_bytes());
        let journaling = &self.partition.directory().journaling;
        let lacks_segment = self.is_new() && !self.log().settings().write_caching;
        if !self.partition.member.has_had_batch.replace(true) && lacks_segment {
            journaling.record_new_log(new);
        }
        if !(journaling.should_journal(new, pending)
            || lacks_segment && journaling.accepts_new_log(pending))
        {
            return false;
        }
        match self.partition.member.membership.get() {
            JournalMembership::Joined if self.log().join_journal() => {
                let retained = self
                    .partition
                    .weak_self
                    .upgrade()
                    .map(|partition| self.partition.context.dirty.retain(partition));
                self.partition.member.waiting.set(retained);
                self.partition.member.durable.set(self.log().durable_end());
                journaling.write();
                true
            }
            JournalMembership::Direct => {
                self.start_joining();
                false
            }
            JournalMembership::Joined
            | JournalMembership::Joining
            | JournalMembership::Rejected => false,
        }
    }

    /// Adds the new frames of a log that already waits for the journal to the next journal write.
    /// If they are too large, the log writes them when that wait ends.
    pub(in crate::partition) fn rejoin(self) {
        let journaling = &self.partition.directory().journaling;
        if journaling.should_journal(self.log().volatile_bytes(), 0) && self.log().join_journal() {
            journaling.write();
        }
    }

    /// Waits for a permit to write directly. Returns `None` if the log has joined the journal
    /// meanwhile or has nothing left to write.
    pub(in crate::partition) async fn write_permit(self) -> Option<WritePermit> {
        let journaling = &self.partition.directory().journaling;
        // Creating a file takes several writes. New logs queue for it, so that they can still
        // change to the journal when it is activated.
        let creates_file = self.is_new() && !self.log().settings().write_caching;
        if !journaling.requires_permits() && !creates_file {
            return Some(WritePermit {
                permit: None,
                is_for_one_write: journaling.is_contended(),
            });
        }
        let acquire = async {
            let permit = journaling.write_permits.acquire(1).await.ok();
            Some(WritePermit {
                permit,
                is_for_one_write: true,
            })
        };
        let others = async {
            // Meanwhile another task may write the log, or the log may join the journal.
            let membership = self.partition.member.membership.get();
            let is_as_before = || {
                let has_joined =
                    self.partition.member.membership.get() == JournalMembership::Joined;
                membership == JournalMembership::Joined || !has_joined
            };
            while self.log().has_volatile() && !self.log().is_latched() && is_as_before() {
                let changed = self.log().changed();
                self.partition.settle();
                changed.await;
            }
            None
        };
        or(acquire, others).await
    }

    /// Returns whether the log is joining the journal or waits for its file, and should not write
    /// meanwhile, because creating its first segment would take longer.
    pub(in crate::partition) fn awaits_journal(self) -> bool {
        self.is_new()
            && (self.partition.member.membership.get() == JournalMembership::Joining
                || self.partition.directory().journaling.file_wait().is_some())
    }

    /// Resolves when [`JournalMember::awaits_journal`] no longer holds.
    pub(in crate::partition) async fn joined(self) {
        while self.awaits_journal() {
            let journaling = &self.partition.directory().journaling;
            if self.partition.member.membership.get() == JournalMembership::Joining {
                self.log().changed().await;
            } else if let Some(remaining) = journaling.file_wait() {
                or(
                    journaling.file_wait_ended.notified(),
                    millrace_runtime::sleep(remaining),
                )
                .await;
            }
        }
    }

    fn is_new(self) -> bool {
        self.log().written_end() == Offset::ZERO
    }

    /// Starts joining the journal. Unless it is new, the log writes directly until that completes.
    fn start_joining(self) {
        let Some(partition) = self.partition.weak_self.upgrade() else {
            return;
        };
        self.partition
            .member
            .membership
            .set(JournalMembership::Joining);
        let join = async move {
            let directory = partition.directory();
            let permit = directory.journaling.joins.acquire(1).await;
            let membership = match partition.log.use_journal().await {
                Ok(()) => JournalMembership::Joined,
                Err(error) => {
                    millrace_log::warn!(partition = partition.name(), %error, "the log cannot use the journal and writes directly");
                    JournalMembership::Rejected
                }
            };
            drop(permit);
            if Rc::ptr_eq(&directory, &partition.directory()) {
                partition.member.membership.set(membership);
            }
            // Wake a writer that waits for a permit, because it can now use the journal.
            partition.log.notify();
        };
        let join = named(Work::WriteLog.on(self.partition.id), join);
        spawn(Class::Foreground, join).detach();
    }

    /// Acknowledges the batches that the journal has made durable, if the log waits for it.
    pub(in crate::partition) fn settle_journaled(self) {
        let Some(retained) = self.partition.member.waiting.get() else {
            return;
        };
        let end = self.log().durable_end();
        if self.partition.member.durable.replace(end) < end {
            self.partition.directory().journaling.record_journaled();
            self.queue_if_journaled();
        }
        self.partition.settle();
        if !self.log().awaits_journal() {
            self.partition.member.waiting.set(None);
            self.partition.context.dirty.release(retained);
            self.partition.writer().write();
        }
    }

    /// Queues the log for destaging if it has journaled batches. A latched log is queued once it
    /// accepts writes again.
    pub(crate) fn queue_if_journaled(self) {
        if self.needs_destaging()
            && !self.log().is_latched()
            && !self.partition.member.is_queued.replace(true)
        {
            self.partition
                .member
                .queued_end
                .set(self.log().durable_end());
            self.partition
                .directory()
                .journaling
                .queue_for_destaging(&self.partition.weak_self);
        }
    }

    /// Marks the log as dequeued. Returns whether it still has batches to destage.
    pub(super) fn mark_dequeued(self) -> bool {
        self.partition.member.is_queued.set(false);
        self.needs_destaging()
    }

    /// Returns whether the journal holds batches that are not in the log's own files.
    pub(crate) fn needs_destaging(self) -> bool {
        self.log().written_end() < self.log().durable_end()
    }

    /// Returns whether the log has written the batches for which it was queued for destaging.
    pub(crate) fn is_destaged(self) -> bool {
        self.log().written_end() >= self.partition.member.queued_end.get()
    }

    /// Like [`JournalMember::destage`], when the device has room for it.
    pub(crate) async fn destage_in_turn(self) {
        let operations = match self.is_new() {
            true => SEGMENT_CREATION_OPERATIONS,
            false => DURABLE_WRITE_OPERATIONS,
        };
        let (directory, len) = (self.partition.directory(), self.log().pending_bytes());
        let scheduler = directory.scheduler();
        let _permit = scheduler
            .admit_operations(IoClass::Destage, len, operations)
            .await;
        self.destage().await;
    }

    /// Writes the log's journaled batches to its own files.
    pub(crate) async fn destage(self) {
        self.partition
            .writer()
            .write_to_log(None, self.log().write_accepted())
            .await;
        self.partition.writer().write();
        self.queue_if_journaled();
    }

    fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
