//! The one way in which a replica removes records that no user or retention rule has deleted.
//!
//! | The records | Copy | Health |
//! | --- | --- | --- |
//! | are on the leader too, or an in-sync follower knows them to be uncommitted | none | |
//! | are missing on a leader that has all committed records | `.truncated` | |
//! | may have been committed | `.committed` | warning |
//!
//! **Invariant:** a removal that needs a copy does not happen without one.

use std::ops::{Range, RangeInclusive};

use futures_lite::future::or;
use millrace_model::{LeaderEpoch, Offset};
use millrace_replication::cluster::EpochSkip;
use millrace_storage::{ChangeError, Latch, TieredStart};

use crate::partition::leader_check::LeaderCopy;
use crate::partition::repair::while_needed;
use crate::partition::replicas::Snapshot;
use crate::partition::{Partition, PartitionLog};

/// The part of a log to remove.
#[derive(Clone, Copy)]
pub(crate) enum Removal<'a> {
    /// The records from this offset on, which differ from those of the leader or a better replica.
    Diverged(Offset),
    /// All records. The log continues at the leader's start, with its state there if it has sent it.
    Reset(Offset, Option<&'a Snapshot>),
    /// The damaged segment with this base offset, and all later ones.
    Damaged(Offset),
    /// All records of a recovering leader. The log continues after the uploaded ones.
    Superseded {
        start: &'a TieredStart,
        /// The offset from which the log has other records than the store, if it has any.
        diverged_at: Option<Offset>,
        store_copy: StoreCopy,
    },
}

/// Whether the caller has read the store's copy of the local records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreCopy {
    Intact,
    Unchecked,
}

/// The records to keep: all from an offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Backup {
    from: Offset,
    /// Whether they may have been committed.
    is_committed: bool,
}

impl Backup {
    const fn committed(from: Offset) -> Self {
        Self {
            from,
            is_committed: true,
        }
    }

    /// Returns the backup that covers both.
    fn merge(self, other: Self) -> Self {
        Self {
            from: self.from.min(other.from),
            is_committed: self.is_committed || other.is_committed,
        }
    }
}

/// Why a removal has not happened.
enum Obstacle {
    /// It depends on a response that the leader has yet to give, or is no longer needed.
    Postponed,
    Failed(ChangeError),
}

impl<E: Into<ChangeError>> From<E> for Obstacle {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

type Assessment = Result<Option<Backup>, Obstacle>;

/// The removal of records that may have no other copy.
#[derive(Clone, Copy)]
pub(in crate::partition) struct Remover<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> Remover<'a> {
    /// Removes records, after setting aside those that may have no other copy. Returns `false` if the
    /// log is unchanged, because the leader must be asked again or `is_needed` has turned false.
    ///
    /// # Errors
    /// The offset is out of range, or the disk is full or has failed.
    pub(crate) async fn remove_records(
        self,
        mut removal: Removal<'_>,
        is_needed: &dyn Fn() -> bool,
    ) -> Result<bool, ChangeError> {
        match self.assess(removal, is_needed).await {
            Ok(None) => {}
            Ok(Some(backup)) => self.set_aside(backup, &mut removal).await?,
            Err(Obstacle::Postponed) => return Ok(false),
            Err(Obstacle::Failed(error)) => return Err(error),
        }
        if matches!(removal, Removal::Damaged(_)) && !is_needed() {
            return Ok(false);
        }
        self.partition.last_check.clear();
        match removal {
            Removal::Diverged(to) => self.log().truncate(to).await,
            Removal::Reset(to, None) => self.log().reset(to).await,
            Removal::Reset(_, Some(Snapshot::Deleted(it))) => self.log().restore(it.clone()).await,
            Removal::Reset(_, Some(Snapshot::Tiered(start))) => {
                self.log().restore_tiered((**start).clone()).await
            }
            Removal::Superseded { start, .. } => self.log().restore_tiered(start.clone()).await,
            Removal::Damaged(_) => self.log().cut_damage().await,
        }
        .map(|()| true)
    }

    /// Decides which of the removed records to keep.
    async fn assess(self, removal: Removal<'_>, is_needed: &dyn Fn() -> bool) -> Assessment {
        let settings = self.log().settings();
        let (kept, uploaded) = match removal {
            Removal::Diverged(to) => return self.assess_diverged(to).await,
            Removal::Reset(to, snapshot) => {
                // Such a replica is also reset to copy records that the leader has.
                let kept = match settings.cleanup_policy.compacts() || settings.tiers() {
                    true => self.assess_copied(to, is_needed).await?.0,
                    false => self.assess_missing(to).await?,
                };
                let Some(Snapshot::Tiered(start)) = snapshot else {
                    return Ok(kept);
                };
                let diverged = match self.first_difference(start) {
                    Some(offset) => self.assess_diverged(offset).await?,
                    None => None,
                };
                let kept = [kept, diverged].into_iter().flatten().reduce(Backup::merge);
                (kept, Offset::ZERO..start.producers.offset())
            }
            Removal::Damaged(from) => {
                let (kept, leader_start) = self.assess_copied(from, is_needed).await?;
                match settings.tiers() {
                    true => (kept, from..leader_start),
                    false => return Ok(kept),
                }
            }
            // A disk that was older than the store may have acknowledged the diverged records.
            Removal::Superseded {
                start,
                diverged_at,
                store_copy,
            } => {
                let kept = diverged_at.map(Backup::committed);
                match store_copy {
                    StoreCopy::Intact => return Ok(kept),
                    StoreCopy::Unchecked => (kept, Offset::ZERO..start.tier.end),
                }
            }
        };
        let is_damaged = matches!(removal, Removal::Damaged(_));
        let end = match is_damaged {
            true => uploaded.end,
            false => uploaded.end.min(self.log().accepted_end()),
        };
        let uploaded = uploaded.start.max(self.log().local_start())..end;
        let unstored = self.assess_uploaded(uploaded, is_needed).await?;
        Ok([kept, unstored].into_iter().flatten().reduce(Backup::merge))
    }

    /// Assesses records that the leader is known to lack.
    async fn assess_diverged(self, from: Offset) -> Assessment {
        let Some((_, last_epoch)) = self.last_record_from(from).await? else {
            return Ok(None);
        };
        let first = from.max(self.log().local_start());
        let epoch = self.log().epoch_at(first).unwrap_or(last_epoch);
        let is_committed =
            first < self.partition.committed_end() || self.may_be_lost(epoch..=last_epoch);
        Ok(self.unless_uncommitted(Backup { from, is_committed }))
    }

    /// Assesses records that the leader may lack, or may have deleted.
    async fn assess_missing(self, from: Offset) -> Assessment {
        let Some((_, last_epoch)) = self.last_record_from(from).await? else {
            return Ok(None);
        };
        let first = from.max(self.log().local_start());
        let epoch = self.log().epoch_at(first).unwrap_or(last_epoch);
        let is_committed = self.may_be_lost(epoch..=last_epoch)
            || self
                .leader_lacks_last_of(first..self.partition.committed_end())
                .await?;
        Ok(self.unless_uncommitted(Backup { from, is_committed }))
    }

    /// Assesses records that this replica expects to copy again. Also returns the offset below which
    /// the leader has deleted or evicted them.
    async fn assess_copied(
        self,
        from: Offset,
        is_needed: &dyn Fn() -> bool,
    ) -> Result<(Option<Backup>, Offset), Obstacle> {
        let copy = self
            .partition
            .leader_check()
            .check_copy(from, is_needed)
            .await?;
        let start = match copy.filter(|_| is_needed()).ok_or(Obstacle::Postponed)? {
            LeaderCopy::Incomplete => return Ok((Some(Backup::committed(from)), from)),
            LeaderCopy::Readable { start } => start,
        };
        if !self.leader_lacks_last_of(from..Offset(u64::MAX)).await? {
            return Ok((None, start));
        }
        let mut kept = self.assess_missing(from).await?;
        if let Some(backup) = kept.as_mut().filter(|it| !it.is_committed) {
            // The leader has the committed ones.
            backup.from = from.max(self.partition.committed_end());
        }
        Ok((kept, start))
    }

    /// Assesses records that only the object store should have from now on.
    async fn assess_uploaded(
        self,
        offsets: Range<Offset>,
        is_needed: &dyn Fn() -> bool,
    ) -> Assessment {
        let check = while_needed(
            is_needed,
            self.partition
                .remote_tier()
                .first_unstored(self.partition.id, offsets),
        );
        let closed = async {
            self.partition.closed().await;
            Err(Latch::Failed("the partition is closed".into()).into())
        };
        let unstored = or(closed, async { check.await.ok_or(Obstacle::Postponed) }).await?;
        Ok(unstored.map(|(from, error)| {
            millrace_log::error!(partition = self.partition.name(), %from, %error, "remote storage lacks records of this replica");
            Backup::committed(from)
        }))
    }

    /// An in-sync follower would have had to confirm its records, and its leader would have them.
    fn unless_uncommitted(self, backup: Backup) -> Option<Backup> {
        let is_following =
            self.partition.role.assigned.is_in_sync() && !self.partition.role.is_assigned_leader();
        let is_verified = is_following && !self.partition.candidate().awaits_comparison();
        Some(backup).filter(|it| it.is_committed || !is_verified)
    }

    /// Returns whether a later leader may have begun without committed records of these epochs.
    fn may_be_lost(self, epochs: RangeInclusive<LeaderEpoch>) -> bool {
        let replicas = self.partition.context.other_replicas.get();
        // The mark of an unclean election reaches the metadata after the election itself.
        self.partition.role.assigned.unclean_epoch() > Some(*epochs.start())
            || EpochSkip::may_separate(*epochs.start(), self.partition.leader_epoch())
            || replicas.is_some_and(|it| it.may_have_lost(self.partition.id, &epochs))
    }

    async fn last_record_from(
        self,
        from: Offset,
    ) -> Result<Option<(Offset, LeaderEpoch)>, Obstacle> {
        let last = self.log().last_record(Offset(u64::MAX)).await?;
        Ok(last.filter(|(offset, _)| *offset >= from))
    }

    /// Returns whether the leader lacks this log's last record in `offsets`, and has not deleted it.
    async fn leader_lacks_last_of(self, offsets: Range<Offset>) -> Result<bool, Obstacle> {
        let last = self.log().last_record(offsets.end).await?;
        let Some((offset, epoch)) = last.filter(|(it, _)| *it >= offsets.start) else {
            return Ok(false);
        };
        let has_record = self
            .partition
            .leader_check()
            .leader_has_in(offset, epoch)
            .await;
        if has_record.ok_or(Obstacle::Postponed)? {
            return Ok(false);
        }
        let start = self
            .partition
            .leader_check()
            .leader_start()
            .await
            .ok_or(Obstacle::Postponed)?;
        Ok(start <= offset || self.may_be_lost(epoch..=epoch))
    }

    /// Returns the first local offset whose leader epoch differs from that of the uploaded record.
    fn first_difference(self, uploaded: &TieredStart) -> Option<Offset> {
        let (own, other) = (self.log().leader_epochs(), uploaded.epochs.starts());
        let first = self.log().local_start().max(uploaded.log_start);
        let starts = own
            .starts()
            .iter()
            .chain(other)
            .map(|it| it.start.max(first));
        let differs = |offset: &Offset| {
            let other = other.iter().rfind(|it| it.start <= *offset);
            let epochs = self.log().epoch_at(*offset).zip(other.map(|it| it.epoch));
            *offset < uploaded.producers.offset() && epochs.is_some_and(|(a, b)| a != b)
        };
        starts.filter(differs).min()
    }

    /// Copies the records of `backup`. Without room for that, `removal` will keep their segments.
    async fn set_aside(self, backup: Backup, removal: &mut Removal<'_>) -> Result<(), ChangeError> {
        let Backup { from, is_committed } = backup;
        let len = self.log().backup_len(from).await?;
        // An attempt that cannot succeed would fill the disk for the other logs.
        let space = self.partition.directory().state().space();
        let copied = match space.is_none_or(|it| it.usable >= len) {
            true => Some(self.log().set_aside(from, is_committed).await),
            false => None,
        };
        let file = match copied {
            Some(copied) if !copied.as_ref().is_err_and(|it| it.is_full()) => copied?,
            _ => {
                if let Removal::Diverged(to) = removal {
                    *to = self.whole_segments_from(*to)?;
                }
                self.log().set_aside_segments(from, is_committed).await?
            }
        };
        let (partition, Some(file)) = (self.partition.name(), file) else {
            return Ok(());
        };
        let (from, to) = (file.from.0, file.to.0 - 1);
        match is_committed {
            true => millrace_log::error!(
                partition,
                from,
                to,
                "the leader lacks records that may have been acknowledged; they are set aside, see `millctl log set-aside`"
            ),
            false => millrace_log::info!(
                partition,
                from,
                to,
                "set aside uncommitted records that the leader lacks"
            ),
        }
        Ok(())
    }

    /// Returns the start of the segment with `offset`. Only a replica that cannot be elected may give
    /// up the common records in between, to copy them again.
    fn whole_segments_from(self, offset: Offset) -> Result<Offset, Latch> {
        let start = self.log().segment_start(offset);
        let may_be_elected = self
            .partition
            .role
            .assigned
            .is_complete(self.partition.context.broker);
        match start == offset || !may_be_elected {
            true => Ok(start),
            false => Err(Latch::Full),
        }
    }

    fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
