//! Sparse latency histograms for storage and transfer: each value that occurred, with its count.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::{Latency, MAX_NANOS, MIN_NANOS};

/// The count of each latency that occurred. Each value represents one bucket of a [`Latency`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The exact sum of all values in nanoseconds.
    pub sum_ns: u64,
    /// Pairs of a value in nanoseconds and its count, in ascending order of value.
    pub counts: Vec<(u64, u64)>,
}

/// Summary statistics of a distribution, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// Number of samples.
    pub count: u64,
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p99_9_us: f64,
    /// The 99.99th percentile.
    pub p99_99_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl From<&Latency> for Counts {
    fn from(latency: &Latency) -> Self {
        let histogram = &latency.histogram;
        let counts = histogram.iter_recorded().map(|step| {
            let middle = histogram.median_equivalent(step.value_iterated_to());
            (middle, step.count_at_value())
        });
        Self {
            sum_ns: latency.sum_nanos,
            counts: counts.collect(),
        }
    }
}

impl Counts {
    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().map(|(_, count)| count).sum()
    }

    /// Returns whether there are no samples.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Adds the counts of another shard or period.
    pub fn merge(&mut self, other: &Self) {
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
        let (left, right) = (std::mem::take(&mut self.counts), &other.counts);
        let (mut left, mut right) = (left.into_iter().peekable(), right.iter().peekable());
        loop {
            let next = match (left.peek().copied(), right.peek().copied().copied()) {
                (Some(a), Some(b)) if a.0 == b.0 => {
                    left.next();
                    right.next();
                    (a.0, a.1.saturating_add(b.1))
                }
                (Some(a), b) if b.is_none_or(|b| a.0 < b.0) => {
                    left.next();
                    a
                }
                (_, Some(b)) => {
                    right.next();
                    b
                }
                (_, None) => return,
            };
            self.counts.push(next);
        }
    }

    /// Returns the counts added since the earlier snapshot `before`. A count that decreased,
    /// because the broker restarted, becomes zero.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let mut earlier = before.counts.iter().peekable();
        let mut counts = Vec::new();
        for &(value, count) in &self.counts {
            while earlier.next_if(|(at, _)| *at < value).is_some() {}
            let previous = earlier.next_if(|(at, _)| *at == value);
            let delta = count.saturating_sub(previous.map_or(0, |(_, count)| *count));
            if delta > 0 {
                counts.push((value, delta));
            }
        }
        Self {
            sum_ns: self.sum_ns.saturating_sub(before.sum_ns),
            counts,
        }
    }

    /// Returns the same samples in `2^bits` buckets per doubling, which take less space.
    #[must_use]
    pub fn rounded(&self, bits: u32) -> Self {
        let mut counts: Vec<(u64, u64)> = Vec::new();
        for &(value, count) in &self.counts {
            let width = 1 << value.max(1).ilog2().saturating_sub(bits);
            let middle = value - value % width + width / 2;
            match counts.last_mut() {
                Some((last, sum)) if *last == middle => *sum = sum.saturating_add(count),
                _ => counts.push((middle, count)),
            }
        }
        let sum_ns = self.sum_ns;
        Self { sum_ns, counts }
    }

    /// Returns the latency in nanoseconds at a quantile between 0 and 1, or 0 if there are no
    /// samples.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> u64 {
        let rank = (quantile.clamp(0.0, 1.0) * self.count() as f64)
            .ceil()
            .max(1.0);
        let mut cumulative = 0;
        let found = self.counts.iter().find(|(_, count)| {
            cumulative += count;
            cumulative as f64 >= rank
        });
        found.or(self.counts.last()).map_or(0, |(value, _)| *value)
    }

    /// Returns the maximum in nanoseconds, or 0 if there are no samples.
    #[must_use]
    pub fn max_nanos(&self) -> u64 {
        self.counts.last().map_or(0, |(value, _)| *value)
    }

    /// Returns the summary statistics.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let count = self.count();
        let us = |nanos: u64| nanos as f64 / 1e3;
        let at = |quantile| us(self.quantile(quantile));
        Summary {
            count,
            mean_us: match count {
                0 => 0.0,
                _ => us(self.sum_ns) / count as f64,
            },
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p99_9_us: at(0.999),
            p99_99_us: at(0.9999),
            max_us: us(self.max_nanos()),
        }
    }

    /// Converts to a dense histogram, clamping values to the range that a broker records.
    pub(crate) fn histogram(&self) -> Histogram<u64> {
        let mut latency = Latency::fine();
        for (value, count) in &self.counts {
            let value = (*value).clamp(MIN_NANOS, MAX_NANOS);
            latency.histogram.saturating_record_n(value, *count);
        }
        latency.histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(values: &[u64]) -> Counts {
        let mut latency = Latency::fine();
        values.iter().for_each(|value| latency.record(*value, 1));
        Counts::from(&latency)
    }

    #[test]
    fn merged_shard_counts_match_a_single_recorder() {
        let (a, b) = ([100, 5_000, 5_000, 1 << 30], [64, 100, 7_000, 1 << 20]);
        let mut merged = counts(&a);
        merged.merge(&counts(&b));
        assert_eq!(merged, counts(&[a, b].concat()));
        let mut from_empty = Counts::default();
        from_empty.merge(&counts(&a));
        from_empty.merge(&Counts::default());
        assert_eq!(from_empty, counts(&a));
    }

    #[test]
    fn new_counts_are_separated_from_earlier_ones() {
        let before = counts(&[100, 200, 200, 900_000]);
        let now = counts(&[100, 200, 200, 900_000, 200, 300, 1_000_000]);
        assert_eq!(now.since(&before), counts(&[200, 300, 1_000_000]));
        assert_eq!(now.since(&Counts::default()), now);
        assert!(before.since(&now).is_empty(), "a restart resets the counts");
    }

    #[test]
    fn quantiles_match_sorted_values() {
        let values: Vec<u64> = (1..=10_000).map(|n| n * 1_000).collect();
        let counts = counts(&values);
        for (quantile, nanos) in [
            (0.0, 1e3),
            (0.5, 5e6),
            (0.99, 9.9e6),
            (0.9999, 9.999e6),
            (1.0, 1e7),
        ] {
            let error = (counts.quantile(quantile) as f64 / nanos - 1.0).abs();
            assert!(error < 0.001, "{quantile}: {}", counts.quantile(quantile));
        }
        assert_eq!(Counts::default().quantile(0.5), 0);
        let summary = counts.summary();
        assert_eq!(summary.count, 10_000);
        assert!(
            (summary.mean_us - 5_000.5).abs() < 1e-9,
            "{}",
            summary.mean_us
        );
    }

    #[test]
    fn rounding_keeps_all_samples_in_fewer_buckets() {
        let exact = counts(&(1_024..2_048).map(|n| n << 10).collect::<Vec<_>>());
        let rounded = exact.rounded(4);
        assert_eq!((rounded.count(), rounded.counts.len()), (1_024, 16));
        assert!(rounded.quantile(0.99).abs_diff(exact.quantile(0.99)) <= 1 << 15);
        assert_eq!(rounded.rounded(4), rounded);
    }

    #[test]
    fn the_histogram_has_the_same_values() {
        let counts = counts(&[64, 100, 5_000, 5_001, 123_456_789]);
        let latency = Latency {
            histogram: counts.histogram(),
            sum_nanos: counts.sum_ns,
        };
        assert_eq!(Counts::from(&latency), counts);
    }
}
