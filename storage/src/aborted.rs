//! A segment's index of aborted transactions. Does no I/O.
//!
//! A `read_committed` consumer receives the aborted transactions for the range it fetches and
//! discards their records. Each transaction is listed in the segment that contains its marker. A
//! lookup therefore continues into the next segment as long as an earlier transaction is open at a
//! segment's end.

use crate::decoder::{DecodeError, Decoder};
use crate::planted::{Planted, is_planted};
use millrace_model::{Offset, ProducerId};
use std::ops::Range;

/// A transaction that was aborted in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// The producer id.
    pub producer: ProducerId,
    /// The transaction's first offset, which may be below the log start offset.
    pub first: Offset,
    /// The offset of the abort marker, which is still in the log.
    pub marker: Offset,
}

/// The size of an encoded entry in bytes.
const ENTRY_LEN: usize = 24;

/// The encoding of an absent offset.
const NO_OFFSET: u64 = u64::MAX;

/// A segment's aborted transactions, and the oldest transaction that is open at its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentTransactions {
    /// The transactions whose abort marker is in this segment, ordered by marker offset.
    aborted: Vec<AbortedTransaction>,
    /// The first offset of the oldest transaction that is open at the segment's end.
    open_from: Option<Offset>,
}

impl SegmentTransactions {
    /// Records an appended abort marker.
    pub(crate) fn push(&mut self, aborted: AbortedTransaction) {
        let last = self.aborted.last();
        assert!(
            last.is_none_or(|last| last.marker < aborted.marker),
            "markers must be in offset order"
        );
        self.aborted.push(aborted);
    }

    /// Records the first offset of the oldest open transaction when the segment ends.
    pub(crate) fn close(&mut self, open_from: Option<Offset>) {
        self.open_from = open_from;
    }

    /// Removes the entries with markers at or after `end`, where the segment is reopened for
    /// appends.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.aborted.retain(|aborted| aborted.marker < end);
        self.open_from = None;
    }

    /// Whether there are no aborted or open transactions.
    pub(crate) fn is_empty(&self) -> bool {
        self.aborted.is_empty() && self.open_from.is_none()
    }

    /// Returns the aborted transactions that overlap `range`.
    pub(crate) fn overlapping(
        &self,
        range: &Range<Offset>,
    ) -> impl Iterator<Item = &AbortedTransaction> {
        let from = self
            .aborted
            .partition_point(|aborted| aborted.marker < range.start);
        let end = range.end;
        let candidates = self.aborted[from..].iter();
        candidates.filter(move |aborted| aborted.first < end)
    }

    /// Whether a transaction that begins below `end` is open at the segment's end.
    pub(crate) fn has_open_transaction_below(&self, end: Offset) -> bool {
        self.open_from.is_some_and(|first| first < end)
    }

    pub(crate) fn open_from(&self) -> Option<Offset> {
        self.open_from
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.aborted.len() - usize::from(self.is_list_shortened())
    }

    fn is_list_shortened(&self) -> bool {
        !self.aborted.is_empty() && is_planted(Planted::ShortAbortedList)
    }

    /// Bytes of memory that the entries occupy.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.aborted.capacity() * size_of::<AbortedTransaction>()
    }

    /// Writes all but the number of entries.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let open_from = self.open_from.map_or(NO_OFFSET, |first| first.0);
        out.extend(open_from.to_le_bytes());
        for aborted in &self.aborted[..self.len()] {
            out.extend(aborted.producer.0.to_le_bytes());
            out.extend(aborted.first.0.to_le_bytes());
            out.extend(aborted.marker.0.to_le_bytes());
        }
    }

    /// Decodes the output of [`SegmentTransactions::encode`], which has `count` entries.
    ///
    /// # Errors
    /// [`DecodeError`] if the input is truncated or the markers are out of order.
    pub(crate) fn decode(decoder: &mut Decoder<'_>, count: usize) -> Result<Self, DecodeError> {
        let open_from = Some(decoder.u64()?).filter(|first| *first != NO_OFFSET);
        if count.saturating_mul(ENTRY_LEN) > decoder.remaining() {
            return Err(DecodeError::Truncated);
        }
        let mut aborted: Vec<AbortedTransaction> = Vec::with_capacity(count);
        for _ in 0..count {
            let entry = AbortedTransaction {
                producer: ProducerId(decoder.i64()?),
                first: Offset(decoder.u64()?),
                marker: Offset(decoder.u64()?),
            };
            let is_ordered = aborted.last().is_none_or(|last| last.marker < entry.marker);
            if !is_ordered || entry.first >= entry.marker {
                return Err(DecodeError::Content("aborted transactions out of order"));
            }
            aborted.push(entry);
        }
        let transactions = Self {
            aborted,
            open_from: open_from.map(Offset),
        };
        match transactions.is_empty() {
            true => Err(DecodeError::Content("the transaction section is empty")),
            false => Ok(transactions),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aborted(first: u64, marker: u64) -> AbortedTransaction {
        AbortedTransaction {
            producer: ProducerId(7),
            first: Offset(first),
            marker: Offset(marker),
        }
    }

    fn segment() -> SegmentTransactions {
        let mut segment = SegmentTransactions::default();
        for (first, marker) in [(10, 20), (5, 30), (32, 40)] {
            segment.push(aborted(first, marker));
        }
        segment.close(Some(Offset(35)));
        segment
    }

    #[test]
    fn a_range_returns_overlapping_aborted_transactions() {
        let segment = segment();
        let overlapping = |from, to| {
            let range = Offset(from)..Offset(to);
            let markers = segment.overlapping(&range).map(|aborted| aborted.marker.0);
            markers.collect::<Vec<_>>()
        };
        assert!(overlapping(0, 5).is_empty());
        assert_eq!(overlapping(0, 6), [30]);
        assert_eq!(
            overlapping(20, 32),
            [20, 30],
            "a marker is in its transaction"
        );
        assert_eq!(overlapping(21, 33), [30, 40]);
        assert!(overlapping(31, 32).is_empty());
        assert!(
            segment.has_open_transaction_below(Offset(36))
                && !segment.has_open_transaction_below(Offset(35))
        );
    }

    #[test]
    fn a_rolled_back_abort_is_removed() {
        let mut segment = segment();
        segment.truncate(Offset(30));
        assert_eq!((segment.len(), segment.open_from()), (1, None));
        segment.truncate(Offset(20));
        assert!(segment.is_empty());
    }
}
