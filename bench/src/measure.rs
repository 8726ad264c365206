//! Client-side counters and latencies, in total and per second. All values are summed across
//! clients; histograms are merged, never averaged.
//!
//! **Invariant:** throughput is counted when records complete, even if they were scheduled during the
//! warm-up. Latency belongs to the time at which they were scheduled.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Longer latencies are clamped to one day in the histogram. The true maximum is stored
/// separately.
const HIGHEST_NANOS: u64 = 86_400_000_000_000;

/// Three digits: an error below 0.1 % at every latency.
const DIGITS: u8 = 3;

/// Two digits for series buckets, because there are many: an error below 1 %.
const SERIES_DIGITS: u8 = 2;

/// Maximum number of buckets in a series. A chart cannot show more, and each holds a histogram.
const MAX_BUCKETS: usize = 600;

/// Initial bucket width, used until the run needs more than [`MAX_BUCKETS`].
const INITIAL_WIDTH: Duration = Duration::from_secs(1);

/// A quantile in percentile notation, such as `p99.9`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quantile(f64);

impl Quantile {
    /// Returns the quantile as a fraction between 0 and 1.
    #[must_use]
    pub fn fraction(self) -> f64 {
        self.0 / 100.0
    }
}

impl FromStr for Quantile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let percent = text
            .strip_prefix('p')
            .and_then(|digits| digits.parse().ok());
        let percent = percent.filter(|percent| (0.0..=100.0).contains(percent));
        let invalid = || format!("{text:?} is not a percentile: p50, p99, p99.9");
        percent.map(Self).ok_or_else(invalid)
    }
}

impl fmt::Display for Quantile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

/// Latencies of one kind over all clients, in nanoseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Latencies {
    #[serde(with = "crate::hlog")]
    histogram: Histogram<u64>,
    max: u64,
}

impl Default for Latencies {
    fn default() -> Self {
        let histogram = Histogram::new(DIGITS).expect("the digits are at most five");
        Self { histogram, max: 0 }
    }
}

impl Latencies {
    /// Records one latency.
    pub fn record(&mut self, latency: Duration) {
        self.record_n(latency, 1);
    }

    pub(crate) fn record_n(&mut self, latency: Duration, samples: u64) {
        let nanos = as_nanos(latency);
        self.histogram
            .record_n(nanos.clamp(1, HIGHEST_NANOS), samples)
            .expect("the histogram grows with its values");
        self.max = self.max.max(nanos);
    }

    /// Adds the latencies of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.histogram
            .add(&other.histogram)
            .expect("the histogram grows with its values");
        self.max = self.max.max(other.max);
    }

    /// Returns the number of recorded latencies.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// Returns the latency at a quantile between 0 and 1.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.histogram.value_at_quantile(quantile).min(self.max))
    }

    /// Returns the exact maximum, even beyond the histogram's range.
    #[must_use]
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.max)
    }

    /// Returns the histogram, in nanoseconds.
    #[must_use]
    pub fn histogram(&self) -> &Histogram<u64> {
        &self.histogram
    }
}

/// The measurements of one time interval.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// Number of records that completed in the interval.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// The latencies of the records that were scheduled in the interval.
    #[serde(with = "crate::hlog")]
    pub(crate) latencies: Histogram<u32>,
    max: u64,
}

impl Default for Bucket {
    fn default() -> Self {
        let latencies = Histogram::new(SERIES_DIGITS).expect("the digits are at most five");
        Self {
            records: 0,
            bytes: 0,
            latencies,
            max: 0,
        }
    }
}

impl Bucket {
    fn record(&mut self, latency: Duration, samples: u64) {
        let nanos = as_nanos(latency);
        self.latencies
            .record_n(
                nanos.clamp(1, HIGHEST_NANOS),
                samples.try_into().unwrap_or(u32::MAX),
            )
            .expect("the histogram grows with its values");
        self.max = self.max.max(nanos);
    }

    fn merge(&mut self, other: &Self) {
        self.records += other.records;
        self.bytes += other.bytes;
        self.latencies
            .add(&other.latencies)
            .expect("the histogram grows with its values");
        self.max = self.max.max(other.max);
    }

    /// Returns the latency at a quantile between 0 and 1, or `None` if the bucket has no latencies.
    #[must_use]
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        let nanos = self.latencies.value_at_quantile(quantile).min(self.max);
        (!self.latencies.is_empty()).then(|| Duration::from_nanos(nanos))
    }

    /// Returns the maximum latency, or `None` if the bucket has no latencies.
    #[must_use]
    pub fn max(&self) -> Option<Duration> {
        (!self.latencies.is_empty()).then(|| Duration::from_nanos(self.max))
    }
}

/// A time series with one-second buckets. For a long run the width doubles as needed to stay within
/// [`MAX_BUCKETS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Series {
    width: Duration,
    buckets: Vec<Bucket>,
}

impl Default for Series {
    fn default() -> Self {
        Self {
            width: INITIAL_WIDTH,
            buckets: Vec::new(),
        }
    }
}

impl Series {
    /// Returns the width of a bucket.
    #[must_use]
    pub fn width(&self) -> Duration {
        self.width
    }

    /// Returns all buckets since the start of the measurement, including empty ones.
    #[must_use]
    pub fn buckets(&self) -> &[Bucket] {
        &self.buckets
    }

    /// Returns the start, the length and the contents of each interval until `end`, including empty
    /// intervals. A short remainder is added to the last one, because it has no meaningful rate.
    pub(crate) fn intervals(&self, end: Duration) -> Vec<(Duration, Duration, Bucket)> {
        if self.buckets.is_empty() {
            return Vec::new();
        }
        let mut series = self.clone();
        series.at(end);
        let width = series.width;
        let mut intervals: Vec<(Duration, Duration, Bucket)> = Vec::new();
        for (index, bucket) in (0..).zip(series.buckets) {
            let start = width * index;
            let length = end.saturating_sub(start).min(width);
            match intervals.last_mut() {
                Some((_, last_length, last)) if length < width / 2 => {
                    *last_length += length;
                    last.merge(&bucket);
                }
                _ => intervals.push((start, length, bucket)),
            }
        }
        intervals
    }

    /// Returns the bucket for a time relative to the start of the measurement.
    fn at(&mut self, time: Duration) -> &mut Bucket {
        while self.index(time) >= MAX_BUCKETS {
            self.coarsen();
        }
        let index = self.index(time);
        if index >= self.buckets.len() {
            self.buckets.resize_with(index + 1, Bucket::default);
        }
        &mut self.buckets[index]
    }

    fn index(&self, time: Duration) -> usize {
        usize::try_from(time.as_secs() / self.width.as_secs()).unwrap_or(usize::MAX)
    }

    fn coarsen(&mut self) {
        self.width *= 2;
        let pairs = self.buckets.chunks(2).map(|pair| {
            let mut sum = pair[0].clone();
            pair[1..].iter().for_each(|bucket| sum.merge(bucket));
            sum
        });
        self.buckets = pairs.collect();
    }

    /// Gives both series the same width, and returns that copy of `other`.
    fn align(&mut self, other: &Self) -> Self {
        let mut other = other.clone();
        while self.width < other.width {
            self.coarsen();
        }
        while other.width < self.width {
            other.coarsen();
        }
        other
    }

    fn merge(&mut self, other: &Self) {
        let other = self.align(other);
        if self.buckets.len() < other.buckets.len() {
            self.buckets
                .resize_with(other.buckets.len(), Bucket::default);
        }
        for (bucket, other_bucket) in self.buckets.iter_mut().zip(&other.buckets) {
            bucket.merge(other_bucket);
        }
    }
}

/// Measurements of the records that reached one point: acknowledgement or delivery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Track {
    /// Latency from the send (or scheduled) time to that point.
    pub latencies: Latencies,
    /// Throughput and latency per second.
    pub series: Series,
    /// Number of records that were scheduled in the measurement window.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// Arrival time of the last record, relative to the start of the measurement.
    pub until: Duration,
    /// Records that arrived during the measurement window, regardless of their scheduled time.
    pub arrived: u64,
}

impl Track {
    /// Counts the throughput of records that arrived at `time`, relative to the start of the
    /// measurement.
    pub fn complete(&mut self, time: Duration, records: u64, bytes: u64) {
        let bucket = self.series.at(time);
        bucket.records += records;
        bucket.bytes += bytes;
        self.until = self.until.max(time);
    }

    /// Returns the records and the bytes that arrived since the start of the measurement.
    #[must_use]
    pub fn completed(&self) -> (u64, u64) {
        let buckets = self.series.buckets.iter();
        buckets.fold((0, 0), |(records, bytes), bucket| {
            (records + bucket.records, bytes + bucket.bytes)
        })
    }

    /// Counts arrived records that were scheduled at `time`, relative to the start of the
    /// measurement. The latency is recorded once because they arrived as one batch.
    pub fn count(&mut self, time: Duration, records: u64, bytes: u64, latency: Option<Duration>) {
        self.records += records;
        self.bytes += bytes;
        if let Some(latency) = latency {
            self.series.at(time).record(latency, 1);
            self.latencies.record(latency);
        }
    }

    /// Like [`Track::count`], but records the latency once for each record.
    pub(crate) fn count_each(
        &mut self,
        time: Duration,
        records: u64,
        bytes: u64,
        latency: Option<Duration>,
    ) {
        self.count(time, records, bytes, None);
        if let Some(latency) = latency {
            self.record_overdue(time, latency, records);
        }
    }

    /// Records the time waited for records that never arrived, as a lower bound of their latency.
    pub fn record_overdue(&mut self, time: Duration, waited: Duration, samples: u64) {
        self.series.at(time).record(waited, samples);
        self.latencies.record_n(waited, samples);
    }

    /// Adds another client's measurements.
    pub fn merge(&mut self, other: &Self) {
        self.latencies.merge(&other.latencies);
        self.series.merge(&other.series);
        self.records += other.records;
        self.bytes += other.bytes;
        self.until = self.until.max(other.until);
        self.arrived += other.arrived;
    }
}

/// Records in the measurement window that did not reach their destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lost {
    /// Records sent but never acknowledged.
    pub unanswered: u64,
    /// Records scheduled but never sent.
    pub unsent: u64,
    /// Records that consumers had not reached when the run ended.
    pub undelivered: u64,
    /// Acknowledged records that a group did not receive although it read to the end of the log.
    #[serde(default)]
    pub missing: u64,
    /// Time of the first connection failure, in seconds from the start of the measurement. Negative
    /// during the warm-up.
    pub broken_at: Option<f64>,
    /// Time of the last response, if a connection failed. The failure may be detected much later.
    #[serde(default)]
    pub last_answer_at: Option<f64>,
}

impl Lost {
    /// Returns whether nothing was lost.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    fn merge(&mut self, other: &Self) {
        self.unanswered += other.unanswered;
        self.missing += other.missing;
        self.unsent += other.unsent;
        self.undelivered += other.undelivered;
        let failure_times = self.broken_at.into_iter().chain(other.broken_at);
        self.broken_at = failure_times.reduce(f64::min);
    }
}

/// One client's results in the measurement window. Results can be merged.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientResults {
    /// Records acknowledged.
    pub acked: Track,
    /// Records that reached a consumer.
    pub delivered: Track,
    /// In an open loop, the time from when records could be sent until a producer took them.
    #[serde(default)]
    pub send_delay: Latencies,
    /// The longest pause of the load generator itself.
    #[serde(default)]
    pub generator_pause: Duration,
    /// Records that were lost.
    pub lost: Lost,
    /// Counts of rejected batches and lost connections, by reason.
    pub errors: BTreeMap<String, u64>,
}

impl ClientResults {
    /// Adds another client's results.
    pub fn merge(&mut self, other: &Self) {
        self.acked.merge(&other.acked);
        self.delivered.merge(&other.delivered);
        self.send_delay.merge(&other.send_delay);
        self.generator_pause = self.generator_pause.max(other.generator_pause);
        self.lost.merge(&other.lost);
        for (reason, count) in &other.errors {
            *self.errors.entry(reason.clone()).or_default() += count;
        }
    }

    /// Gives the records that had not reached their `readers` at `now` an end-to-end latency, so that
    /// a stall at the end of a run is not omitted.
    ///
    /// Only the interval in which such a record was scheduled is known, so its latency is the time
    /// since the end of that interval.
    pub(crate) fn record_unconsumed(&mut self, readers: f64, now: Duration) {
        let lost = &self.lost;
        if lost.broken_at.is_some() || lost.unanswered + lost.unsent + lost.undelivered == 0 {
            return;
        }
        let scheduled = self.delivered.series.align(&self.acked.series);
        for (index, bucket) in (0..).zip(&scheduled.buckets) {
            let start = scheduled.width * index;
            let consumed = self.delivered.series.at(start).latencies.len();
            let expected = (bucket.latencies.len() as f64 * readers).round() as u64;
            let samples = expected.saturating_sub(consumed);
            let waited = now.saturating_sub(start + scheduled.width);
            if samples > 0 && !waited.is_zero() {
                self.delivered.record_overdue(start, waited, samples);
            }
        }
    }

    /// Counts an error.
    pub fn error(&mut self, reason: impl fmt::Display) {
        *self.errors.entry(reason.to_string()).or_default() += 1;
    }
}

fn as_nanos(latency: Duration) -> u64 {
    u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX)
}

/// A step of a distribution.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The quantile, from 0 to 1.
    pub quantile: f64,
    /// The latency at the quantile, in microseconds.
    pub us: f64,
    /// Number of samples at or below that latency.
    pub count: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Counts records that arrive within the second in which they were scheduled.
    fn count(track: &mut Track, time: Duration, records: u64, latency: Option<Duration>) {
        track.count(time, records, 10 * records, latency);
        track.complete(time, records, 10 * records);
    }

    #[test]
    fn intervals_cover_the_whole_run_without_a_short_remainder() {
        let mut track = Track::default();
        assert!(track.series.intervals(1000 * MILLI).is_empty());
        count(&mut track, MILLI, 5, None);
        let intervals = |track: &Track, end: u32| -> Vec<_> {
            let intervals = track.series.intervals(end * MILLI).into_iter();
            intervals
                .map(|(_, length, bucket)| (length.as_millis(), bucket.records))
                .collect()
        };
        assert_eq!(intervals(&track, 100), [(100, 5)]);
        assert_eq!(intervals(&track, 2000), [(1000, 5), (1000, 0)]);
        count(&mut track, 2001 * MILLI, 7, None);
        assert_eq!(intervals(&track, 2001), [(1000, 5), (1001, 7)]);
        assert_eq!(intervals(&track, 2600), [(1000, 5), (1000, 0), (600, 7)]);
    }

    #[test]
    fn unconsumed_records_count_their_wait() {
        let mut results = ClientResults::default();
        for second in 0..4 {
            count(&mut results.acked, second * 1000 * MILLI, 1, Some(MILLI));
        }
        for second in [0, 0, 1] {
            let time = second * 1000 * MILLI;
            count(&mut results.delivered, time, 1, Some(MILLI));
        }
        results.record_unconsumed(2.0, 9000 * MILLI);
        assert_eq!(results.delivered.latencies.count(), 3, "nothing is lost");
        results.lost.undelivered = 5;
        results.record_unconsumed(2.0, 9000 * MILLI);
        let delivered = &results.delivered;
        assert_eq!((delivered.latencies.count(), delivered.records), (8, 3));
        let maxima = delivered.series.buckets().iter().filter_map(Bucket::max);
        assert!(maxima.eq([1, 7000, 6000, 5000].map(|millis| millis * MILLI)));
    }

    #[test]
    fn clients_are_merged_not_averaged() {
        let (mut fast, mut slow) = (Latencies::default(), Latencies::default());
        (0..99).for_each(|_| fast.record(Duration::from_micros(100)));
        slow.record(Duration::from_secs(100_000));
        fast.merge(&slow);
        assert_eq!(fast.count(), 100);
        assert!(fast.quantile(0.5) < Duration::from_micros(101));
        assert_eq!(
            fast.max(),
            Duration::from_secs(100_000),
            "the maximum is true beyond the range"
        );
    }

    #[test]
    fn quantiles_match_sorted_values() {
        let mut latencies = Latencies::default();
        let mut values: Vec<u64> = (1..=10_000).map(|n| n * 1_000).collect();
        fastrand::Rng::with_seed(7).shuffle(&mut values);
        for nanos in &values {
            latencies.record(Duration::from_nanos(*nanos));
        }
        for (quantile, nanos) in [
            (0.5, 5_000_000),
            (0.9, 9_000_000),
            (0.99, 9_900_000),
            (0.999, 9_990_000),
            (0.9999, 9_999_000),
            (1.0, 10_000_000),
        ] {
            let actual = latencies.quantile(quantile).as_nanos() as f64;
            let relative_error = (actual / f64::from(nanos) - 1.0).abs();
            assert!(
                relative_error < 0.001,
                "{quantile}: {actual} is not {nanos}"
            );
        }
    }

    #[test]
    fn each_second_has_its_own_records_and_latencies() {
        let mut track = Track::default();
        count(&mut track, Duration::from_millis(999), 2, Some(MILLI));
        count(&mut track, Duration::from_millis(1000), 3, Some(4 * MILLI));
        count(&mut track, Duration::from_millis(1999), 3, Some(8 * MILLI));
        count(&mut track, Duration::from_millis(3500), 1, None);
        let buckets = track.series.buckets();
        let records: Vec<u64> = buckets.iter().map(|bucket| bucket.records).collect();
        assert_eq!(records, [2, 6, 0, 1]);
        assert_eq!(buckets[1].bytes, 60);
        assert_eq!(buckets[1].max(), Some(8 * MILLI));
        let median = buckets[1]
            .quantile(0.5)
            .expect("the bucket has two samples");
        assert!(median.abs_diff(4 * MILLI) < MILLI / 20, "{median:?}");
        assert_eq!(buckets[2].quantile(0.5), None, "nothing was measured");
        assert_eq!(buckets[3].max(), None, "no latency was recorded");
        assert_eq!((track.records, track.bytes), (9, 90));
    }

    #[test]
    fn a_long_run_has_longer_buckets_and_loses_nothing() {
        let mut long = Track::default();
        for second in 0..2_000 {
            count(&mut long, Duration::from_secs(second), 1, Some(MILLI));
        }
        assert_eq!(long.series.width(), Duration::from_secs(4));
        assert_eq!(long.series.buckets().len(), 500);
        assert!(long.series.buckets().iter().all(|b| b.records == 4));

        let mut short = Track::default();
        count(&mut short, Duration::from_secs(5), 7, Some(9 * MILLI));
        short.merge(&long);
        assert_eq!(short.series.width(), Duration::from_secs(4));
        assert_eq!(short.series.buckets()[1].records, 11);
        assert_eq!(short.series.buckets()[1].max(), Some(9 * MILLI));
        assert_eq!(short.records, 2_007);
    }
}
