//! Formats the activity of the brokers' shards during an interval as tables.

use millrace_latency::{Counts, Coverage, Document, ShardDocument, ShardTime, Stage};
use serde::Serialize;

use crate::cli::output::tables_within;
use crate::cli::scope::EARLIER_RELEASE;

/// The activity of all shards during an interval.
#[derive(Debug, Serialize)]
pub(super) struct View {
    /// The first broker's uptime in seconds.
    pub(super) uptime_seconds: f64,
    /// The length of the interval in seconds.
    pub(super) seconds: f64,
    /// One row per shard.
    pub(super) shards: Vec<Row>,
    /// The totals.
    pub(super) all: Row,
    /// The threads that are not shards, for each broker that reports them.
    other_threads: Vec<OtherThreads>,
    /// The brokers that the view covers.
    pub(super) brokers: Coverage,
}

/// A broker's threads for compression, file operations and other blocking work.
#[derive(Debug, Serialize)]
struct OtherThreads {
    broker: u32,
    /// Their CPU time, as a percentage of one core.
    busy_percent: f64,
}

impl OtherThreads {
    /// `shards` are all shards of one broker.
    fn new(shards: &[ShardDocument], seconds: f64) -> Option<Self> {
        let process = shards.first()?.counters.get(ShardTime::PROCESS_CPU)?;
        let of_shards = shards
            .iter()
            .filter_map(|it| it.counters.get("cpu_microseconds"));
        let micros = process.saturating_sub(of_shards.sum());
        Some(Self {
            broker: shards[0].broker,
            busy_percent: micros as f64 / 1e4 / seconds.max(f64::EPSILON),
        })
    }

    fn traffic(&self, is_cluster: bool) -> Vec<String> {
        let mut cells = vec!["-".to_owned(); TRAFFIC.len()];
        cells[0] = match is_cluster {
            true => format!("{}/other", self.broker),
            false => "other".to_owned(),
        };
        cells[1] = format!("{:.0}", self.busy_percent);
        cells
    }
}

/// The activity of one shard or of all. Rates are per second.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    name: String,
    /// The shard's broker, if the view covers several.
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<u32>,
    /// The percentages of time spent running tasks, spinning, waiting for a CPU and sleeping.
    busy_percent: f64,
    spin_percent: f64,
    wait_percent: f64,
    sleep_percent: f64,
    in_megabytes: f64,
    in_batches: f64,
    in_records: f64,
    out_megabytes: f64,
    out_records: f64,
    /// The percentage of the memory budget in use.
    memory_percent: f64,
    /// Batches currently waiting for the device.
    device_queue: u64,
    device_writes: f64,
    device_megabytes: f64,
    mesh_messages: f64,
    /// Messages from other shards that are currently queued.
    mesh_queue: u64,
    /// Current connections of both protocols.
    connections: u64,
    /// The percentage of streams and requests that arrived on the core that owns their partition. A
    /// stream arrives once and may last for days, so if none arrived in the interval, this is the
    /// percentage since startup. `None` if none ever arrived.
    owned_percent: Option<f64>,
    stalls: u64,
    pauses: u64,
    stages: Vec<Latency>,
}

/// The latency of one stage, in microseconds.
#[derive(Debug, Serialize)]
struct Latency {
    stage: &'static str,
    count: u64,
    p50_us: f64,
    p99_us: f64,
}

impl View {
    /// Builds the view from the difference between two samples (`document`) and the totals since
    /// startup (`cumulative`).
    pub(super) fn new(document: &Document, cumulative: &Document) -> Self {
        let seconds = document.seconds;
        let empty = ShardDocument::default();
        let row = |shard: &ShardDocument| {
            let mut candidate = cumulative.shards.iter();
            let cumulative = candidate.find(|candidate| {
                (candidate.broker, candidate.shard) == (shard.broker, shard.shard)
            });
            let cumulative = cumulative.unwrap_or(&empty);
            Row {
                broker: (document.brokers.covered.len() > 1).then_some(shard.broker),
                ..Row::new(&shard.shard.to_string(), shard, cumulative, seconds, 1)
            }
        };
        let brokers = document.shards.chunk_by(|a, b| a.broker == b.broker);
        Self {
            other_threads: brokers
                .filter_map(|it| OtherThreads::new(it, seconds))
                .collect(),
            uptime_seconds: document.uptime_seconds,
            seconds,
            shards: document.shards.iter().map(row).collect(),
            brokers: document.brokers.clone(),
            all: Row::new(
                "all",
                &sum(document),
                &sum(cumulative),
                seconds,
                document.shards.len(),
            ),
        }
    }
}

/// Sums all shards into one.
fn sum(document: &Document) -> ShardDocument {
    let mut sum = ShardDocument {
        stages: document.stages.clone(),
        ..ShardDocument::default()
    };
    for shard in &document.shards {
        for (name, value) in &shard.counters {
            *sum.counters.entry(name.clone()).or_default() += value;
        }
        for (name, value) in &shard.gauges {
            *sum.gauges.entry(name.clone()).or_default() += value;
        }
    }
    sum
}

impl Row {
    /// Builds the row for `shards` shards from their counters for the interval and since startup.
    fn new(
        name: &str,
        shard: &ShardDocument,
        cumulative: &ShardDocument,
        seconds: f64,
        shards: usize,
    ) -> Self {
        let count = |source: &ShardDocument, name: &str| {
            let count = source.counters.get(name).copied();
            count.unwrap_or(0) as f64
        };
        let counter = |name: &str| count(shard, name);
        let gauge = |name: &str| shard.gauges.get(name).copied().unwrap_or(0);
        let rate = |name: &str| match seconds {
            0.0 => 0.0,
            seconds => counter(name) / seconds,
        };
        let share = |part: f64, total: f64| match total {
            0.0 => 0.0,
            total => (100.0 * part / total).clamp(0.0, 100.0),
        };
        let time = ShardTime::new(shard, seconds * shards as f64);
        let owned = |source: &ShardDocument| {
            let owned = count(source, "streams_owned") + count(source, "kafka_partitions_owned");
            let foreign =
                count(source, "streams_foreign") + count(source, "kafka_partitions_foreign");
            (owned + foreign > 0.0).then(|| share(owned, owned + foreign))
        };
        let stages = Stage::ALL.iter().filter_map(|stage| {
            let counts: &Counts = shard.stage(*stage).filter(|counts| !counts.is_empty())?;
            let summary = counts.summary();
            Some(Latency {
                stage: stage.name(),
                count: summary.count,
                p50_us: summary.p50_us,
                p99_us: summary.p99_us,
            })
        });
        Self {
            name: name.to_owned(),
            broker: None,
            busy_percent: time.busy,
            spin_percent: time.spin,
            wait_percent: time.wait,
            sleep_percent: time.sleep,
            in_megabytes: rate("produced") / 1e6,
            in_batches: rate("produced_batches"),
            in_records: rate("produced_records"),
            out_megabytes: rate("consumed") / 1e6,
            out_records: rate("consumed_records"),
            memory_percent: share(gauge("memory_used") as f64, gauge("memory_limit") as f64),
            device_queue: gauge("device_queue"),
            device_writes: rate("device_writes"),
            device_megabytes: rate("device_write") / 1e6,
            mesh_messages: rate("mesh_messages"),
            mesh_queue: gauge("mesh_queued"),
            connections: gauge("connections") + gauge("kafka_connections"),
            owned_percent: owned(shard).or_else(|| owned(cumulative)),
            stalls: counter("stalls") as u64,
            pauses: counter("pauses") as u64,
            stages: stages.collect(),
        }
    }

    fn label(&self) -> String {
        match self.broker {
            Some(broker) => format!("{broker}/{}", self.name),
            None => self.name.clone(),
        }
    }

    fn traffic(&self) -> Vec<String> {
        let integer = |value: f64| format!("{value:.0}");
        let one_decimal = |value: f64| format!("{value:.1}");
        vec![
            self.label(),
            integer(self.busy_percent),
            integer(self.spin_percent),
            integer(self.wait_percent),
            integer(self.sleep_percent),
            one_decimal(self.in_megabytes),
            integer(self.in_batches),
            integer(self.in_records),
            one_decimal(self.out_megabytes),
            integer(self.out_records),
            one_decimal(self.memory_percent),
            self.device_queue.to_string(),
            integer(self.device_writes),
            one_decimal(self.device_megabytes),
            integer(self.mesh_messages),
            self.mesh_queue.to_string(),
            self.connections.to_string(),
            self.owned_percent.map_or("-".to_owned(), integer),
            self.stalls.to_string(),
            self.pauses.to_string(),
        ]
    }

    fn latency(&self, stages: &[Stage]) -> Vec<String> {
        let cell = |stage: &Stage| {
            let mut stage_latency = self.stages.iter();
            let stage_latency = stage_latency.find(|latency| latency.stage == stage.name());
            stage_latency.map_or("-".to_owned(), |latency| {
                format!("{}/{}", micros(latency.p50_us), micros(latency.p99_us))
            })
        };
        let cells = stages.iter().map(cell);
        std::iter::once(self.label()).chain(cells).collect()
    }
}

/// Formats a duration compactly.
fn micros(us: f64) -> String {
    match us {
        ..10.0 => format!("{us:.1}"),
        10.0..10_000.0 => format!("{us:.0}"),
        10_000.0..10_000_000.0 => format!("{:.0}ms", us / 1e3),
        _ => format!("{:.0}s", us / 1e6),
    }
}

const TRAFFIC: [&str; 20] = [
    "SHARD", "BUSY%", "SPIN%", "WAIT%", "SLEEP%", "IN-MB/S", "BATCH/S", "REC/S", "OUT-MB/S",
    "REC/S", "MEM%", "DISK-Q", "WRITE/S", "MB/S", "MESH/S", "MESH-Q", "CONN", "OWN%", "STALLS",
    "PAUSES",
];

impl View {
    /// Formats the view as tables, at most `width` characters wide if possible.
    pub(super) fn text(&self, width: usize) -> String {
        let rows = || self.shards.iter().chain([&self.all]);
        let heading = TRAFFIC.map(str::to_owned).to_vec();
        let is_cluster = self.brokers.covered.len() > 1;
        let traffic: Vec<_> = std::iter::once(heading)
            .chain(rows().map(Row::traffic))
            .chain(self.other_threads.iter().map(|it| it.traffic(is_cluster)))
            .collect();
        let has_remote = self
            .all
            .stages
            .iter()
            .any(|it| it.stage == Stage::Remote.name());
        let mut stages = Stage::ALL.to_vec();
        stages.retain(|stage| *stage != Stage::Remote || has_remote);
        let names = stages.iter().map(|stage| stage.name().to_uppercase());
        let heading = std::iter::once("SHARD".to_owned()).chain(names).collect();
        let latency: Vec<_> = std::iter::once(heading)
            .chain(rows().map(|row| row.latency(&stages)))
            .collect();
        let coverage = match self.brokers.covered.is_empty() {
            true => format!("{EARLIER_RELEASE}\n"),
            false => self.brokers.to_string(),
        };
        format!(
            "up {:.0} s, the last {:.1} s; {} shards\n{coverage}\n{}\nstages, p50/p99 in microseconds\n{}",
            self.uptime_seconds,
            self.seconds,
            self.shards.len(),
            tables_within(&traffic, width),
            tables_within(&latency, width)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_latency::StageCounts;
    use std::collections::BTreeMap;

    fn map(entries: &[(&str, u64)]) -> BTreeMap<String, u64> {
        let entries = entries.iter();
        entries
            .map(|(name, value)| ((*name).to_owned(), *value))
            .collect()
    }

    fn document() -> Document {
        let device = Counts {
            sum_ns: 200_000,
            counts: vec![(80_000, 1), (120_000, 1)],
        };
        let stages = vec![StageCounts::new(Stage::Device, device)];
        let shard = |shard: u8, owned: u64| ShardDocument {
            broker: 1,
            shard,
            stages: stages.clone(),
            counters: map(&[
                ("produced", 4_000_000),
                ("produced_batches", 40),
                ("task_microseconds", 500_000),
                ("cpu_microseconds", 1_500_000),
                ("streams_owned", owned),
                ("streams_foreign", 1 - owned),
            ]),
            gauges: map(&[("memory_used", 1), ("memory_limit", 4), ("connections", 3)]),
        };
        Document {
            seconds: 2.0,
            uptime_seconds: 60.0,
            stages: stages.clone(),
            shards: vec![shard(0, 1), shard(1, 0)],
            ..Document::default()
        }
    }

    #[test]
    fn rates_are_per_second_and_shares_cover_all_cores() {
        let view = View::new(&document(), &Document::default());
        let shard = &view.shards[0];
        assert_eq!((shard.in_megabytes, shard.in_batches), (2.0, 20.0));
        assert_eq!(
            (shard.busy_percent, shard.spin_percent, shard.sleep_percent),
            (25.0, 50.0, 25.0)
        );
        assert_eq!(
            (shard.memory_percent, shard.owned_percent),
            (25.0, Some(100.0))
        );
        let total = &view.all;
        assert_eq!(
            (total.in_megabytes, total.busy_percent, total.connections),
            (4.0, 25.0, 6)
        );
        assert_eq!(total.owned_percent, Some(50.0));
    }

    #[test]
    fn other_threads_have_the_cpu_time_that_no_shard_has() {
        let mut document = document();
        assert!(View::new(&document, &document).other_threads.is_empty());
        let counters = &mut document.shards[0].counters;
        counters.insert(ShardTime::PROCESS_CPU.to_owned(), 6_000_000);
        let text = View::new(&document, &document).text(usize::MAX);
        let row = text.lines().find(|it| it.starts_with("other")).unwrap();
        assert_eq!(row.split_whitespace().nth(1), Some("150"), "{text}");
    }

    #[test]
    fn shard_ownership_includes_long_lived_streams() {
        let mut quiet = document();
        for shard in &mut quiet.shards {
            shard.counters.clear();
        }
        let owned = |cumulative: &Document| {
            let view = View::new(&quiet, cumulative);
            let rows = view.shards.iter().chain([&view.all]);
            rows.map(|row| row.owned_percent).collect::<Vec<_>>()
        };
        assert_eq!(owned(&document()), [Some(100.0), Some(0.0), Some(50.0)]);
        assert_eq!(owned(&Document::default()), [None; 3]);
    }

    #[test]
    fn the_tables_have_a_row_for_each_shard_and_one_for_all() {
        let text = View::new(&document(), &Document::default()).text(usize::MAX);
        let rows = |name: &str| text.lines().filter(|line| line.starts_with(name)).count();
        assert_eq!(
            [rows("SHARD"), rows("0"), rows("1"), rows("all")],
            [2, 2, 2, 2],
            "{text}"
        );
        assert!(text.contains("80/120"), "{text}");
        let empty = View::new(&Document::default(), &Document::default()).text(usize::MAX);
        assert!(!empty.contains("NaN"), "{empty}");
    }

    #[test]
    fn a_narrow_terminal_shows_all_values() {
        let view = View::new(&document(), &Document::default());
        let names = |text: &str| {
            let words = text.split_whitespace().map(str::to_owned);
            words.collect::<std::collections::BTreeSet<_>>()
        };
        let narrow = view.text(80);
        assert!(narrow.lines().all(|line| line.len() <= 80), "{narrow}");
        assert_eq!(names(&narrow), names(&view.text(usize::MAX)), "{narrow}");
        // If not even two columns fit, each table has the shard's name and one column.
        assert!(view.text(1).lines().count() > narrow.lines().count());
    }
}
