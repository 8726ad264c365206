//! Sizes the part of the cache that keeps data read only once, for a possible second reader. Does
//! no I/O.
//!
//! The part is normally small, because a consumer of old data reads everything once, and cycling
//! through more memory costs CPU cache misses. If evicted data is read again, a larger part would
//! have served that reader, so the part grows as memory allows. Rereading a range longer than the
//! eviction history does not make it grow.

use crate::cache::BlockKey;
use std::collections::{BTreeMap, VecDeque};

/// The initial size of the part is the cache size divided by this.
const INITIAL_SIZE_DIVISOR: usize = 8;

/// The maximum size of the part is the cache size divided by this. The rest is for shared data.
const MAX_SIZE_DIVISOR: usize = 2;

/// The number of evicted stretches that are remembered: 2 GiB of log with full-size stretches.
const EVICTION_HISTORY_LEN: usize = 4096;

/// Each avoidable reload grows the part by this multiple of the stretch's size.
const GROWTH: usize = 2;

/// The adaptive size limit for stretches that have been read only once.
pub(crate) struct ScannedPart {
    min: usize,
    max: usize,
    size: usize,
    /// The evicted stretches and their block counts.
    evicted: BTreeMap<BlockKey, usize>,
    eviction_order: VecDeque<BlockKey>,
}

impl ScannedPart {
    /// Creates the part for a cache with this limit.
    pub(crate) fn for_limit(limit: usize) -> Self {
        let min = limit / INITIAL_SIZE_DIVISOR;
        Self {
            min,
            max: min,
            size: min,
            evicted: BTreeMap::new(),
            eviction_order: VecDeque::new(),
        }
    }

    /// Updates the maximum after the cache limit has changed.
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.max = (limit / MAX_SIZE_DIVISOR).max(self.min);
        self.size = self.size.min(self.max);
    }

    /// Returns the current size of the part in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.size
    }

    /// Records that a stretch was evicted because the part was full.
    pub(crate) fn record_eviction(&mut self, first: BlockKey, blocks: usize) {
        if self.evicted.insert(first, blocks).is_none() {
            self.eviction_order.push_back(first);
        }
        if self.eviction_order.len() > EVICTION_HISTORY_LEN {
            let oldest = self
                .eviction_order
                .pop_front()
                .expect("the queue is not empty");
            self.evicted.remove(&oldest);
        }
    }

    /// Records that a stretch of `bytes` was loaded from the device. Returns whether a larger cache
    /// would have held it.
    pub(crate) fn record_load(&mut self, first: BlockKey, bytes: usize) -> bool {
        let before = self.evicted.range(..=first).next_back();
        let entry = before.filter(|(key, blocks)| {
            key.segment == first.segment && first.number - key.number < **blocks
        });
        let Some(entry) = entry.map(|(key, _)| *key) else {
            return false;
        };
        // Its entry in `eviction_order` ages out by itself.
        self.evicted.remove(&entry);
        self.size = (self.size + GROWTH * bytes).min(self.max);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::SegmentKey;

    fn key(number: usize) -> BlockKey {
        let segment = *SegmentKey::all_of(1).start();
        BlockKey { segment, number }
    }

    #[test]
    fn rereads_grow_the_scan_cache_up_to_its_limit() {
        let mut part = ScannedPart::for_limit(800);
        (0..10).for_each(|at| part.record_eviction(key(at * 4), 4));
        assert!(!part.record_load(key(40), 50), "the key was never cached");
        assert!(
            part.record_load(key(5), 50),
            "the key is in the second evicted range"
        );
        assert_eq!(part.bytes(), 100, "the memory limit is reached");
        part.set_limit(8000);
        assert!(
            !part.record_load(key(6), 50),
            "the eviction was already counted"
        );
        assert!(part.record_load(key(8), 50));
        assert_eq!(part.bytes(), 200);
        part.set_limit(300);
        assert_eq!(part.bytes(), 150);
        part.set_limit(0);
        assert_eq!(part.bytes(), 100);
    }

    #[test]
    fn eviction_history_is_bounded() {
        let mut part = ScannedPart::for_limit(800);
        part.set_limit(1 << 30);
        for _ in 0..2 {
            for at in 0..2 * EVICTION_HISTORY_LEN {
                assert!(!part.record_load(key(at), 50));
                part.record_eviction(key(at), 1);
            }
        }
        assert_eq!(
            (part.bytes(), part.evicted.len()),
            (100, EVICTION_HISTORY_LEN)
        );
    }
}
