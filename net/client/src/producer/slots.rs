//! A table with one value per partition, which grows without a lock.

use std::sync::OnceLock;

use millrace_model::PartitionId;

/// Enough segments for every partition number.
const SEGMENTS: usize = u32::BITS as usize + 1;

/// Values that are created on first use. Segment `n` has `2^n` slots, so a value never moves.
#[derive(Debug)]
pub(super) struct PartitionSlots<T>(Box<[Segment<T>; SEGMENTS]>);

type Segment<T> = OnceLock<Box<[OnceLock<T>]>>;

impl<T> PartitionSlots<T> {
    pub(super) fn new() -> Self {
        Self(Box::new(std::array::from_fn(|_| OnceLock::new())))
    }

    /// The partition must exist, because the table grows to as much as twice its number.
    pub(super) fn get_or_init(&self, partition: PartitionId, create: impl FnOnce() -> T) -> &T {
        let position = partition.0 as usize + 1;
        let segment = position.ilog2() as usize;
        let len = 1 << segment;
        let slots = self.0[segment].get_or_init(|| (0..len).map(|_| OnceLock::new()).collect());
        slots[position - len].get_or_init(create)
    }

    /// Returns the values that have been created, by partition.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        let segments = self.0.iter().filter_map(OnceLock::get);
        segments.flatten().filter_map(OnceLock::get)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_its_own_slot() {
        let slots = PartitionSlots::new();
        for partition in (0..1_000).rev().chain(0..1_000) {
            let value = slots.get_or_init(PartitionId(partition), || partition);
            assert_eq!(*value, partition);
        }
        assert!(slots.iter().copied().eq(0..1_000));
    }
}
