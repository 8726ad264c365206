//! Batch shapes: the number of records and the lengths of their values. Each producer generates a
//! cycle of shapes from its seed and repeats it, so that batches can be built before the run.

use std::time::Duration;

use millrace_model::batch::BATCH_HEADER_LEN;

use crate::options::{Load, SizeRange};

/// Maximum shapes per cycle, enough for sizes from a range to look random.
const MAX_CYCLE: usize = 64;

/// Minimum shapes per cycle when sizes are random.
const MIN_CYCLE: usize = 4;

/// Budget of value bytes for the prebuilt batches of all producers. Each producer still gets at
/// least [`MIN_CYCLE`] shapes.
const PREPARED_BYTES: u64 = 64 << 20;

/// The largest encoded batch that a broker accepts by default, rounded down.
const DEFAULT_MAX_BATCH: usize = 1 << 20;

/// The size of a batch before compression, or a limit on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    pub(crate) values: usize,
    /// An upper bound on the size with all keys and headers.
    pub(crate) encoded: usize,
}

impl BatchSize {
    pub(crate) const EMPTY: Self = Self {
        values: 0,
        encoded: BATCH_HEADER_LEN,
    };

    /// Returns the size with one more record.
    pub(crate) fn with(self, key: Option<&[u8]>, value_len: usize) -> Self {
        // The attributes, the header count, and deltas of the timestamp and offset up to a million.
        const FIXED_LEN: usize = 1 + 1 + 3 + 3;
        let prefixed_len = |len: usize| len + (2 * len + 1).ilog2() as usize / 7 + 1;
        let body = FIXED_LEN + prefixed_len(key.map_or(0, <[u8]>::len)) + prefixed_len(value_len);
        Self {
            values: self.values + value_len,
            encoded: self.encoded + prefixed_len(body),
        }
    }

    pub(crate) fn exceeds(self, limit: Self) -> bool {
        self.values > limit.values || self.encoded > limit.encoded
    }
}

/// The shape of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The length of each record's value.
    pub sizes: Vec<usize>,
    /// The sum of `sizes`.
    pub bytes: u64,
    /// Whether the batch ended because it was full, rather than because its linger time expired.
    pub full: bool,
}

/// One producer's cycle of shapes.
#[derive(Clone, Debug)]
pub struct Shapes {
    cycle: Vec<Shape>,
}

impl Shapes {
    /// Generates a producer's cycle from `seed`.
    #[must_use]
    pub fn new(load: &Load, seed: u64) -> Self {
        let values = load.batch_bytes.map_or(usize::MAX, |bytes| bytes as usize);
        let limits = Limits {
            sizes: load.record_size,
            records: load.batch_records(),
            bytes: BatchSize {
                values,
                encoded: values.max(DEFAULT_MAX_BATCH),
            },
            records_per_linger: records_per_linger(load),
        };
        let mut random = fastrand::Rng::with_seed(seed);
        let first = limits.generate(&mut random);
        let mut cycle = vec![first];
        if !load.record_size.is_fixed() {
            let batches_per_producer =
                PREPARED_BYTES / load.producers.get() as u64 / cycle[0].bytes.max(1);
            let len = usize::try_from(batches_per_producer).unwrap_or(MAX_CYCLE);
            cycle.resize_with(len.clamp(MIN_CYCLE, MAX_CYCLE), || {
                limits.generate(&mut random)
            });
        }
        Self { cycle }
    }

    /// Returns all shapes in order.
    #[must_use]
    pub fn cycle(&self) -> &[Shape] {
        &self.cycle
    }

    /// Returns the shape of batch `number`.
    #[must_use]
    pub fn of(&self, number: u64) -> &Shape {
        &self.cycle[self.index(number)]
    }

    /// Returns the index of batch `number` in the cycle.
    #[must_use]
    pub fn index(&self, number: u64) -> usize {
        (number % self.cycle.len() as u64) as usize
    }
}

/// Returns how many records of one producer fall due within the linger time, including the first.
fn records_per_linger(load: &Load) -> u32 {
    let (Some(linger), Some(rate)) = (load.linger, load.rate()) else {
        return u32::MAX;
    };
    let interval = record_interval(rate.get(), load.producers.get());
    let extra_records = linger.as_nanos() / interval.as_nanos().max(1);
    u32::try_from(extra_records).map_or(u32::MAX, |extra_records| extra_records.saturating_add(1))
}

/// Returns the interval between one producer's records, given the total rate.
pub(crate) fn record_interval(rate: u32, producers: usize) -> Duration {
    let nanos = 1_000_000_000 * producers as u64 / u64::from(rate);
    Duration::from_nanos(nanos)
}

/// The limits on a batch.
struct Limits {
    sizes: SizeRange,
    records: u32,
    bytes: BatchSize,
    records_per_linger: u32,
}

impl Limits {
    fn generate(&self, random: &mut fastrand::Rng) -> Shape {
        let (mut sizes, mut bytes) = (Vec::new(), BatchSize::EMPTY);
        let max = self.records.min(self.records_per_linger) as usize;
        let mut full = self.records <= self.records_per_linger;
        while sizes.len() < max {
            let size = random.usize(self.sizes.from..=self.sizes.to);
            if !sizes.is_empty() && bytes.with(None, size).exceeds(self.bytes) {
                full = true;
                break;
            }
            sizes.push(size);
            bytes = bytes.with(None, size);
        }
        Shape {
            sizes,
            bytes: bytes.values as u64,
            full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::load;

    #[test]
    fn a_fixed_size_has_one_shape() {
        let shapes = Shapes::new(&load(&["produce", "--size", "100", "--batch", "3"]), 1);
        assert_eq!(shapes.cycle().len(), 1);
        assert_eq!(shapes.of(17).sizes, [100, 100, 100]);
        assert_eq!(shapes.of(17).bytes, 300);
    }

    #[test]
    fn a_batch_is_filled_to_its_byte_limit() {
        let load = load(&["produce", "--size", "1000", "--batch-bytes", "2999"]);
        assert_eq!(Shapes::new(&load, 1).of(0).sizes.len(), 2);
        let load = self::load(&["produce", "--size", "1..1000", "--batch-bytes", "64KiB"]);
        let shapes = Shapes::new(&load, 1);
        assert!(
            shapes
                .cycle()
                .iter()
                .all(|shape| shape.full && shape.bytes <= 65536)
        );
        assert!(
            shapes
                .cycle()
                .iter()
                .all(|shape| shape.bytes > 65536 - 1000)
        );
    }

    #[test]
    fn sizes_cover_the_range_and_are_deterministic() {
        let load = load(&["produce", "--size", "100..103"]);
        let sizes = |seed| {
            let shapes = Shapes::new(&load, seed);
            let sizes: Vec<usize> = shapes.cycle().iter().map(|shape| shape.sizes[0]).collect();
            sizes
        };
        for size in 100..=103 {
            assert!(sizes(7).contains(&size), "{size} is never drawn");
        }
        assert!(sizes(7).iter().all(|size| (100..=103).contains(size)));
        assert_eq!(sizes(7), sizes(7));
        assert_ne!(sizes(7), sizes(8));
    }

    #[test]
    fn a_batch_includes_records_scheduled_during_linger() {
        let with_linger = |linger| {
            let line = format!("produce --rate 2000 --producers 2 --batch 50 --linger {linger}");
            let load = load(&line.split_ascii_whitespace().collect::<Vec<_>>());
            let shapes = Shapes::new(&load, 1);
            (shapes.of(0).sizes.len(), shapes.of(0).full)
        };
        assert_eq!(
            with_linger("5ms"),
            (6, false),
            "the first record and those within the 5 ms linger"
        );
        assert_eq!(with_linger("1s"), (50, true), "no more than a batch holds");
    }
}
