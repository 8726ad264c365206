//! The in-memory log of a simulated broker. A crash keeps only the durable records.

use millrace_model::{EpochStart, LeaderEpoch, LeaderEpochs, Offset};
use millrace_replication::partition::{LogEnds, LogView};

/// A record with a unique value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) epoch: u32,
    pub(crate) value: u64,
    /// Offset of the first record of its batch.
    pub(crate) batch: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SimLog {
    start: u64,
    durable: u64,
    /// The end of an in-flight write that cannot run out of space.
    reserved_end: u64,
    records: Vec<Record>,
}

impl SimLog {
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    pub(crate) fn end(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    pub(crate) fn ends(&self) -> LogEnds {
        LogEnds {
            stored: Offset(self.start),
            start: Offset(self.start),
            durable: Offset(self.durable),
            streamable: Offset(self.reserved_end.max(self.durable)),
            accepted: Offset(self.end()),
        }
    }

    pub(crate) fn view(&self) -> LogView {
        let mut epochs = LeaderEpochs::default();
        for run in epoch_starts(&self.records, self.start) {
            epochs.assign(run.epoch, run.start);
        }
        LogView::new(self.ends(), epochs)
    }

    pub(crate) fn record(&self, offset: u64) -> Option<Record> {
        let at = offset.checked_sub(self.start)?;
        self.records.get(usize::try_from(at).unwrap()).copied()
    }

    /// Whole batches from `from` on, about `count` records, none above `end`.
    pub(crate) fn read(&self, from: u64, count: u64, end: u64) -> Vec<Record> {
        let candidates = (from..end.min(self.end())).filter_map(|at| self.record(at));
        let mut records: Vec<Record> = Vec::new();
        for record in candidates {
            let starts_batch = record.batch == from + records.len() as u64;
            if starts_batch && records.len() as u64 >= count {
                break;
            }
            records.push(record);
        }
        records
    }

    pub(crate) fn append(&mut self, records: &[Record]) {
        self.records.extend_from_slice(records);
    }

    /// Starts a write of all records that cannot run out of space.
    pub(crate) fn start_reserved_write(&mut self) {
        self.reserved_end = self.end();
    }

    /// Returns whether the write that ends here cannot run out of space.
    pub(crate) fn is_reserved(&self, end: u64) -> bool {
        self.reserved_end == end
    }

    /// Completes a write up to `end`.
    pub(crate) fn complete_write(&mut self, end: u64) {
        self.durable = self.durable.max(end.min(self.end()));
    }

    /// Removes every batch that extends beyond `to`. The rest is durable.
    pub(crate) fn truncate(&mut self, to: u64) {
        let to = self.record(to).map_or(to, |record| record.batch);
        self.discard_from(to);
        self.durable = self.end();
    }

    pub(crate) fn reset(&mut self, to: u64) {
        (self.start, self.durable, self.reserved_end) = (to, to, 0);
        self.records.clear();
    }

    /// Removes the records of a failed write.
    pub(crate) fn truncate_unwritten(&mut self) {
        self.discard_from(self.durable);
    }

    pub(crate) fn set_start(&mut self, start: u64) {
        let start = self.record(start).map_or(start, |record| record.batch);
        if start > self.start {
            let drop = usize::try_from(start - self.start).unwrap();
            self.records.drain(..drop.min(self.records.len()));
            self.start = start;
        }
    }

    /// Simulates a crash that keeps `surviving` of the batches in flight.
    pub(crate) fn crash(&mut self, surviving: usize) {
        let mut end = self.durable;
        for _ in 0..surviving {
            let batch = self.record(end).map(|record| record.batch);
            while batch.is_some() && self.record(end).map(|record| record.batch) == batch {
                end += 1;
            }
        }
        self.discard_from(end);
        self.durable = self.end();
    }

    fn discard_from(&mut self, end: u64) {
        self.reserved_end = 0;
        let keep = usize::try_from(end.saturating_sub(self.start)).unwrap();
        self.records.truncate(keep);
        self.durable = self.durable.min(self.end());
    }
}

/// The epochs in a run of records that starts at `base`.
pub(crate) fn epoch_starts(records: &[Record], base: u64) -> Vec<EpochStart> {
    let mut runs: Vec<EpochStart> = Vec::new();
    for (record, at) in records.iter().zip(base..) {
        if runs.last().is_none_or(|run| run.epoch.0 != record.epoch) {
            runs.push(EpochStart {
                epoch: LeaderEpoch(record.epoch),
                start: Offset(at),
            });
        }
    }
    runs
}
