//! The results of a run, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_latency::words::micros;
use serde::{Deserialize, Serialize};

use crate::application::Activity;
use crate::broker_settings::BrokerSettings;
use crate::hlog::Intervals;
use crate::limits::Reached;
use crate::measure::{Latencies, Lost, Series, Step, Tally, Track};
use crate::options::{Kind, Load, StartFrom};
use crate::search::Ramp;
use crate::stages::{Breakdown, ClusterStages};
use crate::sweep::SweepPoint;
use crate::usage::{Environment, Usage, file_system, is_in_memory};

/// Distribution steps per halving of the distance to 100 %, enough for a smooth line.
const STEPS_PER_HALF: u32 = 8;

/// The fraction of the requested rate that counts as reached.
const REACHED: f64 = 0.95;

/// Shorter delays in the load generator are ordinary scheduling, and get no warning.
const NOTABLE_DELAY_US: f64 = 20_000.0;

/// The combined measurements of all clients, with the resource usage.
#[derive(Debug)]
pub struct Measured {
    /// The merged client counters.
    pub tally: Tally,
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
    /// `closed` or `open`.
    pub loop_kind: String,
    /// Requested records per second in an open loop.
    pub target_rate: Option<u32>,
    /// Records per second acknowledged during an open loop's measurement window, regardless of
    /// their scheduled time. If the rate is too high, the measured records wait behind a backlog
    /// from the warm-up.
    #[serde(default)]
    pub achieved_rate: Option<f64>,
    /// Wall time of the measurement, in seconds.
    pub seconds: f64,
    /// Records acknowledged (or read) in that time.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// Records per second of wall time.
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
    pub limits: Option<Reached>,
    /// Acknowledgements per second, bucketed by scheduled time.
    pub ack_series: Vec<Point>,
    /// Deliveries per second, bucketed by scheduled time, or by read time in `consume`.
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

/// Produce or consume throughput over the wall time of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    /// Number of records.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// Records per second.
    pub records_per_second: f64,
    /// Value throughput in MB/s (1,000,000 bytes).
    pub megabytes_per_second: f64,
}

impl Throughput {
    fn new(track: &Track, seconds: f64) -> Option<Self> {
        (track.records > 0).then(|| Self {
            records: track.records,
            bytes: track.bytes,
            records_per_second: per(track.records as f64, seconds),
            megabytes_per_second: per(track.bytes as f64 / 1e6, seconds),
        })
    }
}

/// Returns a rate per second, or 0 if no time has passed.
fn per(what: f64, seconds: f64) -> f64 {
    if seconds > 0.0 { what / seconds } else { 0.0 }
}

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
    /// Length of the interval in seconds. The last one may be shorter.
    pub seconds: f64,
    /// Number of records in the interval.
    pub records: u64,
    /// Value bytes of those records.
    pub bytes: u64,
    /// The median latency, if any was measured.
    pub p50_us: Option<f64>,
    /// The 99th percentile.
    pub p99_us: Option<f64>,
    /// The maximum.
    pub max_us: Option<f64>,
}

impl Report {
    /// Builds the report from a run's measurements.
    #[must_use]
    pub fn new(mode: Kind, load: &Load, measured: &Measured) -> Self {
        let Measured {
            tally,
            wall,
            usage,
            stages,
            start,
            activity,
            broker_settings,
        } = measured;
        let seconds = wall.as_secs_f64();
        let counted = match mode {
            Kind::Produce | Kind::E2e | Kind::Mixed => &tally.acked,
            Kind::Consume => &tally.delivered,
        };
        let summary = |latencies: &Latencies| (latencies.count() > 0).then(|| latencies.into());
        let paced = mode != Kind::Consume || load.start(mode) == StartFrom::Tail;
        let target_rate = load.rate().filter(|_| paced).map(Into::into);
        // A run that ends by count, or early, uses its elapsed time as the window.
        let window = match load.count {
            Some(_) => seconds,
            None => load.duration().as_secs_f64().min(seconds),
        };
        let window = activity
            .as_ref()
            .map_or(window, |activity| activity.window_seconds);
        let achieved = match mode {
            Kind::Consume => per(counted.records as f64, seconds),
            _ => per(tally.acked.arrived as f64, window),
        };
        let achieved = target_rate.map(|_: u32| achieved);
        let gigabytes = counted.bytes as f64 / 1e9;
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
            target_rate,
            achieved_rate: achieved,
            seconds,
            records: counted.records,
            bytes: counted.bytes,
            records_per_second: per(counted.records as f64, seconds),
            megabytes_per_second: per(counted.bytes as f64 / 1e6, seconds),
            ack_latency: summary(&tally.acked.latencies),
            end_to_end_latency: summary(&tally.delivered.latencies),
            send_delay: summary(&tally.send_delay),
            generator_pause_us: Some(as_micros(tally.generator_pause)),
            produced: Throughput::new(&tally.acked, seconds),
            consumed: Throughput::new(&tally.delivered, seconds),
            lost: tally.lost,
            ramp: None,
            sweep: Vec::new(),
            application: activity.clone(),
            notes: Vec::new(),
            intervals: load.hlog.is_some().then(|| Intervals {
                start: *start,
                acked: tally.acked.series.clone(),
                delivered: tally.delivered.series.clone(),
            }),
            limits: None,
            ack_series: points(&tally.acked.series, *wall),
            delivered_series: points(&tally.delivered.series, *wall),
            usage: usage.clone(),
            broker_cpu_seconds_per_gb: usage.broker.filter(|_| counted.bytes > 0).map(per_gigabyte),
            broker: stages.as_ref().map(Breakdown::from),
            broker_settings: broker_settings.clone(),
            load: described,
            place: Environment::here(),
            file_system: load.own_directory().and_then(|of| file_system(&of)),
            made_at: SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |time| time.as_secs()),
            errors: tally.errors.clone(),
        }
    }

    /// Returns whether an open loop missed its rate by more than 5 %.
    #[must_use]
    pub fn fell_short(&self) -> bool {
        self.target_rate
            .is_some_and(|rate| self.records_per_second < f64::from(rate) * REACHED)
    }

    /// Returns the rate of all acknowledgements if the broker was overloaded, and spent a notable
    /// part of the measurement on the warm-up's records.
    pub(crate) fn overload_rate(&self) -> Option<f64> {
        let short = self.records_per_second / REACHED..f64::from(self.target_rate?) * REACHED;
        self.achieved_rate.filter(|rate| short.contains(rate))
    }

    /// Returns a warning if at least half of the tail latency arose before records were sent.
    pub(crate) fn delay_caveat(&self) -> Option<String> {
        let latency = self.ack_latency.as_ref().or(self.latency())?;
        let explains = |delay: f64, latency: f64| delay >= NOTABLE_DELAY_US.max(latency / 2.0);
        if let Some(pause) = self
            .generator_pause_us
            .filter(|pause| explains(*pause, latency.max_us))
        {
            return Some(format!(
                "the load GENERATOR PAUSED for up to {}, which the latencies include",
                micros(pause)
            ));
        }
        let delay = self.send_delay.as_ref()?.p99_us;
        let why = "producers waited for --in-flight, a full buffer or the CPU";
        explains(delay, latency.p99_us)
            .then(|| format!("records were SENT LATE, by {} at p99: {why}", micros(delay)))
    }

    /// Returns whether the run succeeded: no errors, no losses, the rate was reached and, in a
    /// ramp, some rate met the bound.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let kept = self.ramp.as_ref().is_none_or(|of| of.highest.is_some());
        self.errors.is_empty() && self.lost.is_none() && !self.fell_short() && kept
    }

    /// Returns warnings that qualify the results, one sentence each: a missed rate, a lost broker,
    /// lost records, or data kept only in memory.
    #[must_use]
    pub fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();
        for worker in self
            .application
            .iter()
            .flat_map(|activity| &activity.workers)
        {
            if let Some(failure) = &worker.failure {
                caveats.push(format!(
                    "INCOMPLETE: the figures exclude worker {}, which failed: {failure}",
                    worker.address
                ));
            }
        }
        if self.application.is_some() && !self.errors.is_empty() {
            caveats.push("the run had ERRORS, which are listed below".to_owned());
        }
        if let (true, Some(rate)) = (self.fell_short(), self.target_rate) {
            let reached = self.records_per_second;
            let percent = 100.0 * reached / f64::from(rate);
            caveats.push(format!(
                "the rate of {rate} records/s was NOT reached: achieved {reached:.0} records/s, {percent:.0} %"
            ));
        }
        if let Some(rate) = self.overload_rate() {
            caveats.push(format!(
                "including the backlog of the warm-up, {rate:.0} records/s were acknowledged"
            ));
        }
        caveats.extend(self.delay_caveat());
        if self.fell_short()
            && self
                .load
                .get("batches in flight")
                .is_some_and(|limit| limit == "1")
        {
            caveats
                .push("--in-flight 1 limits a producer to one request per round trip".to_owned());
        }
        let lost = &self.lost;
        if lost.missing > 0 {
            caveats.push(format!("LOST: {} acknowledged records are missing from what the groups read to the end of the log", lost.missing));
        }
        if let Some(at) = lost.broken_at {
            let last = lost.last_answer_at.unwrap_or_default();
            caveats.push(match (at < 0.0, last > at) {
                (true, _) => "the BROKER FAILED in the warm-up".to_owned(),
                (false, false) => format!(
                    "the BROKER FAILED: its last response came after {last:.1} s, the connection broke after {at:.1} s"
                ),
                (false, true) => format!(
                    "a BROKER FAILED: a connection broke after {at:.1} s, others received responses until {last:.1} s"
                ),
            });
        }
        let waited = match lost.broken_at {
            Some(_) => "",
            None => "; their latency counts as the time that they waited",
        };
        for (records, what, more) in [
            (lost.unanswered, "sent and never acknowledged", waited),
            (lost.unsent, "due and never sent", waited),
            (lost.undelivered, "not consumed by the end of the run", ""),
        ] {
            if records > 0 {
                caveats.push(format!("{records} records were {what}{more}"));
            }
        }
        if self.file_system.as_deref().is_some_and(is_in_memory) {
            caveats.push(
                "the data is in MEMORY (tmpfs) and is not durable: set --data-dir to a directory on a disk"
                    .to_owned(),
            );
        }
        caveats.extend_from_slice(&self.notes);
        caveats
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

fn points(series: &Series, wall: Duration) -> Vec<Point> {
    let width = series.width().as_secs_f64();
    let buckets = series.buckets().iter().enumerate();
    let points = buckets.map(|(index, bucket)| {
        let at = index as f64 * width;
        let rest = wall.as_secs_f64() - at;
        Point {
            at,
            seconds: if rest > 0.0 { rest.min(width) } else { width },
            records: bucket.records,
            bytes: bucket.bytes,
            p50_us: bucket.quantile(0.5).map(as_micros),
            p99_us: bucket.quantile(0.99).map(as_micros),
            max_us: bucket.max().map(as_micros),
        }
    });
    points.collect()
}

/// Formats a throughput in a unit that shows its digits.
pub(crate) fn byte_rate(megabytes_per_second: f64) -> String {
    match megabytes_per_second {
        1.0.. => format!("{megabytes_per_second:.1} MB/s"),
        0.001.. => format!("{:.1} kB/s", megabytes_per_second * 1e3),
        _ => format!("{:.0} B/s", megabytes_per_second * 1e6),
    }
}

fn as_micros(latency: Duration) -> f64 {
    latency.as_nanos() as f64 / 1e3
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} ({} loop), {:.1} s, {}",
            self.mode,
            self.loop_kind,
            self.seconds,
            self.load.get("broker").unwrap_or(&self.label)
        )?;
        let caveats = self.caveats();
        for caveat in &caveats {
            writeln!(f, "  {caveat}")?;
        }
        writeln!(
            f,
            "  {:.0} records/s, {} ({} records)",
            self.records_per_second,
            byte_rate(self.megabytes_per_second),
            self.records
        )?;
        self.write_both_ways(f)?;
        for (what, summary) in [
            ("ack", &self.ack_latency),
            ("end to end", &self.end_to_end_latency),
            ("send delay", &self.send_delay),
        ] {
            if let Some(summary) = summary {
                write!(f, "  {what:<11}{summary}")?;
            }
        }
        if let Some(activity) = &self.application {
            write!(f, "{activity}")?;
        }
        if let Some(limits) = &self.limits {
            write!(f, "{limits}")?;
        }
        if let Some(broker) = &self.broker {
            let client = self.ack_latency.as_ref().map(|summary| summary.mean_us);
            broker.write(f, client)?;
        }
        write_usage(f, &self.usage, self.broker_cpu_seconds_per_gb)?;
        write!(f, "  on {}", self.place)?;
        if let Some(file_system) = &self.file_system {
            write!(f, "; data on {file_system}")?;
        }
        writeln!(f)?;
        if let Some(ramp) = &self.ramp {
            write_ramp(f, ramp)?;
        }
        for point in &self.sweep {
            writeln!(f, "{point}")?;
        }
        for (reason, count) in &self.errors {
            writeln!(f, "  {count} x {reason}")?;
        }
        Ok(())
    }
}

impl Report {
    /// Writes produce and consume throughput separately if they can differ.
    fn write_both_ways(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(produced), Some(consumed)) = (&self.produced, &self.consumed) else {
            return Ok(());
        };
        if self.mode == Kind::E2e && produced.records == consumed.records {
            return Ok(());
        }
        for (what, of) in [("produced", produced), ("consumed", consumed)] {
            writeln!(
                f,
                "  {what}: {:.0} records/s, {} ({} records)",
                of.records_per_second,
                byte_rate(of.megabytes_per_second),
                of.records
            )?;
        }
        Ok(())
    }
}

fn write_ramp(f: &mut fmt::Formatter<'_>, ramp: &Ramp) -> fmt::Result {
    let bound = &ramp.bound;
    match ramp.highest {
        Some(rate) => writeln!(
            f,
            "  {rate} records/s is the highest rate that kept {bound}"
        )?,
        None => writeln!(f, "  NO rate kept {bound}")?,
    }
    let quantile = bound.split('=').next().unwrap_or_default();
    for step in &ramp.steps {
        writeln!(f, "{}", step.line(quantile))?;
    }
    Ok(())
}

fn write_usage(
    f: &mut fmt::Formatter<'_>,
    usage: &Usage,
    per_gigabyte: Option<f64>,
) -> fmt::Result {
    if let Some(broker) = &usage.broker {
        let whose = if broker.embedded {
            "broker and load"
        } else {
            "broker"
        };
        write!(f, "  {whose}: {:.2} CPU-s", broker.cpu_seconds)?;
        if let Some(per_gigabyte) = per_gigabyte {
            write!(f, " ({per_gigabyte:.2} per GB)")?;
        }
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        writeln!(
            f,
            ", {:.1} MiB resident, {:.1} MiB at its peak",
            mebibytes(broker.resident_bytes),
            mebibytes(broker.peak_resident_bytes)
        )?;
    }
    write!(f, "  ")?;
    if usage.broker.is_none_or(|broker| !broker.embedded) {
        write!(f, "load: {:.2} CPU-s, ", usage.load_cpu_seconds)?;
    }
    write!(f, "all else: {:.2} CPU-s", usage.other_cpu_seconds)?;
    if usage.stolen_cpu_seconds > 0.0 {
        write!(f, ", stolen: {:.2} CPU-s", usage.stolen_cpu_seconds)?;
    }
    writeln!(f)
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "us: min {:.0}  p50 {:.0}  p90 {:.0}  p99 {:.0}  p99.9 {:.0}  p99.99 {:.0}  max {:.0}  mean {:.0}",
            self.min_us,
            self.p50_us,
            self.p90_us,
            self.p99_us,
            self.p99_9_us,
            self.p99_99_us,
            self.max_us,
            self.mean_us
        )
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::options::{Mode, Options};
    use crate::usage::{BrokerUsage, Stretch};

    /// Parses a load from command-line arguments.
    pub(crate) fn load(arguments: &[&str]) -> Load {
        use clap::Parser;
        let arguments = ["millrace-bench"].iter().chain(arguments);
        match Options::try_parse_from(arguments)
            .expect("a valid command line")
            .mode
        {
            Mode::Produce(load) | Mode::Consume(load) | Mode::E2e(load) | Mode::Mixed(load) => load,
            _ => panic!("not a load"),
        }
    }

    /// Returns synthetic measurements for 3.5 seconds: one batch of ten 100-byte records per
    /// millisecond, each a microsecond slower than the previous one.
    pub(crate) fn measured() -> Measured {
        let mut tally = Tally::default();
        for batch in 0..3_500 {
            let due = Duration::from_millis(batch);
            let latency = Duration::from_micros(1 + batch);
            tally.acked.count(due, 10, 1_000, Some(latency));
        }
        let usage = Usage {
            seconds: 3.5,
            broker: Some(BrokerUsage {
                embedded: false,
                cpu_seconds: 0.7,
                resident_bytes: 20 << 20,
                peak_resident_bytes: 30 << 20,
            }),
            load_cpu_seconds: 0.5,
            other_cpu_seconds: 0.25,
            stolen_cpu_seconds: 0.0,
            series: (0..4)
                .map(|second| Stretch {
                    at: f64::from(second),
                    seconds: if second == 3 { 0.5 } else { 1.0 },
                    broker_cpu_seconds: Some(0.2),
                    load_cpu_seconds: 0.14,
                    other_cpu_seconds: 0.07,
                    stolen_cpu_seconds: 0.0,
                })
                .collect(),
        };
        Measured {
            tally,
            wall: Duration::from_millis(3_500),
            usage,
            start: UNIX_EPOCH,
            activity: None,
            broker_settings: None,
            stages: Some(ClusterStages {
                document: crate::stages::tests::document(),
                covered: vec![1],
                missing: Vec::new(),
            }),
        }
    }

    #[test]
    fn a_missed_rate_is_reported() {
        let load = load(&["produce", "--rate", "10600"]);
        let report = Report::new(Kind::Produce, &load, &measured());
        assert!(report.to_string().contains("NOT reached"));
        let load = self::load(&["produce", "--rate", "10400"]);
        let report = Report::new(Kind::Produce, &load, &measured());
        assert!(!report.fell_short());
    }

    #[test]
    fn throughput_is_bytes_over_wall_time() {
        let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        assert_eq!(report.records, 35_000);
        assert_eq!(report.records_per_second, 10_000.0);
        assert_eq!(report.megabytes_per_second, 1.0);
        let per_gigabyte = report.broker_cpu_seconds_per_gb.expect("a broker ran here");
        assert!((per_gigabyte - 200.0).abs() < 1e-9, "{per_gigabyte}");
        assert!(report.to_string().contains("0.70 CPU-s (200.00 per GB)"));
    }

    #[test]
    fn the_last_point_of_a_series_covers_what_is_left() {
        let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        let lengths: Vec<f64> = report.series().iter().map(|point| point.seconds).collect();
        assert_eq!(lengths, [1.0, 1.0, 1.0, 0.5]);
        let records: u64 = report.series().iter().map(|point| point.records).sum();
        assert_eq!(records, report.records);
        let max = report.series()[1].max_us.expect("latencies were measured");
        assert_eq!(max, 2_000.0);
    }

    #[test]
    fn the_distribution_is_whole_and_rises() {
        let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        let summary = report.latency().expect("latencies were measured");
        let steps = &summary.distribution;
        assert!(steps.is_sorted_by(|a, b| a.quantile <= b.quantile && a.us <= b.us));
        let last = steps.last().expect("there are steps");
        assert_eq!((last.quantile, last.count), (1.0, 3_500));
        assert_eq!(last.us, summary.max_us);
        let half = steps.iter().find(|step| step.quantile >= 0.5);
        let half = half.expect("the steps reach 1").us;
        assert!((half / 1_750.0 - 1.0).abs() < 0.01, "{half}");
    }

    #[test]
    fn json_brings_the_same_report_back() {
        let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        let json = serde_json::to_string(&report).expect("a report is JSON");
        let again: Report = serde_json::from_str(&json).expect("and back");
        assert_eq!(again.to_string(), report.to_string());
        assert_eq!(again.ack_series, report.ack_series);
    }

    #[test]
    fn the_verdict_and_its_message_use_the_same_rate() {
        let mut measured = measured();
        measured.tally.acked.arrived = 50_000;
        let report = Report::new(
            Kind::Produce,
            &load(&["produce", "--rate", "12500"]),
            &measured,
        );
        assert!(
            report.caveats()[0].ends_with("achieved 10000 records/s, 80 %"),
            "{report}"
        );
        assert_eq!(report.overload_rate(), None);
    }

    #[test]
    fn a_paused_generator_is_distinguished_from_a_slow_broker() {
        let (mut measured, second) = (measured(), Duration::from_secs(1));
        let caveat = |measured: &Measured| {
            Report::new(Kind::Produce, &load(&["produce"]), measured).delay_caveat()
        };
        measured.tally.acked.overdue(second, second, 1_000);
        assert_eq!(caveat(&measured), None);
        measured.tally.send_delay.record(second);
        assert!(caveat(&measured).unwrap().contains("SENT LATE"));
        measured.tally.generator_pause = second;
        assert!(caveat(&measured).unwrap().contains("PAUSED for up to 1 s"));
    }

    #[test]
    fn small_rates_keep_their_digits() {
        assert_eq!(
            [12.34, 0.05, 0.000_2].map(byte_rate),
            ["12.3 MB/s", "50.0 kB/s", "200 B/s"]
        );
    }
}
