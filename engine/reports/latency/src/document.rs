//! The latency report of one or more brokers for a time window, as JSON or as a text table.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use crate::{Breakdown, Counts, Coverage, Stage, Summary};

/// The document version. Readers reject other versions.
pub const VERSION: u32 = 1;

/// The latencies of one time window. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Document {
    /// [`VERSION`].
    pub version: u32,
    /// Seconds since the responding shard started.
    pub uptime_seconds: f64,
    /// The window's name: `start`, `1m`, `5m`, `10m`, or `recording` for one that `millctl` timed.
    pub window: String,
    /// The length of the window, in seconds.
    pub seconds: f64,
    /// The topic, if the report is limited to one.
    pub topic: Option<String>,
    /// The merged latencies of the requested shards, in stage order.
    pub stages: Vec<StageCounts>,
    /// The per-shard data, if requested.
    #[serde(default)]
    pub shards: Vec<ShardDocument>,
    /// The stages of writes, grouped by their total latency. Empty if one stage was requested.
    #[serde(default)]
    pub breakdown: Breakdown,
    /// The latencies of Kafka requests by API. Empty if one stage or topic was requested.
    #[serde(default)]
    pub requests: BTreeMap<String, Counts>,
    /// The waits of background I/O for its turn, by class. Empty if one stage or topic was requested.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub background_io: BTreeMap<String, Counts>,
    /// The brokers that the report covers.
    #[serde(default)]
    pub brokers: Coverage,
}

/// Latencies of one stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageCounts {
    /// Name of a [`Stage`].
    pub stage: String,
    /// How often each latency occurred.
    #[serde(flatten)]
    pub latency: Counts,
}

/// The data of one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardDocument {
    /// The shard's broker.
    #[serde(default)]
    pub broker: u32,
    /// The shard.
    pub shard: u8,
    /// The latencies by stage.
    pub stages: Vec<StageCounts>,
    /// The counters since the shard started, by metric name.
    pub counters: BTreeMap<String, u64>,
    /// The gauges, by metric name.
    pub gauges: BTreeMap<String, u64>,
}

impl StageCounts {
    /// Creates the entry for a stage.
    #[must_use]
    pub fn new(stage: Stage, latency: Counts) -> Self {
        Self {
            stage: stage.name().to_owned(),
            latency,
        }
    }
}

/// Finds the latencies of a stage in a list.
fn find_stage(stages: &[StageCounts], stage: Stage) -> Option<&Counts> {
    let mut entries = stages.iter();
    entries
        .find(|counts| counts.stage == stage.name())
        .map(|counts| &counts.latency)
}

fn since(now: &[StageCounts], before: &[StageCounts]) -> Vec<StageCounts> {
    let empty = Counts::default();
    let stage_delta = |stage: &StageCounts| {
        let mut earlier = before.iter();
        let earlier = earlier.find(|other| other.stage == stage.stage);
        StageCounts {
            stage: stage.stage.clone(),
            latency: stage
                .latency
                .since(earlier.map_or(&empty, |other| &other.latency)),
        }
    };
    now.iter().map(stage_delta).collect()
}

impl ShardDocument {
    /// Returns the latencies of a stage, if they were requested.
    #[must_use]
    pub fn stage(&self, stage: Stage) -> Option<&Counts> {
        find_stage(&self.stages, stage)
    }
}

impl Document {
    /// Returns the merged latencies of a stage, if they were requested.
    #[must_use]
    pub fn stage(&self, stage: Stage) -> Option<&Counts> {
        find_stage(&self.stages, stage)
    }

    /// Adds the latencies of another shard or broker for the same window.
    pub fn merge(&mut self, other: &Self) {
        for other_stage in &other.stages {
            let mut existing = self.stages.iter_mut();
            match existing.find(|existing| existing.stage == other_stage.stage) {
                Some(existing) => existing.latency.merge(&other_stage.latency),
                None => self.stages.push(other_stage.clone()),
            }
        }
        for (rows, others) in [
            (&mut self.requests, &other.requests),
            (&mut self.background_io, &other.background_io),
        ] {
            for (name, counts) in others {
                rows.entry(name.clone()).or_default().merge(counts);
            }
        }
        self.breakdown.merge(&other.breakdown);
        self.brokers.merge(&other.brokers);
        self.shards.extend_from_slice(&other.shards);
        self.shards.sort_by_key(|it| (it.broker, it.shard));
        self.seconds = self.seconds.max(other.seconds);
    }

    /// Returns whether both documents cover the same brokers and none has restarted, so that
    /// [`Document::since`] is exact.
    #[must_use]
    pub fn continues(&self, before: &Self) -> bool {
        let seconds = self.uptime_seconds - before.uptime_seconds;
        seconds >= 0.0
            && self
                .brokers
                .interrupted(&before.brokers, seconds)
                .is_empty()
    }

    /// Returns the number of histogram buckets, as a measure of the work to process the document.
    #[must_use]
    pub fn buckets(&self) -> usize {
        let shards = self.shards.iter().flat_map(|shard| &shard.stages);
        let stages = self.stages.iter().chain(shards).map(|it| &it.latency);
        stages
            .chain(self.requests.values())
            .chain(self.background_io.values())
            .map(|it| it.counts.len())
            .sum()
    }

    /// Returns the difference from `before`, an earlier cumulative document with the same scope.
    /// Counters become deltas; gauges keep their current values. A broker that restarted, or that
    /// only one document covers, is listed as missing, and the counts are then unreliable.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let shard = |shard: &ShardDocument| {
            let earlier = before
                .shards
                .iter()
                .find(|other| (other.broker, other.shard) == (shard.broker, shard.shard));
            let counter =
                |name: &String| earlier.and_then(|other| other.counters.get(name).copied());
            let counters = shard.counters.iter().map(|(name, value)| {
                let delta = value.saturating_sub(counter(name).unwrap_or(0));
                (name.clone(), delta)
            });
            ShardDocument {
                broker: shard.broker,
                shard: shard.shard,
                stages: since(&shard.stages, earlier.map_or(&[], |other| &other.stages)),
                counters: counters.collect(),
                gauges: shard.gauges.clone(),
            }
        };
        let empty = Counts::default();
        let rows_since = |rows: &BTreeMap<String, Counts>, before: &BTreeMap<String, Counts>| {
            let since = |(name, counts): (&String, &Counts)| {
                (
                    name.clone(),
                    counts.since(before.get(name).unwrap_or(&empty)),
                )
            };
            rows.iter().map(since).collect()
        };
        let seconds = (self.uptime_seconds - before.uptime_seconds).max(0.0);
        Self {
            version: self.version,
            uptime_seconds: self.uptime_seconds,
            window: self.window.clone(),
            seconds,
            topic: self.topic.clone(),
            stages: since(&self.stages, &before.stages),
            shards: self.shards.iter().map(shard).collect(),
            breakdown: match self.continues(before) {
                true => self.breakdown.since(&before.breakdown),
                false => Breakdown::default(),
            },
            requests: rows_since(&self.requests, &before.requests),
            background_io: rows_since(&self.background_io, &before.background_io),
            brokers: self.brokers.since(&before.brokers, seconds),
        }
    }

    /// Returns the median latency of a write, or `None` if no batch arrived. Falls back to the sum
    /// of the stages' medians, because earlier releases do not record the total.
    #[must_use]
    pub fn median_us(&self) -> Option<f64> {
        let total = self.stage(Stage::Total).filter(|it| !it.is_empty());
        let median = total.map(|total| total.quantile(0.5) as f64 / 1e3);
        median.or_else(|| self.sum_of_produce_medians_us())
    }

    /// Returns the sum of the medians of the produce stages in microseconds, which approximates
    /// the median of [`Stage::Total`]. Returns `None` if no batch arrived.
    #[must_use]
    pub fn sum_of_produce_medians_us(&self) -> Option<f64> {
        let stages = Stage::PRODUCE.iter().filter_map(|stage| self.stage(*stage));
        let medians = stages.filter(|counts| !counts.is_empty());
        medians
            .map(|counts| counts.summary().p50_us)
            .reduce(|sum, median| sum + median)
    }

    /// Returns the name and latencies of each Kafka API that has samples.
    #[must_use]
    pub fn request_rows(&self) -> Vec<(&str, &Counts)> {
        used_rows(&self.requests)
    }

    /// Returns the name and waits of each class of background I/O that has samples.
    pub(crate) fn background_io_rows(&self) -> Vec<(&str, &Counts)> {
        used_rows(&self.background_io)
    }

    /// Returns the stages and the Kafka APIs that have samples.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&str, &Counts)> {
        let stages = stage_rows(&self.stages).into_iter();
        stages.chain(self.request_rows())
    }

    /// Describes the window, for a heading.
    pub(crate) fn describe_window(&self) -> String {
        let scope = match (self.window.as_str(), &self.topic) {
            ("start", Some(_)) => "Since recording of the topic started".to_owned(),
            ("start", None) => "Since the start".to_owned(),
            ("recording", _) => "Recording".to_owned(),
            (window, _) => format!("The last {window}"),
        };
        format!("{scope} ({:.0} s)", self.seconds)
    }

    pub(crate) fn heading(&self) -> String {
        let topic = self.topic.as_ref();
        let topic = topic.map_or_else(String::new, |topic| format!(", topic {topic}"));
        format!("{}: stages in microseconds{topic}", self.describe_window())
    }
}

fn used_rows(rows: &BTreeMap<String, Counts>) -> Vec<(&str, &Counts)> {
    let used = rows.iter().filter(|(_, it)| !it.is_empty());
    used.map(|(name, counts)| (name.as_str(), counts)).collect()
}

/// Formats the document as text tables.
impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.heading())?;
        write!(f, "{}", self.brokers)?;
        f.write_str(&table("stage", &stage_rows(&self.stages)))?;
        write!(f, "{}", self.breakdown)?;
        for (title, rows) in [
            ("Kafka API", self.request_rows()),
            ("I/O wait", self.background_io_rows()),
        ] {
            if !rows.is_empty() {
                write!(f, "\n{}", table(title, &rows))?;
            }
        }
        for shard in &self.shards {
            writeln!(f, "\nshard {} of broker {}", shard.shard, shard.broker)?;
            f.write_str(&table("stage", &stage_rows(&shard.stages)))?;
        }
        Ok(())
    }
}

/// Returns the name and latencies of each stage that has samples, with the total below its parts.
pub(crate) fn stage_rows(stages: &[StageCounts]) -> Vec<(&str, &Counts)> {
    let used = stages.iter().filter(|it| !it.latency.is_empty());
    let mut rows: Vec<_> = used.map(|it| (it.stage.as_str(), &it.latency)).collect();
    rows.sort_by_key(|(name, _)| {
        let stage = Stage::from_name(name);
        let is_read = matches!(stage, Some(Stage::Deliver | Stage::Remote));
        (is_read, stage.map(|it| it as usize))
    });
    rows
}

fn table(heading: &str, rows: &[(&str, &Counts)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).fold(10, usize::max);
    let mut out = format!(
        "{heading:<width$}{:>12}{:>11}{:>11}{:>11}{:>11}{:>11}{:>11}{:>11}\n",
        "count", "p50", "p90", "p99", "p99.9", "p99.99", "max", "mean"
    );
    for (name, counts) in rows {
        let Summary {
            count,
            mean_us,
            p50_us,
            p90_us,
            p99_us,
            p99_9_us,
            p99_99_us,
            max_us,
        } = counts.summary();
        write!(out, "{name:<width$}{count:>12}").expect("writing to a string does not fail");
        for us in [p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us, mean_us] {
            write!(out, "{us:>11.1}").expect("writing to a string does not fail");
        }
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Latency;

    fn counts(values: &[u64]) -> Counts {
        let mut latency = Latency::fine();
        values.iter().for_each(|value| latency.record(*value, 1));
        Counts::from(&latency)
    }

    fn document(uptime_seconds: f64, device: &[u64], appends: u64) -> Document {
        let stages = vec![
            StageCounts::new(Stage::Append, counts(&[2_000])),
            StageCounts::new(Stage::Device, counts(device)),
            StageCounts::new(Stage::Deliver, counts(&[9_000_000])),
        ];
        let shard = ShardDocument {
            broker: 1,
            shard: 0,
            stages: stages.clone(),
            counters: BTreeMap::from([("produced_batches".to_owned(), appends)]),
            gauges: BTreeMap::from([("connections".to_owned(), 3)]),
        };
        Document {
            version: VERSION,
            uptime_seconds,
            window: "start".to_owned(),
            seconds: uptime_seconds,
            topic: None,
            stages,
            shards: vec![shard],
            ..Document::default()
        }
    }

    #[test]
    fn a_document_round_trips_through_json() {
        let document = document(10.0, &[80_000, 90_000], 2);
        let json = serde_json::to_string(&document).expect("all map keys are strings");
        assert!(
            json.contains("\"stage\":\"device\",\"sum_ns\":170000,\"counts\":[["),
            "{json}"
        );
        let parsed: Document =
            serde_json::from_str(&json).expect("the document was just serialized");
        assert_eq!(parsed, document);
    }

    #[test]
    fn two_snapshots_give_a_window() {
        let (before, now) = (
            document(10.0, &[80_000], 7),
            document(14.0, &[80_000, 90_000], 9),
        );
        let window = now.since(&before);
        assert_eq!(window.seconds, 4.0);
        assert_eq!(window.stage(Stage::Device), Some(&counts(&[90_000])));
        assert_eq!(window.shards[0].counters["produced_batches"], 2);
        assert_eq!(window.shards[0].gauges["connections"], 3);
        assert!(
            window.shards[0]
                .stage(Stage::Append)
                .is_some_and(Counts::is_empty)
        );
    }

    #[test]
    fn broker_reports_are_summed() {
        let mut merged = document(10.0, &[1_000_000, 2_000_000], 0);
        merged.merge(&document(20.0, &[3_000_000], 0));
        assert_eq!(merged.stage(Stage::Device).unwrap().count(), 3);
    }

    #[test]
    fn the_sum_of_medians_covers_the_produce_stages() {
        let sum = document(1.0, &[80_000], 1).sum_of_produce_medians_us();
        let sum = sum.expect("there was a batch");
        assert!((sum - 82.0).abs() < 0.1, "{sum}");
        assert_eq!(Document::default().sum_of_produce_medians_us(), None);
    }

    #[test]
    fn the_table_lists_only_nonempty_stages() {
        let text = document(1.0, &[80_000], 1).to_string();
        assert!(
            text.starts_with("Since the start (1 s): stages in microseconds\n"),
            "{text}"
        );
        assert!(
            text.contains("\ndevice               1       80.0"),
            "{text}"
        );
        assert!(!text.contains("replicate"), "{text}");
        assert!(text.contains("\nshard 0 of broker 1\n"), "{text}");
    }
}
