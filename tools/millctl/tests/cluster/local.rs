//! `millctl certs` and `millctl cluster`, end to end.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::turn::Turn;
use crate::support;

const CLUSTER: &str = "c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1";

fn millctl(args: &[&str], dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
    command.args(args).arg("--dir").arg(dir);
    command
}

fn run(args: &[&str], dir: &Path) -> Output {
    let mut command = millctl(args, dir);
    command
        .env("MILLRACE_BIN", support::broker_bin())
        .output()
        .unwrap()
}

fn ok(args: &[&str], dir: &Path) -> Value {
    let output = run(args, dir);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {stderr}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn fails(args: &[&str], dir: &Path) -> String {
    let output = run(args, dir);
    assert!(!output.status.success(), "{args:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn certificates_are_created_added_and_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("certs");
    let create_args = [
        "certs",
        "--json",
        "--cluster-id",
        CLUSTER,
        "--nodes",
        "1,2",
        "--host",
        "2=b2",
    ];
    let created = ok(&create_args, &dir);
    assert_eq!(created["cluster_id"], CLUSTER);
    assert_eq!(
        created["brokers"][1]["name"],
        format!("broker-2.{CLUSTER}.millrace")
    );
    let certificate = |created: &Value, broker: usize| {
        std::fs::read_to_string(created["brokers"][broker]["certificate"].as_str().unwrap())
            .unwrap()
    };
    let before = certificate(&created, 0);
    let error = fails(&["certs", "--nodes", "3,2"], &dir);
    assert!(
        error.contains("not overwritten") && error.contains("--renew"),
        "{error}"
    );
    assert!(
        !dir.join("broker-3").exists(),
        "a failed command writes no certificates"
    );
    let added = ok(&["certs", "--json", "--nodes", "3"], &dir);
    assert_eq!(added["brokers"][0]["id"], 3);
    let renewed = ok(
        &["certs", "--json", "--nodes", "1", "--renew", "--days", "30"],
        &dir,
    );
    assert_ne!(certificate(&renewed, 0), before);
    let error = fails(
        &["certs", "--nodes", "9", "--cluster-id", &"0".repeat(32)],
        &dir,
    );
    assert!(error.contains(CLUSTER), "{error}");
    let error = fails(&["certs", "--nodes", "9", "--host", "8=b8"], &dir);
    assert!(error.contains("broker 8"), "{error}");
    let output = run(&["certs", "--nodes", "4"], &dir);
    let output = String::from_utf8(output.stdout).unwrap();
    for setting in [
        "node.id = 4",
        "tls.ca.file",
        "controller.quorum.voters = \"ID@HOST:9644\"",
    ] {
        assert!(output.contains(setting), "{output}");
    }
}

/// A cluster in its own directory that stops when the test ends.
struct TestCluster {
    dir: TempDir,
    _turn: Turn,
}

impl TestCluster {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            _turn: Turn::alone(),
        }
    }

    fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        run(&["cluster", "down", "--json"], self.dir());
    }
}

fn is_running(pid: &Value) -> bool {
    Path::new(&format!("/proc/{pid}/exe")).read_link().is_ok()
}

#[test]
fn a_cluster_is_left_running_stopped_and_started_again() {
    let cluster = TestCluster::new();
    let up_args = ["cluster", "up", "--detach", "--json"];
    let first = ok(&[&up_args[..], &["--nodes", "3"]].concat(), cluster.dir());
    let brokers = first.as_array().unwrap();
    assert_eq!(brokers.len(), 3);
    for (broker, id) in brokers.iter().zip(1..) {
        assert_eq!(broker["id"], id);
        assert!(is_running(&broker["pid"]), "{broker}");
        for listener in ["quic", "kafka", "http"] {
            assert!(
                broker[listener].as_str().unwrap().starts_with("127.0.0.1:"),
                "{broker}"
            );
        }
    }
    assert_eq!(
        ok(&up_args, cluster.dir()),
        first,
        "a second `up` reports the running brokers"
    );
    let error = fails(&["cluster", "up", "--json"], cluster.dir());
    assert!(error.contains("already running"), "{error}");
    let error = fails(&[&up_args[..], &["--nodes", "2"]].concat(), cluster.dir());
    assert!(error.contains("3 brokers"), "{error}");

    let killed = Command::new("kill")
        .args(["-9", &brokers[0]["pid"].to_string()])
        .status();
    assert!(killed.unwrap().success());
    let stopped = ok(&["cluster", "down", "--json"], cluster.dir());
    assert!(stopped.as_array().unwrap().len() >= 2, "{stopped}");
    assert!(!brokers.iter().any(|broker| is_running(&broker["pid"])));

    let restarted = ok(&up_args, cluster.dir());
    for (before, now) in brokers.iter().zip(restarted.as_array().unwrap()) {
        assert_eq!(before["quic"], now["quic"]);
        assert_ne!(before["pid"], now["pid"]);
    }
}

/// The metadata knows the minimum ISR even if only the broker configuration sets it. The first
/// listed broker is dead, so the client uses another.
#[test]
fn partitions_below_the_broker_minimum_are_reported() {
    let cluster = TestCluster::new();
    let started = ok(&["cluster", "up", "--detach", "--json"], cluster.dir());
    let brokers = started.as_array().unwrap().iter();
    let addresses: Vec<&str> = brokers
        .map(|broker| broker["quic"].as_str().unwrap())
        .collect();
    let run_json = |args: &[&str]| -> Value {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
        let known_brokers = cluster.dir().join("known_brokers");
        command
            .args(args)
            .args(["--json", "--broker", &addresses.join(",")])
            .env("MILLRACE_KNOWN_BROKERS", known_brokers);
        serde_json::from_slice(&command.output().unwrap().stdout).unwrap()
    };
    let pairs = ["--partitions", "3", "--replication-factor", "2"];
    run_json(&[&["topic", "create", "pairs"][..], &pairs].concat());
    let under_min_isr = || run_json(&["cluster", "health"])["partitions"]["under_min_isr"].clone();
    assert_eq!(under_min_isr(), 0);
    let killed = Command::new("kill")
        .args(["-9", &started[0]["pid"].to_string()])
        .status();
    assert!(killed.unwrap().success());
    let is_reported = (0..300).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        under_min_isr()
            .as_u64()
            .is_some_and(|under_min_isr| under_min_isr > 0)
    });
    assert!(is_reported, "a replica of some pair is gone");
}

#[test]
fn a_foreground_cluster_stops_with_the_command() {
    let cluster = TestCluster::new();
    let mut child = millctl(&["cluster", "up", "--json"], cluster.dir())
        .env("MILLRACE_BIN", support::broker_bin())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    let brokers: Value = serde_json::from_str(&line).unwrap();
    let brokers = brokers.as_array().unwrap();
    assert!(brokers.iter().all(|broker| is_running(&broker["pid"])));
    let kill_status = Command::new("kill")
        .args(["-INT", &child.id().to_string()])
        .status();
    assert!(kill_status.unwrap().success());
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert!(!brokers.iter().any(|broker| is_running(&broker["pid"])));
}

#[test]
fn a_directory_without_a_cluster_is_not_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(&["cluster", "down"], dir.path());
    assert_eq!(output.status.code(), Some(3));
}
