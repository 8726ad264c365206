//! The memory bound on the producer state of all logs of a shard, and the expiration time that they share.
//!
//! **Invariant:** the bound only rejects the first batch of a producer at a leader. Replicated batches, recovery and transaction
//! markers are counted but never rejected, so a shard may hold more than the bound.

use super::SequenceError;
use super::producer::Producer;
use millrace_model::{ProducerId, Timestamp};
use std::cell::Cell;
use std::rc::Rc;

/// Memory of one producer in one log: its allocation and its entries in two B-trees with half-full nodes.
const PRODUCER_BYTES: usize = 288;
const _: () = assert!(size_of::<Producer>() + 88 <= PRODUCER_BYTES);

/// The maximum number of producers in one log, whatever the budget. A snapshot takes up to 192
/// bytes for each, and the log-start file must hold two copies of it.
const MAX_PRODUCERS_OF_LOG: usize = 500_000;
const _: () =
    assert!((2 * 192 * MAX_PRODUCERS_OF_LOG as u64) < crate::start_file::MAX_START_FILE_LEN);

/// The budget divided by this is reserved for logs with fewer than [`SMALL_LOG_PRODUCERS`], so that a
/// flood of producers on one partition does not lock new producers out of the others.
const RESERVE_DIVISOR: usize = 8;
const SMALL_LOG_PRODUCERS: usize = 100;

/// Kafka's default of `producer.id.expiration.ms`.
const DEFAULT_EXPIRATION_MS: i64 = 86_400_000;

/// Minimum interval between two warnings of a shard.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// The producers of all open logs of a shard.
#[derive(Debug)]
pub(crate) struct ProducerBudget {
    limit: usize,
    used: Cell<usize>,
    pub(crate) expiration_ms: Cell<i64>,
    warned_at: Cell<Option<Timestamp>>,
}

impl ProducerBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            limit: bytes / PRODUCER_BYTES,
            used: Cell::new(0),
            expiration_ms: Cell::new(DEFAULT_EXPIRATION_MS),
            warned_at: Cell::new(None),
        }
    }

    /// Logs a rejection, unless one was logged recently.
    pub(crate) fn warn(&self, log: &str, now: Timestamp) {
        let is_recent = |at: Timestamp| now.0.abs_diff(at.0) < WARNING_INTERVAL_MS;
        if self.warned_at.get().is_some_and(is_recent) {
            return;
        }
        self.warned_at.set(Some(now));
        tracing::warn!(
            %log,
            producers = self.used.get(),
            limit = self.limit,
            "new producers are refused because producer state is at its limit: reuse producers, \
             lower producer.id.expiration.ms or raise shard.memory.bytes"
        );
    }
}

/// The part of the budget that one log uses. It is returned on drop.
#[derive(Debug)]
pub(crate) struct ProducerShare {
    budget: Rc<ProducerBudget>,
    count: usize,
    is_exempt: bool,
}

impl ProducerShare {
    pub(crate) fn new(budget: Rc<ProducerBudget>, count: usize) -> Self {
        let mut share = Self {
            budget,
            count: 0,
            is_exempt: false,
        };
        share.set(count);
        share
    }

    /// Sets the number of producers in the log.
    pub(crate) fn set(&mut self, count: usize) {
        let used = &self.budget.used;
        used.set(used.get() - self.count + count);
        self.count = count;
    }

    /// Checks whether a leader may add a producer to the log.
    pub(crate) fn admit(&self, id: ProducerId) -> Result<(), SequenceError> {
        let limit = self.budget.limit;
        let limit = match self.count < SMALL_LOG_PRODUCERS {
            true => limit,
            false => limit - limit / RESERVE_DIVISOR,
        };
        let has_room = self.is_exempt || self.budget.used.get() < limit;
        match has_room && self.count < MAX_PRODUCERS_OF_LOG {
            true => Ok(()),
            false => Err(SequenceError::TooManyProducers { id }),
        }
    }

    /// Admits producers from now on even when the shared budget is used up.
    pub(crate) fn exempt(&mut self) {
        self.is_exempt = true;
    }

    pub(crate) fn expiration_ms(&self) -> i64 {
        self.budget.expiration_ms.get()
    }
}

impl Drop for ProducerShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
