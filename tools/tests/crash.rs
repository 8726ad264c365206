//! A short run of the crash test on a real broker. `millrace-crash` runs a thousand cycles.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use millctl::broker::build_binary;
use millrace_tools::crash::churn::ChurnTest;
use millrace_tools::crash::{CrashTest, CycleFailure, Options, Totals};

const PRODUCE_CYCLES: u64 = 24;
const CREATE_DELETE_CYCLES: u64 = 12;
const SEED: u64 = 20;

fn options(dir: PathBuf, cycles: u64) -> Options {
    Options {
        bin: build_binary().unwrap(),
        dir,
        cycles,
        seed: SEED,
        writers: 3,
        partitions: 0,
    }
}

/// Returns the totals. On failure, keeps the directory and prints its path.
fn expect_success(dir: tempfile::TempDir, outcome: Result<Totals, CycleFailure>) -> Totals {
    outcome.unwrap_or_else(|failure| {
        let path = dir.keep();
        panic!(
            "{failure}\nthe data and the broker's log are kept in {}",
            path.display()
        )
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_are_not_lost_duplicated_or_reordered() {
    let dir = tempfile::tempdir().unwrap();
    let test = CrashTest::new(options(dir.path().into(), PRODUCE_CYCLES));
    let totals = expect_success(dir, test.run(|_| {}).await);
    assert_eq!(totals.cycles, PRODUCE_CYCLES);
    assert!(
        totals.kills > PRODUCE_CYCLES && totals.kills_during_start > 0,
        "{totals}"
    );
    assert!(
        totals.acknowledged > 0 && totals.records_checked >= totals.acknowledged,
        "{totals}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_crashes_with_shared_journals() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("broker.log");
    let test = CrashTest::new(Options {
        partitions: 40,
        ..options(dir.path().into(), CREATE_DELETE_CYCLES)
    });
    let outcome = test.run(|_| {}).await;
    let output = fs::read_to_string(log).unwrap();
    let totals = expect_success(dir, outcome);
    assert!(totals.acknowledged > 0, "{totals}");
    assert!(output.contains("the journal holds records"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_changes_are_atomic_across_crashes() {
    let dir = tempfile::tempdir().unwrap();
    let test = ChurnTest::new(options(dir.path().into(), CREATE_DELETE_CYCLES));
    let totals = expect_success(dir, test.run(|_| {}).await);
    assert_eq!(
        (totals.cycles, totals.checks),
        (CREATE_DELETE_CYCLES, CREATE_DELETE_CYCLES)
    );
    assert!(totals.acknowledged > 0, "{totals}");
}

/// Returns a broker that loses data: before each start, a single-segment log is cut to its first 8
/// KiB, as if the rest had never been durable.
fn lossy_broker(dir: &Path) -> PathBuf {
    let script = r#"#!/bin/sh
for log in "$3"/logs/*/; do
    segments=$(ls "$log" | grep -c '\.log$')
    if [ "$segments" = 1 ]; then truncate -s '<8192' "$log"*.log; fi
done
exec BROKER "$@"
"#;
    let bin = build_binary().unwrap();
    let path = dir.join("forgetful-millrace");
    fs::write(&path, script.replace("BROKER", bin.to_str().unwrap())).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path().into(), PRODUCE_CYCLES);
    options.bin = lossy_broker(dir.path());
    let failure = CrashTest::new(options).run(|_| {}).await.unwrap_err();
    let symptoms = [
        "is lost",
        // The broker notices the loss if it has stored a high watermark.
        "are lost because",
        "and again at",
        "but is at",
        "OUT_OF_ORDER_SEQUENCE_NUMBER",
        "OFFSET_OUT_OF_RANGE",
    ];
    assert!(
        symptoms.iter().any(|sign| failure.message.contains(sign)),
        "{failure}"
    );
}
