//! Adds partitions to a transaction, and verifies for leaders that they were added.

use millrace_model::{ErrorCode, Now};

use super::{Timer, Transaction};
use crate::planted::{Planted, is_planted};
use crate::{Partitions, Producer, TransactionState};

impl Transaction {
    /// Checks that partitions may be added now. Other additions in flight are no obstacle, because
    /// leaders send them concurrently.
    pub(crate) fn check_add_partitions(&self, producer: Producer) -> Result<(), ErrorCode> {
        let is_ongoing = self.state == TransactionState::Ongoing;
        // Check this first, because the producer may have the epoch that the pending transition
        // introduces.
        if self.is_pending() && !is_ongoing {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        self.check(producer)
    }

    /// Adds partitions, after [`Transaction::check_add_partitions`]. Returns false if all were already
    /// present, so that nothing must be written.
    pub(crate) fn add_partitions(&mut self, now: Now, partitions: &Partitions) -> bool {
        if partitions.is_empty() {
            return false;
        }
        if self.state != TransactionState::Ongoing {
            self.state = TransactionState::Ongoing;
            self.started_at = now.wall;
            self.timer = Timer::Started(now.monotonic);
            self.last = None;
        }
        let mut is_changed = false;
        if is_planted(Planted::LaterPartitionForgotten) && !self.partitions.is_empty() {
            return false;
        }
        for (topic, partition) in partitions.iter() {
            is_changed |= self.partitions.insert(topic, partition);
        }
        if is_changed {
            self.updated_at = now.wall;
        }
        is_changed
    }

    /// Returns those of `partitions` that are not in the transaction.
    pub(crate) fn missing(
        &self,
        producer: Producer,
        partitions: &Partitions,
    ) -> Result<Partitions, ErrorCode> {
        self.check(producer)?;
        if self.state.is_ending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let requested = partitions.iter();
        Ok(requested
            .filter(|(topic, partition)| !self.partitions.contains(topic, *partition))
            .collect())
    }
}
