//! Records the responses that clients received and checks them for consistency.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::trace::{Violation, ensure};

/// A record's identity: its producer and its number in that producer's sequence. The record's value
/// contains both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordId {
    pub(super) producer: u32,
    pub(super) number: u64,
}

impl RecordId {
    pub(super) fn text(self) -> String {
        format!("{}/{}", self.producer, self.number)
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        // Ignore the trailing padding.
        let text = text.split(|byte| *byte == b' ').next()?;
        let (producer, number) = std::str::from_utf8(text).ok()?.split_once('/')?;
        Some(Self {
            producer: producer.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

/// The observations of one partition.
#[derive(Default)]
struct Partition {
    /// The record at each offset, as read or acknowledged.
    records: BTreeMap<u64, RecordId>,
    /// The acknowledged records, with their offsets if reported.
    acknowledged: BTreeMap<RecordId, Option<u64>>,
    /// The log start offset when each record was acknowledged, if the topic has retention.
    start_at_ack: BTreeMap<RecordId, u64>,
    /// The records that were sent once, and that a broker has reported as not appended.
    not_appended: BTreeSet<RecordId>,
    /// The end of the acknowledged records.
    end: u64,
    /// For each leader epoch that was observed before all later ones, the acknowledged end at that
    /// time. That epoch's leader must have those records.
    epoch_starts: BTreeMap<i32, u64>,
    /// The lowest and highest end offsets reported to clients in each leader epoch.
    reported_ends: BTreeMap<i32, (u64, u64)>,
    /// A client has requested the deletion of the records below this offset.
    deleted_to: u64,
}

/// The checker for records and committed offsets, based only on what clients observed.
#[derive(Default)]
pub(super) struct Ledger {
    partitions: RefCell<BTreeMap<i32, Partition>>,
    violation: RefCell<Option<Violation>>,
    commits: RefCell<BTreeMap<String, (i64, i64)>>,
    /// The partitions and offsets from which a broker has reported records as lost.
    reported_losses: RefCell<BTreeSet<(i32, u64)>>,
}

impl Ledger {
    /// Keeps only the first violation, because later ones may be its consequences.
    pub(super) fn note(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    /// Lets readers skip from `offset` to the next batch. Acknowledged records must still be read.
    pub(super) fn record_reported_loss(&self, partition: i32, offset: u64) {
        self.reported_losses
            .borrow_mut()
            .insert((partition, offset));
    }

    pub(super) fn is_reported_lost(&self, partition: i32, offset: u64) -> bool {
        self.reported_losses.borrow().contains(&(partition, offset))
    }

    fn with_partition<T>(&self, partition: i32, change: impl FnOnce(&mut Partition) -> T) -> T {
        change(self.partitions.borrow_mut().entry(partition).or_default())
    }

    /// Records an acknowledgement, with the offset if it was reported.
    pub(super) fn record_ack(&self, partition: i32, id: RecordId, offset: Option<u64>) {
        self.note(self.with_partition(partition, |state| {
            state.acknowledged.insert(id, offset);
            state.end = state.end.max(offset.map_or(0, |offset| offset + 1));
            offset.map_or(Ok(()), |offset| state.record_at(partition, offset, id))
        }));
    }

    /// Records that a record must never be read.
    pub(super) fn record_not_appended(&self, partition: i32, id: RecordId) {
        self.with_partition(partition, |state| state.not_appended.insert(id));
    }

    /// Records the log start offset at the time of an acknowledgement.
    pub(super) fn record_start_at_ack(&self, partition: i32, id: RecordId, start: u64) {
        if self.has_retention(partition) {
            self.with_partition(partition, |state| state.start_at_ack.insert(id, start));
        }
    }

    /// Whether retention may delete any record at any time. A log need not recognize a duplicate of
    /// a deleted batch: a new replica never had it, and a full disk has no room for the producer
    /// snapshot.
    pub(super) fn has_retention(&self, partition: i32) -> bool {
        self.retained_from(partition) == u64::MAX
    }

    /// Records that a record was read at this offset.
    pub(super) fn record_read(&self, partition: i32, offset: u64, id: RecordId) {
        self.note(self.with_partition(partition, |state| state.record_at(partition, offset, id)));
    }

    /// Records that a client learned of this leader epoch.
    pub(super) fn record_leader_epoch(&self, partition: i32, epoch: i32) {
        self.with_partition(partition, |state| {
            if state
                .epoch_starts
                .last_key_value()
                .is_none_or(|(last, _)| *last < epoch)
            {
                state.epoch_starts.insert(epoch, state.end);
            }
        });
    }

    /// Checks the end offset reported by the leader of this epoch.
    pub(super) fn check_end_offset(&self, partition: i32, epoch: i32, end: u64) {
        let min = self.with_partition(partition, |state| state.epoch_starts.get(&epoch).copied());
        self.note(match min {
            Some(min) if end < min => Err(Violation(format!(
                "the leader of partition {partition} in epoch {epoch} reports end offset {end}, \
                 but {min} was acknowledged earlier"
            ))),
            _ => Ok(()),
        });
    }

    /// Checks that a leader reports no end offset below `start`, the start of its epoch. An earlier
    /// leader may have reported any end up to that offset (KIP-207).
    pub(super) fn check_epoch_start(&self, partition: i32, epoch: i32, start: u64, end: u64) {
        // If an epoch's first records are deleted, it starts at the log start offset.
        if end < start && self.retained_from(partition) < start {
            self.note(Err(Violation(format!(
                "the leader of partition {partition} reports end offset {end} in epoch {epoch}, \
                 which starts at {start}"
            ))));
        }
    }

    /// Checks that the end offsets returned by offset queries do not decrease across epochs. Fetch
    /// responses are exempt: as in Kafka, a new leader may briefly report a lower high watermark
    /// there.
    pub(super) fn check_end_monotonic(&self, partition: i32, epoch: i32, end: u64) {
        self.note(self.with_partition(partition, |state| {
            let (lowest, highest) = state.reported_ends.entry(epoch).or_insert((end, end));
            (*lowest, *highest) = (end.min(*lowest), end.max(*highest));
            let (lowest, highest) = (*lowest, *highest);
            let before = state.reported_ends.range(..epoch);
            let before = before.map(|(_, (_, highest))| *highest).max();
            let after = state.reported_ends.range(epoch + 1..);
            let after = after.map(|(_, (lowest, _))| *lowest).min();
            ensure!(
                before.is_none_or(|before| before <= lowest)
                    && after.is_none_or(|after| highest <= after),
                "partition {partition}: the end offset was reported as {lowest} to {highest} in \
                 epoch {epoch}, {before:?} in an earlier epoch, and {after:?} in a later one"
            );
            Ok(())
        }));
    }

    /// Records that a client is about to delete the records below `before`.
    pub(super) fn record_deletion(&self, partition: i32, before: u64) {
        self.with_partition(partition, |state| {
            state.deleted_to = state.deleted_to.max(before);
        });
    }

    /// Returns the first offset whose deletion no client has requested.
    pub(super) fn retained_from(&self, partition: i32) -> u64 {
        self.with_partition(partition, |state| state.deleted_to)
    }

    /// Returns the end of the acknowledged records.
    pub(super) fn acknowledged_end(&self, partition: i32) -> u64 {
        self.with_partition(partition, |state| state.end)
    }

    /// Returns the end of the records that were acknowledged or read.
    pub(super) fn committed_end(&self, partition: i32) -> u64 {
        let last =
            self.with_partition(partition, |state| state.records.keys().next_back().copied());
        last.map_or(0, |last| last + 1)
    }

    /// Checks a log start offset that was reported to a client.
    pub(super) fn check_log_start(&self, partition: i32, start: u64) {
        let deleted_to = self.retained_from(partition);
        self.note(match start <= deleted_to {
            true => Ok(()),
            false => Err(Violation(format!(
                "partition {partition} reports start offset {start}, but records were deleted \
                 only up to {deleted_to}"
            ))),
        });
    }

    /// Records a group's commit request and whether it was acknowledged.
    pub(super) fn record_commit(&self, group: &str, requested: i64, is_acknowledged: bool) {
        let mut commits = self.commits.borrow_mut();
        let (acknowledged, highest) = commits.entry(group.to_owned()).or_insert((-1, -1));
        *highest = requested.max(*highest);
        if is_acknowledged {
            *acknowledged = requested.max(*acknowledged);
        }
    }

    /// Checks the committed offset that was returned to a group.
    pub(super) fn check_fetched_offset(&self, group: &str, offset: i64) {
        let recorded = self.commits.borrow().get(group).copied();
        let (acknowledged, highest) = recorded.unwrap_or((-1, -1));
        let fits = (acknowledged..=highest).contains(&offset);
        self.note(match fits {
            true => Ok(()),
            false => Err(Violation(format!(
                "{group} committed {acknowledged} and requested at most {highest}, but fetched {offset}"
            ))),
        });
    }

    /// Calls `inspect` for every known record, with its partition and offset.
    pub(super) fn for_each_record(&self, mut inspect: impl FnMut(i32, u64, RecordId)) {
        for (partition, state) in &*self.partitions.borrow() {
            state
                .records
                .iter()
                .for_each(|(offset, id)| inspect(*partition, *offset, *id));
        }
    }

    /// Returns the numbers of acknowledged records, read records and commits.
    pub(super) fn totals(&self) -> (u64, u64, u64) {
        let partitions = self.partitions.borrow();
        let acknowledged = partitions
            .values()
            .map(|state| state.acknowledged.len() as u64);
        let read = partitions.values().map(|state| state.records.len() as u64);
        let commits = self
            .commits
            .borrow()
            .values()
            .map(|(done, _)| done + 1)
            .sum::<i64>();
        (
            acknowledged.sum(),
            read.sum(),
            u64::try_from(commits).unwrap_or(0),
        )
    }

    /// Audits a partition after it was read completely, up to `end`. `idempotent` identifies the
    /// idempotent producers.
    pub(super) fn audit(&self, partition: i32, end: u64, idempotent: impl Fn(u32) -> bool) {
        self.note(self.with_partition(partition, |state| state.audit(partition, end, idempotent)));
    }
}

impl Partition {
    fn record_at(&mut self, partition: i32, offset: u64, id: RecordId) -> Result<(), Violation> {
        let before = *self.records.entry(offset).or_insert(id);
        ensure!(
            before == id,
            "partition {partition}: offset {offset} held {before:?} and now holds {id:?}"
        );
        Ok(())
    }

    /// Checks that the offsets below each record leave room for its producer's earlier records.
    /// This detects missing records in a part of the log that was deleted unread.
    fn audit_offsets(
        &self,
        partition: i32,
        idempotent: impl Fn(u32) -> bool,
    ) -> Result<(), Violation> {
        let mut counts: BTreeMap<u32, u64> = BTreeMap::new();
        let mut required = 0;
        for (offset, id) in &self.records {
            if idempotent(id.producer) {
                let count = counts.entry(id.producer).or_default();
                required += id.number.saturating_sub(*count);
                *count = (*count).max(id.number + 1);
            }
            ensure!(
                required <= *offset,
                "partition {partition}: {id:?} is at {offset}, but {required} records precede it"
            );
            required += 1;
        }
        Ok(())
    }

    fn audit(
        &self,
        partition: i32,
        end: u64,
        idempotent: impl Fn(u32) -> bool,
    ) -> Result<(), Violation> {
        let mut offsets: BTreeMap<RecordId, u64> = BTreeMap::new();
        // The number and offset of each producer's last record.
        let mut last: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
        for (offset, id) in self.records.range(..end) {
            ensure!(
                !self.not_appended.contains(id),
                "partition {partition}: {id:?} is at {offset}, but was reported as not appended"
            );
            let previous_offset = offsets.insert(*id, *offset);
            if !idempotent(id.producer) {
                continue;
            }
            let start_at_ack = self.start_at_ack.get(id);
            if previous_offset.is_some_and(|first| start_at_ack.is_some_and(|start| first < *start))
            {
                // Retention had deleted the first copy when the record was resent. All rules still
                // apply to later records.
                last.insert(id.producer, (id.number, *offset));
                continue;
            }
            ensure!(
                previous_offset.is_none(),
                "partition {partition}: {id:?} is at both {previous_offset:?} and {offset}"
            );
            let before = last.insert(id.producer, (id.number, *offset));
            let expected = before.map_or(0, |(number, _)| number + 1);
            // Deleted records may never have been read.
            let may_miss = before.map_or(0, |(_, at)| at + 1) < self.deleted_to;
            ensure!(
                id.number == expected || may_miss && id.number > expected,
                "partition {partition}: {id:?} is at {offset}, where number {expected} was expected"
            );
        }
        for (id, offset) in &self.acknowledged {
            let is_deleted = match offset {
                Some(offset) => *offset < self.deleted_to,
                None => self.deleted_to > 0,
            };
            ensure!(
                offsets.contains_key(id) || is_deleted,
                "partition {partition}: {id:?} was acknowledged at {offset:?} and is lost; the \
                 end offset is {end}"
            );
        }
        self.audit_offsets(partition, idempotent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_was_not_appended_must_not_be_read() {
        for (number, is_valid) in [(0, false), (1, true)] {
            let ledger = Ledger::default();
            let record = |number| RecordId {
                producer: 3,
                number,
            };
            ledger.record_read(0, 0, record(0));
            ledger.record_not_appended(0, record(number));
            ledger.audit(0, 1, |_| false);
            assert_eq!(ledger.violation().is_none(), is_valid);
        }
    }

    #[test]
    fn retention_does_not_hide_skipped_records() {
        for (offset, is_valid) in [(6, true), (5, false)] {
            let ledger = Ledger::default();
            ledger.record_deletion(0, u64::MAX);
            let record = |producer, number| RecordId { producer, number };
            ledger.record_read(0, 0, record(1, 0));
            ledger.record_read(0, offset, record(2, 5));
            ledger.audit(0, offset + 1, |_| true);
            assert_eq!(ledger.violation().is_none(), is_valid);
        }
    }
}
