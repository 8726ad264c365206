//! Checks what consumers receive against the transactions that producers ran and the responses they
//! got.
//!
//! - A `read_committed` consumer receives every record of a committed transaction once, and none of
//!   any other transaction.
//! - It receives no record before the transaction's marker is committed.
//! - Every consumer receives the same records, from any start offset and any replica.
//! - A group's offset is that of the last committed transaction: records and offsets commit or
//!   abort together.
//! - No producer id and epoch is assigned twice, and no epoch decreases.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::fetched::{ConsumedRecord, Fetched, IsolationLevel};
use super::ledger::{Ledger, RecordId};
use crate::trace::{Violation, ensure};

/// The first producer number for transactional producers.
pub(super) const FIRST_PRODUCER: u32 = 100;

/// The maximum number of records per transaction, so that a record's number identifies its
/// transaction.
const MAX_RECORDS: u64 = 1_000;

/// A transaction's identity: its producer and its number in that producer's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransactionName {
    pub(super) producer: u32,
    pub(super) number: u64,
}

impl TransactionName {
    /// Returns a record's transaction, or `None` if the record is not transactional.
    fn from_record(id: RecordId) -> Option<Self> {
        (id.producer >= FIRST_PRODUCER).then_some(Self {
            producer: id.producer,
            number: id.number / MAX_RECORDS,
        })
    }

    /// Returns the transaction's record with index `at`.
    pub(super) fn record(self, at: u64) -> RecordId {
        assert!(at < MAX_RECORDS, "transactions are short");
        RecordId {
            producer: self.producer,
            number: self.number * MAX_RECORDS + at,
        }
    }
}

/// A transaction's outcome as known to its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionOutcome {
    /// No commit has been requested.
    Open,
    /// A commit was requested, and the result is unknown.
    CommitRequested,
    Committed,
    Aborted,
}

struct Transaction {
    outcome: TransactionOutcome,
    /// Records that were acknowledged, with their partitions.
    records: BTreeSet<(i32, RecordId)>,
    has_offset: bool,
}

/// The records that consumers received from one partition.
#[derive(Default)]
struct Partition {
    /// The records that the `read_committed` consumer received, each with the highest high
    /// watermark that the partition was known to have reached by then.
    committed: BTreeMap<u64, (ConsumedRecord, u64)>,
    /// That consumer's position.
    end: u64,
    /// The producer id of the marker at each offset, as seen by the `read_uncommitted` consumer.
    markers: BTreeMap<u64, i64>,
}

/// The checker for transactions.
#[derive(Default)]
pub(super) struct Transactions {
    by_name: RefCell<BTreeMap<TransactionName, Transaction>>,
    partitions: RefCell<BTreeMap<i32, Partition>>,
    identities: RefCell<BTreeSet<(i64, i16)>>,
}

impl Transactions {
    fn with_transaction<T>(
        &self,
        name: TransactionName,
        change: impl FnOnce(&mut Transaction) -> T,
    ) -> T {
        let mut by_name = self.by_name.borrow_mut();
        change(by_name.entry(name).or_insert_with(|| Transaction {
            outcome: TransactionOutcome::Open,
            records: BTreeSet::new(),
            has_offset: false,
        }))
    }

    /// Records that a record was acknowledged.
    pub(super) fn record_ack(&self, name: TransactionName, partition: i32, id: RecordId) {
        self.with_transaction(name, |transaction| {
            transaction.records.insert((partition, id))
        });
    }

    /// Records that the transaction commits its number as its group's offset.
    pub(super) fn record_offset_commit(&self, name: TransactionName) {
        self.with_transaction(name, |transaction| transaction.has_offset = true);
    }

    /// Records a commit request. From now on the transaction may be committed.
    pub(super) fn record_commit_request(&self, name: TransactionName) {
        self.with_transaction(name, |transaction| {
            transaction.outcome = TransactionOutcome::CommitRequested
        });
    }

    /// Records the outcome that was reported to the producer.
    pub(super) fn record_outcome(&self, name: TransactionName, is_committed: bool) {
        self.with_transaction(name, |transaction| {
            transaction.outcome = match is_committed {
                true => TransactionOutcome::Committed,
                false => TransactionOutcome::Aborted,
            }
        });
    }

    /// Checks a newly assigned producer id and epoch.
    pub(super) fn check_identity(&self, id: i64, epoch: i16) -> Result<(), Violation> {
        let mut identities = self.identities.borrow_mut();
        let last = identities.range((id, i16::MIN)..=(id, i16::MAX)).last();
        if let Some((_, last)) = last {
            ensure!(
                epoch > *last,
                "producer id {id} was allocated with epoch {epoch} after {last}"
            );
        }
        identities.insert((id, epoch));
        Ok(())
    }

    /// Checks the offset fetched for a producer's group while the producer had no open transaction.
    pub(super) fn check_fetched_offset(&self, producer: u32, offset: i64) -> Result<(), Violation> {
        let name_of = |number| TransactionName { producer, number };
        let mut by_name = self.by_name.borrow_mut();
        for (name, by_name) in by_name.range_mut(name_of(0)..=name_of(u64::MAX)) {
            let is_at = i64::try_from(name.number) == Ok(offset);
            if is_at {
                ensure!(
                    by_name.has_offset
                        && matches!(
                            by_name.outcome,
                            TransactionOutcome::CommitRequested | TransactionOutcome::Committed
                        ),
                    "a group's offset is {offset}, but {name:?} is {:?}",
                    by_name.outcome
                );
                by_name.outcome = TransactionOutcome::Committed;
            }
            if by_name.has_offset && i64::try_from(name.number).is_ok_and(|at| at > offset) {
                ensure!(
                    by_name.outcome != TransactionOutcome::Committed,
                    "a group's offset is {offset}, but {name:?} is committed"
                );
                by_name.outcome = TransactionOutcome::Aborted;
            }
        }
        Ok(())
    }

    /// Checks and records the contents of a consumer's Fetch response.
    pub(super) fn check_fetch(
        &self,
        partition: i32,
        isolation_level: IsolationLevel,
        high_watermark: u64,
        fetched: &Fetched,
    ) -> Result<(), Violation> {
        let mut partitions = self.partitions.borrow_mut();
        let state = partitions.entry(partition).or_default();
        if isolation_level == IsolationLevel::Uncommitted {
            state.markers.extend(fetched.markers.iter().copied());
            return Ok(());
        }
        for record in &fetched.records {
            if let Some(name) = TransactionName::from_record(record.id) {
                let outcome = self.with_transaction(name, |state| state.outcome);
                ensure!(
                    matches!(
                        outcome,
                        TransactionOutcome::CommitRequested | TransactionOutcome::Committed
                    ),
                    "partition {partition}: a read_committed consumer received {record:?}, but \
                     {name:?} is {outcome:?}"
                );
            }
            let first = (*record, high_watermark);
            state.committed.insert(record.offset, first);
        }
        state.end = fetched.next;
        Ok(())
    }

    /// Returns the position of the `read_committed` consumer.
    pub(super) fn end(&self, partition: i32) -> u64 {
        let partitions = self.partitions.borrow();
        partitions.get(&partition).map_or(0, |state| state.end)
    }

    /// Compares another consumer's fetch at `from` with what the first one received.
    pub(super) fn compare(
        &self,
        partition: i32,
        from: u64,
        fetched: &Fetched,
    ) -> Result<(), Violation> {
        let partitions = self.partitions.borrow();
        let Some(state) = partitions.get(&partition) else {
            return Ok(());
        };
        let end = fetched.next.min(state.end);
        if end <= from {
            return Ok(());
        }
        let expected = state
            .committed
            .range(from..end)
            .map(|(_, (record, _))| record);
        let actual = fetched
            .records
            .iter()
            .take_while(|record| record.offset < end);
        let expected: BTreeMap<u64, &ConsumedRecord> =
            expected.map(|record| (record.offset, record)).collect();
        let actual: BTreeMap<u64, &ConsumedRecord> =
            actual.map(|record| (record.offset, record)).collect();
        let missing = expected.iter().find(|(at, _)| !actual.contains_key(at));
        ensure!(
            missing.is_none(),
            "partition {partition} from offset {from}: a read_committed consumer missed {missing:?}"
        );
        let unexpected = actual.iter().find(|(at, it)| expected.get(at) != Some(it));
        ensure!(
            unexpected.is_none(),
            "partition {partition} from offset {from}: one read_committed consumer received \
             {unexpected:?} and another did not"
        );
        Ok(())
    }

    /// Returns the number of non-empty transactions that their producers know to be committed.
    pub(super) fn committed(&self) -> u64 {
        let by_name = self.by_name.borrow();
        let committed = by_name
            .values()
            .filter(|it| it.outcome == TransactionOutcome::Committed);
        committed.filter(|it| !it.records.is_empty()).count() as u64
    }

    /// Audits all transactions after everything has been read.
    pub(super) fn audit(&self, ledger: &Ledger) -> Result<(), Violation> {
        let partitions = self.partitions.borrow();
        let mut seen: BTreeMap<TransactionName, BTreeSet<(i32, RecordId)>> = BTreeMap::new();
        for (partition, state) in &*partitions {
            state.check_markers(*partition)?;
            for (record, _) in state.committed.values() {
                if let Some(name) = TransactionName::from_record(record.id) {
                    let is_new = seen
                        .entry(name)
                        .or_default()
                        .insert((*partition, record.id));
                    ensure!(is_new, "partition {partition}: {record:?} is duplicated");
                }
            }
        }
        for (name, state) in &*self.by_name.borrow() {
            let seen = seen.remove(name).unwrap_or_default();
            let is_consistent = match state.outcome {
                TransactionOutcome::Open | TransactionOutcome::Aborted => seen.is_empty(),
                TransactionOutcome::CommitRequested => seen.is_empty() || seen == state.records,
                TransactionOutcome::Committed => seen == state.records,
            };
            ensure!(
                is_consistent,
                "{name:?} is {:?} and has {:?}; read_committed consumers received {seen:?}",
                state.outcome,
                state.records
            );
        }
        let mut missing = None;
        ledger.for_each_record(|partition, offset, sent| {
            let state = partitions.get(&partition);
            let is_present = state.is_some_and(|state| state.committed.contains_key(&offset));
            if TransactionName::from_record(sent).is_none() && !is_present {
                missing.get_or_insert((partition, offset, sent));
            }
        });
        ensure!(
            missing.is_none(),
            "{missing:?} is not transactional, but read_committed consumers did not receive it"
        );
        Ok(())
    }
}

impl Partition {
    /// Checks that transactional records were returned only with a high watermark above their
    /// marker.
    fn check_markers(&self, partition: i32) -> Result<(), Violation> {
        for (offset, (record, high_watermark)) in &self.committed {
            if TransactionName::from_record(record.id).is_none() {
                continue;
            }
            let mut later_markers = self.markers.range(offset..);
            let marker = later_markers.find(|(_, producer)| **producer == record.producer_id);
            ensure!(
                marker.is_some_and(|(marker, _)| marker < high_watermark),
                "partition {partition}: a read_committed consumer received {record:?} at high \
                 watermark {high_watermark}, but the transaction ends with {marker:?}"
            );
        }
        Ok(())
    }
}
