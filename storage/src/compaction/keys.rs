//! A memory-bounded map from each key to the offset of its latest record.
//!
//! Keys are identified by a 128-bit hash, as in Kafka's log cleaner. The hash is randomly keyed, so
//! collisions cannot be crafted, and accidental ones are negligible.

use crate::planted::{Planted, is_planted};
use millrace_model::Offset;
use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::{BuildHasher, Hasher, RandomState};

/// Both halves of a key's hash, and the offset of its latest record plus one; zero marks a free slot.
type Slot = [u64; 3];

/// The minimum table size, which ensures that a pass makes progress.
const MIN_SLOTS: u64 = 16;

/// At most three of every this many slots are filled. A higher load factor makes probing slow.
const LOAD_FACTOR_DENOMINATOR: u64 = 4;

/// A key's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash([u64; 2]);

/// The number of keys looked up together, so that their cache misses overlap.
pub(crate) const LOOKUP_BATCH: usize = 32;

/// An open-addressing hash table from key hash to latest offset.
pub(crate) struct KeyMap {
    hasher: SipHasher13,
    slots: Vec<Slot>,
    free_slots: u64,
}

impl KeyMap {
    /// Creates a table for at most `keys` keys, using at most `memory` bytes.
    pub(crate) fn new(keys: u64, memory: usize) -> Self {
        let max_slots = (memory / size_of::<Slot>()) as u64;
        let needed_slots = keys
            .div_ceil(LOAD_FACTOR_DENOMINATOR - 1)
            .saturating_mul(LOAD_FACTOR_DENOMINATOR);
        let slots = needed_slots.min(max_slots).max(MIN_SLOTS);
        let random = || RandomState::new().build_hasher().finish();
        Self {
            hasher: SipHasher13::new_with_keys(random(), random()),
            slots: vec![
                [0; 3];
                usize::try_from(slots).expect("the size is below the memory limit")
            ],
            free_slots: slots / LOAD_FACTOR_DENOMINATOR * (LOAD_FACTOR_DENOMINATOR - 1),
        }
    }

    /// Hashes a key.
    pub(crate) fn hash(&self, mut key: &[u8]) -> KeyHash {
        if is_planted(Planted::ConfusedKeys) {
            key = &key[..key.len().min(1)];
        }
        let mut hasher = self.hasher;
        hasher.write(key);
        let hash = hasher.finish128();
        KeyHash([hash.h1, hash.h2])
    }

    /// Inserts keys with their offsets, which must follow all previously inserted offsets. If the
    /// table fills up, stops and returns the offset of the first record that did not fit.
    pub(crate) fn insert_all(&mut self, records: &[(KeyHash, Offset)]) -> Option<Offset> {
        self.prefetch(records.iter().map(|(key, _)| *key));
        for (key, offset) in records {
            let at = self.slot_of(*key);
            if self.slots[at][2] == 0 {
                if self.free_slots == 0 {
                    return Some(*offset);
                }
                self.free_slots -= 1;
            }
            self.slots[at] = [key.0[0], key.0[1], offset.0 + 1];
        }
        None
    }

    /// Returns the latest offset recorded for a key.
    pub(crate) fn latest_offset(&self, key: KeyHash) -> Option<Offset> {
        let newest = self.slots[self.slot_of(key)][2];
        newest.checked_sub(1).map(Offset)
    }

    /// Prefetches the slots of several keys. The table is larger than the CPU caches, so each
    /// lookup would otherwise stall separately.
    pub(crate) fn prefetch(&self, keys: impl Iterator<Item = KeyHash>) {
        let fetched = keys.fold(0, |acc, key| acc ^ self.slots[self.first_slot(key)][2]);
        std::hint::black_box(fetched);
    }

    const fn first_slot(&self, key: KeyHash) -> usize {
        ((key.0[0] as u128 * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the slot that holds `key`, or the free slot where it belongs. A free slot always
    /// exists.
    fn slot_of(&self, key: KeyHash) -> usize {
        let mut at = self.first_slot(key);
        while self.slots[at][2] != 0 && self.slots[at][..2] != key.0 {
            at = if at + 1 == self.slots.len() {
                0
            } else {
                at + 1
            };
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(table: &mut KeyMap, key: u64, offset: u64) -> bool {
        let key = table.hash(&key.to_le_bytes());
        table.insert_all(&[(key, Offset(offset))]).is_none()
    }

    fn latest_offset(table: &KeyMap, key: u64) -> Option<u64> {
        let newest = table.latest_offset(table.hash(&key.to_le_bytes()));
        newest.map(|offset| offset.0)
    }

    #[test]
    fn each_key_maps_to_its_latest_offset() {
        let mut table = KeyMap::new(1000, usize::MAX);
        assert!((0..5000).all(|offset| insert(&mut table, offset % 1000, offset)));
        assert!((0..1000).all(|key| latest_offset(&table, key) == Some(4000 + key)));
        assert_eq!(latest_offset(&table, 1000), None);
    }

    #[test]
    fn full_table_accepts_only_existing_keys() {
        let mut table = KeyMap::new(u64::MAX, 24 * 100);
        let inserted = (0..1000).take_while(|key| insert(&mut table, *key, *key));
        assert_eq!(inserted.count(), 75);
        assert!(insert(&mut table, 5, 100));
        assert_eq!(
            (latest_offset(&table, 5), latest_offset(&table, 75)),
            (Some(100), None)
        );
        let keys = [5, 76, 6].map(|key: u64| (table.hash(&key.to_le_bytes()), Offset(200 + key)));
        assert_eq!(table.insert_all(&keys), Some(Offset(276)));
        assert_eq!(
            (latest_offset(&table, 5), latest_offset(&table, 6)),
            (Some(205), Some(6))
        );
        assert!(insert(&mut KeyMap::new(10, 0), 1, 1));
    }
}
