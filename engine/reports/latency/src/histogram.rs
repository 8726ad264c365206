//! The histogram that a shard records into.

use hdrhistogram::Histogram;

/// The smallest recorded latency and the finest resolution. Reading the clock takes longer than
/// this.
pub const MIN_NANOS: u64 = 16;

/// The largest recorded latency: 64 s, twice the longest client timeout. With three digits, each
/// doubling beyond the first eleven takes 8 KiB, 184 KiB in total. Only the pages of values that
/// occur are ever touched.
pub const MAX_NANOS: u64 = 64_000_000_000;

/// Significant digits of a latency.
const DIGITS: u8 = 3;

/// Significant digits where there may be many histograms. They take an eighth of the memory.
const COARSE_DIGITS: u8 = 2;

/// Latencies of one stage.
#[derive(Clone, Debug)]
pub struct Latency {
    /// The values in nanoseconds, within [`MIN_NANOS`] and [`MAX_NANOS`].
    pub histogram: Histogram<u64>,
    /// The exact sum of all values in nanoseconds.
    pub sum_nanos: u64,
}

impl Latency {
    /// Creates an empty histogram with a precision of 0.1 %.
    #[must_use]
    pub fn fine() -> Self {
        Self::new(DIGITS)
    }

    /// Creates an empty histogram with a precision of 1 %.
    #[must_use]
    pub fn coarse() -> Self {
        Self::new(COARSE_DIGITS)
    }

    fn new(digits: u8) -> Self {
        let histogram = Histogram::new_with_bounds(MIN_NANOS, MAX_NANOS, digits)
            .expect("the histogram bounds are valid constants");
        Self {
            histogram,
            sum_nanos: 0,
        }
    }

    /// Adds the samples of another histogram.
    pub fn merge(&mut self, other: &Self) {
        self.sum_nanos = self.sum_nanos.saturating_add(other.sum_nanos);
        let added = self.histogram.add(&other.histogram);
        added.expect("all histograms have the same bounds");
    }

    /// Records a latency `times` times.
    #[inline]
    pub fn record(&mut self, nanos: u64, times: u64) {
        self.sum_nanos = self.sum_nanos.saturating_add(nanos.saturating_mul(times));
        self.histogram
            .saturating_record_n(nanos.clamp(MIN_NANOS, MAX_NANOS), times);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_latencies_are_clamped() {
        let mut latency = Latency::fine();
        latency.record(0, 1);
        latency.record(u64::MAX, 1);
        assert_eq!(latency.histogram.len(), 2);
        assert_eq!(latency.sum_nanos, u64::MAX);
    }

    #[test]
    fn a_histogram_stays_within_its_documented_size() {
        for (latency, max) in [(Latency::fine(), 184 << 10), (Latency::coarse(), 26 << 10)] {
            let counts = latency.histogram.distinct_values();
            assert!(counts * size_of::<u64>() <= max, "{counts} counts");
        }
    }
}
