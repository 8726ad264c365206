//! A weight-limited LRU map.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

struct Slot<V> {
    value: V,
    weight: u64,
    last_used: u64,
}

/// A map that evicts the least recently used values when their total weight exceeds the limit.
pub(crate) struct Lru<K, V> {
    slots: BTreeMap<K, Slot<V>>,
    by_use: BTreeMap<u64, K>,
    clock: u64,
    weight: u64,
    limit: u64,
}

impl<K: Ord + Copy, V: Clone> Lru<K, V> {
    pub(crate) const fn new(limit: u64) -> Self {
        Self {
            slots: BTreeMap::new(),
            by_use: BTreeMap::new(),
            clock: 0,
            weight: 0,
            limit,
        }
    }

    /// Returns the value of `key` and marks it as used.
    pub(crate) fn find(&mut self, key: &K) -> Option<V> {
        let slot = self.slots.get_mut(key)?;
        self.by_use.remove(&slot.last_used);
        self.clock += 1;
        slot.last_used = self.clock;
        self.by_use.insert(slot.last_used, *key);
        Some(slot.value.clone())
    }

    /// Returns the largest key at or below `key` and its value, without marking it as used.
    pub(crate) fn floor(&self, key: &K) -> Option<(K, &V)> {
        let (key, slot) = self.slots.range(..=key).next_back()?;
        Some((*key, &slot.value))
    }

    /// Sets the limit. Any excess is evicted by later insertions and by [`Lru::trim`].
    pub(crate) const fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
    }

    /// Evicts the least recently used value if the limit is exceeded. Returns whether it did.
    pub(crate) fn trim(&mut self) -> bool {
        let is_above = self.weight > self.limit;
        if is_above {
            let oldest = self.by_use.first_key_value().map(|(_, key)| *key);
            self.remove(&oldest.expect("a nonzero weight implies an occupied slot"));
        }
        is_above
    }

    /// Inserts or replaces a value. A value heavier than the whole limit is not kept.
    pub(crate) fn insert(&mut self, key: K, value: V, weight: u64) {
        self.remove(&key);
        if weight > self.limit {
            return;
        }
        // After the limit is lowered, evict only enough to avoid growing; `trim` does the rest
        // gradually.
        let bound = self.limit.max(self.weight);
        self.clock += 1;
        self.by_use.insert(self.clock, key);
        self.slots.insert(
            key,
            Slot {
                value,
                weight,
                last_used: self.clock,
            },
        );
        self.weight += weight;
        while self.weight > bound {
            self.trim();
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let slot = self.slots.remove(key)?;
        self.by_use.remove(&slot.last_used);
        self.weight -= slot.weight;
        Some(slot.value)
    }

    /// Removes all keys in a range.
    pub(crate) fn remove_range(&mut self, keys: RangeInclusive<K>) {
        let keys: Vec<K> = self.slots.range(keys).map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| drop(self.remove(key)));
    }

    pub(crate) const fn weight(&self) -> u64 {
        self.weight
    }

    pub(crate) const fn limit(&self) -> u64 {
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entry_is_evicted() {
        let mut lru = Lru::new(3);
        (1..=3).for_each(|n| lru.insert(n, n * 10, 1));
        assert_eq!(lru.find(&1), Some(10));
        lru.insert(4, 40, 1);
        assert_eq!(
            (lru.find(&2), lru.find(&1), lru.weight()),
            (None, Some(10), 3)
        );
    }

    #[test]
    fn entries_are_weighted_and_oversized_ones_are_not_cached() {
        let mut lru = Lru::new(10);
        lru.insert(1, 'a', 6);
        lru.insert(1, 'b', 7);
        assert_eq!(lru.weight(), 7);
        lru.insert(2, 'c', 11);
        assert_eq!((lru.find(&2), lru.find(&1)), (None, Some('b')));
        lru.insert(3, 'd', 4);
        assert_eq!((lru.find(&1), lru.weight()), (None, 4));
    }

    #[test]
    fn a_lowered_limit_is_reached_gradually() {
        let mut lru = Lru::new(10);
        (1..=10).for_each(|n| lru.insert(n, n, 1));
        lru.set_limit(4);
        lru.insert(11, 11, 2);
        assert_eq!(
            (lru.weight(), lru.find(&2), lru.find(&3)),
            (10, None, Some(3))
        );
        while lru.trim() {}
        assert_eq!((lru.weight(), lru.find(&3)), (4, Some(3)));
    }

    #[test]
    fn floor_does_not_update_recency() {
        let mut lru = Lru::new(2);
        lru.insert(10, 'a', 1);
        lru.insert(20, 'b', 1);
        assert_eq!(lru.floor(&9), None);
        assert_eq!(lru.floor(&19), Some((10, &'a')));
        assert_eq!(lru.floor(&20), Some((20, &'b')));
        lru.insert(30, 'c', 1);
        assert_eq!(lru.floor(&19), None);
    }

    #[test]
    fn ranges_are_removed() {
        let mut lru = Lru::new(10);
        (1..=5).for_each(|n| lru.insert(n, n, 1));
        lru.remove_range(2..=4);
        assert_eq!(
            (lru.weight(), lru.find(&1), lru.find(&3)),
            (2, Some(1), None)
        );
    }
}
