//! Determines the bottleneck of a load and how close the load came to it. No I/O.
//!
//! - A load of one small batch at a time, or any open loop, is judged by latency. Its median is
//!   compared with the summed medians of the unavoidable steps: a round trip and a durable append.
//! - Any other load is judged by throughput, compared with the slowest path that all bytes take.

use crate::limits::{AppendSize, BlockState, Item, LimitComparison, Measure, Probe, Quantiles};
use crate::options::{AcksOption, Kind, Load, StartFrom};
use crate::report::Report;

/// Approximate non-value bytes per batch: the frame, batch and write headers, and a few bytes per
/// record.
const OVERHEAD: u64 = 256;

/// The write size that loads with large batches are compared with. Larger writes add latency and
/// little throughput.
const MAX_APPEND_SIZE: AppendSize = AppendSize::Kib256;

/// The limits that a run is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitSelection {
    /// The metric that is compared.
    pub measure: Measure,
    /// The relevant probes. A latency limit is their sum; a throughput limit is their minimum.
    pub probes: Vec<Probe>,
}

impl LimitSelection {
    /// Selects the limits that apply to this load.
    #[must_use]
    pub fn for_load(kind: Kind, load: &Load) -> Self {
        let batch = batch_bytes(load);
        let durable = !load.topic_settings().contains(&("write.caching", "true"));
        let is_open_loop = load.is_open_loop();
        let is_serial = load.in_flight() == 1 && batch <= AppendSize::Kib4.bytes() as u64;
        let expects_response = load.acks != AcksOption::None || kind == Kind::E2e;
        let [up, down, round_trip] = match load.kafka {
            Some(_) => [Probe::TcpStream, Probe::TcpStream, Probe::TcpRoundTrip],
            None => [Probe::StreamUp, Probe::StreamDown, Probe::RoundTrip],
        };
        if kind == Kind::Consume {
            let mut probes = vec![down];
            if load.cold && load.start(kind) == StartFrom::Beginning {
                probes.push(Probe::Read);
            }
            return Self {
                measure: Measure::Throughput,
                probes,
            };
        }
        if expects_response && (is_open_loop || is_serial) {
            let mut probes = vec![round_trip];
            if durable && load.acks != AcksOption::None {
                let size = AppendSize::smallest_for(batch)
                    .map_or(MAX_APPEND_SIZE, |size| size.min(MAX_APPEND_SIZE));
                probes.push(Probe::Append(size, BlockState::Zeroed));
            }
            return Self {
                measure: Measure::Latency,
                probes,
            };
        }
        Self {
            measure: Measure::Throughput,
            probes: vec![
                up,
                Probe::Append(mean_write(load, batch), BlockState::Zeroed),
            ],
        }
    }

    /// Compares the report with the measured limits. Returns `None` if nothing was measured.
    #[must_use]
    pub fn evaluate(
        &self,
        report: &Report,
        before: Vec<Item>,
        after: Vec<Item>,
    ) -> Option<LimitComparison> {
        let pairs = before.iter().zip(&after);
        let items: Vec<Item> = pairs.map(|(before, after)| mean(before, after)).collect();
        let find_item = |probe: &Probe| items.iter().find(|item| item.name == probe.name());
        let parts: Vec<&Item> = self.probes.iter().filter_map(find_item).collect();
        let (binding, limit, achieved) = match self.measure {
            Measure::Latency => {
                let medians = parts.iter().filter_map(|item| item.latency.as_ref());
                let names: Vec<&str> = parts.iter().map(|item| item.name.as_str()).collect();
                let limit = medians.map(|item| item.p50_us).sum();
                (names.join(" + "), limit, report.latency()?.p50_us)
            }
            Measure::Throughput => {
                let rates = parts.iter().filter_map(|item| item.megabytes_per_second);
                let (limit, min) = rates
                    .zip(&parts)
                    .min_by(|(left, _), (other, _)| left.total_cmp(other))?;
                (min.name.clone(), limit, report.megabytes_per_second)
            }
        };
        (limit > 0.0).then(|| LimitComparison {
            binding,
            measure: self.measure,
            limit,
            reached: achieved,
            ratio: achieved / limit,
            items,
            before,
            after,
        })
    }
}

/// Returns the approximate size of a batch on disk.
fn batch_bytes(load: &Load) -> u64 {
    let values = u64::from(load.batch_records()).saturating_mul(load.record_size.mean());
    values.min(load.batch_bytes.unwrap_or(u64::MAX)) + OVERHEAD
}

/// Returns the size class of device writes in a closed loop. While one write is in progress, the
/// partition's other in-flight batches accumulate for the next, so each write holds about half.
fn mean_write(load: &Load, batch: u64) -> AppendSize {
    let producers = load.producers.get().div_ceil(load.total_partitions()) as u64;
    let in_flight = load.in_flight() as u64 * producers * batch;
    let mean = (in_flight / 2).max(batch);
    AppendSize::smallest_for(mean).map_or(MAX_APPEND_SIZE, |size| size.min(MAX_APPEND_SIZE))
}

fn mean(before: &Item, after: &Item) -> Item {
    let midpoint = |quantile: fn(&Quantiles) -> f64| {
        let latencies = before.latency.as_ref().zip(after.latency.as_ref());
        latencies.map_or(0.0, |(first, other)| {
            f64::midpoint(quantile(first), quantile(other))
        })
    };
    let rates = before.megabytes_per_second.zip(after.megabytes_per_second);
    Item {
        name: before.name.clone(),
        count: before.count + after.count,
        megabytes_per_second: rates.map(|(first, other)| f64::midpoint(first, other)),
        latency: before.latency.is_some().then(|| Quantiles {
            p50_us: midpoint(|quantile| quantile.p50_us),
            p99_us: midpoint(|quantile| quantile.p99_us),
            p99_9_us: midpoint(|quantile| quantile.p99_9_us),
            max_us: midpoint(|quantile| quantile.max_us),
        }),
        shard_cpu_seconds_per_gb: before
            .shard_cpu_seconds_per_gb
            .zip(after.shard_cpu_seconds_per_gb)
            .map(|(first, other)| f64::midpoint(first, other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{load, measured};

    fn names(kind: Kind, line: &str) -> (Measure, String) {
        let load = load(&line.split_ascii_whitespace().collect::<Vec<_>>());
        let selection = LimitSelection::for_load(kind, &load);
        let names: Vec<String> = selection.probes.iter().map(|probe| probe.name()).collect();
        (selection.measure, names.join(" "))
    }

    #[test]
    fn small_serial_batches_are_latency_bound() {
        for (kind, line, expected_names) in [
            (
                Kind::Produce,
                "produce",
                "quic.round_trip.1KiB disk.append.4KiB",
            ),
            (
                Kind::Produce,
                "produce --write-caching",
                "quic.round_trip.1KiB",
            ),
            (
                Kind::Produce,
                "produce --topic-config write.caching=true",
                "quic.round_trip.1KiB",
            ),
            (
                Kind::Produce,
                "produce --rate 1000 --batch 10 --in-flight 8",
                "quic.round_trip.1KiB disk.append.16KiB",
            ),
            (
                Kind::E2e,
                "e2e --rate 1000",
                "quic.round_trip.1KiB disk.append.4KiB",
            ),
            (Kind::E2e, "e2e --rate 10 --acks 0", "quic.round_trip.1KiB"),
        ] {
            let expected = (Measure::Latency, expected_names.to_owned());
            assert_eq!(names(kind, line), expected, "{line}");
        }
    }

    #[test]
    fn other_loads_are_throughput_bound() {
        for (kind, line, expected_names) in [
            (
                Kind::Produce,
                "produce --batch 256 --in-flight 4",
                "quic.stream.up disk.append.256KiB",
            ),
            (
                Kind::Produce,
                "produce --size 100 --in-flight 64 --partitions 8",
                "quic.stream.up disk.append.16KiB",
            ),
            (
                Kind::Produce,
                "produce --acks 0",
                "quic.stream.up disk.append.4KiB",
            ),
            (
                Kind::Mixed,
                "mixed --batch 2000",
                "quic.stream.up disk.append.256KiB",
            ),
            (Kind::Consume, "consume --kafka broker:9092", "tcp.stream"),
            (Kind::Consume, "consume", "quic.stream.down"),
            (Kind::Consume, "consume --from tail", "quic.stream.down"),
            (
                Kind::Consume,
                "consume --cold",
                "quic.stream.down disk.read.1MiB",
            ),
        ] {
            let expected = (Measure::Throughput, expected_names.to_owned());
            assert_eq!(names(kind, line), expected, "{line}");
        }
    }

    fn item(probe: Probe, rate: Option<f64>, median: Option<f64>) -> Item {
        Item {
            name: probe.name(),
            count: 10,
            megabytes_per_second: rate,
            latency: median.map(|p50_us| Quantiles {
                p50_us,
                p99_us: 2.0 * p50_us,
                p99_9_us: 3.0 * p50_us,
                max_us: 4.0 * p50_us,
            }),
            shard_cpu_seconds_per_gb: None,
        }
    }

    #[test]
    fn throughput_is_compared_with_the_lowest_mean_limit() {
        let load = load(&["produce", "--batch", "256", "--in-flight", "4"]);
        let report = Report::new(Kind::Produce, &load, &measured());
        let selection = LimitSelection::for_load(Kind::Produce, &load);
        let append = Probe::Append(AppendSize::Kib256, BlockState::Zeroed);
        let figures = |up, disk| {
            vec![
                item(Probe::StreamUp, Some(up), None),
                item(append, Some(disk), Some(80.0)),
            ]
        };
        // The run reached 1 MB/s. The stream's mean is 5 and the disk's is 4.
        let evaluation = selection.evaluate(&report, figures(3.0, 6.0), figures(7.0, 2.0));
        let evaluation = evaluation.unwrap();
        assert_eq!(evaluation.binding, "disk.append.256KiB");
        assert_eq!((evaluation.limit, evaluation.reached), (4.0, 1.0));
        assert_eq!(evaluation.ratio, 0.25);
        assert_eq!(evaluation.items[0].megabytes_per_second, Some(5.0));
        assert_eq!(evaluation.items[1].latency.unwrap().p99_us, 160.0);
        assert_eq!(evaluation.items[1].count, 20);
        let json = serde_json::to_value(&evaluation).unwrap();
        assert_eq!(json["binding"], "disk.append.256KiB");
        assert_eq!(json["measure"], "throughput");
        assert_eq!(json["ratio"], 0.25);
        assert_eq!(json["before"][0]["megabytes_per_second"], 3.0);
    }

    #[test]
    fn latency_is_compared_with_the_sum_of_medians() {
        let load = load(&["produce"]);
        let report = Report::new(Kind::Produce, &load, &measured());
        let selection = LimitSelection::for_load(Kind::Produce, &load);
        let append = Probe::Append(AppendSize::Kib4, BlockState::Zeroed);
        let figures = |round_trip, disk| {
            vec![
                item(Probe::RoundTrip, None, Some(round_trip)),
                item(append, Some(50.0), Some(disk)),
            ]
        };
        let evaluation = selection.evaluate(&report, figures(30.0, 80.0), figures(50.0, 100.0));
        let evaluation = evaluation.unwrap();
        assert_eq!(
            evaluation.binding,
            "quic.round_trip.1KiB + disk.append.4KiB"
        );
        assert_eq!(evaluation.limit, 130.0);
        let median = report.latency().unwrap().p50_us;
        assert!((evaluation.ratio - median / 130.0).abs() < 1e-9);
    }

    #[test]
    fn a_run_that_measured_nothing_has_no_ratio() {
        let load = load(&["produce"]);
        let mut empty_report = measured();
        empty_report.results = crate::measure::ClientResults::default();
        let report = Report::new(Kind::Produce, &load, &empty_report);
        let figures = vec![item(Probe::RoundTrip, None, Some(30.0))];
        let selection = LimitSelection::for_load(Kind::Produce, &load);
        assert_eq!(selection.evaluate(&report, figures.clone(), figures), None);
    }
}
