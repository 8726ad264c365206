//! An independent model of a partition leader under Kafka's rules: known producers, permitted
//! appends, and the records visible to `read_committed` consumers.

use std::collections::BTreeMap;

use millrace_model::ErrorCode;
use millrace_transactions::{Flow, Marker, Outcome, Producer};

/// Identifies a record by its transaction and its index in it.
pub(crate) type RecordId = (u64, u32);

/// A produced batch of one record.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) transactional_id: String,
    pub(crate) producer: Producer,
    pub(crate) flow: Flow,
    pub(crate) record: RecordId,
}

#[derive(Clone, Copy, Debug)]
enum Entry {
    Record(i64, RecordId),
    Marker(i64, Outcome),
}

#[derive(Clone, Copy, Debug)]
struct ProducerState {
    epoch: i16,
    coordinator_epoch: u32,
    is_open: bool,
    /// The attempt that awaits verification, and its epoch. An append requires this guard.
    guard: Option<(u64, i16)>,
}

#[derive(Default)]
pub(crate) struct Partition {
    entries: Vec<Entry>,
    producers: BTreeMap<i64, ProducerState>,
    next_guard: u64,
}

pub(crate) enum WriteStart {
    Completed(Result<(), ErrorCode>),
    /// The coordinator must verify the append first.
    NeedsVerification(u64),
}

impl Partition {
    pub(crate) fn begin(&mut self, batch: &Batch) -> WriteStart {
        let (id, epoch) = (batch.producer.id.0, batch.producer.epoch.0);
        let state = self.producers.entry(id).or_insert(ProducerState {
            epoch: -1,
            coordinator_epoch: 0,
            is_open: false,
            guard: None,
        });
        if epoch < state.epoch {
            return WriteStart::Completed(Err(ErrorCode::InvalidProducerEpoch));
        }
        if state.is_open && epoch == state.epoch {
            return WriteStart::Completed(self.append(batch));
        }
        self.next_guard += 1;
        state.guard = Some((self.next_guard, epoch));
        WriteStart::NeedsVerification(self.next_guard)
    }

    /// Appends a batch that the coordinator has verified.
    pub(crate) fn confirm(&mut self, batch: &Batch, guard: u64) -> Result<(), ErrorCode> {
        let state = self.producers.get(&batch.producer.id.0).unwrap();
        let epoch = batch.producer.epoch.0;
        if epoch < state.epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        let is_open = state.is_open && state.epoch == epoch;
        if !is_open && state.guard != Some((guard, epoch)) {
            return Err(ErrorCode::InvalidTxnState);
        }
        self.append(batch)
    }

    /// Appends a batch unless it is a duplicate.
    fn append(&mut self, batch: &Batch) -> Result<(), ErrorCode> {
        let id = batch.producer.id.0;
        let is_duplicate =
            |entry: &Entry| matches!(entry, Entry::Record(_, it) if *it == batch.record);
        if !self.entries.iter().any(is_duplicate) {
            self.entries.push(Entry::Record(id, batch.record));
            let state = self.producers.get_mut(&id).unwrap();
            (state.epoch, state.is_open, state.guard) = (batch.producer.epoch.0, true, None);
        }
        Ok(())
    }

    pub(crate) fn append_marker(&mut self, marker: &Marker) -> ErrorCode {
        let (id, epoch) = (marker.producer.id.0, marker.producer.epoch.0);
        let state = self.producers.entry(id).or_insert(ProducerState {
            epoch: -1,
            coordinator_epoch: 0,
            is_open: false,
            guard: None,
        });
        let is_valid_epoch = match marker.flow {
            Flow::Tv1 => epoch >= state.epoch,
            Flow::Tv2 => epoch > state.epoch || (epoch == state.epoch && !state.is_open),
        };
        if !is_valid_epoch {
            return ErrorCode::InvalidProducerEpoch;
        }
        if marker.coordinator_epoch.0 < state.coordinator_epoch {
            return ErrorCode::TransactionCoordinatorFenced;
        }
        // The guard of the next transaction outlives the marker of the one before.
        let is_next = |guard: &(u64, i16)| marker.flow == Flow::Tv2 && guard.1 == epoch;
        *state = ProducerState {
            epoch,
            coordinator_epoch: marker.coordinator_epoch.0,
            is_open: false,
            guard: state.guard.filter(is_next),
        };
        self.entries.push(Entry::Marker(id, marker.outcome));
        ErrorCode::None
    }

    pub(crate) fn has_open(&self) -> bool {
        self.producers.values().any(|state| state.is_open)
    }

    /// Returns the records that a `read_committed` consumer sees.
    pub(crate) fn committed(&self) -> Vec<RecordId> {
        let mut open: BTreeMap<i64, Vec<RecordId>> = BTreeMap::new();
        let mut committed = Vec::new();
        for entry in &self.entries {
            match entry {
                Entry::Record(id, record) => open.entry(*id).or_default().push(*record),
                Entry::Marker(id, outcome) => {
                    let ended = open.remove(id).unwrap_or_default();
                    if *outcome == Outcome::Commit {
                        committed.extend(ended);
                    }
                }
            }
        }
        committed
    }
}
