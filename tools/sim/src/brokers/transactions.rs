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
const RECORDS: u64 = 1_000;

/// A transaction's identity: its producer and its number in that producer's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) producer: u32,
    pub(super) number: u64,
}

impl Name {
    /// Returns a record's transaction, or `None` if the record is not transactional.
    fn of(sent: RecordId) -> Option<Self> {
        (sent.producer >= FIRST_PRODUCER).then_some(Self {
            producer: sent.producer,
            number: sent.number / RECORDS,
        })
    }

    /// Returns the transaction's record with index `at`.
    pub(super) fn record(self, at: u64) -> RecordId {
        assert!(at < RECORDS, "transactions are short");
        RecordId {
            producer: self.producer,
            number: self.number * RECORDS + at,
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
    known: RefCell<BTreeMap<Name, Transaction>>,
    partitions: RefCell<BTreeMap<i32, Partition>>,
    identities: RefCell<BTreeSet<(i64, i16)>>,
}

impl Transactions {
    fn of<T>(&self, name: Name, change: impl FnOnce(&mut Transaction) -> T) -> T {
        let mut known = self.known.borrow_mut();
        change(known.entry(name).or_insert_with(|| Transaction {
            outcome: TransactionOutcome::Open,
            records: BTreeSet::new(),
            has_offset: false,
        }))
    }

    /// Records that a record was acknowledged.
    pub(super) fn stored(&self, name: Name, partition: i32, sent: RecordId) {
        self.of(name, |known| known.records.insert((partition, sent)));
    }

    /// Records that the transaction commits its number as its group's offset.
    pub(super) fn has_offset(&self, name: Name) {
        self.of(name, |known| known.has_offset = true);
    }

    /// Records a commit request. From now on the transaction may be committed.
    pub(super) fn record_commit_request(&self, name: Name) {
        self.of(name, |known| {
            known.outcome = TransactionOutcome::CommitRequested
        });
    }

    /// Records the outcome that was reported to the producer.
    pub(super) fn ended(&self, name: Name, is_committed: bool) {
        self.of(name, |known| {
            known.outcome = match is_committed {
                true => TransactionOutcome::Committed,
                false => TransactionOutcome::Aborted,
            }
        });
    }

    /// Checks a newly assigned producer id and epoch.
    pub(super) fn given(&self, id: i64, epoch: i16) -> Result<(), Violation> {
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
    pub(super) fn found_offset(&self, producer: u32, offset: i64) -> Result<(), Violation> {
        let all = |number| Name { producer, number };
        let mut known = self.known.borrow_mut();
        for (name, known) in known.range_mut(all(0)..=all(u64::MAX)) {
            let is_at = i64::try_from(name.number) == Ok(offset);
            if is_at {
                ensure!(
                    known.has_offset
                        && matches!(
                            known.outcome,
                            TransactionOutcome::CommitRequested | TransactionOutcome::Committed
                        ),
                    "a group's offset is {offset}, but {name:?} is {:?}",
                    known.outcome
                );
                known.outcome = TransactionOutcome::Committed;
            }
            if known.has_offset && i64::try_from(name.number).is_ok_and(|at| at > offset) {
                ensure!(
                    known.outcome != TransactionOutcome::Committed,
                    "a group's offset is {offset}, but {name:?} is committed"
                );
                known.outcome = TransactionOutcome::Aborted;
            }
        }
        Ok(())
    }

    /// Checks and records the contents of a consumer's Fetch response.
    pub(super) fn take(
        &self,
        partition: i32,
        view: IsolationLevel,
        high_watermark: u64,
        fetched: &Fetched,
    ) -> Result<(), Violation> {
        let mut partitions = self.partitions.borrow_mut();
        let known = partitions.entry(partition).or_default();
        if view == IsolationLevel::All {
            known.markers.extend(fetched.markers.iter().copied());
            return Ok(());
        }
        for taken in &fetched.records {
            if let Some(name) = Name::of(taken.sent) {
                let outcome = self.of(name, |known| known.outcome);
                ensure!(
                    matches!(
                        outcome,
                        TransactionOutcome::CommitRequested | TransactionOutcome::Committed
                    ),
                    "partition {partition}: a read_committed consumer received {taken:?}, but \
                     {name:?} is {outcome:?}"
                );
            }
            let first = (*taken, high_watermark);
            known.committed.insert(taken.offset, first);
        }
        known.end = fetched.next;
        Ok(())
    }

    /// Returns the position of the `read_committed` consumer.
    pub(super) fn end(&self, partition: i32) -> u64 {
        let partitions = self.partitions.borrow();
        partitions.get(&partition).map_or(0, |known| known.end)
    }

    /// Compares another consumer's fetch at `from` with what the first one received.
    pub(super) fn compare(
        &self,
        partition: i32,
        from: u64,
        fetched: &Fetched,
    ) -> Result<(), Violation> {
        let partitions = self.partitions.borrow();
        let Some(known) = partitions.get(&partition) else {
            return Ok(());
        };
        let end = fetched.next.min(known.end);
        if end <= from {
            return Ok(());
        }
        let expected = known
            .committed
            .range(from..end)
            .map(|(_, (taken, _))| taken);
        let found = fetched
            .records
            .iter()
            .take_while(|taken| taken.offset < end);
        let expected: BTreeMap<u64, &ConsumedRecord> =
            expected.map(|taken| (taken.offset, taken)).collect();
        let found: BTreeMap<u64, &ConsumedRecord> =
            found.map(|taken| (taken.offset, taken)).collect();
        let missing = expected.iter().find(|(at, _)| !found.contains_key(at));
        ensure!(
            missing.is_none(),
            "partition {partition} from offset {from}: a read_committed consumer missed {missing:?}"
        );
        let unexpected = found.iter().find(|(at, it)| expected.get(at) != Some(it));
        ensure!(
            unexpected.is_none(),
            "partition {partition} from offset {from}: one read_committed consumer received \
             {unexpected:?} and another did not"
        );
        Ok(())
    }

    /// Returns the number of non-empty transactions that their producers know to be committed.
    pub(super) fn committed(&self) -> u64 {
        let known = self.known.borrow();
        let committed = known
            .values()
            .filter(|it| it.outcome == TransactionOutcome::Committed);
        committed.filter(|it| !it.records.is_empty()).count() as u64
    }

    /// Audits all transactions after everything has been read.
    pub(super) fn audit(&self, ledger: &Ledger) -> Result<(), Violation> {
        let partitions = self.partitions.borrow();
        let mut seen: BTreeMap<Name, BTreeSet<(i32, RecordId)>> = BTreeMap::new();
        for (partition, known) in &*partitions {
            known.check_markers(*partition)?;
            for (taken, _) in known.committed.values() {
                if let Some(name) = Name::of(taken.sent) {
                    let is_new = seen
                        .entry(name)
                        .or_default()
                        .insert((*partition, taken.sent));
                    ensure!(is_new, "partition {partition}: {taken:?} is duplicated");
                }
            }
        }
        for (name, known) in &*self.known.borrow() {
            let seen = seen.remove(name).unwrap_or_default();
            let is_right = match known.outcome {
                TransactionOutcome::Open | TransactionOutcome::Aborted => seen.is_empty(),
                TransactionOutcome::CommitRequested => seen.is_empty() || seen == known.records,
                TransactionOutcome::Committed => seen == known.records,
            };
            ensure!(
                is_right,
                "{name:?} is {:?} and has {:?}; read_committed consumers received {seen:?}",
                known.outcome,
                known.records
            );
        }
        let mut missing = None;
        ledger.each(|partition, offset, sent| {
            let known = partitions.get(&partition);
            let is_there = known.is_some_and(|known| known.committed.contains_key(&offset));
            if Name::of(sent).is_none() && !is_there {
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
        for (offset, (taken, high_watermark)) in &self.committed {
            if Name::of(taken.sent).is_none() {
                continue;
            }
            let mut later = self.markers.range(offset..);
            let marker = later.find(|(_, producer)| **producer == taken.producer_id);
            ensure!(
                marker.is_some_and(|(marker, _)| marker < high_watermark),
                "partition {partition}: a read_committed consumer received {taken:?} at high \
                 watermark {high_watermark}, but the transaction ends with {marker:?}"
            );
        }
        Ok(())
    }
}
