//! The results of a run, as text and as JSON.

mod summary;
#[cfg(test)]
pub(crate) mod tests;
mod text;
mod verdict;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

pub use summary::{Point, Summary};
pub(crate) use text::byte_rate;

use self::summary::{as_micros, points};
use crate::application::Activity;
use crate::broker_settings::BrokerSettings;
use crate::hlog::Intervals;
use crate::limits::LimitComparison;
use crate::measure::{ClientResults, Latencies, Lost, Track};
use crate::options::{Kind, Load, StartFrom};
use crate::search::Ramp;
use crate::stages::{Breakdown, ClusterStages};
use crate::sweep::SweepPoint;
use crate::usage::{Environment, Usage, file_system};

/// The combined measurements of all clients, with the resource usage.
#[derive(Debug)]
pub struct Measurements {
    /// The merged client counters.
    pub results: ClientResults,
    /// Wall time of the measurement.
    pub wall: Duration,
    /// CPU and memory usage during the measurement.
    pub usage: Usage,
    /// The broker's own histograms for the measurement, if available.
    pub stages: Option<ClusterStages>,
    /// The time of day at which the measurement started.
    pub start: SystemTime,
    /// The results of application clients.
    pub activity: Option<Activity>,
    /// The brokers' settings, if they report them.
    pub broker_settings: Option<BrokerSettings>,
}

/// The report of a run. The JSON form has the same fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The mode.
    pub mode: Kind,
    /// The name of the run in charts and tables.
    pub label: String,
    /// The command line, quoted for a shell.
    #[serde(default)]
    pub command: Option<String>,
    /// `closed` or `open`.
    pub loop_kind: String,
    /// Requested records per second in an open loop.
    pub target_rate: Option<u32>,
    /// In a replay, the records per second that were captured.
    #[serde(default)]
    pub captured_rate: Option<u32>,
    /// Records per second acknowledged during an open loop's measurement window, regardless of
    /// their scheduled time. Unlike `records_per_second`, it excludes the wait for overdue records.
    #[serde(default)]
    pub achieved_rate: Option<f64>,
    /// Wall time of the measurement, in seconds.
    pub seconds: f64,
    /// Records that were scheduled after the warm-up, and acknowledged (or read).
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// Records that completed per second of wall time, including any backlog of the warm-up.
    pub records_per_second: f64,
    /// Value throughput in MB/s (1,000,000 bytes) of wall time.
    pub megabytes_per_second: f64,
    /// Latency from the send (or scheduled) time to the acknowledgement.
    pub ack_latency: Option<Summary>,
    /// Latency from the send (or scheduled) time to the consumer.
    pub end_to_end_latency: Option<Summary>,
    /// In an open loop, the part of the latency before a producer took the records.
    #[serde(default)]
    pub send_delay: Option<Summary>,
    /// The longest pause of the load generator itself, in microseconds.
    #[serde(default)]
    pub generator_pause_us: Option<f64>,
    /// Acknowledged throughput, if the run has producers.
    #[serde(default)]
    pub produced: Option<Throughput>,
    /// Consumed throughput, if the run has consumers.
    #[serde(default)]
    pub consumed: Option<Throughput>,
    /// Records that did not reach their destination.
    #[serde(default)]
    pub lost: Lost,
    /// The steps of a ramp. The rest of the report describes one of them.
    #[serde(default)]
    pub ramp: Option<Ramp>,
    /// The results of a sweep. The rest of the report describes one of them.
    #[serde(default)]
    pub sweep: Vec<SweepPoint>,
    /// The results of application clients.
    #[serde(default)]
    pub application: Option<Activity>,
    /// Remarks on the load, such as a workload key that was not honoured exactly.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The histograms over time. They are not part of the JSON form.
    #[serde(skip)]
    pub intervals: Option<Intervals>,
    /// The machine's limits and how close the run came, with `--limits`.
    #[serde(default)]
    pub limits: Option<LimitComparison>,
    /// Acknowledgements per second.
    pub ack_series: Vec<Point>,
    /// Deliveries per second.
    pub delivered_series: Vec<Point>,
    /// CPU and memory usage.
    pub usage: Usage,
    /// Broker CPU seconds per 1,000,000,000 value bytes, if the broker runs on this machine. For an
    /// embedded broker this includes the load generator.
    pub broker_cpu_seconds_per_gb: Option<f64>,
    /// Time per stage inside the broker, if the broker reports it.
    #[serde(default)]
    pub broker: Option<Breakdown>,
    /// The values of the brokers' settings that are not defaults, if they report them.
    #[serde(default)]
    pub broker_settings: Option<BrokerSettings>,
    /// The load options, by name.
    pub load: BTreeMap<String, String>,
    /// The machine and the build.
    pub place: Environment,
    /// The file system of an embedded broker's data.
    #[serde(default)]
    pub file_system: Option<String>,
    /// Creation time, in seconds since the Unix epoch.
    pub made_at: u64,
    /// Counts of rejected or lost batches, by reason.
    pub errors: BTreeMap<String, u64>,
}

/// Produce or consume throughput over the wall time of the measurement, or until the last record
/// if that arrived later.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    /// Number of records that were scheduled after the warm-up.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// Records that completed per second.
    pub records_per_second: f64,
    /// Value throughput in MB/s (1,000,000 bytes).
    pub megabytes_per_second: f64,
}

impl Throughput {
    fn new(track: &Track, wall: Duration) -> Option<Self> {
        let (records, bytes) = track.completed();
        let seconds = wall.max(track.until).as_secs_f64();
        (records > 0).then(|| Self {
            records: track.records,
            bytes: track.bytes,
            records_per_second: per_second(records as f64, seconds),
            megabytes_per_second: per_second(bytes as f64 / 1e6, seconds),
        })
    }
}

/// Returns a rate per second, or 0 if no time has passed.
fn per_second(amount: f64, seconds: f64) -> f64 {
    if seconds > 0.0 { amount / seconds } else { 0.0 }
}

impl Report {
    /// Builds the report from a run's measurements.
    #[must_use]
    pub fn new(mode: Kind, load: &Load, measured: &Measurements) -> Self {
        let Measurements {
            results,
            wall,
            usage,
            stages,
            start,
            activity,
            broker_settings,
        } = measured;
        let seconds = wall.as_secs_f64();
        let track = match mode {
            Kind::Produce | Kind::E2e | Kind::Mixed => &results.acked,
            Kind::Consume => &results.delivered,
        };
        let (completed_records, completed_bytes) = track.completed();
        let summary = |latencies: &Latencies| (latencies.count() > 0).then(|| latencies.into());
        let is_paced = mode != Kind::Consume || load.start(mode) == StartFrom::Tail;
        let target_rate = load.rate().filter(|_| is_paced).map(Into::into);
        // A run that ends by count, or early, uses its elapsed time as the window.
        let window = match load.count {
            Some(_) => seconds,
            None => load.duration().as_secs_f64().min(seconds),
        };
        let window = activity
            .as_ref()
            .map_or(window, |activity| activity.window_seconds);
        let achieved = match mode {
            Kind::Consume => per_second(completed_records as f64, seconds),
            _ => per_second(results.acked.arrived as f64, window),
        };
        let achieved = target_rate.map(|_: u32| achieved);
        let gigabytes = completed_bytes as f64 / 1e9;
        let per_gigabyte = |broker: crate::usage::BrokerUsage| broker.cpu_seconds / gigabytes;
        let described = load.describe();
        Self {
            mode,
            label: load
                .label
                .clone()
                .unwrap_or_else(|| format!("{mode}, {}", load.target())),
            loop_kind: if target_rate.is_some() {
                "open"
            } else {
                "closed"
            }
            .to_owned(),
            command: None,
            target_rate,
            captured_rate: (load.application.captured.as_ref()).map(|it| it.rate().get()),
            achieved_rate: achieved,
            seconds,
            records: track.records,
            bytes: track.bytes,
            records_per_second: per_second(completed_records as f64, seconds),
            megabytes_per_second: per_second(completed_bytes as f64 / 1e6, seconds),
            ack_latency: summary(&results.acked.latencies),
            end_to_end_latency: summary(&results.delivered.latencies),
            send_delay: summary(&results.send_delay),
            generator_pause_us: Some(as_micros(results.generator_pause)),
            produced: Throughput::new(&results.acked, *wall),
            consumed: Throughput::new(&results.delivered, *wall),
            lost: results.lost,
            ramp: None,
            sweep: Vec::new(),
            application: activity.clone(),
            notes: Vec::new(),
            intervals: load.hlog.is_some().then(|| Intervals {
                start: *start,
                acked: results.acked.series.clone(),
                delivered: results.delivered.series.clone(),
            }),
            limits: None,
            ack_series: points(&results.acked, *wall),
            delivered_series: points(&results.delivered, *wall),
            usage: usage.clone(),
            broker_cpu_seconds_per_gb: usage
                .broker
                .filter(|_| completed_bytes > 0)
                .map(per_gigabyte),
            broker: stages.as_ref().map(Breakdown::from),
            broker_settings: broker_settings.clone(),
            load: described,
            place: Environment::current(),
            file_system: load
                .embedded_directory()
                .and_then(|directory| file_system(&directory)),
            made_at: SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |time| time.as_secs()),
            errors: results.errors.clone(),
        }
    }

    /// Returns the number of records that completed in the wall time, which the CPU times cover.
    pub(crate) fn completed_records(&self) -> u64 {
        let series = match self.mode {
            Kind::Produce | Kind::E2e | Kind::Mixed => &self.ack_series,
            Kind::Consume => &self.delivered_series,
        };
        series.iter().map(|point| point.records).sum()
    }

    /// Returns the headline latency: end-to-end if measured, otherwise acknowledgement.
    #[must_use]
    pub fn latency(&self) -> Option<&Summary> {
        self.end_to_end_latency
            .as_ref()
            .or(self.ack_latency.as_ref())
    }

    /// Returns the time series that corresponds to [`Self::latency`].
    #[must_use]
    pub fn series(&self) -> &[Point] {
        match self.mode {
            Kind::Produce | Kind::Mixed => &self.ack_series,
            Kind::Consume | Kind::E2e => &self.delivered_series,
        }
    }
}
