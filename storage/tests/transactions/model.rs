//! The reference model of a transactional log: a list of batches from which all state is
//! recomputed.

use std::collections::BTreeMap;

/// A batch, with a record for each key, or a marker.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) base: u64,
    /// One key per record. A marker has a dummy key.
    pub(crate) keys: Vec<u64>,
    /// Id, epoch, and the sequence of the first record.
    pub(crate) producer: Option<(i64, i16, i32)>,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    InTransaction,
    Commit,
    Abort,
}

impl Entry {
    pub(crate) fn next(&self) -> u64 {
        self.base + self.keys.len() as u64
    }

    fn id(&self) -> Option<i64> {
        self.producer.map(|(id, _, _)| id)
    }
}

/// A transaction in this partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) producer: i64,
    pub(crate) first: u64,
    /// The offset and kind of the marker.
    pub(crate) end: Option<(u64, Kind)>,
}

impl Transaction {
    /// Returns the transaction as a log reports it, if it was aborted.
    pub(crate) fn aborted(&self) -> Option<(i64, u64, u64)> {
        let (marker, kind) = self.end?;
        (kind == Kind::Abort).then_some((self.producer, self.first, marker))
    }
}

/// All transactions, by their first offsets.
pub(crate) fn transactions(entries: &[Entry]) -> Vec<Transaction> {
    let mut transactions: Vec<Transaction> = Vec::new();
    for entry in entries {
        let Some(producer) = entry.id() else { continue };
        let is_open = |transaction: &&mut Transaction| {
            transaction.producer == producer && transaction.end.is_none()
        };
        match (entry.kind, transactions.iter_mut().find(is_open)) {
            (Kind::Commit | Kind::Abort, Some(open)) => open.end = Some((entry.base, entry.kind)),
            (Kind::InTransaction, None) => transactions.push(Transaction {
                producer,
                first: entry.base,
                end: None,
            }),
            _ => {}
        }
    }
    transactions
}

/// Computes the last stable offset from its definition.
pub(crate) fn last_stable(entries: &[Entry], start: u64, high_watermark: u64) -> u64 {
    let is_undecided = |transaction: &Transaction| {
        transaction
            .end
            .is_none_or(|(marker, _)| marker >= high_watermark)
    };
    let all_transactions = transactions(entries);
    let first = all_transactions
        .iter()
        .filter(|transaction| is_undecided(transaction))
        .map(|transaction| transaction.first);
    first
        .min()
        .map_or(high_watermark, |first| first.max(start).min(high_watermark))
}

/// Returns the aborted transactions in a range, as a log reports them.
pub(crate) fn aborted(entries: &[Entry], from: u64, to: u64) -> Vec<(i64, u64, u64)> {
    let all_transactions = transactions(entries);
    let aborted = all_transactions.iter().filter_map(Transaction::aborted);
    aborted
        .filter(|(_, first, marker)| *marker >= from && *first < to)
        .collect()
}

/// Returns the offsets and keys of the committed records below the last stable offset.
pub(crate) fn committed(entries: &[Entry], from: u64, stable: u64) -> BTreeMap<u64, u64> {
    let aborted = aborted(entries, 0, u64::MAX);
    let is_aborted = |entry: &Entry| {
        let within = |(id, first, marker): &(i64, u64, u64)| {
            Some(*id) == entry.id() && (*first..*marker).contains(&entry.base)
        };
        entry.kind == Kind::InTransaction && aborted.iter().any(within)
    };
    let data = entries
        .iter()
        .filter(|entry| matches!(entry.kind, Kind::Plain | Kind::InTransaction));
    data.filter(|entry| !is_aborted(entry))
        .flat_map(|entry| (entry.base..).zip(entry.keys.iter().copied()))
        .filter(|(offset, _)| (from..stable).contains(offset))
        .collect()
}

/// The epoch of a producer's next batch, and its first sequence.
pub(crate) fn next_stamp(entries: &[Entry], id: i64) -> (i16, i32) {
    let mut current = None;
    for entry in entries.iter().rev().filter(|entry| entry.id() == Some(id)) {
        let (_, epoch, sequence) = entry.producer.unwrap();
        let current_epoch = *current.get_or_insert(epoch);
        if matches!(entry.kind, Kind::Plain | Kind::InTransaction) {
            let next = sequence + entry.keys.len() as i32;
            return (current_epoch, if epoch == current_epoch { next } else { 0 });
        }
    }
    (current.unwrap_or(0), 0)
}
