//! Compares the responses to producers with the records that consumers see.

use std::collections::{BTreeMap, BTreeSet};

use millrace_transactions::{Producer, Record, TransactionRecord};

use super::partition::{Partition, RecordId};

/// A producer's view of a transaction.
#[derive(Debug, Default)]
struct Expectation {
    /// The acknowledged records.
    written: BTreeSet<RecordId>,
    /// The number of commit requests sent.
    commits: usize,
    is_committed: bool,
    is_rejected: bool,
}

#[derive(Default)]
pub(crate) struct Ledger {
    expectations: BTreeMap<u64, Expectation>,
    /// The client that received each producer id and epoch.
    owners: BTreeMap<Producer, usize>,
}

impl Ledger {
    pub(crate) fn begin(&mut self) -> u64 {
        let label = self.expectations.len() as u64;
        self.expectations.insert(label, Expectation::default());
        label
    }

    pub(crate) fn record_write(&mut self, record: RecordId) {
        self.expectation(record.0).written.insert(record);
    }

    pub(crate) fn commit_sent(&mut self, label: u64) {
        self.expectation(label).commits += 1;
    }

    pub(crate) fn record_commit(&mut self, label: u64) {
        self.expectation(label).is_committed = true;
    }

    pub(crate) fn record_rejection(&mut self, label: u64) {
        self.expectation(label).is_rejected = true;
    }

    /// Records an assigned id and epoch. A retry may return the same pair to the same client.
    pub(crate) fn record_assignment(&mut self, producer: Producer, client: usize) {
        let holder = *self.owners.entry(producer).or_insert(client);
        assert_eq!(holder, client, "{producer:?} was assigned twice");
        assert!(producer.epoch.0 < i16::MAX);
    }

    pub(crate) fn counts(&self) -> (usize, usize) {
        let count = |predicate: fn(&Expectation) -> bool| {
            self.expectations
                .values()
                .filter(|it| predicate(it))
                .count()
        };
        (count(|it| it.is_committed), count(|it| it.is_rejected))
    }

    fn expectation(&mut self, label: u64) -> &mut Expectation {
        self.expectations.get_mut(&label).unwrap()
    }

    /// Checks the outcome once no message is in flight.
    pub(crate) fn check(&self, partitions: &[Partition]) {
        let mut consumed: BTreeMap<u64, BTreeSet<RecordId>> = BTreeMap::new();
        for record in partitions.iter().flat_map(Partition::committed) {
            let is_new = consumed.entry(record.0).or_default().insert(record);
            assert!(is_new, "{record:?} is seen twice");
        }
        for (label, expectation) in &self.expectations {
            let consumed = consumed.get(label);
            let is_complete =
                consumed.is_some_and(|consumed| expectation.written.is_subset(consumed));
            if expectation.is_committed {
                assert!(
                    is_complete,
                    "transaction {label} is lost: {expectation:?}, {consumed:?}"
                );
            } else if expectation.commits == 0
                || (expectation.commits == 1 && expectation.is_rejected)
            {
                assert_eq!(
                    consumed, None,
                    "transaction {label} was not committed: {expectation:?}"
                );
            } else {
                assert!(
                    is_complete || consumed.is_none(),
                    "transaction {label} is torn: {expectation:?}, {consumed:?}"
                );
            }
        }
    }
}

/// Checks that an id's epochs never decrease in the log and that a retired id is not reused.
pub(crate) fn check_epochs(log: &[Record]) {
    let mut last: BTreeMap<String, (Producer, BTreeSet<i64>)> = BTreeMap::new();
    for record in log {
        let record = TransactionRecord::decode(&record.key, record.value.as_deref()).unwrap();
        let Some(value) = record.value else {
            last.remove(&record.transactional_id);
            continue;
        };
        let entry = last.entry(record.transactional_id);
        let (before, retired_ids) = entry.or_insert((value.producer, BTreeSet::new()));
        match before.id == value.producer.id {
            true => assert!(before.epoch <= value.producer.epoch),
            false => {
                retired_ids.insert(before.id.0);
                assert!(!retired_ids.contains(&value.producer.id.0));
            }
        }
        *before = value.producer;
    }
}
