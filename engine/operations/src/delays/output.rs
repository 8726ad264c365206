//! A log of which the mover is the only writer.
//!
//! **Invariant:** after a write is lost, nothing more is appended. A full disk rolls the log back,
//! and a later cursor would then include records that the log does not have.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, LeaderEpoch, Offset};
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_runtime::sleep;
use millrace_shard::partition::Partition;

use super::storage_error;

/// How often a mover with work checks whether enough replicas are in sync again.
const ISR_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The visible log or the schedule log of a partition, in one leader epoch.
pub(super) struct OutputLog {
    pub(super) partition: Rc<Partition>,
    epoch: LeaderEpoch,
    end: Cell<Offset>,
}

impl OutputLog {
    pub(super) fn new(partition: Rc<Partition>, epoch: LeaderEpoch) -> Self {
        Self {
            end: Cell::new(partition.log().accepted_end()),
            partition,
            epoch,
        }
    }

    /// Returns the offset of the next append.
    pub(super) fn end(&self) -> Offset {
        self.end.get()
    }

    /// Waits until `min.insync.replicas` is met.
    pub(super) async fn wait_for_min_isr(&self) {
        while self.partition.admit(Acks::All) == Err(ErrorCode::NotEnoughReplicas) {
            sleep(ISR_CHECK_INTERVAL).await;
        }
    }

    pub(super) async fn append(&self, batch: Vec<u8>) -> Result<(), Rejection> {
        self.partition.room(batch.len()).await;
        self.check()?;
        self.end
            .set(self.partition.delays().append_copy(batch.into())?);
        Ok(())
    }

    /// Waits until everything before `end` is committed.
    pub(super) async fn wait_until_committed(&self, end: Offset) -> Result<(), Rejection> {
        self.wait_until(|| self.partition.readable_end() >= end)
            .await
    }

    /// Waits until everything appended is durable on this broker.
    pub(super) async fn wait_until_durable(&self) -> Result<(), Rejection> {
        self.wait_until(|| self.partition.log().readable_end() >= self.end())
            .await
    }

    /// Returns an error if the leadership has ended or a write was lost.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        check_epoch(&self.partition, self.epoch)?;
        match self.partition.log().accepted_end() == self.end() {
            true => Ok(()),
            false => Err(storage_error("a write was rolled back")),
        }
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<(), Rejection> {
        loop {
            let changed = self.partition.changed();
            self.check()?;
            if is_done() {
                return Ok(());
            }
            changed.await;
        }
    }
}

/// Returns an error unless this broker leads the log in `epoch`.
pub(super) fn check_epoch(partition: &Partition, epoch: LeaderEpoch) -> Result<(), Rejection> {
    partition.check_leader()?;
    if partition.leading_epoch() == Some(epoch) && partition.close_reason().is_none() {
        return Ok(());
    }
    let message = "the leader epoch has ended";
    Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message))
}
