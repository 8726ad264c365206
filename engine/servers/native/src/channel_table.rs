//! Finds a stream's channels by the numbers that its client has chosen.
//!
//! Clients usually count from zero, so most lookups are one access to an array instead of a cache
//! miss for each level of a tree.

use std::collections::BTreeMap;

use millrace_wire::{ChannelId, MAX_CHANNELS};

/// The array grows by at most this many slots for a channel, so that a high number wastes no memory.
const MAX_GROWTH: usize = 32;

pub(super) struct ChannelTable<T> {
    dense: Vec<Option<T>>,
    sparse: BTreeMap<ChannelId, T>,
    len: usize,
}

impl<T> ChannelTable<T> {
    pub(super) const fn new() -> Self {
        Self {
            dense: Vec::new(),
            sparse: BTreeMap::new(),
            len: 0,
        }
    }

    pub(super) fn insert(&mut self, id: ChannelId, channel: T) {
        assert!(self.get(id).is_none(), "the number is free");
        self.len += 1;
        let index = id.0 as usize;
        if index >= MAX_CHANNELS.min(self.dense.len() + MAX_GROWTH) {
            self.sparse.insert(id, channel);
            return;
        }
        self.dense
            .resize_with(self.dense.len().max(index + 1), || None);
        self.dense[index] = Some(channel);
    }

    pub(super) fn remove(&mut self, id: ChannelId) {
        let dense = self.dense.get_mut(id.0 as usize).and_then(Option::take);
        self.len -= usize::from(dense.or_else(|| self.sparse.remove(&id)).is_some());
    }

    pub(super) fn get(&self, id: ChannelId) -> Option<&T> {
        let dense = self.dense.get(id.0 as usize).and_then(Option::as_ref);
        dense.or_else(|| self.sparse.get(&id))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.dense.iter().flatten().chain(self.sparse.values())
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_numbers_behave_as_in_a_map() {
        let (mut table, mut map) = (ChannelTable::new(), BTreeMap::new());
        for step in 0..20_000_u32 {
            let mixed = step.wrapping_mul(0x9e37_79b9);
            let id = ChannelId(mixed % [40, 1_000, u32::MAX][step as usize % 3]);
            assert_eq!(table.get(id), map.get(&id));
            if map.remove(&id).is_some() {
                table.remove(id);
            } else {
                table.insert(id, step);
                map.insert(id, step);
            }
            assert_eq!(table.len(), map.len());
        }
        assert_eq!(table.values().sum::<u32>(), map.values().sum::<u32>());
        assert!(table.dense.len() <= 1_000 + MAX_GROWTH);
    }
}
