//! The steps by which an elected replica adopts a better log before it leads.

use millrace_model::{LeaderEpoch, LeaderEpochs, Offset};
use millrace_replication::partition::Position;
use millrace_storage::ReplicaRun;

use super::recovery::ChangeResult;
use super::removal::Removal;
use crate::clock;
use crate::partition::{Partition, PartitionLog};

/// The steps that bring a log up to date before its replica leads.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl<'a> Candidate<'a> {
    /// Sets whether the next assignment may make this replica lead.
    pub fn await_comparison(self, should_wait: bool) {
        self.partition.role.awaits_comparison.set(should_wait);
    }

    /// Returns whether the replica has neither compared its log nor rejoined the ISR since the start.
    pub fn awaits_comparison(self) -> bool {
        self.partition.role.awaits_comparison.get()
    }

    /// Returns whether the replica would lead in `epoch` if its log had been compared.
    pub fn is_ready(self, epoch: LeaderEpoch) -> bool {
        let is_recovering = self.defers_markers(epoch) && !self.partition.role.failed.get();
        (self.partition.is_about_to_lead() || is_recovering)
            && self.partition.leader_epoch() == epoch
            && !self.partition.role.is_truncating.get()
            && self.partition.ends().is_fully_durable()
    }

    /// Returns the position and the epochs of the durable records.
    pub fn position(self) -> (Position, LeaderEpochs) {
        let (ends, mut epochs) = (self.partition.ends(), self.log().leader_epochs());
        epochs.truncate_start(ends.start);
        epochs.truncate_end(ends.durable);
        let position = Position {
            end: ends.durable,
            last_epoch: epochs.latest(),
            log_start: ends.local_start(),
        };
        (position, epochs)
    }

    /// Returns the epoch of the last record of a log whose records are all deleted.
    pub fn last_deleted_epoch(self) -> Option<LeaderEpoch> {
        let is_empty = self.log().accepted_end() == self.log().log_start();
        self.log().leader_epochs().latest().filter(|_| is_empty)
    }

    /// Durably appends another replica's frames to a log that is about to be led in `epoch`.
    pub async fn append_missing(self, epoch: LeaderEpoch, run: &ReplicaRun) -> ChangeResult {
        let append = async {
            let appended = self.log().append_replica(clock::timestamp(), run);
            self.log().flush().await?;
            Ok(appended?)
        };
        self.change_before_leading(epoch, append).await
    }

    /// Truncates a log that is about to be led in `epoch`.
    pub async fn truncate_diverged(self, epoch: LeaderEpoch, to: Offset) -> ChangeResult {
        let truncate = async {
            self.partition
                .remover()
                .remove_records(Removal::Diverged(to), &|| true)
                .await?;
            Ok(())
        };
        self.change_before_leading(epoch, truncate).await
    }

    pub(super) fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
