//! The tasks that truncate a follower's log, restart it, or advance its start.

use std::time::Duration;

use millrace_model::Offset;
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{Input, LogView};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{ChangeError, Latch};

use super::removal::Removal;
use crate::partition::replicas::Snapshot;
use crate::partition::{Partition, PartitionLog, RepairAction};

/// Retry interval for a truncation that could not start because the disk is full.
const TRUNCATION_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A leader change postpones a truncation only a few times.
const WARN_AFTER_POSTPONEMENTS: u32 = 10;

/// The part of a log to remove.
#[derive(Clone, Copy, Debug)]
pub(super) enum Truncation {
    /// Remove everything from this offset on.
    Truncate(Offset),
    /// Remove everything and continue at this offset.
    Reset(Offset),
}

/// The tasks that truncate the log or advance its start.
#[derive(Clone, Copy)]
pub struct Truncator<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> Truncator<'a> {
    pub(super) fn start(self, cut: Truncation) {
        let Some(partition) = self.partition.weak_self.upgrade() else {
            return;
        };
        self.partition.role.is_truncating.set(true);
        let snapshot = self.partition.role.follower.take_snapshot();
        let task = async move {
            partition
                .truncator()
                .truncate_until_done(cut, snapshot.as_deref())
                .await
        };
        let task = named(Work::WriteLog.on(self.partition.id), task);
        let class = match cut {
            // It may read the whole log first.
            Truncation::Reset(_) if !self.partition.role.assigned.is_in_sync() => Class::CatchUp,
            _ => Class::Foreground,
        };
        spawn(class, task).detach();
    }

    /// Removes the first damaged segment and all later ones. Returns `false` if the repair must be
    /// chosen again.
    pub(in crate::partition) async fn cut_damage(self) -> Result<bool, ChangeError> {
        let Some(from) = self.log().first_damaged_segment() else {
            return Ok(false);
        };
        let is_needed = || {
            self.partition.repair().needs_repair(RepairAction::Copy)
                && self.log().first_damaged_segment() == Some(from)
        };
        self.partition
            .remover()
            .remove_records(Removal::Damaged(from), &is_needed)
            .await
    }

    async fn truncate_until_done(self, mut truncation: Truncation, snapshot: Option<&Snapshot>) {
        loop {
            let removal = match truncation {
                Truncation::Truncate(to) => Removal::Diverged(to),
                Truncation::Reset(to) => Removal::Reset(to, snapshot),
            };
            let epoch = self.partition.leader_epoch();
            let is_needed = || self.partition.leader_epoch() == epoch;
            let done = self
                .partition
                .remover()
                .remove_records(removal, &is_needed)
                .await;
            match (done, truncation) {
                (Ok(true), _) => break,
                (Ok(false), _) => {
                    if self.partition.role.follower.postpone_truncation()
                        == WARN_AFTER_POSTPONEMENTS
                    {
                        millrace_log::warn!(
                            partition = self.partition.name(),
                            "the replica stays out of sync until its leader responds to a comparison of their logs"
                        );
                    }
                    sleep(TRUNCATION_RETRY_INTERVAL).await;
                    return self.finish(Input::Truncated(self.partition.ends()));
                }
                // The common records are evicted. A reset to `to` would move the log start offset
                // above them, so start as a new replica.
                (Err(ChangeError::OutOfRange { offset, .. }), Truncation::Truncate(_))
                    if (self.log().log_start()..self.log().local_start()).contains(&offset) =>
                {
                    truncation = Truncation::Reset(Offset::ZERO);
                }
                // Retention has already removed everything that this log had in common with the
                // leader's, or a full disk makes the log give up the segment that has its start.
                (Err(ChangeError::OutOfRange { offset, start, .. }), Truncation::Truncate(to))
                    if offset < start =>
                {
                    truncation = Truncation::Reset(to.min(start));
                }
                // The leader sent an invalid offset. Ask it again after a pause.
                (Err(ChangeError::OutOfRange { .. }), Truncation::Reset(to)) => {
                    millrace_log::warn!(partition = self.partition.name(), %to, "the leader sent an invalid log start offset");
                    sleep(TRUNCATION_RETRY_INTERVAL).await;
                    break;
                }
                (Err(error), _) => {
                    if self.partition.closed.raised().is_some() {
                        // The partition's files are being deleted anyway.
                        return;
                    }
                    millrace_log::warn!(partition = self.partition.name(), %error, "cannot truncate the log");
                    if !matches!(self.log().latch_reason(), None | Some(Latch::Full)) {
                        self.partition.role.is_truncating.set(false);
                        self.partition.role.failed.set(true);
                        return self.partition.handle_input(Input::LogFailed);
                    }
                    sleep(TRUNCATION_RETRY_INTERVAL).await;
                }
            }
        }
        let action = match snapshot {
            Some(Snapshot::Tiered(_)) => {
                "restarted the log after records that are in remote storage"
            }
            Some(Snapshot::Deleted(_)) | None => "truncated the log",
        };
        millrace_log::info!(partition = self.partition.name(), end = %self.log().accepted_end(), "{action}");
        self.partition.role.follower.record_truncated();
        // No write is pending after a truncation.
        self.partition.memory.release_all();
        let ends = self.partition.ends();
        self.finish(match snapshot {
            Some(Snapshot::Tiered(_)) => {
                Input::Restored(LogView::new(ends, self.log().leader_epochs()))
            }
            Some(Snapshot::Deleted(_)) | None => Input::Truncated(ends),
        });
    }

    fn finish(self, input: Input) {
        self.partition.role.reported_ends.set(self.partition.ends());
        self.partition.role.is_truncating.set(false);
        self.partition.handle_input(input);
        self.partition.writer().write();
        self.partition.repair().start_if_needed();
    }

    /// Advances the log start offset in a separate task, which retries after disk errors.
    pub fn advance_start(self, to: Offset) {
        let Some(partition) = self.partition.weak_self.upgrade() else {
            return;
        };
        let moving = async move {
            let last_epoch = || partition.log.epoch_at(Offset(to.0.saturating_sub(1)));
            let deleted_epoch = last_epoch();
            while let Err(error) = partition.writer().set_log_start(to).await {
                millrace_log::warn!(partition = partition.name(), %error, "cannot advance the log start offset");
                let may_be_temporary = match partition.log.latch_reason() {
                    Some(latch) => latch == Latch::Full,
                    None => matches!(error, ChangeError::Disk(_)),
                };
                if !may_be_temporary || partition.closed.raised().is_some() {
                    break;
                }
                sleep(TRUNCATION_RETRY_INTERVAL).await;
                // After a truncation, these offsets may belong to other records.
                if last_epoch() != deleted_epoch {
                    break;
                }
            }
        };
        let moving = named(Work::Retention.on(self.partition.id), moving);
        spawn(Class::CatchUp, moving).detach();
    }

    fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
