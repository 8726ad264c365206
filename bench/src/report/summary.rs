//! The percentiles and time series of a report.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::{Latencies, Step, Track};

/// Distribution steps per halving of the distance to 100 %, enough for a smooth line.
const STEPS_PER_HALF: u32 = 8;

/// Latencies of one kind, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Number of samples.
    pub count: u64,
    /// The mean.
    pub mean_us: f64,
    /// The standard deviation.
    pub stddev_us: f64,
    /// The minimum.
    pub min_us: f64,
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
    /// The whole distribution, in steps that get finer towards 100 %.
    pub distribution: Vec<Step>,
}

/// One interval of a time series.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// Seconds from the start of the measurement.
    pub at: f64,
    /// Length of the interval in seconds. The last one may be shorter or longer.
    pub seconds: f64,
    /// Number of records that completed in the interval.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// The median latency of the records that were scheduled in the interval, if any was measured.
    pub p50_us: Option<f64>,
    /// The 99th percentile.
    pub p99_us: Option<f64>,
    /// The maximum.
    pub max_us: Option<f64>,
}

impl From<&Latencies> for Summary {
    fn from(latencies: &Latencies) -> Self {
        let histogram = latencies.histogram();
        let micros = |quantile| as_micros(latencies.quantile(quantile));
        let max_us = as_micros(latencies.max());
        let mut count = 0;
        let steps = histogram.iter_quantiles(STEPS_PER_HALF).map(|step| {
            count += step.count_since_last_iteration();
            Step {
                quantile: step.quantile_iterated_to(),
                us: (step.value_iterated_to() as f64 / 1e3).min(max_us),
                count,
            }
        });
        Self {
            count: latencies.count(),
            mean_us: histogram.mean() / 1e3,
            stddev_us: histogram.stdev() / 1e3,
            min_us: histogram.min() as f64 / 1e3,
            p50_us: micros(0.5),
            p90_us: micros(0.9),
            p99_us: micros(0.99),
            p99_9_us: micros(0.999),
            p99_99_us: micros(0.9999),
            max_us,
            distribution: steps.collect(),
        }
    }
}

pub(super) fn points(track: &Track, wall: Duration) -> Vec<Point> {
    let intervals = track.series.intervals(wall.max(track.until)).into_iter();
    let points = intervals.map(|(start, length, bucket)| Point {
        at: start.as_secs_f64(),
        seconds: length.as_secs_f64(),
        records: bucket.records,
        bytes: bucket.bytes,
        p50_us: bucket.quantile(0.5).map(as_micros),
        p99_us: bucket.quantile(0.99).map(as_micros),
        max_us: bucket.max().map(as_micros),
    });
    points.collect()
}

pub(super) fn as_micros(latency: Duration) -> f64 {
    latency.as_nanos() as f64 / 1e3
}
