//! Measures the limits of this machine without a broker: device, transport and CPU, each in
//! isolation.
//!
//! - [`disk`]: durable appends, writes and reads on a dedicated ring, bypassing the page cache.
//! - [`quic`]: stream throughput and round trips between a shard's endpoint and a client's, with
//!   the settings and runtimes of the broker and the load generator but no protocol.
//! - [`tcp`]: the same over TCP, between two threads.
//! - [`processor`]: checksum and copy.
//! - [`mesh`]: a round trip to another executor.

mod disk;
mod mesh;
mod probe;
mod processor;
mod quic;
mod table;
mod tcp;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::BenchError;
use crate::measure::Latencies;
use crate::usage::{BrokerProcess, Environment, Meter, Usage, file_system};

pub use mesh::{MeshChannel, MeshIdleMode, mesh_round_trips};
pub use probe::{AppendSize, BlockState, Probe};

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Item {
    /// The probe's name, from [`Probe::name`].
    pub name: String,
    /// Number of operations completed.
    pub count: u64,
    /// Throughput in MB/s (1,000,000 bytes), if the probe moves data.
    pub megabytes_per_second: Option<f64>,
    /// Latency per operation, if the probe runs one operation at a time.
    pub latency: Option<Quantiles>,
    /// CPU seconds per GB used by the shard, for stream probes.
    #[serde(default)]
    pub shard_cpu_seconds_per_gb: Option<f64>,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    /// The median.
    pub p50_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p99_9_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl Item {
    /// Creates a throughput result from `count` operations that moved `bytes` in `time`.
    fn rate(probe: Probe, count: u64, bytes: u64, time: Duration) -> Self {
        Self {
            name: probe.name(),
            count,
            megabytes_per_second: Some(bytes as f64 / 1e6 / time.as_secs_f64()),
            latency: None,
            shard_cpu_seconds_per_gb: None,
        }
    }

    /// Creates a latency result.
    fn latency(probe: Probe, latencies: &Latencies) -> Self {
        Self {
            name: probe.name(),
            count: latencies.count(),
            megabytes_per_second: None,
            latency: Some(latencies.into()),
            shard_cpu_seconds_per_gb: None,
        }
    }
}

impl From<&Latencies> for Quantiles {
    fn from(latencies: &Latencies) -> Self {
        let micros = |duration: Duration| duration.as_nanos() as f64 / 1e3;
        let at = |quantile| micros(latencies.quantile(quantile));
        Self {
            p50_us: at(0.5),
            p99_us: at(0.99),
            p99_9_us: at(0.999),
            max_us: micros(latencies.max()),
        }
    }
}

/// The metric by which a run is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Measure {
    /// Median latency in microseconds. The limit is a lower bound.
    Latency,
    /// Value throughput in MB/s (1,000,000 bytes). The limit is an upper bound.
    Throughput,
}

/// How close a run came to its limit. Part of a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LimitComparison {
    /// The bottleneck, as the names of its items.
    pub binding: String,
    /// The metric that is limited.
    pub measure: Measure,
    /// The limit, in the unit of `measure`.
    pub limit: f64,
    /// The run's result, in the same unit.
    pub reached: f64,
    /// `reached / limit`: at least 1 for latency and at most 1 for throughput, except for noise and
    /// effects that the probes omit (several partitions write concurrently, while a probe writes
    /// sequentially).
    pub ratio: f64,
    /// The means of `before` and `after`.
    pub items: Vec<Item>,
    /// Measurements before the run.
    pub before: Vec<Item>,
    /// Measurements after the run.
    pub after: Vec<Item>,
}

/// All limits of a machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Limits {
    /// The directory whose device was measured.
    pub directory: PathBuf,
    /// The directory's file system.
    #[serde(default)]
    pub file_system: Option<String>,
    /// How long each item was measured, in seconds.
    pub seconds_each: f64,
    /// The probe results.
    pub items: Vec<Item>,
    /// CPU time used by this process and by others during the measurement. If others used much, the
    /// results understate the machine.
    pub usage: Usage,
    /// The machine and the build.
    pub place: Environment,
}

impl Limits {
    /// Runs every probe for `probe_duration`, using the device that holds `directory`.
    ///
    /// # Errors
    /// A direct I/O file, a ring or a socket cannot be created.
    pub async fn measure(directory: &Path, probe_duration: Duration) -> Result<Self, BenchError> {
        let mut runner = ProbeRunner::new(directory);
        let mut items = Vec::new();
        let metering = Meter::new(BrokerProcess::Unknown)?.start(Instant::now());
        for probe in Probe::all() {
            items.push(runner.measure(probe, probe_duration).await?);
        }
        let usage = metering.end().await?;
        Ok(Self {
            directory: directory.to_owned(),
            file_system: file_system(directory),
            seconds_each: probe_duration.as_secs_f64(),
            items,
            usage,
            place: Environment::current(),
        })
    }
}

/// Runs probes and owns the files prepared for them.
pub(crate) struct ProbeRunner {
    directory: PathBuf,
    zeroed: Option<disk::TestFile>,
    reserved: Option<disk::TestFile>,
}

impl ProbeRunner {
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            zeroed: None,
            reserved: None,
        }
    }

    /// Runs one probe for about `time`.
    pub(crate) async fn measure(
        &mut self,
        probe: Probe,
        time: Duration,
    ) -> Result<Item, BenchError> {
        match probe {
            Probe::Append(_, block_state) => {
                self.measure_disk(block_state, move |file| file.measure(probe, time))
                    .await
            }
            Probe::RestedAppend | Probe::Write | Probe::Read => {
                self.measure_disk(BlockState::Zeroed, move |file| file.measure(probe, time))
                    .await
            }
            Probe::StreamUp | Probe::StreamDown | Probe::RoundTrip | Probe::RestedRoundTrip => {
                quic::measure(probe, time).await
            }
            Probe::TcpStream => blocking(move || Ok(tcp::stream(time)?)).await,
            Probe::TcpRoundTrip => blocking(move || Ok(tcp::round_trips(time)?)).await,
            Probe::Crc | Probe::Copy => blocking(move || Ok(processor::measure(probe, time))).await,
            Probe::MeshAwake | Probe::MeshAsleep => {
                blocking(move || mesh::measure(probe, time)).await
            }
        }
    }

    /// Prepares the files for `probe` in advance, so that preparation does not disturb other
    /// probes.
    pub(crate) async fn prepare(&mut self, probe: Probe) -> Result<(), BenchError> {
        match probe {
            Probe::Append(_, block_state) => self.measure_disk(block_state, |_| Ok(())).await,
            Probe::RestedAppend | Probe::Write | Probe::Read => {
                self.measure_disk(BlockState::Zeroed, |_| Ok(())).await
            }
            _ => Ok(()),
        }
    }

    /// Waits for pending file system work. Deleting a run's segments keeps the device busy after
    /// the files are gone.
    pub(crate) async fn sync_file_system(&self) -> Result<(), BenchError> {
        let directory = self.directory.clone();
        blocking(move || Ok(disk::sync_file_system(&directory)?)).await
    }

    async fn measure_disk<T: Send + 'static>(
        &mut self,
        block_state: BlockState,
        work: impl FnOnce(&mut disk::TestFile) -> Result<T, BenchError> + Send + 'static,
    ) -> Result<T, BenchError> {
        let slot = match block_state {
            BlockState::Zeroed => &mut self.zeroed,
            BlockState::Reserved => &mut self.reserved,
        };
        let (file, directory) = (slot.take(), self.directory.clone());
        let (file, result) = blocking(move || {
            let mut file = match file {
                Some(file) => file,
                None => disk::TestFile::prepare(&directory, block_state)?,
            };
            let result = work(&mut file)?;
            Ok((file, result))
        })
        .await?;
        *slot = Some(file);
        Ok(result)
    }
}

/// Runs blocking work on a separate thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BenchError> + Send + 'static,
) -> Result<T, BenchError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| BenchError::Limits(error.to_string()))?
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the result of a run that reached a quarter of the device's limit.
    pub(crate) fn quarter_of_limit() -> LimitComparison {
        let append = Item {
            name: "disk.append.256KiB".to_owned(),
            count: 10,
            megabytes_per_second: Some(4.0),
            latency: Some(Quantiles {
                p50_us: 80.0,
                p99_us: 160.0,
                p99_9_us: 240.0,
                max_us: 320.0,
            }),
            shard_cpu_seconds_per_gb: None,
        };
        LimitComparison {
            binding: append.name.clone(),
            measure: Measure::Throughput,
            limit: 4.0,
            reached: 1.0,
            ratio: 0.25,
            items: vec![append.clone()],
            before: vec![append.clone()],
            after: vec![append],
        }
    }

    #[test]
    fn json_has_the_names_that_scripts_read() {
        let mut latencies = Latencies::default();
        latencies.record(Duration::from_micros(80));
        let probe = Probe::Append(AppendSize::Kib4, BlockState::Zeroed);
        let limits = Limits {
            directory: "/data".into(),
            file_system: Some("ext4".to_owned()),
            seconds_each: 0.5,
            items: vec![
                Item::latency(probe, &latencies),
                Item::rate(Probe::StreamUp, 3, 2_000_000, Duration::from_secs(2)),
            ],
            usage: Usage::default(),
            place: Environment::current(),
        };
        let json = serde_json::to_value(&limits).unwrap();
        assert_eq!(json["items"][0]["name"], "disk.append.4KiB");
        assert_eq!(json["items"][0]["count"], 1);
        let median = json["items"][0]["latency"]["p50_us"].as_f64().unwrap();
        assert!((median - 80.0).abs() < 0.1, "{median}");
        assert_eq!(json["items"][1]["name"], "quic.stream.up");
        assert_eq!(json["items"][1]["megabytes_per_second"], 1.0);
        assert_eq!(json["items"][1]["latency"], serde_json::Value::Null);
    }

    #[test]
    fn a_row_has_both_kinds_of_blocks() {
        let mut latencies = Latencies::default();
        latencies.record(Duration::from_micros(80));
        let item =
            |block_state| Item::latency(Probe::Append(AppendSize::Kib4, block_state), &latencies);
        let limits = Limits {
            directory: "/data".into(),
            file_system: Some("ext4".to_owned()),
            seconds_each: 0.5,
            items: vec![item(BlockState::Zeroed), item(BlockState::Reserved)],
            usage: Usage::default(),
            place: Environment::current(),
        };
        let table = limits.to_string();
        let row = table.lines().find(|line| line.contains("disk.append.4KiB"));
        assert_eq!(row.unwrap().matches("80.0").count(), 6, "{table}");
    }

    /// Uses the device of the source tree, on which the broker's tests also need direct I/O.
    #[tokio::test(flavor = "multi_thread")]
    async fn every_probe_runs() {
        let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let limits = Limits::measure(directory.path(), Duration::from_millis(20));
        let limits = limits.await.unwrap();
        assert_eq!(limits.items.len(), Probe::all().len());
        for (item, probe) in limits.items.iter().zip(Probe::all()) {
            assert_eq!(item.name, probe.name());
            assert!(item.count > 0, "{item:?}");
            let rate = item.megabytes_per_second.unwrap_or(1.0);
            assert!(rate > 0.0, "{item:?}");
            let is_stream = matches!(probe, Probe::StreamUp | Probe::StreamDown);
            let cpu_seconds = item.shard_cpu_seconds_per_gb;
            assert_eq!(
                cpu_seconds.is_some_and(|cpu_seconds| cpu_seconds > 0.0),
                is_stream,
                "{item:?}"
            );
        }
        let remaining_files = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(remaining_files, 0, "files were left behind");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_missing_directory_is_reported() {
        let missing_path = Path::new("/nowhere/at/all");
        let error = Limits::measure(missing_path, Duration::from_millis(1)).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("/nowhere/at/all"), "{error}");
    }
}
