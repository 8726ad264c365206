//! The tasks that truncate a follower's log, restart it, or advance its start.

use std::ops::Range;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{Input, LogView};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::{ChangeError, Latch};

use crate::partition::leader_check::LeaderCopy;
use crate::partition::repair::while_needed;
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
        let snapshot = self.role.snapshot.take();
        let task = async move {
            partition
                .truncate_until_done(cut, snapshot.as_deref())
                .await
        };
        let task = named(Work::WriteLog.on(self.id), task);
        let class = match cut {
            // It may read the whole log first.
            Truncation::Reset(_) if !self.role.in_sync.get() => Class::CatchUp,
            _ => Class::Foreground,
        };
        spawn(class, task).detach();
    }

    /// Sets aside the records that a truncation removes and the leader may lack. Returns false if that
    /// depends on a response that the leader has yet to give or to confirm.
    async fn prepare_truncation(&self, truncation: Truncation) -> Result<bool, ChangeError> {
        let is_unclean = self.role.unclean_epoch.get() > self.log.leader_epochs().latest();
        let settings = self.log.settings();
        let (start, committed) = (self.log.local_start(), self.committed_end());
        // The leader of a tiered log may evict the record before it is asked.
        let is_comparable = |to| !settings.tiers() || to <= self.log.log_start();
        // Such a replica is reset to copy records that the leader has.
        let is_reset_routinely = settings.cleanup_policy.compacts() || settings.tiers();
        let is_in_sync = self.role.in_sync.get();
        if let Truncation::Reset(to) = truncation
            && is_reset_routinely
            && !is_unclean
        {
            let epoch = self.leader_epoch();
            let is_needed = || self.leader_epoch() == epoch;
            match self
                .check_leader_copy(to, &is_needed)
                .await?
                .filter(|_| is_needed())
            {
                None => return Ok(false),
                Some(LeaderCopy::Incomplete) => {
                    return self.set_aside(to, true).await.map(|()| true);
                }
                Some(LeaderCopy::Readable { .. }) => {}
            }
        }
        match truncation {
            Truncation::Truncate(to) | Truncation::Reset(to) if is_unclean => {
                self.set_aside(to, true).await?
            }
            Truncation::Truncate(to) if to < committed => self.set_aside(to, true).await?,
            // Either the log diverges from its first record on, or the reset is routine.
            Truncation::Reset(to) if to.max(start) < committed && is_comparable(to) => {
                match self.leader_has(to.max(start)).await {
                    None => return Ok(false),
                    // Its retention may have passed `to`, which the next subscription shows.
                    Some(false) if self.role.postponed_reset.replace(Some(to)) != Some(to) => {
                        return Ok(false);
                    }
                    Some(false) => self.set_aside(to, true).await?,
                    Some(true) if is_in_sync || is_reset_routinely => {}
                    Some(true) => self.set_aside(to, false).await?,
                }
            }
            // An in-sync follower's leader has stayed up or compared its log.
            _ if is_in_sync => {}
            Truncation::Reset(to)
                if is_reset_routinely && self.leader_has(to.max(start)).await == Some(true) => {}
            Truncation::Truncate(to) | Truncation::Reset(to) => self.set_aside(to, false).await?,
        }
        Ok(true)
    }

    /// Removes the first damaged segment and all later ones. Their intact records are set aside
    /// unless the leader has them. Returns `false` if the repair must be chosen again.
    pub(in crate::partition) async fn cut_damage(&self) -> Result<bool, ChangeError> {
        let Some(from) = self.log.first_damaged_segment() else {
            return Ok(false);
        };
        let is_needed = || {
            self.needs_repair(RepairAction::Copy) && self.log.first_damaged_segment() == Some(from)
        };
        match self.check_leader_copy(from, &is_needed).await? {
            None => return Ok(false),
            Some(LeaderCopy::Incomplete) => self.set_aside(from, true).await?,
            Some(LeaderCopy::Readable { start }) => {
                if self.log.settings().tiers()
                    && !self.set_aside_unstored_in(from..start, &is_needed).await?
                {
                    return Ok(false);
                }
                self.set_aside_if_diverged(from).await?;
            }
        }
        if !is_needed() {
            return Ok(false);
        }
        self.repair.last_check.set(None);
        self.log.cut_damage().await.map(|()| true)
    }

    /// Sets the records from `from` on aside if the leader lacks the last one.
    async fn set_aside_if_diverged(&self, from: Offset) -> Result<(), ChangeError> {
        if let Some((last, epoch)) = self.log.last_record(Offset(u64::MAX)).await?
            && last >= from
            && self.leader_has_in(last, epoch).await != Some(true)
        {
            let is_unclean = self.role.unclean_epoch.get() > Some(epoch);
            let is_committed = is_unclean || self.leader_lacks_committed().await?;
            self.set_aside(from, is_committed).await?;
        }
        Ok(())
    }

    /// Returns whether the leader lacks the last committed record, although it has the first one.
    /// Without that one, its retention may have deleted both.
    async fn leader_lacks_committed(&self) -> Result<bool, ChangeError> {
        let start = self.log.local_start();
        let last = self.log.last_record(self.committed_end()).await?;
        let Some(((last, epoch), first_epoch)) = last.zip(self.log.epoch_at(start)) else {
            return Ok(false);
        };
        Ok(self.leader_has_in(last, epoch).await == Some(false)
            && self.leader_has_in(start, first_epoch).await == Some(true))
    }

    /// Returns the highest high watermark that this replica remembers.
    pub(in crate::partition) fn committed_end(&self) -> Offset {
        let stored = self.directory().stored_high_watermark(self.id);
        self.role.high_watermark.get().max(stored)
    }

    /// Returns false if the log is unchanged, and the leader must be asked again.
    async fn try_truncate(
        &self,
        truncation: Truncation,
        snapshot: Option<&Snapshot>,
    ) -> Result<bool, ChangeError> {
        if !self.prepare_truncation(truncation).await? {
            return Ok(false);
        }
        if let (Truncation::Reset(_), Some(Snapshot::Tiered(start))) = (truncation, snapshot) {
            self.set_aside_unstored(start.producers.offset()).await?;
        }
        match (truncation, snapshot.cloned()) {
            (Truncation::Truncate(to), _) => self.log.truncate(to).await,
            (Truncation::Reset(to), None) => self.log.reset(to).await,
            (Truncation::Reset(_), Some(Snapshot::Deleted(state))) => self.log.restore(state).await,
            (Truncation::Reset(_), Some(Snapshot::Tiered(start))) => {
                self.log.restore_tiered(*start).await
            }
        }
        .map(|()| true)
    }

    /// Prepares a restart after the uploaded records, which end at `end`. The log may have the last
    /// copy of some of them.
    pub(super) async fn set_aside_unstored(&self, end: Offset) -> Result<(), ChangeError> {
        let offsets = self.log.local_start()..self.log.accepted_end().min(end);
        self.set_aside_unstored_in(offsets, &|| true)
            .await
            .map(drop)
    }

    /// Returns `false` if the check of the store is no longer needed.
    async fn set_aside_unstored_in(
        &self,
        offsets: Range<Offset>,
        is_needed: &dyn Fn() -> bool,
    ) -> Result<bool, ChangeError> {
        let check = self
            .context
            .remote
            .stores()
            .first_unstored(self.id, offsets);
        let closed = async {
            self.closed().await;
            Err(Latch::Failed("the partition is closed".into()).into())
        };
        let check = async { Ok::<_, ChangeError>(while_needed(is_needed, check).await) };
        let Some(unstored) = or(closed, check).await? else {
            return Ok(false);
        };
        if let Some((from, error)) = unstored {
            millrace_log::error!(partition = self.name(), %from, %error, "remote storage lacks records of this replica");
            self.set_aside(from, true).await?;
        }
        Ok(true)
    }

    /// Keeps a copy of the records from `from` on. Only committed ones are worth an error.
    pub(super) async fn set_aside(
        &self,
        from: Offset,
        is_committed: bool,
    ) -> Result<(), ChangeError> {
        let len = self.log.backup_len(from).await?;
        let saved = match self.directory().state().space() {
            // An attempt would fill the disk for the other logs.
            Some(space) if space.usable < len => Err(Latch::Full.into()),
            _ => self
                .log
                .set_aside(from, is_committed)
                .await
                .map_err(ChangeError::from),
        };
        if let (Err(error), false) = (&saved, is_committed) {
            millrace_log::warn!(partition = self.name(), %from, %error, "cannot keep a copy of the truncated records");
            return Ok(());
        }
        match saved? {
            Some(file) if is_committed => {
                millrace_log::error!(
                    partition = self.name(),
                    file = file.name(),
                    "the leader lacks records that may have been acknowledged; they are set aside, see `millctl log set-aside`"
                );
            }
            Some(file) => millrace_log::info!(
                partition = self.name(),
                file = file.name(),
                "set aside records that the leader lacks"
            ),
            None => {}
        }
        Ok(())
    }

    async fn truncate_until_done(&self, mut truncation: Truncation, snapshot: Option<&Snapshot>) {
        loop {
            let done = self.try_truncate(truncation, snapshot).await;
            match (done, truncation) {
                (Ok(true), _) => break,
                (Ok(false), _) => {
                    self.role.postponements.update(|it| it.saturating_add(1));
                    if self.role.postponements.get() == WARN_AFTER_POSTPONEMENTS {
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
                (Err(ChangeError::OutOfRange { .. }), Truncation::Truncate(to))
                    if (self.log.log_start()..self.log.local_start()).contains(&to) =>
                {
                    truncation = Truncation::Reset(Offset::ZERO);
                }
                // Retention has already removed everything that this log had in common with the
                // leader's.
                (Err(ChangeError::OutOfRange { start, .. }), Truncation::Truncate(to))
                    if to < start =>
                {
                    truncation = Truncation::Reset(to);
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
        self.role.postponed_reset.set(None);
        self.role.postponements.set(0);
        self.repair.last_check.set(None);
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
