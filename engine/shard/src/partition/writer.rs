//! The writer task of a partition, which makes appended frames durable in the log's own files.
//! Frames that go through the journal need no task.

use std::cell::Cell;
use std::pin::pin;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::Offset;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, spawn};
use millrace_storage::ChangeError;

use super::device::Writes;
use super::journaling::DirectWriteGuard;
use super::{Partition, PartitionLog};
use crate::clock;
use crate::metrics::Counter;

/// The state of a partition's writer task. At most one such task runs.
#[derive(Default)]
pub(super) struct WriterState {
    is_running: Cell<bool>,
}

/// The writer, which makes appended frames durable.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Writer<'a> {
    /// Hands unwritten data to the journal or the writer task, unless one of them is at work.
    pub fn write(self) {
        if self.partition.writer.is_running.get() {
            return;
        }
        if self.partition.member.is_waiting() {
            return self.partition.journal().rejoin();
        }
        if !self.partition.journal().needs_writer() || self.partition.journal().join() {
            return;
        }
        let Some(partition) = self.partition.weak_self.upgrade() else {
            return;
        };
        self.partition.writer.is_running.set(true);
        let writing = async move { partition.writer().run().await };
        let writing = named(Work::WriteLog.on(self.partition.id), writing);
        spawn(Class::Foreground, writing).detach();
    }

    async fn run(self) {
        debug_assert!(self.partition.writer.is_running.get());
        while self.partition.journal().needs_writer() && !self.partition.journal().join() {
            if self.log().settings().write_caching || self.log().deferred_from().is_some() {
                self.write_cached().await;
                continue;
            }
            if self.log().is_catching_up() {
                // The scheduler limits these writes. Their wait for it would look like a busy device
                // to the journal's policy, and would withhold a permit from producers.
                self.write_to_log(None, pin!(self.log().write_next())).await;
                continue;
            }
            if self.partition.journal().awaits_journal() {
                self.write_to_log(None, pin!(self.partition.journal().joined()))
                    .await;
                continue;
            }
            let Some(permit) = self.partition.journal().write_permit().await else {
                continue;
            };
            if permit.was_awaited() && self.partition.journal().join() {
                // The journal has become usable during the wait for the permit.
                break;
            }
            if self.partition.journal().awaits_journal() {
                continue;
            }
            let direct_write = Some(
                self.partition
                    .directory()
                    .journaling
                    .start_direct_write(self.log().volatile_bytes()),
            );
            match permit.is_for_one_write {
                true => {
                    self.write_to_log(direct_write, pin!(self.log().write_next()))
                        .await
                }
                false => {
                    self.write_to_log(direct_write, pin!(self.log().write_pending()))
                        .await
                }
            }
        }
        self.partition.writer.is_running.set(false);
    }

    async fn write_cached(self) {
        let end = self
            .log()
            .deferred_from()
            .map_or(self.log().accepted_end(), |first| first.plus(1));
        self.linger(end).await;
        let permit = self.partition.journal().write_permit().await;
        let writing = pin!(self.log().write_delayed(end, clock::timestamp()));
        self.write_to_log(None, writing).await;
        drop(permit);
    }

    /// Runs a write to the log's own files and settles frames as it progresses. Pin a large
    /// `writing` first, because this future holds its argument twice.
    pub(super) async fn write_to_log(
        self,
        direct_write: Option<DirectWriteGuard>,
        writing: impl Future<Output = ()>,
    ) {
        let directory = self.partition.directory();
        let writes = directory.device.begin(self.log().written_end());
        let settling = self.settle_on_change(&writes, direct_write.as_ref());
        or(writing, settling).await;
        self.partition.settle();
        self.record_written(&writes, direct_write.as_ref());
    }

    /// Makes the frames that were accepted before the call durable in the log's own files.
    #[boxed]
    pub async fn flush(self) -> Result<(), ChangeError> {
        self.occupy_device(self.log().flush_to(self.log().accepted_end()))
            .await
    }

    /// Durably advances the log start offset, and returns it.
    #[boxed]
    pub async fn set_log_start(self, to: Offset) -> Result<Offset, ChangeError> {
        self.occupy_device(self.log().set_log_start(to)).await
    }

    /// Runs work that may take the writer's place, and resumes writing as soon as it is free.
    async fn occupy_device<T>(self, work: impl Future<Output = T>) -> T {
        let result = self.settle_during(work).await;
        self.partition.settle();
        self.write();
        result
    }

    /// Runs log maintenance and settles frames as it progresses. Maintenance writes the frames that
    /// arrive while it seals a segment, and their results must not wait for the deletions after it.
    pub(crate) async fn settle_during<T>(self, maintenance: impl Future<Output = T>) -> T {
        let settling = async {
            loop {
                let changed = self.log().changed();
                self.partition.settle();
                changed.await;
                // Maintenance limits its own writes.
                self.write();
            }
        };
        or(maintenance, settling).await
    }

    fn record_written(self, writes: &Writes<'_>, direct_write: Option<&DirectWriteGuard>) {
        if self.log().is_catching_up() {
            // The duration would include the wait for the scheduler.
            return;
        }
        let duration = writes.record_written(self.log().written_end());
        if let Some((direct_write, duration)) = direct_write.zip(duration) {
            // A leader reports the wait of each batch instead.
            if !self.partition.is_leader() {
                self.log().record_device_wait(duration);
            }
            self.partition.stats.count(Counter::LogWrites);
            direct_write.record_completed(self.log().volatile_bytes());
        }
    }

    /// Settles frames whenever data becomes durable. Never returns.
    async fn settle_on_change(self, writes: &Writes<'_>, direct_write: Option<&DirectWriteGuard>) {
        loop {
            let changed = self.log().changed();
            self.partition.settle();
            self.prepare_space();
            self.record_written(writes, direct_write);
            if !self.partition.is_settled() {
                writes.spin_for_write(self.log().pending_bytes());
            }
            changed.await;
        }
    }

    /// Starts a task that preallocates space in the log's file, if needed.
    fn prepare_space(self) {
        if self.log().needs_preallocation()
            && let Some(partition) = self.partition.weak_self.upgrade()
        {
            // The task keeps the partition alive. Otherwise the log could be reopened meanwhile and
            // have two writers.
            let preparing = async move { partition.log.prepare_space().await };
            let preparing = named(Work::PrepareSpace.on(self.partition.id), preparing);
            spawn(Class::Foreground, preparing).detach();
        }
    }

    pub(super) fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
