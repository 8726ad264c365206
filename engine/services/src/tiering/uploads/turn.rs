//! One bounded round of a leader's requests: expiry, a few uploads, deletions and a commit.
//!
//! **Invariant:** the log start offset is durable before the head adopts it, and the log learns
//! only of confirmed heads.

use std::rc::Rc;

use millrace_model::{LeaderEpoch, Now, Offset, Timestamp};
use millrace_shard::clock;
use millrace_shard::partition::Partition;
use millrace_tier::planted::{Planted, is_planted};
use millrace_tier::{Bucket, TierError, Writer};

use super::claim::Term;
use super::disk::DiskLevel;
use super::policy::{self, IMMEDIATELY, after, before};
use super::task::Uploader;
use crate::ShardServices;
use crate::tiering::status::{BacklogCause, StoreRepair};

impl Uploader {
    pub(super) async fn turn(
        &mut self,
        partition: &Rc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<(), BacklogCause> {
        let repair = self.progress.repair.take();
        let is_off = self.switch_off_locally(partition).await?;
        let bucket = self.shard.tiering().bucket().ok_or_else(|| {
            BacklogCause::Store("this broker has no remote.storage.url".to_owned())
        })?;
        let keeps = repair != Some(StoreRepair::Head);
        let mut term = match self.term.take().filter(|it| keeps && !it.is_renewal_due()) {
            Some(term) => term,
            None => {
                let (shard, serial) = (&self.shard, self.first_serial);
                Box::new(Term::claim(shard, &bucket, partition, epoch, repair, serial).await?)
            }
        };
        if is_off && !partition.log().settings().tiers() && !term.writer.draft().entries.is_empty()
        {
            // If tiering is switched on before the commit, the known head must permit no eviction.
            partition.tier().set_eviction_suspended(true);
            partition
                .log()
                .persist_eviction_suspension()
                .await
                .map_err(log_failure)?;
            term.writer.restart_at(partition.log_start());
        }
        let result = self.work(partition, &*bucket, &mut term, repair).await;
        self.term = Some(term);
        result
    }

    /// Returns when a changed head may be committed.
    pub(super) fn commit_due(&self, partition: &Partition) -> Timestamp {
        match self.shard.uploads().disk_level(partition.id()) {
            DiskLevel::Normal => after(
                self.last_commit,
                self.shard.tiering().settings().commit_interval,
            ),
            DiskLevel::Filling | DiskLevel::AtLimit => IMMEDIATELY,
        }
    }

    async fn work(
        &mut self,
        partition: &Rc<Partition>,
        bucket: &dyn Bucket,
        term: &mut Term,
        repair: Option<StoreRepair>,
    ) -> Result<(), BacklogCause> {
        close_gap(partition, &term.writer).await?;
        // Expiry, uploads and deletions fail independently, and none of them blocks the commit.
        let expired = match self.has_expired_objects {
            true => expire(partition, bucket, &term.writer, self.shard.clock().now()).await,
            false => Ok(()),
        };
        self.has_expired_objects = expired.is_err();
        term.writer.trim(bucket, partition.log_start()).await?;
        if !self.backoff.is_zero() || partition.tier().is_eviction_suspended() {
            // The head is small, so it tests the store before the log is read again. A hold ends
            // with this turn, so an emptied head cannot wait for the commit interval.
            self.commit(partition, bucket, term).await?;
        }
        if let Some(StoreRepair::Object(offset)) = repair
            && let Err(cause) = Box::pin(self.repair_object(partition, bucket, term, offset)).await
        {
            // The eviction that waits for the object reports it, and repeats the request.
            self.shard.uploads().state().warn(partition, &cause);
        }
        let uploaded = self.upload(partition, bucket, term).await;
        if is_planted(Planted::EvictionBeforeHead) {
            term.publish(partition);
        }
        let compacted = self.compact(partition, bucket, term).await;
        let emptied = self.empty_trash(partition, bucket, term).await;
        if self.commit_due(partition) <= clock::timestamp() {
            self.commit(partition, bucket, term).await?;
        }
        uploaded.and(expired)?;
        compacted.and(emptied)?;
        Ok(())
    }

    /// A store may reject only deletions, so they back off without delaying uploads.
    async fn empty_trash(
        &mut self,
        partition: &Partition,
        bucket: &dyn Bucket,
        term: &mut Term,
    ) -> Result<usize, TierError> {
        if clock::timestamp() < self.next_deletion {
            return Ok(0);
        }
        let cutoff = before(
            self.shard.clock().expiry(),
            self.shard.tiering().settings().trash_grace,
        );
        match term.writer.empty_trash(bucket, cutoff).await {
            Err(error @ TierError::Bucket(_)) => {
                self.next_deletion = after(clock::timestamp(), self.deletion_backoff());
                self.shard.uploads().state().warn(partition, &error.into());
                Ok(0)
            }
            result => result,
        }
    }

    async fn commit(
        &mut self,
        partition: &Partition,
        bucket: &dyn Bucket,
        term: &mut Term,
    ) -> Result<(), BacklogCause> {
        if term.writer.is_dirty() && partition.leading_epoch() == self.epoch {
            let ends_pass = term.writer.draft().cleaned_to > term.writer.head().cleaned_to;
            term.writer.commit(bucket, clock::timestamp()).await?;
            self.last_commit = clock::timestamp();
            term.publish(partition);
            if ends_pass {
                self.shard
                    .services()
                    .iter()
                    .for_each(|it| it.compacted(partition.id()));
            }
        }
        Ok(())
    }

    /// If tiering is switched off, gives up the records that any in-sync replica has evicted.
    /// Returns whether the head may be emptied.
    async fn switch_off_locally(&self, partition: &Rc<Partition>) -> Result<bool, BacklogCause> {
        let log = partition.log();
        if log.settings().tiers() || !self.is_head_outdated(partition) {
            return Ok(false);
        }
        let start = self
            .shard
            .tiering()
            .highest_local_start(partition)
            .await
            .ok_or_else(|| {
                let reason =
                    "switching tiering off waits until all in-sync replicas have stopped evicting";
                BacklogCause::Log(reason.to_owned())
            })?;
        raise_log_start(partition, start, "tiered storage was switched off").await?;
        Ok(true)
    }
}

/// Checks that the bucket reaches the local start. It may not if this replica was evicting while
/// tiering was switched off, which has deleted the records in between.
async fn close_gap(partition: &Rc<Partition>, writer: &Writer) -> Result<(), BacklogCause> {
    let (head, log) = (writer.draft(), partition.log());
    let (end, local_start) = (head.tiered_end.max(log.log_start()), log.local_start());
    if end >= local_start {
        return Ok(());
    }
    if local_start <= head.cleared_end {
        return raise_log_start(partition, local_start, "tiered storage was switched off").await;
    }
    Err(TierError::Incomplete { end, local_start }.into())
}

async fn expire(
    partition: &Rc<Partition>,
    bucket: &dyn Bucket,
    writer: &Writer,
    now: Now,
) -> Result<(), BacklogCause> {
    let log = partition.log();
    let retention = policy::retention(log, &writer.draft().state(), now);
    let start = writer.expired_below(bucket, retention).await?;
    let reason = "beyond retention.ms or retention.bytes";
    raise_log_start(partition, start.min(log.retained_from()), reason).await
}

async fn raise_log_start(
    partition: &Rc<Partition>,
    to: Offset,
    reason: &str,
) -> Result<(), BacklogCause> {
    let from = partition.log_start();
    if to <= from {
        return Ok(());
    }
    partition.check_leader().map_err(log_failure)?;
    let moved = partition.writer().set_log_start(to).await;
    moved.map_err(log_failure)?;
    millrace_log::info!(
        partition = partition.name(),
        from = from.0,
        to = to.0 - 1,
        records = to.0 - from.0,
        why = reason,
        "records removed"
    );
    Ok(())
}

pub(super) fn log_failure(error: impl ToString) -> BacklogCause {
    BacklogCause::Log(error.to_string())
}

impl From<TierError> for BacklogCause {
    fn from(error: TierError) -> Self {
        match error {
            TierError::Bucket(_) => Self::Store(error.to_string()),
            _ => Self::Stopped(error.to_string()),
        }
    }
}
