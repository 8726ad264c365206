//! Tracks which units of each chunk are allocated. Performs no I/O.
//!
//! A shard may hold thousands of nearly full chunks, so a linear search would be too slow. Chunks
//! are bucketed by their longest free run, rounded down to a power of two.

use std::collections::{BTreeMap, BTreeSet};

/// Units per chunk, one for each bit of the bitmap.
pub(super) const UNITS: usize = u128::BITS as usize;

/// Number of buckets, for runs of 1, 2, 4, ... units up to a whole chunk.
const BUCKETS: usize = UNITS.ilog2() as usize + 1;

/// Number of chunks examined in the bucket whose runs may or may not be long enough.
const MAX_PROBES: usize = 4;

/// The allocation bitmaps of a set of chunks, indexed by longest free run.
pub(super) struct Occupancy {
    /// The bitmap of allocated units, by chunk address.
    allocated: BTreeMap<usize, u128>,
    /// Chunks bucketed by their longest free run. Full chunks are in no bucket.
    by_free_run: [BTreeSet<usize>; BUCKETS],
}

impl Occupancy {
    pub(super) const fn new() -> Self {
        Self {
            allocated: BTreeMap::new(),
            by_free_run: [const { BTreeSet::new() }; BUCKETS],
        }
    }

    /// Returns the number of chunks.
    pub(super) fn chunks(&self) -> usize {
        self.allocated.len()
    }

    /// Returns the number of completely free chunks.
    pub(super) fn free(&self) -> usize {
        self.by_free_run[BUCKETS - 1].len()
    }

    /// Adds a free chunk.
    pub(super) fn add(&mut self, chunk: usize) {
        let before = self.allocated.insert(chunk, 0);
        assert!(before.is_none(), "a chunk is added once");
        self.by_free_run[BUCKETS - 1].insert(chunk);
    }

    /// Removes the free chunk with the highest address, so that the lower ones stay in use.
    pub(super) fn remove_free(&mut self) -> Option<usize> {
        let chunk = self.by_free_run[BUCKETS - 1].pop_last()?;
        self.allocated.remove(&chunk);
        Some(chunk)
    }

    /// Allocates a run of units from the lowest chunk known to have room, so that the highest
    /// chunks become free.
    pub(super) fn allocate(&mut self, count: u32) -> Option<(usize, u32)> {
        let fitting_bucket = count.next_power_of_two().ilog2() as usize;
        let candidates = self.by_free_run[count.ilog2() as usize]
            .iter()
            .take(MAX_PROBES);
        let fits = |chunk: &&usize| free_run(self.allocated[*chunk], count).is_some();
        let lowest = self.by_free_run[fitting_bucket..]
            .iter()
            .filter_map(BTreeSet::first);
        let chunk = *lowest.chain(candidates.filter(fits)).min()?;
        let before = self.allocated[&chunk];
        let at = free_run(before, count).expect("the chunk has room");
        self.change(chunk, before, before | ones(count) << at);
        Some((chunk, at))
    }

    /// Frees a run. Returns `None` if the chunk is unknown.
    pub(super) fn deallocate(&mut self, chunk: usize, at: u32, count: u32) -> Option<()> {
        let before = *self.allocated.get(&chunk)?;
        self.change(chunk, before, before & !(ones(count) << at));
        Some(())
    }

    fn change(&mut self, chunk: usize, before: u128, after: u128) {
        self.allocated.insert(chunk, after);
        let (old, new) = (longest_run(before), longest_run(after));
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.by_free_run[old].remove(&chunk);
        }
        if let Some(new) = new {
            self.by_free_run[new].insert(chunk);
        }
    }
}

/// Returns a mask of the lowest `count` bits.
const fn ones(count: u32) -> u128 {
    u128::MAX >> (u128::BITS - count)
}

/// Returns the start of the lowest run of `count` clear bits in `allocated`.
fn free_run(allocated: u128, count: u32) -> Option<u32> {
    let mut starts = !allocated;
    // After each step, a bit is set wherever a free run of length `run_len` starts.
    let mut run_len = 1;
    while run_len < count && starts != 0 {
        let step = run_len.min(count - run_len);
        starts &= starts >> step;
        run_len += step;
    }
    (starts != 0).then(|| starts.trailing_zeros())
}

/// Returns the base-2 logarithm of the longest run of clear bits in `allocated`, rounded down, or
/// `None` if all bits are set.
fn longest_run(allocated: u128) -> Option<usize> {
    let mut starts = !allocated;
    let mut longest = None;
    for length in 0..BUCKETS {
        if starts == 0 {
            break;
        }
        longest = Some(length);
        // Keep only the starts of runs twice as long.
        starts &= starts.checked_shr(1 << length).unwrap_or(0);
    }
    longest
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn the_lowest_run_that_fits_is_found() {
        assert_eq!(free_run(0, 128), Some(0));
        assert_eq!(free_run(1, 128), None);
        assert_eq!(free_run(u128::MAX, 1), None);
        assert_eq!(free_run(0b1001_0011, 1), Some(2));
        assert_eq!(free_run(0b1001_0011, 2), Some(2));
        assert_eq!(free_run(0b1001_0011, 3), Some(8));
        assert_eq!(free_run(u128::MAX >> 5, 5), Some(123));
        assert_eq!(free_run(u128::MAX >> 5, 6), None);
    }

    #[test]
    fn the_longest_run_is_known_to_a_power_of_two() {
        assert_eq!(longest_run(u128::MAX), None);
        assert_eq!(longest_run(0), Some(7));
        assert_eq!(longest_run(1), Some(6));
        assert_eq!(longest_run(!0b1001_0011), Some(1));
        assert_eq!(longest_run(!0b1111_0111), Some(2));
    }

    #[test]
    fn allocation_uses_the_lowest_chunk_with_room() {
        let mut occupancy = Occupancy::new();
        (1..=3).for_each(|chunk| occupancy.add(chunk));
        assert_eq!(occupancy.allocate(120), Some((1, 0)));
        assert_eq!(occupancy.allocate(60), Some((2, 0)));
        // Take five of the remaining eight units, then three.
        assert_eq!(occupancy.allocate(5), Some((1, 120)));
        assert_eq!(occupancy.allocate(3), Some((1, 125)));
        assert_eq!(
            occupancy.allocate(68),
            Some((2, 60)),
            "the run fits exactly"
        );
        assert_eq!((occupancy.chunks(), occupancy.free()), (3, 1));
        assert_eq!(occupancy.allocate(128), Some((3, 0)));
        assert_eq!(occupancy.allocate(1), None);
        occupancy.deallocate(2, 60, 1).unwrap();
        assert_eq!(occupancy.allocate(1), Some((2, 60)));
        occupancy.deallocate(3, 0, 128).unwrap();
        assert_eq!(occupancy.deallocate(4, 0, 1), None);
        assert_eq!(
            (occupancy.remove_free(), occupancy.remove_free()),
            (Some(3), None)
        );
    }
}
