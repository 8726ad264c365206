//! Compacts a partition's objects, a few in each of the leader's turns, so that uploads continue.
//!
//! A shard runs one pass at a time, which bounds the memory for keys and objects.
//!
//! **Invariant:** a pass ends with its term. Its uncommitted rewrites are lost then, and continuing
//! without them could remove a tombstone before the value that it deletes.

mod pass;
mod plan;
mod rewrite;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use millrace_model::{Now, Timestamp};
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::partition::{Partition, PartitionLog};
use millrace_shard::shard::Shard;
use millrace_shard::shard::compaction::{FAILURE_BACKOFF, key_memory};
use millrace_storage::TombstoneRules;
use millrace_tier::{Bucket, TierError, Writer};

use super::claim::Term;
use super::policy::{IMMEDIATELY, after, on_wall_clock};
use super::task::Uploader;
use crate::ShardServices;
use crate::TieredPartition;
use crate::tiering::status::{StoreRepair, UploadProgress};
use pass::{Pass, PassLimits};
use rewrite::Totals;

/// The number of objects that a pass reads or writes in one turn.
const STEPS_PER_TURN: usize = 8;

/// A pass is abandoned after this many consecutive failures, so that other partitions can start.
const MAX_FAILURES: u32 = 5;

/// The partitions of a shard that are due, in order of arrival. The first one runs its pass.
pub(super) type CompactionQueue = RefCell<VecDeque<Rc<UploadProgress>>>;

/// The compaction state of a term.
#[derive(Default)]
pub(super) struct Compaction {
    ticket: Option<Ticket>,
    pass: Option<Box<Pass>>,
    failures: u32,
    not_before: Timestamp,
}

/// A place in the [`CompactionQueue`].
struct Ticket {
    shard: Rc<Shard>,
    progress: Rc<UploadProgress>,
}

/// Returns a time before which no pass is due, without reading the head.
pub(super) fn earliest(log: &PartitionLog) -> Option<Timestamp> {
    plan::earliest(&log.tier(), &log.settings()).filter(|_| is_enabled(log))
}

/// A bucket that is about to be replaced by a locally compacted log is not compacted.
fn is_enabled(log: &PartitionLog) -> bool {
    let settings = log.settings();
    settings.uploads()
        && settings.cleanup_policy.compacts()
        && log.precompacted_end() <= log.tier().end
}

impl Uploader {
    /// Returns when compaction needs a turn. A partition in the queue is woken when it is first.
    pub(super) fn compaction_due(&self, partition: &Partition, now: Now) -> Option<Timestamp> {
        let Some(term) = &self.term else {
            return earliest(partition.log()).map(|due| on_wall_clock(due, now));
        };
        match &term.compaction.ticket {
            Some(ticket) => ticket.is_first().then_some(IMMEDIATELY),
            None => term.compaction.due(partition.log(), &term.writer, now),
        }
    }

    /// Starts or continues a pass. Unreadable objects stop only compaction, and are no error here.
    pub(super) async fn compact(
        &self,
        partition: &Partition,
        bucket: &dyn Bucket,
        term: &mut Term,
    ) -> Result<(), TierError> {
        let (state, writer) = (&mut term.compaction, &mut term.writer);
        for _ in 0..STEPS_PER_TURN {
            let Some(pass) = self.current_pass(partition, state, writer) else {
                break;
            };
            if let Some(bytes) = pass.next_upload() {
                self.shard.tiering().copy_quota(bytes).await;
            }
            let rules = TombstoneRules {
                now: self.shard.clock().now(),
                delete_retention_ms: partition.log().settings().delete_retention_ms,
                retain_from: partition.log().tombstones_retained_from(),
            };
            match pass.step(bucket, writer, rules).await {
                Ok(None) => state.failures = 0,
                Ok(Some(totals)) => {
                    *state = Compaction::default();
                    self.count_pass(partition, totals);
                }
                Err(error) => self.record_failure(partition, state, error)?,
            }
        }
        Ok(())
    }

    fn current_pass<'a>(
        &self,
        partition: &Partition,
        state: &'a mut Compaction,
        writer: &Writer,
    ) -> Option<&'a mut Pass> {
        let (log, now) = (partition.log(), self.shard.clock().now());
        let is_needed = match &state.pass {
            Some(pass) => is_enabled(log) && pass.continues(writer.draft()),
            None => state
                .due(log, writer, now)
                .is_some_and(|due| due <= now.wall),
        };
        if !is_needed || partition.leading_epoch() != self.epoch {
            (state.pass, state.ticket) = (None, None);
            return None;
        }
        if state.pass.is_none()
            && state
                .ticket
                .get_or_insert_with(|| Ticket::new(self))
                .is_first()
        {
            let end = plan::eligible_end(writer.draft(), &log.settings(), now.expiry);
            let limits = PassLimits {
                key_memory: key_memory(&self.shard),
                object_bytes: self.shard.tiering().settings().object_bytes,
            };
            state.pass = Some(Box::new(Pass::start(writer, end, limits)));
        }
        state.pass.as_deref_mut()
    }

    fn record_failure(
        &self,
        partition: &Partition,
        state: &mut Compaction,
        error: TierError,
    ) -> Result<(), TierError> {
        if let Some(pass) = &state.pass
            && matches!(error, TierError::Missing { .. } | TierError::Damaged { .. })
        {
            partition
                .upload()
                .request_store_repair(StoreRepair::Object(pass.next_read()));
        }
        state.failures += 1;
        let is_abandoned = state.failures >= MAX_FAILURES;
        if is_abandoned {
            *state = Compaction::default();
        }
        if matches!(error, TierError::Bucket(_)) {
            return Err(error);
        }
        if is_abandoned {
            state.not_before = after(clock::timestamp(), FAILURE_BACKOFF);
            self.shard.metrics().count(Counter::CompactionFailures);
            millrace_log::warn!(partition = partition.name(), %error, "a log could not be compacted");
        }
        Ok(())
    }

    fn count_pass(&self, partition: &Partition, totals: Totals) {
        let Totals {
            bytes_before,
            bytes_after,
            records_removed,
        } = totals;
        let metrics = self.shard.metrics();
        metrics.count(Counter::Compactions);
        metrics.add(Counter::CompactedBytes, bytes_before);
        metrics.add(Counter::RecordsCompactedAway, records_removed);
        metrics.add(
            Counter::CompactionFreedBytes,
            bytes_before.saturating_sub(bytes_after),
        );
        millrace_log::info!(
            partition = partition.name(),
            bytes = %format_args!("{bytes_before} to {bytes_after}"),
            records_removed,
            "compacted a log in remote storage"
        );
    }
}

impl Compaction {
    fn due(&self, log: &PartitionLog, writer: &Writer, now: Now) -> Option<Timestamp> {
        let due = is_enabled(log).then(|| plan::due(writer.draft(), &log.settings()))??;
        // The backoff cannot end later than this, unless the clock was set back.
        let not_before = Some(self.not_before).filter(|at| *at <= after(now.wall, FAILURE_BACKOFF));
        Some(on_wall_clock(due, now).max(not_before.unwrap_or(IMMEDIATELY)))
    }
}

impl Ticket {
    fn new(uploader: &Uploader) -> Self {
        let (shard, progress) = (Rc::clone(&uploader.shard), Rc::clone(&uploader.progress));
        shard
            .uploads()
            .state()
            .compactions
            .borrow_mut()
            .push_back(Rc::clone(&progress));
        Self { shard, progress }
    }

    fn is_first(&self) -> bool {
        let queue = self.shard.uploads().state().compactions.borrow();
        queue
            .front()
            .is_some_and(|first| Rc::ptr_eq(first, &self.progress))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = self.shard.uploads().state().compactions.borrow_mut();
        queue.retain(|progress| !Rc::ptr_eq(progress, &self.progress));
        if let Some(first) = queue.front() {
            first.wake.notify();
        }
    }
}
