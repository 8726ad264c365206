//! The waiting records that are not in a run. A new leader reads them from the waiting log again.

use std::collections::BTreeMap;

use millrace_model::Offset;

use crate::record::OVERHEAD;
use crate::{Key, WaitingRecord};

/// The records in memory, in key order.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    records: BTreeMap<Key, WaitingRecord>,
    /// The reads of the waiting log that still have records here, by first offset.
    reads: BTreeMap<Offset, Read>,
    /// The total cost of all reads.
    position: u64,
    weight: usize,
}

#[derive(Debug)]
struct Read {
    position: u64,
    records: usize,
}

impl Recent {
    /// Adds the records of a read that began at `from`, and would cost `cost` bytes to repeat.
    pub(crate) fn add(&mut self, from: Offset, cost: usize, records: Vec<WaitingRecord>) {
        if !records.is_empty() {
            let (position, records) = (self.position, records.len());
            self.reads.insert(from, Read { position, records });
        }
        self.position += cost as u64;
        for record in records {
            self.weight += record.weight();
            self.records.insert(record.key(), record);
        }
    }

    pub(crate) fn remove_first(&mut self) {
        let (key, record) = self.records.pop_first().expect("the caller saw a record");
        self.weight -= record.weight();
        let read = self.reads.range_mut(..=key.ticket).next_back();
        let (&from, read) = read.expect("every record belongs to a read");
        read.records -= 1;
        if read.records == 0 {
            self.reads.remove(&from);
        }
    }

    /// Removes the records before `end`, which must be the end of a read.
    pub(crate) fn remove_before(&mut self, end: Offset) {
        self.reads = self.reads.split_off(&end);
        let records = std::mem::take(&mut self.records).into_iter();
        self.records = records.filter(|(key, _)| key.ticket >= end).collect();
        self.weight = self.iter().map(WaitingRecord::weight).sum();
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &WaitingRecord> {
        self.records.values()
    }

    pub(crate) const fn weight(&self) -> usize {
        self.weight
    }

    pub(crate) fn bytes(&self) -> usize {
        self.weight - self.records.len() * OVERHEAD
    }

    /// Returns the offset from which a new leader must read to find these records.
    pub(crate) fn replay_from(&self) -> Option<Offset> {
        self.reads.keys().next().copied()
    }

    /// Returns the cost of that replay in bytes.
    pub(crate) fn replay_cost(&self) -> u64 {
        let oldest = self.reads.values().next();
        oldest.map_or(0, |read| self.position - read.position)
    }
}
