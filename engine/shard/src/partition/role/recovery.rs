//! Reconciles the log of an uncleanly elected leader with the bucket, before its leadership begins.
//!
//! Each step is durable and can be repeated, so the next leader completes an interrupted recovery.

use std::collections::BTreeMap;
use std::error::Error;

use millrace_model::{
    LeaderEpoch, LeaderEpochs, MARKER_FRAME_LEN, Offset, ProducerId, TierState, TransactionFlow,
    TransactionMarker, TransactionResult,
};
use millrace_replication::partition::{Input, LogView, Replica, Role};
use millrace_storage::{ProducerSnapshot, TieredStart};

use super::removal::{Removal, StoreCopy};
use crate::clock;
use crate::partition::Candidate;

/// The state at the end of a partition's records in the bucket.
pub struct BucketEnd {
    pub tier: TierState,
    pub epochs: LeaderEpochs,
    /// The first offsets of the aborted transactions whose markers are not in the bucket.
    pub aborted: BTreeMap<ProducerId, Offset>,
    /// Whether the log has other batches at the same offsets, which epochs do not always show.
    pub has_diverged: bool,
}

/// The result of changing a log before it is led. A failed change can be repeated.
pub(crate) type ChangeResult = Result<(), Box<dyn Error>>;

impl Candidate<'_> {
    /// Makes the bucket a prefix of the log, which is about to be led in `epoch`. Must not be
    /// cancelled, because the replica takes no role until this returns.
    ///
    /// # Errors
    /// The replica is busy or the log cannot be written. The call can be repeated.
    pub async fn reconcile(
        self,
        epoch: LeaderEpoch,
        bucket: &BucketEnd,
    ) -> Result<(), Box<dyn Error>> {
        let change = self.continue_after(epoch, bucket, StoreCopy::Unchecked);
        self.change_before_leading(epoch, change).await
    }

    /// Returns whether [`Self::reconcile`] must be repeated once the log has been compared.
    pub fn defers_markers(self, epoch: LeaderEpoch) -> bool {
        self.partition.role.deferred_markers.get() == Some(epoch)
    }

    /// Runs `change` while the replica takes no role. Must not be cancelled.
    pub(super) async fn change_before_leading(
        self,
        epoch: LeaderEpoch,
        change: impl Future<Output = ChangeResult>,
    ) -> ChangeResult {
        let is_idle = matches!(
            self.partition
                .role
                .replica
                .borrow()
                .as_ref()
                .map(Replica::role),
            Some(Role::Idle(_))
        );
        if !is_idle
            || self.partition.leader_epoch() != epoch
            || self.partition.role.is_truncating.replace(true)
        {
            return Err("the replica is changing its role".into());
        }
        self.partition.input(Input::Suspend);
        let result = change.await;
        let ends = self.partition.ends();
        self.partition.role.reported_ends.set(ends);
        self.partition.role.is_truncating.set(false);
        self.partition.handle_input(Input::Resume(LogView::new(
            ends,
            self.log().leader_epochs(),
        )));
        self.partition.writer().write();
        self.partition.repair().start_if_needed();
        result
    }

    /// Like [`Self::reconcile`], for a replica that has no role, and has read its uploaded records.
    pub async fn adopt(self, epoch: LeaderEpoch, bucket: &BucketEnd) -> Result<(), Box<dyn Error>> {
        self.continue_after(epoch, bucket, StoreCopy::Intact).await
    }

    async fn continue_after(
        self,
        epoch: LeaderEpoch,
        bucket: &BucketEnd,
        store_copy: StoreCopy,
    ) -> ChangeResult {
        let tier = bucket.tier;
        self.partition.role.deferred_markers.set(None);
        // A pending write that fails would shorten the log after the comparison.
        self.log().flush().await?;
        if !self.is_contiguous_with(bucket) {
            let local_end = self.log().accepted_end();
            let open = bucket.aborted.clone();
            let start = TieredStart {
                log_start: tier.start.max(self.log().log_start()).min(tier.end),
                tier,
                epochs: bucket.epochs.clone(),
                producers: ProducerSnapshot::with_open_transactions(tier.end, open),
            };
            let removal = Removal::Superseded {
                start: &start,
                diverged_at: bucket.has_diverged.then(|| self.log().tier().end),
                store_copy,
            };
            self.partition
                .remover()
                .remove_records(removal, &|| true)
                .await?;
            self.partition.memory.release_all();
            millrace_log::info!(partition = self.partition.name(), %local_end, end = %tier.end, "the log continues at the end of the remote tier");
        }
        self.partition.tier().record_head(tier);
        if tier.has_records() {
            self.log().begin_epoch(epoch)?;
            self.end_uploaded_transactions(epoch, bucket).await?;
        }
        Ok(())
    }

    /// Returns whether the log has the bucket's last record, or has already deleted it.
    fn is_contiguous_with(self, bucket: &BucketEnd) -> bool {
        let end = bucket.tier.end;
        let last_epoch = |mut epochs: LeaderEpochs| {
            epochs.truncate_end(end);
            epochs.latest()
        };
        let can_differ = bucket.tier.has_records() && self.log().log_start() < end;
        !bucket.has_diverged
            && self.log().accepted_end() >= end
            && (!can_differ
                || last_epoch(self.log().leader_epochs()) == last_epoch(bucket.epochs.clone()))
    }

    /// Replaces the lost markers of transactions that begin in the bucket. Only decided transactions
    /// are uploaded, so those that the bucket does not list as aborted were committed.
    async fn end_uploaded_transactions(
        self,
        epoch: LeaderEpoch,
        bucket: &BucketEnd,
    ) -> ChangeResult {
        for producer in self.log().producers() {
            if producer
                .transaction_start
                .is_none_or(|first| first >= bucket.tier.end)
            {
                continue;
            }
            if self.awaits_comparison() {
                // A marker in the new epoch would make this log win against a longer one.
                self.partition.role.deferred_markers.set(Some(epoch));
                return Ok(());
            }
            let marker = TransactionMarker {
                producer: producer.id,
                epoch: producer.epoch,
                result: match bucket.aborted.contains_key(&producer.id) {
                    true => TransactionResult::Abort,
                    false => TransactionResult::Commit,
                },
                coordinator_epoch: producer.coordinator_epoch,
            };
            if !self.log().has_room(MARKER_FRAME_LEN) {
                self.log().flush().await?;
            }
            self.log()
                .append_marker(clock::timestamp(), &marker, TransactionFlow::Tv1)?;
        }
        self.log().flush().await?;
        Ok(())
    }
}
