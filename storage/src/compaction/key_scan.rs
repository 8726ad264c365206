//! Collects the keys of the dirty part of a log. Does no I/O.

use super::AbortedTransactions;
use super::keys::{KeyHash, KeyMap, LOOKUP_BATCH};
use millrace_model::{Decompressor, Frame, Offset};
use std::ops::Range;
use std::sync::Arc;

/// Builds the key map from the frames read so far.
pub(crate) struct KeyMapBuilder {
    pub(crate) key_map: KeyMap,
    scratch: Decompressor,
    /// The first dirty offset.
    from: Offset,
    /// Records buffered for a batched insertion.
    lookup_batch: Vec<(KeyHash, Offset)>,
    pub(super) aborted: Arc<AbortedTransactions>,
}

impl KeyMapBuilder {
    /// Creates a map for the keys at these offsets, using at most `memory` bytes.
    pub(crate) fn new(
        dirty: Range<Offset>,
        memory: usize,
        aborted: Arc<AbortedTransactions>,
    ) -> Self {
        Self {
            key_map: KeyMap::new(dirty.end.0 - dirty.start.0, memory),
            scratch: Decompressor::new(),
            from: dirty.start,
            lookup_batch: Vec::with_capacity(LOOKUP_BATCH),
            aborted,
        }
    }

    /// Adds a frame's records to the key map. Returns the offset of the first record that did not
    /// fit. An unreadable batch contributes only the keys before the error.
    pub(crate) fn add_frame(&mut self, frame: &Frame<'_>) -> Option<Offset> {
        let is_control = frame.batch().header().attributes.is_control();
        if frame.next_offset() <= self.from || is_control || self.aborted.contains(frame) {
            return None;
        }
        let mut full_at = None;
        let _ = frame.batch().visit_records(&mut self.scratch, |records| {
            let records = records.map_while(Result::ok);
            let mut dirty = records
                .filter(|record| record.offset >= self.from)
                .peekable();
            while full_at.is_none() && dirty.peek().is_some() {
                let chunk = dirty.by_ref().take(LOOKUP_BATCH);
                let entries = chunk
                    .filter_map(|record| Some((self.key_map.hash(record.key?), record.offset)));
                self.lookup_batch.clear();
                self.lookup_batch.extend(entries);
                full_at = self.key_map.insert_all(&self.lookup_batch);
            }
            Ok(())
        });
        full_at
    }
}
