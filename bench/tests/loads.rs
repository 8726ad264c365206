//! Runs every load type against an embedded broker and checks that the counts match the records
//! sent.

use clap::Parser;
use millrace_bench::options::{Kind, Mode, Options};
use millrace_bench::report::{Measurements, Report};
use millrace_bench::{consume, e2e, mixed, produce, queue, transactions};

async fn run_load(line: &str) -> (Measurements, Report) {
    let line = format!("millrace-bench {line}");
    let mode = Options::parse_from(line.split_ascii_whitespace()).mode;
    let (kind, load) = match mode {
        Mode::Produce(load) => (Kind::Produce, load),
        Mode::Consume(load) => (Kind::Consume, load),
        Mode::E2e(load) => (Kind::E2e, load),
        Mode::Mixed(load) => (Kind::Mixed, load),
        other => panic!("expected a load command: {other:?}"),
    };
    assert_eq!(load.check(kind), Ok(()), "{line}");
    let measured = match kind {
        Kind::Produce => produce::run(&load).await,
        Kind::Consume => consume::run(&load).await,
        Kind::E2e => e2e::run(&load).await,
        Kind::Mixed => mixed::run(&load).await,
    };
    let measured = measured.unwrap();
    assert!(
        measured.results.errors.is_empty(),
        "{line}: {:?}",
        measured.results.errors
    );
    let report = Report::new(kind, &load, &measured);
    (measured, report)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_spread_over_topics_partitions_and_connections() {
    for clients in [
        "--producers 4 --consumers 2",
        "--producers 1 --consumers 6 --connections 2",
        "--producers 7 --connections each --shards 2",
    ] {
        let line = format!(
            "e2e --topics 2 --partitions 3 {clients} --rate 600 --duration 300ms --warm-up 0s \
             --in-flight 32"
        );
        let (measured, _) = run_load(&line).await;
        let results = measured.results;
        // If the rate is not divisible by the number of producers, each may send one extra record.
        let acked = results.acked.records;
        assert!((180..187).contains(&acked), "{clients}: {acked}");
        assert_eq!(
            results.delivered.records, acked,
            "{clients}: each record arrives once"
        );
        assert!(results.lost.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn excess_consumers_read_the_same_partitions() {
    let line = "e2e --consumers 3 --rate 200 --duration 300ms --warm-up 0s --in-flight 32";
    let (measured, _) = run_load(line).await;
    assert_eq!(measured.results.acked.records, 60);
    assert_eq!(measured.results.delivered.records, 180);
}

#[tokio::test(flavor = "multi_thread")]
async fn sizes_of_a_range_are_counted_byte_by_byte() {
    for extra_args in [
        "",
        "--batch-bytes 2KiB",
        "--batch 5 --linger 10ms --compression lz4",
    ] {
        let line = format!(
            "e2e --size 10..500 {extra_args} --payload text --rate 1000 --duration 300ms --warm-up 0s \
             --in-flight 32"
        );
        let (measured, _) = run_load(&line).await;
        let results = measured.results;
        assert!(
            results.acked.records >= 290,
            "{extra_args}: {}",
            results.acked.records
        );
        assert_eq!(
            results.delivered.records, results.acked.records,
            "{extra_args}"
        );
        // Records are counted individually, so the bytes at the window's edge are prorated.
        let difference = results.delivered.bytes.abs_diff(results.acked.bytes);
        assert!(difference <= 2_500, "{extra_args}: {difference}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_ends_the_run() {
    let (measured, report) = run_load(
        "produce --count 1000 --producers 3 --partitions 2 --batch 10 --in-flight 4 --warm-up 50ms",
    )
    .await;
    // 334, 333 and 333, each rounded up to whole batches.
    assert_eq!(measured.results.acked.records, 1_020);
    assert!(report.seconds > 0.0 && report.is_successful(), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filled_topic_is_read_back_warm_and_cold() {
    for cold in ["", "--cold"] {
        let (measured, report) = run_load(&format!(
            "consume --partitions 3 --batch 7 --size 100 --fill 105000 --consumers 2 {cold}"
        ))
        .await;
        assert_eq!(measured.results.delivered.records, 3 * 50 * 7, "{cold}");
        assert!(report.is_successful(), "{report}");
    }
    let (measured, _) = run_load("consume --count 1000 --partitions 3 --batch 10").await;
    assert_eq!(measured.results.delivered.records, 1_020);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_of_a_mixed_load_are_reported() {
    let shape = "--batch 10 --in-flight 4 --duration 400ms --warm-up 100ms";
    let (measured, report) = run_load(&format!("mixed {shape}")).await;
    assert!(measured.results.acked.records > 0 && measured.results.delivered.records > 0);
    let text = report.to_string();
    assert!(
        text.contains("produced: ") && text.contains("consumed: "),
        "{text}"
    );

    let line = format!("mixed --from beginning --fill 1MiB --cold {shape}");
    let (lagging, _) = self::run_load(&line).await;
    assert!(lagging.results.delivered.records > 0);

    let line = format!("consume --from tail --rate 2000 {shape}");
    let (tail, report) = self::run_load(&line).await;
    assert!(tail.results.delivered.records > 0);
    assert_eq!(report.records, tail.results.delivered.records);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_reach_the_topics() {
    let invalid = "millrace-bench produce --topic-config no.such.setting=1";
    let Mode::Produce(load) = Options::parse_from(invalid.split_ascii_whitespace()).mode else {
        panic!("expected produce mode");
    };
    let error = produce::run(&load).await.unwrap_err().to_string();
    assert!(error.contains("no.such.setting"), "{error}");
    run_load("produce --topic-config write.caching=true --duration 100ms --warm-up 0s").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_compared_with_a_non_transactional_run() {
    let options = |extra_args: &str| {
        let line = format!("millrace-bench transactions --embedded --in-flight 5 {extra_args}");
        match Options::parse_from(line.split_ascii_whitespace()).mode {
            Mode::Transactions(options) => options,
            other => panic!("unexpected mode: {other:?}"),
        }
    };
    assert!(options("--rate 100").check().is_err());
    let options = options("--commit-every 20ms --pairs 2 --duration 400ms --size 10..100");
    assert_eq!(options.check(), Ok(()));
    let report = transactions::run(&options).await.unwrap();
    assert_eq!(report.pairs, 2);
    for figure in [
        report.with_mb_per_s,
        report.without_mb_per_s,
        report.commit_us,
        report.single_commit_us,
        report.single_record_us,
    ] {
        assert!(figure > 0.0, "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_accepts_every_record_once() {
    let options = |extra_args: &str| {
        let line =
            format!("millrace-bench queue --embedded --consumers 3 --count 200 {extra_args}");
        match Options::parse_from(line.split_ascii_whitespace()).mode {
            Mode::Queue(options) => options,
            other => panic!("unexpected mode: {other:?}"),
        }
    };
    assert!(options("--producers 2").check().is_err());
    for options in ["--work 1ms --max-records 5", "--rate 1000 --delay 50ms"].map(options) {
        assert_eq!(options.check(), Ok(()));
        let report = queue::run(&options).await.unwrap();
        assert_eq!((report.records, report.duplicates), (200, 0));
        assert_eq!(report.latency_p99_us.is_some(), options.delay.is_some());
        assert_eq!(report.utilization > 0.0, options.delay.is_none());
    }
}
