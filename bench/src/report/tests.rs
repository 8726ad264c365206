//! Tests of the report, and synthetic measurements for the tests of other modules.

use super::*;
use crate::options::{Mode, Options};
use crate::usage::{BrokerUsage, UsageInterval};

/// Parses a load from command-line arguments.
pub(crate) fn load(arguments: &[&str]) -> Load {
    use clap::Parser;
    let arguments = ["millrace-bench"].iter().chain(arguments);
    match Options::try_parse_from(arguments)
        .expect("a valid command line")
        .mode
    {
        Mode::Produce(load) | Mode::Consume(load) | Mode::E2e(load) | Mode::Mixed(load) => load,
        _ => panic!("expected a load command"),
    }
}

/// Returns synthetic measurements for 3.5 seconds: one batch of ten 100-byte records per
/// millisecond, each a microsecond slower than the previous one.
pub(crate) fn measured() -> Measurements {
    let mut results = ClientResults::default();
    for batch in 0..3_500 {
        let due = Duration::from_millis(batch);
        let latency = Duration::from_micros(1 + batch);
        results.acked.count(due, 10, 1_000, Some(latency));
        results.acked.complete(due, 10, 1_000);
    }
    let usage = Usage {
        seconds: 3.5,
        cpus: 2,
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
            .map(|second| UsageInterval {
                at: f64::from(second),
                seconds: if second == 3 { 0.5 } else { 1.0 },
                broker_cpu_seconds: Some(0.2),
                load_cpu_seconds: 0.14,
                other_cpu_seconds: 0.07,
                stolen_cpu_seconds: 0.0,
            })
            .collect(),
    };
    Measurements {
        results,
        wall: Duration::from_millis(3_500),
        usage,
        start: UNIX_EPOCH,
        activity: None,
        broker_settings: None,
        stages: Some(ClusterStages {
            document: crate::stages::tests::document(),
            diagnosis: None,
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
    assert!(!report.missed_rate());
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
fn the_last_point_of_a_series_covers_the_remainder() {
    let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
    let lengths: Vec<f64> = report.series().iter().map(|point| point.seconds).collect();
    assert_eq!(lengths, [1.0, 1.0, 1.0, 0.5]);
    let records: u64 = report.series().iter().map(|point| point.records).sum();
    assert_eq!(records, report.records);
    let max = report.series()[1].max_us.expect("latencies were measured");
    assert_eq!(max, 2_000.0);
}

#[test]
fn the_distribution_is_complete_and_monotonic() {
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
fn a_report_round_trips_through_json() {
    let report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
    let json = serde_json::to_string(&report).expect("a report is JSON");
    let parsed: Report = serde_json::from_str(&json).expect("the report can be parsed");
    assert_eq!(parsed.to_string(), report.to_string());
    assert_eq!(parsed.ack_series, report.ack_series);
}

#[test]
fn the_verdict_and_its_message_use_the_same_rate() {
    let mut measured = measured();
    measured.results.acked.arrived = 50_000;
    let report = Report::new(
        Kind::Produce,
        &load(&["produce", "--rate", "12500"]),
        &measured,
    );
    assert!(
        report.caveats()[0].ends_with("achieved 10000 records/s, 80 %"),
        "{report}"
    );
}

#[test]
fn the_backlog_of_the_warm_up_counts_as_throughput() {
    let mut measured = measured();
    let acked = &mut measured.results.acked;
    acked.complete(Duration::ZERO, 35_000, 3_500_000);
    let report = Report::new(Kind::Produce, &load(&["produce"]), &measured);
    assert_eq!((report.records, report.records_per_second), (35_000, 2e4));
    assert_eq!(
        report.broker_cpu_seconds_per_gb.map(f64::round),
        Some(100.0)
    );
}

#[test]
fn consumers_that_finish_late_have_their_own_rate() {
    let mut measured = measured();
    let delivered = &mut measured.results.delivered;
    delivered.count(Duration::ZERO, 35_000, 3_500_000, None);
    delivered.complete(Duration::from_secs(7), 35_000, 3_500_000);
    let report = Report::new(Kind::E2e, &load(&["e2e"]), &measured);
    assert!(
        report.to_string().contains("consumed: 5000 records/s"),
        "{report}"
    );
    let records: Vec<u64> = report.series().iter().map(|point| point.records).collect();
    assert_eq!(records, [0, 0, 0, 0, 0, 0, 35_000]);
}

#[test]
fn a_paused_generator_is_distinguished_from_a_slow_broker() {
    let (mut measured, second) = (measured(), Duration::from_secs(1));
    let caveat = |measured: &Measurements| {
        Report::new(Kind::Produce, &load(&["produce"]), measured).delay_caveat()
    };
    measured.results.acked.record_overdue(second, second, 1_000);
    assert_eq!(caveat(&measured), None);
    measured.results.send_delay.record(second);
    assert!(caveat(&measured).unwrap().contains("SENT LATE"));
    measured.results.generator_pause = second;
    assert!(caveat(&measured).unwrap().contains("PAUSED for up to 1 s"));
}

#[test]
fn small_rates_keep_their_digits() {
    assert_eq!(
        [12.34, 0.05, 0.000_2].map(byte_rate),
        ["12.3 MB/s", "50.0 kB/s", "200 B/s"]
    );
}

#[test]
fn a_busy_machine_gets_a_warning() {
    let mut report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
    assert_eq!(report.busy_caveat(), None);
    report.usage.other_cpu_seconds = 1.9 * 3.5;
    let caveat = report.caveats().concat();
    assert!(
        caveat.contains("BUSY: other processes used 1.9 of 2 CPUs"),
        "{caveat}"
    );
}

#[test]
fn the_load_lists_the_default_batching_of_application_clients() {
    let described = load(&["produce", "--application"]).describe();
    assert_eq!(
        [&described["linger"], &described["bytes in a batch"]],
        ["1ms", "65536"]
    );
}
