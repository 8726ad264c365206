//! The tasks that truncate a follower's log, restart it, or advance its start.

use std::time::Duration;

use millrace_model::Offset;
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{Input, LogView};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{ChangeError, Latch};

use super::removal::Removal;
use crate::partition::replicas::Snapshot;
use crate::partition::{Partition, RepairAction};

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

impl Partition {
    pub(super) fn start_truncation(&self, cut: Truncation) {
        let Some(partition) = self.weak_self.upgrade() else {
            return;
        };
        self.role.is_truncating.set(true);
        let snapshot = self.role.follower.take_snapshot();
        let task = async move {
            partition
                .truncate_until_done(cut, snapshot.as_deref())
                .await
        };
        let task = named(Work::WriteLog.on(self.id), task);
        let class = match cut {
            // It may read the whole log first.
            Truncation::Reset(_) if !self.role.assigned.is_in_sync() => Class::CatchUp,
            _ => Class::Foreground,
        };
        spawn(class, task).detach();
    }

    /// Removes the first damaged segment and all later ones. Returns `false` if the repair must be
    /// chosen again.
    pub(in crate::partition) async fn cut_damage(&self) -> Result<bool, ChangeError> {
        let Some(from) = self.log.first_damaged_segment() else {
            return Ok(false);
        };
        let is_needed = || {
            self.needs_repair(RepairAction::Copy) && self.log.first_damaged_segment() == Some(from)
        };
        self.remove_records(Removal::Damaged(from), &is_needed)
            .await
    }

    async fn truncate_until_done(&self, mut truncation: Truncation, snapshot: Option<&Snapshot>) {
        loop {
            let removal = match truncation {
                Truncation::Truncate(to) => Removal::Diverged(to),
                Truncation::Reset(to) => Removal::Reset(to, snapshot),
            };
            let epoch = self.leader_epoch();
            let is_needed = || self.leader_epoch() == epoch;
            let done = self.remove_records(removal, &is_needed).await;
            match (done, truncation) {
                (Ok(true), _) => break,
                (Ok(false), _) => {
                    if self.role.follower.postpone_truncation() == WARN_AFTER_POSTPONEMENTS {
                        millrace_log::warn!(
                            partition = self.name(),
                            "the replica stays out of sync until its leader responds to a comparison of their logs"
                        );
                    }
                    sleep(TRUNCATION_RETRY_INTERVAL).await;
                    return self.finish_truncation(Input::Truncated(self.ends()));
                }
                // The common records are evicted. A reset to `to` would move the log start offset
                // above them, so start as a new replica.
                (Err(ChangeError::OutOfRange { offset, .. }), Truncation::Truncate(_))
                    if (self.log.log_start()..self.log.local_start()).contains(&offset) =>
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
                    millrace_log::warn!(partition = self.name(), %to, "the leader sent an invalid log start offset");
                    sleep(TRUNCATION_RETRY_INTERVAL).await;
                    break;
                }
                (Err(error), _) => {
                    if self.closed.raised().is_some() {
                        // The partition's files are being deleted anyway.
                        return;
                    }
                    millrace_log::warn!(partition = self.name(), %error, "cannot truncate the log");
                    if !matches!(self.log.latch_reason(), None | Some(Latch::Full)) {
                        self.role.is_truncating.set(false);
                        self.role.failed.set(true);
                        return self.handle_input(Input::LogFailed);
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
        millrace_log::info!(partition = self.name(), end = %self.log.accepted_end(), "{action}");
        self.role.follower.record_truncated();
        // No write is pending after a truncation.
        self.memory.release_all();
        let ends = self.ends();
        self.finish_truncation(match snapshot {
            Some(Snapshot::Tiered(_)) => {
                Input::Restored(LogView::new(ends, self.log.leader_epochs()))
            }
            Some(Snapshot::Deleted(_)) | None => Input::Truncated(ends),
        });
    }

    fn finish_truncation(&self, input: Input) {
        self.role.reported_ends.set(self.ends());
        self.role.is_truncating.set(false);
        self.handle_input(input);
        self.write();
        self.repair_if_damaged();
    }

    /// Advances the log start offset in a separate task, which retries after disk errors.
    pub fn advance_start(&self, to: Offset) {
        let Some(partition) = self.weak_self.upgrade() else {
            return;
        };
        let moving = async move {
            let last_epoch = || partition.log.epoch_at(Offset(to.0.saturating_sub(1)));
            let deleted_epoch = last_epoch();
            while let Err(error) = partition.set_log_start(to).await {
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
        let moving = named(Work::Retention.on(self.id), moving);
        spawn(Class::CatchUp, moving).detach();
    }
}
