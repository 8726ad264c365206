//! Counts the offsets of a backlog that have nothing to deliver, so that they are not reported as lag.
//!
//! **Invariant:** spans are sorted and disjoint, and their counts are never too high. An incomplete
//! scan therefore overstates the lag, but never hides a record.

use std::ops::Range;

use millrace_model::Offset;

use crate::ranges::width;

/// Adjacent spans are merged up to this size, which is read again when a fetch enters the span.
const SPAN_LEN: usize = 1 << 20;

/// The results of scanning the records that no fetch has read yet.
#[derive(Debug, Default)]
pub struct HoleCounts {
    spans: Vec<Span>,
    /// Whether the log was truncated or compacted during the current read.
    is_read_outdated: bool,
}

#[derive(Debug)]
struct Span {
    offsets: Range<Offset>,
    holes: u64,
    /// The bytes that were read.
    len: usize,
    /// Whether compaction may have removed more records.
    is_outdated: bool,
}

impl HoleCounts {
    /// Returns the next offsets to read, unless `backlog` or its first `max_len` bytes are counted.
    pub fn next_read(&mut self, backlog: &Range<Offset>, max_len: usize) -> Option<Range<Offset>> {
        self.is_read_outdated = false;
        self.spans.retain(|it| it.offsets.start >= backlog.start);
        let (mut gap, mut len) = (backlog.clone(), 0);
        for span in self.spans.iter().filter(|it| !it.is_outdated) {
            if span.offsets.start > gap.start {
                gap.end = gap.end.min(span.offsets.start);
                break;
            }
            gap.start = span.offsets.end;
            len += span.len;
        }
        (!gap.is_empty() && len < max_len).then_some(gap)
    }

    /// Adds the result of reading `len` bytes. `offsets` is a prefix of [`Self::next_read`], and
    /// `holes` are disjoint ranges that may extend beyond it.
    pub fn add(&mut self, offsets: Range<Offset>, holes: &[Range<Offset>], len: usize) {
        if self.is_read_outdated {
            return;
        }
        let overlap =
            |it: &Range<Offset>| width(&(it.start.max(offsets.start)..it.end.min(offsets.end)));
        let holes = holes.iter().map(overlap).sum();
        self.spans.retain(|it| overlap(&it.offsets) == 0);
        let at = self
            .spans
            .partition_point(|it| it.offsets.start < offsets.start);
        match self.spans[..at].last_mut() {
            Some(last)
                if last.offsets.end == offsets.start
                    && !last.is_outdated
                    && last.len + len <= SPAN_LEN =>
            {
                last.offsets.end = offsets.end;
                last.holes += holes;
                last.len += len;
            }
            _ => self.spans.insert(
                at,
                Span {
                    offsets,
                    holes,
                    len,
                    is_outdated: false,
                },
            ),
        }
    }

    /// Schedules a new scan after a compaction. The previous counts apply until it replaces them.
    pub fn mark_outdated(&mut self) {
        self.spans.iter_mut().for_each(|it| it.is_outdated = true);
        self.is_read_outdated = true;
    }

    /// Discards all counts, because the offsets may now belong to other records.
    pub fn clear(&mut self) {
        self.spans.clear();
        self.is_read_outdated = true;
    }

    /// Returns the number of holes that are known to lie in `backlog`.
    pub fn within(&self, backlog: &Range<Offset>) -> u64 {
        let spans = self.spans.iter();
        spans
            .filter(|it| backlog.start <= it.offsets.start && it.offsets.end <= backlog.end)
            .map(|it| it.holes)
            .sum()
    }
}
