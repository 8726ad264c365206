//! Compares the responses to producers with the records that consumers see.

use std::collections::{BTreeMap, BTreeSet};

use millrace_transactions::{Producer, Record, TransactionRecord};

use super::partition::{Partition, RecordId};

/// A producer's view of a transaction.
#[derive(Debug, Default)]
struct Promise {
    /// The acknowledged records.
    written: BTreeSet<RecordId>,
    /// The number of commit requests sent.
    commits: usize,
    is_committed: bool,
    is_rejected: bool,
}

#[derive(Default)]
pub(crate) struct Ledger {
    promises: BTreeMap<u64, Promise>,
    /// The client that received each producer id and epoch.
    given: BTreeMap<Producer, usize>,
}

impl Ledger {
    pub(crate) fn begin(&mut self) -> u64 {
        let label = self.promises.len() as u64;
        self.promises.insert(label, Promise::default());
        label
    }

    pub(crate) fn written(&mut self, record: RecordId) {
        self.promise(record.0).written.insert(record);
    }

    pub(crate) fn commit_sent(&mut self, label: u64) {
        self.promise(label).commits += 1;
    }

    pub(crate) fn committed(&mut self, label: u64) {
        self.promise(label).is_committed = true;
    }

    pub(crate) fn rejected(&mut self, label: u64) {
        self.promise(label).is_rejected = true;
    }

    /// Records an assigned id and epoch. A retry may return the same pair to the same client.
    pub(crate) fn given(&mut self, producer: Producer, client: usize) {
        let holder = *self.given.entry(producer).or_insert(client);
        assert_eq!(holder, client, "{producer:?} was given to two");
        assert!(producer.epoch.0 < i16::MAX);
    }

    pub(crate) fn counts(&self) -> (usize, usize) {
        let count = |is: fn(&Promise) -> bool| self.promises.values().filter(|it| is(it)).count();
        (count(|it| it.is_committed), count(|it| it.is_rejected))
    }

    fn promise(&mut self, label: u64) -> &mut Promise {
        self.promises.get_mut(&label).unwrap()
    }

    /// Checks the outcome once no message is in flight.
    pub(crate) fn check(&self, partitions: &[Partition]) {
        let mut seen: BTreeMap<u64, BTreeSet<RecordId>> = BTreeMap::new();
        for record in partitions.iter().flat_map(Partition::committed) {
            let is_new = seen.entry(record.0).or_default().insert(record);
            assert!(is_new, "{record:?} is seen twice");
        }
        for (label, promise) in &self.promises {
            let seen = seen.get(label);
            let is_whole = seen.is_some_and(|seen| promise.written.is_subset(seen));
            if promise.is_committed {
                assert!(
                    is_whole,
                    "transaction {label} is lost: {promise:?}, {seen:?}"
                );
            } else if promise.commits == 0 || (promise.commits == 1 && promise.is_rejected) {
                assert_eq!(
                    seen, None,
                    "transaction {label} was not committed: {promise:?}"
                );
            } else {
                assert!(
                    is_whole || seen.is_none(),
                    "transaction {label} is torn: {promise:?}, {seen:?}"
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
        let known = last.entry(record.transactional_id);
        let (before, gone) = known.or_insert((value.producer, BTreeSet::new()));
        match before.id == value.producer.id {
            true => assert!(before.epoch <= value.producer.epoch),
            false => {
                gone.insert(before.id.0);
                assert!(!gone.contains(&value.producer.id.0));
            }
        }
        *before = value.producer;
    }
}
