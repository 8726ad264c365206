//! Tests that a failed run reports its errors, still writes its report, and sets the exit code.

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::process::{Command, Output, Stdio};

use millrace_testkit::process::{BrokerProcess, Launcher};

const BENCH: &str = env!("CARGO_BIN_EXE_millrace-bench");

fn bench(line: &str) -> Command {
    let mut command = Command::new(BENCH);
    command.args(line.split_ascii_whitespace());
    command.env_remove("MILLRACE_BROKER");
    command
}

/// Returns the exit code, report and error output of a finished run.
fn outcome_of(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.code(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

fn run(line: &str) -> (Option<i32>, String, String) {
    outcome_of(&bench(line).output().unwrap())
}

/// Starts a sink in a separate process, which can be killed.
fn start_sink(options: &str) -> BrokerProcess {
    Launcher::new(BENCH)
        .arg("sink")
        .args(options.split_whitespace())
        .start()
}

#[test]
fn conflicting_options_have_a_distinct_exit_code() {
    for (line, expected) in [
        ("produce --consumers 3", "--consumers"),
        ("consume --rate 5", "--rate"),
        ("produce --broker-pid 1", "--broker-pid"),
        ("e2e --size 4", "--size"),
        ("produce --no-such-option", "--no-such-option"),
        ("produce --payload file:/nowhere --duration 1s", "/nowhere"),
        ("produce --data-dir /nowhere/at/all", "/nowhere/at/all"),
        ("suite --data-dir /nowhere --html /dev/null", "/nowhere"),
        ("suite --data-dir /proc --html /dev/null", "the suite needs"),
        ("suite --data-dir . --html /nowhere/page", "--html"),
        ("capture --kafka 127.0.0.1:9 --duration 0", "--duration"),
    ] {
        let (code, report, stderr) = run(line);
        assert_eq!(code, Some(2), "{line}: {stderr}");
        assert!(stderr.contains(expected), "{line}: {stderr}");
        assert_eq!(report, "", "{line}");
    }
}

#[test]
fn a_missing_target_is_reported() {
    // This socket is never read, and the port has no listener.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let over_quic = silent.local_addr().unwrap().to_string();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let over_tcp = closed.local_addr().unwrap().to_string();
    drop(closed);
    for (option, address) in [("--broker", over_quic), ("--kafka", over_tcp)] {
        let (code, report, stderr) = run(&format!("produce {option} {address}"));
        assert_eq!(code, Some(1), "{stderr}");
        assert!(stderr.contains(&address), "{stderr}");
        assert_eq!(report, "");
    }
}

#[test]
fn a_broker_crash_is_reported_with_partial_results() {
    let mut sink = start_sink("--delay 20ms");
    let address = sink.kafka();
    let line = format!(
        "produce --kafka {address} --rate 200 --in-flight 2 --duration 30s --warm-up 0s --progress 100ms"
    );
    let mut load = bench(&line);
    let load = load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut load = load.unwrap();
    let progress = BufReader::new(load.stderr.as_mut().unwrap()).lines();
    let has_acks = |line: String| line.contains("produced") && !line.contains(" 0 records/s");
    assert!(progress.map_while(Result::ok).any(has_acks));
    sink.kill();
    let (code, report, stderr) = outcome_of(&load.wait_with_output().unwrap());
    assert_eq!(code, Some(1), "{report}{stderr}");
    for part in [
        "the BROKER FAILED: its last response came after ",
        "records were sent and never acknowledged",
        "records were due and never sent",
        "ack ",
    ] {
        assert!(report.contains(part), "{part} is missing: {report}");
    }
}

#[test]
fn a_report_is_printed_if_its_file_cannot_be_written() {
    let sink = start_sink("");
    let address = sink.kafka();
    let (code, report, stderr) = run(&format!(
        "produce --kafka {address} --duration 200ms --warm-up 0s --hgrm /dev/full --html /dev/full"
    ));
    assert_eq!(code, Some(1));
    assert!(report.starts_with("produce (closed loop)"), "{report}");
    let occurrences = stderr.matches("cannot write /dev/full: ").count();
    assert_eq!(occurrences, 2, "{stderr}");
}

#[test]
fn an_unreachable_rate_is_reported_with_the_achieved_rate() {
    let sink = start_sink("--delay 20ms");
    let address = sink.kafka();
    let (code, report, _) = run(&format!(
        "produce --kafka {address} --duration 300ms --warm-up 0s --rate 4000 --in-flight 1"
    ));
    assert_eq!(code, Some(1));
    assert!(!report.contains("LOST"), "{report}");
    for part in [
        "--in-flight 1 limits",
        "the rate of 4000 records/s was NOT reached: ",
        "records were due and never sent; their latency counts as the time that they waited",
    ] {
        assert!(report.contains(part), "{part} is missing: {report}");
    }
}

#[test]
fn a_ramp_reports_each_step_and_fails_if_none_meets_the_bound() {
    let sink = start_sink("--delay 20ms");
    let address = sink.kafka();
    let line = format!("produce --kafka {address} --duration 100ms --warm-up 0s --rate 2");
    let (code, report, _) = run(&format!("{line} --ramp p50=1ms"));
    assert_eq!(code, Some(1));
    assert!(report.contains("NO rate kept p50=1ms"), "{report}");
    assert!(report.contains("2 records/s: "), "{report}");

    let line = format!("produce --kafka {address} --duration 100ms --warm-up 0s --rate 8 --json");
    let (_, report, _) = run(&format!("{line} --ramp p50=10s --acks 1"));
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let steps = report["ramp"]["steps"].as_array().unwrap();
    assert!(steps.len() > 1 && steps[0]["kept"] == true, "{steps:?}");
    assert_eq!(report["target_rate"], report["ramp"]["highest"]);
}

#[test]
fn a_linger_time_without_a_unit_has_a_warning() {
    for (linger, should_warn) in [("5", true), ("5s", false), ("0", false)] {
        let (code, _, errors) = run(&format!(
            "run workloads/keyed.yaml --dry-run --linger {linger}"
        ));
        assert_eq!(
            (code, errors.contains(" seconds; write ")),
            (Some(0), should_warn),
            "{errors}"
        );
    }
}

#[test]
fn an_interrupted_suite_removes_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    let mut suite = bench(&format!(
        "suite --data-dir {path} --duration 1m --html {path}/page"
    ))
    .stdout(Stdio::piped())
    .stderr(Stdio::piped())
    .spawn()
    .unwrap();
    let mut progress = BufReader::new(suite.stderr.take().unwrap()).lines();
    let first = progress.next().unwrap().unwrap();
    assert!(first.contains("the disk"), "{first}");
    assert_ne!(directory.path().read_dir().unwrap().count(), 0);
    // SAFETY: the call takes no pointer, and the child has not been reaped.
    unsafe { libc::kill(suite.id().cast_signed(), libc::SIGINT) };
    assert_eq!(suite.wait().unwrap().code(), Some(1));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
