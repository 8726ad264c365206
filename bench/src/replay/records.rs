//! The records of a replayed topic: their partitions, sizes and contents. No I/O.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Multiples of this fraction spread evenly over the unit interval.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_894_9;

/// The shape of a topic's records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordShape {
    /// Zero for records without keys.
    pub(crate) key_size: usize,
    pub(crate) value_sizes: Vec<usize>,
    /// The share of each of those sizes.
    pub(crate) value_shares: Shares,
    /// The fraction of each key and value that is random. The rest is zeros.
    pub(crate) random_ratio: f64,
    /// The mean number of records that a producer receives together.
    pub(crate) burst: f64,
    /// The mean number of consecutive records that go to one partition.
    pub(crate) sticky: f64,
    pub(crate) order: PartitionOrder,
    /// `None` if all partitions receive the same share.
    pub(crate) partition_shares: Option<Shares>,
}

impl Default for RecordShape {
    fn default() -> Self {
        Self {
            key_size: 0,
            value_sizes: vec![0],
            value_shares: Shares::single(),
            random_ratio: 1.0,
            burst: 1.0,
            sticky: 1.0,
            order: PartitionOrder::Random,
            partition_shares: None,
        }
    }
}

impl RecordShape {
    pub(crate) fn mean_value_size(&self) -> f64 {
        let sizes = self.value_sizes.iter().zip(self.value_shares.fractions());
        sizes.map(|(size, share)| *size as f64 * share).sum()
    }
}

/// How a producer chooses the next partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum PartitionOrder {
    /// Independently, as the hashes of random keys do.
    Random,
    /// In turn.
    RoundRobin,
}

/// A discrete distribution, as cumulative fractions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Shares(Vec<f64>);

impl Shares {
    /// Returns `None` unless some weight is positive.
    pub(crate) fn new(weights: &[f64]) -> Option<Self> {
        let total: f64 = weights.iter().sum();
        let sums = weights.iter().scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum / total)
        });
        (total > 0.0).then(|| Self(sums.collect()))
    }

    pub(crate) fn single() -> Self {
        Self(vec![1.0])
    }

    pub(crate) fn fractions(&self) -> impl Iterator<Item = f64> {
        let previous = std::iter::once(&0.0).chain(&self.0);
        self.0
            .iter()
            .zip(previous)
            .map(|(sum, before)| sum - before)
    }

    /// Returns the index at a position between 0 and 1.
    fn pick(&self, position: f64) -> usize {
        let index = self.0.partition_point(|sum| *sum <= position);
        index.min(self.0.len() - 1)
    }
}

/// Generates the records of one producer.
pub(crate) struct RecordMaker {
    random: fastrand::Rng,
    turn: u32,
    size_position: f64,
    partition: usize,
    /// The records that the current partition has yet to receive.
    remaining: f64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl RecordMaker {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        Self {
            turn: random.u32(..1 << 30),
            size_position: random.f64(),
            random,
            partition: 0,
            remaining: 0.0,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Returns the partition of the next record.
    pub(crate) fn next_partition(&mut self, shape: &RecordShape, partitions: usize) -> usize {
        if self.remaining <= 0.0 {
            self.remaining += shape.sticky;
            self.turn = self.turn.wrapping_add(1);
            self.partition = match (&shape.partition_shares, shape.order) {
                (None, PartitionOrder::Random) => self.random.usize(..partitions),
                (None, PartitionOrder::RoundRobin) => self.turn as usize % partitions,
                (Some(shares), PartitionOrder::Random) => shares.pick(self.random.f64()),
                (Some(shares), PartitionOrder::RoundRobin) => {
                    shares.pick((f64::from(self.turn) * GOLDEN_RATIO).fract())
                }
            };
        }
        self.remaining -= 1.0;
        self.partition
    }

    /// Generates the next key and value. The value starts with `mark`, and is no shorter.
    pub(crate) fn fill(&mut self, shape: &RecordShape, mark: &[u8]) {
        self.size_position = (self.size_position + GOLDEN_RATIO).fract();
        let size = shape.value_sizes[shape.value_shares.pick(self.size_position)];
        for (bytes, size, prefix) in [
            (&mut self.key, shape.key_size, &[][..]),
            (&mut self.value, size, mark),
        ] {
            bytes.clear();
            bytes.extend_from_slice(prefix);
            bytes.resize(size.max(prefix.len()), 0);
            let rest = &mut bytes[prefix.len()..];
            let random_len = (rest.len() as f64 * shape.random_ratio + self.random.f64()) as usize;
            let random_len = random_len.min(rest.len());
            self.random.fill(&mut rest[..random_len]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_follow_the_shares_of_partitions_and_sizes() {
        for order in [PartitionOrder::Random, PartitionOrder::RoundRobin] {
            let shape = RecordShape {
                key_size: 3,
                value_sizes: vec![0, 102],
                value_shares: Shares::new(&[9.0, 1.0]).unwrap(),
                random_ratio: 0.5,
                burst: 1.0,
                sticky: 2.5,
                order,
                partition_shares: Shares::new(&[3.0, 0.0, 1.0]),
            };
            let (mut maker, mut counts, mut large) = (RecordMaker::new(1), [0_u32; 3], 0_u32);
            for _ in 0..10_000 {
                counts[maker.next_partition(&shape, 3)] += 1;
                maker.fill(&shape, b"ab");
                assert!(maker.value.starts_with(b"ab") && maker.key.len() == 3);
                assert!(maker.value.iter().skip(52).all(|byte| *byte == 0));
                large += u32::from(maker.value.len() == 102);
            }
            assert!(
                counts[0].abs_diff(7_500) < 200 && counts[1] == 0,
                "{counts:?}"
            );
            assert!(large.abs_diff(1_000) < 10, "{large}");
        }
    }
}
