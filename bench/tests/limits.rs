//! Tests the report of a run that is compared with the limits of the machine.

use std::process::Command;

use serde_json::Value;

/// Runs the benchmark on the build's device, because the temporary directory may be in memory.
fn bench(line: &str) -> std::process::Output {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace-bench"));
    command.args(line.split_ascii_whitespace());
    command.env("TMPDIR", directory.path());
    let output = command.output().unwrap();
    let remaining_files: Vec<_> = std::fs::read_dir(directory.path()).unwrap().collect();
    assert!(
        remaining_files.is_empty(),
        "{line} left {remaining_files:?}"
    );
    output
}

fn report(line: &str) -> Value {
    let output = bench(line);
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {reason}");
    serde_json::from_slice(&output.stdout).unwrap()
}

const SHORT: &str = "--duration 200ms --warm-up 50ms --limits --limits-duration 20ms";

#[test]
fn latency_is_compared_with_append_and_round_trip() {
    let report = report(&format!("produce {SHORT} --json"));
    let limits = &report["limits"];
    let binding = "quic.round_trip.1KiB + disk.append.4KiB";
    assert_eq!(limits["binding"], binding);
    let entries = |name: &str| limits[name].as_array().unwrap().iter();
    let median_of = |item: &Value| item["latency"]["p50_us"].as_f64().unwrap();
    let limit: f64 = entries("items").map(median_of).sum();
    let median = report["ack_latency"]["p50_us"].as_f64().unwrap();
    let ratio = limits["ratio"].as_f64().unwrap();
    assert!((ratio - median / limit).abs() < 1e-6, "{limits}");
    for (mean, (before, after)) in entries("items").zip(entries("before").zip(entries("after"))) {
        let counts = [before, after].map(|item| item["count"].as_u64().unwrap());
        assert!(counts.iter().all(|count| *count > 0), "{limits}");
        assert_eq!(mean["count"], counts[0] + counts[1]);
    }
}

#[test]
fn throughput_is_compared_with_the_slower_path_in_the_text_report() {
    let output = bench(&format!("produce --batch 64 --in-flight 4 {SHORT}"));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}");
    assert!(text.contains(" of the binding limit: "), "{text}");
    for item in ["quic.stream.up", "disk.append.256KiB"] {
        assert!(text.contains(item), "{item} is missing: {text}");
    }
}

#[test]
fn limits_are_not_measured_by_default() {
    let report = report("produce --duration 100ms --warm-up 0s --json");
    assert_eq!(report["limits"], Value::Null);
}

#[test]
fn a_remote_broker_needs_a_directory() {
    let output = bench("produce --broker 127.0.0.1:1 --limits");
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && reason.contains("--limits-dir"),
        "{reason}"
    );
    let output = bench("produce --kafka 127.0.0.1:1 --limits");
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && reason.contains("--limits-dir"),
        "{reason}"
    );
}
