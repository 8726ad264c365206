//! Keeps a coordinator's log short: the state is periodically appended to the log, and everything
//! before it is deleted.
//!
//! # Crash safety
//! A checkpoint is the machine's snapshot, appended as ordinary batches. Each record repeats, for
//! one key, what the log before it already says. Records of open transactions are appended again as
//! transactional records. A checkpoint starts when no write is in flight, and the machine gets no
//! input until its last part is appended. So nothing comes between its parts, and no part can undo
//! a later change.
//!
//! - *Crash before all of it is durable:* the log start has not moved. Replay reads the old
//!   records, then the parts that were written, which repeat them.
//! - *Crash after all of it is durable, before the log start has moved:* the same.
//! - *Crash while the log start moves:* the start is either the old or the new one
//!   (`Log::set_log_start` is atomic and durable). From the new one, replay reads the whole
//!   snapshot and then the later records. Keys that were removed earlier have no record left, and
//!   need none.
//! - *A part cannot be appended or written* (a full disk): the machine's later writes would have
//!   failed too. The checkpoint is abandoned and the coordinator is reloaded from the log, which
//!   has lost nothing.

use std::cell::{Cell, RefCell};

use millrace_model::Offset;
use millrace_model::coordinator::{LogBatch, Record};

/// A log shorter than this is not worth a checkpoint: replaying it takes tens of milliseconds.
const CHECKPOINT_BYTES: u64 = 4 << 20;

/// Returns the minimum log size for a checkpoint.
pub(super) fn min_bytes() -> u64 {
    // Simulated runs are short, but must exercise checkpoints too.
    #[cfg(feature = "simulated")]
    if millrace_runtime::simulated::is_in_simulation() {
        return 2 << 10;
    }
    CHECKPOINT_BYTES
}

/// The log may grow to this multiple of the state's size, so that checkpoints are a fraction of all
/// writes.
const MAX_LOG_TO_STATE_RATIO: u64 = 3;

/// The target size of one checkpoint batch, well below the batch size limit.
const PART_BYTES: usize = 512 << 10;

/// Maximum checkpoint parts in flight, so that a large state does not exhaust the shard's memory.
const MAX_PARTS_IN_FLIGHT: usize = 16;

/// Schedules checkpoints and tracks the one in progress.
pub(super) struct Checkpoints {
    /// The log size since the last checkpoint at which the next is considered.
    due_at: Cell<u64>,
    running: RefCell<Option<Checkpoint>>,
}

struct Checkpoint {
    /// The offset at which it starts.
    start: Offset,
    /// Parts not yet appended, in reverse order.
    parts: Vec<LogBatch>,
    /// The number of parts that are appended but not yet durable.
    in_flight: usize,
}

impl Checkpoints {
    /// Creates a schedule that first considers a checkpoint at `due_at` bytes.
    pub(super) fn new(due_at: u64) -> Self {
        Self {
            due_at: Cell::new(due_at),
            running: RefCell::default(),
        }
    }

    /// Returns whether to consider a checkpoint, given the `bytes` written since the last one.
    pub(super) fn is_due(&self, bytes: u64) -> bool {
        bytes >= self.due_at.get() && self.running.borrow().is_none()
    }

    /// Starts a checkpoint of `state` at `start`. Returns `false` if the log is still too short
    /// relative to the state.
    pub(super) fn begin(&self, state: Vec<LogBatch>, bytes: u64, start: Offset) -> bool {
        let records = state.iter().flat_map(records);
        let len: u64 = records.map(|record| len_of(record) as u64).sum();
        let due_at = (len * MAX_LOG_TO_STATE_RATIO).max(min_bytes());
        self.due_at.set(due_at);
        if bytes < due_at {
            return false;
        }
        *self.running.borrow_mut() = Some(Checkpoint {
            start,
            parts: parts(state),
            in_flight: 0,
        });
        true
    }

    /// Returns whether parts remain to be appended. Until none remain, nothing else may be
    /// appended.
    pub(super) fn is_appending(&self) -> bool {
        let running = self.running.borrow();
        running
            .as_ref()
            .is_some_and(|checkpoint| !checkpoint.parts.is_empty())
    }

    /// Takes the next window of parts to append.
    pub(super) fn next_parts(&self) -> Vec<LogBatch> {
        let mut running = self.running.borrow_mut();
        let Some(checkpoint) = running.as_mut() else {
            return Vec::new();
        };
        let remaining = checkpoint.parts.len().saturating_sub(MAX_PARTS_IN_FLIGHT);
        let mut next = checkpoint.parts.split_off(remaining);
        next.reverse();
        checkpoint.in_flight += next.len();
        next
    }

    /// Records that a part is durable.
    pub(super) fn mark_part_durable(&self) {
        if let Some(checkpoint) = self.running.borrow_mut().as_mut() {
            checkpoint.in_flight -= 1;
        }
    }

    /// Returns the new log start offset once all parts are durable. It is returned only once.
    pub(super) fn take_start(&self) -> Option<Offset> {
        let mut running = self.running.borrow_mut();
        running
            .take_if(|checkpoint| checkpoint.parts.is_empty() && checkpoint.in_flight == 0)
            .map(|checkpoint| checkpoint.start)
    }
}

fn records(batch: &LogBatch) -> &[Record] {
    match batch {
        LogBatch::Records(records) | LogBatch::InTransaction { records, .. } => records,
        LogBatch::Marker(..) => &[],
    }
}

/// Splits the batches into parts of about [`PART_BYTES`], in reverse order.
fn parts(state: Vec<LogBatch>) -> Vec<LogBatch> {
    let mut all = Vec::new();
    for batch in state {
        match batch {
            LogBatch::Records(records) => {
                all.extend(split_into_parts(records).into_iter().map(LogBatch::Records));
            }
            LogBatch::InTransaction {
                producer,
                epoch,
                records,
            } => {
                let chunks = split_into_parts(records).into_iter();
                all.extend(chunks.map(|records| LogBatch::InTransaction {
                    producer,
                    epoch,
                    records,
                }));
            }
            marker @ LogBatch::Marker(..) => all.push(marker),
        }
    }
    all.reverse();
    all
}

fn split_into_parts(records: Vec<Record>) -> Vec<Vec<Record>> {
    let mut parts: Vec<Vec<Record>> = Vec::new();
    let mut remaining_bytes = 0;
    for record in records {
        let len = len_of(&record);
        match parts.last_mut().filter(|_| len <= remaining_bytes) {
            Some(part) => part.push(record),
            None => {
                parts.push(vec![record]);
                remaining_bytes = PART_BYTES;
            }
        }
        remaining_bytes = remaining_bytes.saturating_sub(len);
    }
    parts
}

/// Estimates the encoded size of a record.
fn len_of(record: &Record) -> usize {
    /// Lengths, deltas and similar fields.
    const OVERHEAD: usize = 16;
    OVERHEAD + record.key.len() + record.value.as_ref().map_or(0, bytes::Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn records_of(records: usize, len: usize) -> Vec<Record> {
        let record = |key: usize| Record {
            key: Bytes::from(key.to_string()),
            value: Some(vec![0; len].into()),
        };
        (0..records).map(record).collect()
    }

    fn state(records: usize, len: usize) -> Vec<LogBatch> {
        vec![LogBatch::Records(records_of(records, len))]
    }

    #[test]
    fn parts_keep_the_order_and_only_a_huge_record_makes_a_huge_part() {
        let mut records = records_of(1_000, 10_000);
        records.insert(7, records_of(1, 2 * PART_BYTES).remove(0));
        let parts = parts(vec![LogBatch::Records(records.clone())]);
        let mut reassembled = Vec::new();
        for part in parts.iter().rev().map(super::records) {
            let len: usize = part.iter().map(len_of).sum();
            assert!(len <= PART_BYTES || part.len() == 1);
            reassembled.extend_from_slice(part);
        }
        assert_eq!(reassembled, records);
    }

    #[test]
    fn a_checkpoint_waits_until_the_log_is_several_times_its_state() {
        let checkpoints = Checkpoints::new(CHECKPOINT_BYTES);
        assert!(!checkpoints.is_due(CHECKPOINT_BYTES - 1));
        assert!(checkpoints.is_due(CHECKPOINT_BYTES));
        let large = state(4, 1 << 20);
        assert!(!checkpoints.begin(large.clone(), CHECKPOINT_BYTES, Offset(3)));
        assert!(!checkpoints.is_due(3 * CHECKPOINT_BYTES));
        assert!(checkpoints.is_due(13 << 20));
        assert!(checkpoints.begin(large, 13 << 20, Offset(9)));
        assert!(!checkpoints.is_due(99 << 20), "one at a time");
    }

    #[test]
    fn the_log_may_begin_at_a_checkpoint_when_all_of_it_is_durable() {
        let checkpoints = Checkpoints::new(0);
        let bytes = 100 << 20;
        assert!(checkpoints.begin(state(MAX_PARTS_IN_FLIGHT + 1, PART_BYTES), bytes, Offset(5)));
        for window in [MAX_PARTS_IN_FLIGHT, 1] {
            assert!(checkpoints.is_appending());
            assert_eq!(checkpoints.next_parts().len(), window);
            for _ in 0..window {
                assert_eq!(checkpoints.take_start(), None);
                checkpoints.mark_part_durable();
            }
        }
        assert!(!checkpoints.is_appending());
        assert_eq!(checkpoints.take_start(), Some(Offset(5)));
        assert_eq!(checkpoints.take_start(), None);
    }

    #[test]
    fn an_empty_checkpoint_completes_immediately() {
        let checkpoints = Checkpoints::new(0);
        assert!(checkpoints.begin(Vec::new(), CHECKPOINT_BYTES, Offset(8)));
        assert!(!checkpoints.is_appending());
        assert_eq!(checkpoints.take_start(), Some(Offset(8)));
    }
}
