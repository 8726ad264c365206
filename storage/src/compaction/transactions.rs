//! The effect of transactions on compaction. Does no I/O.
//!
//! Only data below the last stable offset is compacted, so every transaction in it has ended,
//! although its marker may lie beyond the compacted range. Aborted records are removed and never
//! count as the latest for their key. A marker is kept until its transaction has no records left,
//! and then as long as a tombstone, because a replica or consumer that has the records needs it.

use crate::aborted::AbortedTransaction;
use crate::planted::{Planted, is_planted};
use millrace_model::{Frame, Offset, ProducerId};
use std::collections::BTreeSet;

/// The aborted transactions in the compacted range.
#[derive(Debug, Default)]
pub(crate) struct AbortedTransactions {
    /// Sorted by producer and then by first offset. One producer's transactions do not overlap.
    by_producer: Vec<AbortedTransaction>,
    by_marker: Vec<AbortedTransaction>,
}

impl AbortedTransactions {
    pub(crate) fn new(transactions: Vec<AbortedTransaction>) -> Self {
        let (mut by_producer, mut by_marker) = (transactions.clone(), transactions);
        by_producer.sort_unstable();
        by_marker.sort_unstable_by_key(|aborted| aborted.marker);
        Self {
            by_producer,
            by_marker,
        }
    }

    /// Whether a frame's records belong to an aborted transaction.
    pub(crate) fn contains(&self, frame: &Frame<'_>) -> bool {
        self.find_by_frame(frame).is_some()
    }

    /// Returns the aborted transaction that a frame's records belong to.
    pub(crate) fn find_by_frame(&self, frame: &Frame<'_>) -> Option<AbortedTransaction> {
        let header = frame.batch();
        let (header, base) = (header.header(), frame.header().base_offset);
        if !header.attributes.is_transactional() || header.attributes.is_control() {
            return None;
        }
        let key = |aborted: &AbortedTransaction| {
            (aborted.producer, aborted.first) <= (header.producer_id, base)
        };
        let upper_bound = self.by_producer.partition_point(key);
        let last = upper_bound
            .checked_sub(1)
            .map(|last| self.by_producer[last]);
        last.filter(|last| last.producer == header.producer_id && base < last.marker)
    }

    /// Returns the aborted transaction whose marker is at this offset.
    pub(crate) fn find_by_marker(&self, marker: Offset) -> Option<AbortedTransaction> {
        let found = self
            .by_marker
            .binary_search_by_key(&marker, |aborted| aborted.marker);
        found.ok().map(|at| self.by_marker[at])
    }
}

/// The producers whose current transaction has retained records and whose marker has not been
/// reached yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenTransactions {
    producers: BTreeSet<ProducerId>,
}

impl OpenTransactions {
    /// Notes that records of the producer's transaction are retained.
    pub(crate) fn mark_retained(&mut self, producer: ProducerId) {
        self.producers.insert(producer);
    }

    /// Handles the producer's marker. Returns whether its transaction has retained records.
    pub(crate) fn handle_marker(&mut self, producer: ProducerId) -> bool {
        self.producers.remove(&producer) && !is_planted(Planted::MarkersRemovedEarly)
    }
}
