//! Tests one fault at a time in a real cluster: brokers with a wrong identity, too few live
//! brokers, and the loss of all brokers. The log or `millctl cluster health` must report the fault
//! promptly, and no acknowledged record may be lost. `tools/chaos` injects such faults randomly
//! under load.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use millrace_testkit::poll::eventually_within;
use millrace_testkit::process::{BrokerProcess, Launcher};
use serde_json::Value;
use tempfile::TempDir;

use super::turn::Turn;
use crate::support;

/// The time within which a fault must be reported or repaired.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a test watches for something that must not happen.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// Three brokers that stop when the test ends.
struct TestCluster {
    dir: TempDir,
    brokers: Vec<Value>,
    _turn: Turn,
}

impl TestCluster {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (turn, _) = Turn::create(&dir.path().join("cluster"), &[]);
        let mut cluster = Self {
            dir,
            brokers: Vec::new(),
            _turn: turn,
        };
        cluster.start_cluster();
        cluster
    }

    fn cluster_dir(&self) -> PathBuf {
        self.dir.path().join("cluster")
    }

    fn start_cluster(&mut self) {
        let args = ["cluster", "up", "--nodes", "3", "--detach", "--json"];
        let created = self.local(&args).unwrap();
        assert!(created.status.success(), "{created:?}");
        self.brokers = serde_json::from_slice(&created.stdout).unwrap();
    }

    fn local(&self, args: &[&str]) -> std::io::Result<Output> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
        command.args(args).arg("--dir").arg(self.cluster_dir());
        command.env("MILLRACE_BIN", support::broker_bin()).output()
    }

    /// Returns a `millctl` command for the first broker.
    fn millctl(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
        command
            .args(["--broker", self.brokers[0]["quic"].as_str().unwrap()])
            .args(args)
            .env("XDG_CONFIG_HOME", self.dir.path());
        command
    }

    /// Returns whether the cluster is healthy, and the output of `cluster health`.
    fn health(&self) -> (bool, String) {
        let output = self.millctl(&["cluster", "health"]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.success(), text)
    }

    fn wait_for_health(&self, description: &str, condition: impl Fn(bool, &str) -> bool) {
        eventually_within(TIMEOUT, description, || {
            let (healthy, text) = self.health();
            condition(healthy, &text)
        });
    }

    fn wait_until_healthy(&self) {
        self.wait_for_health("the cluster is healthy", |healthy, _| healthy);
    }

    /// Starts a producer that exits when all in-sync replicas have the lines.
    fn start_producer(&self, topic: &str, lines: &str) -> Child {
        let mut child = self
            .millctl(&["produce", topic])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        input.write_all(lines.as_bytes()).unwrap();
        child
    }

    fn produce(&self, topic: &str, lines: &str) {
        let sent = self.start_producer(topic, lines).wait_with_output();
        assert!(sent.as_ref().unwrap().status.success(), "{sent:?}");
    }

    fn read(&self, topic: &str) -> String {
        let read = ["consume", topic, "--from", "earliest"];
        let read = self.millctl(&read).output().unwrap();
        String::from_utf8(read.stdout).unwrap()
    }

    /// Starts a broker with another broker's settings and these overrides.
    fn extra_broker(&self, template: u32, overrides: &[(&str, &str)]) -> BrokerProcess {
        let config = self
            .cluster_dir()
            .join(format!("broker-{template}/millrace.toml"));
        let data_dir = self.dir.path().join("elsewhere");
        let defaults = [
            ("--data-dir", data_dir.to_str().unwrap()),
            ("--quic", "127.0.0.1:0"),
            ("--kafka", "none"),
            ("--http", "none"),
        ];
        let is_overridden = |key: &str| overrides.iter().any(|(other, _)| *other == key);
        let defaults = defaults.iter().filter(|(key, _)| !is_overridden(key));
        serve(&config)
            .args(
                defaults
                    .chain(overrides)
                    .flat_map(|(key, value)| [key, value]),
            )
            .spawn()
    }

    /// Starts a stopped broker of the cluster.
    fn start(&self, broker: u32) -> BrokerProcess {
        self.start_with(broker, &[])
    }

    /// Starts a stopped broker in its own directory, with additional flags.
    fn start_with(&self, broker: u32, flags: &[&str]) -> BrokerProcess {
        let path = self.cluster_dir().join(format!("broker-{broker}"));
        serve(&path.join("millrace.toml"))
            .args(flags)
            .configure(|command| command.current_dir(&path))
            .spawn()
    }

    fn kill(&self, broker: usize) {
        support::kill(&self.brokers[broker - 1]["pid"].to_string());
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        let _ = self.local(&["cluster", "down", "--json"]);
    }
}

fn serve(config: &Path) -> Launcher {
    Launcher::new(support::broker_bin())
        .args(["serve", "--config"])
        .arg(config)
}

/// Asserts that the broker fails to start with this reason.
fn assert_rejected(mut broker: BrokerProcess, reason: &str) {
    let status = broker.wait();
    assert!(
        !status.success() && broker.log().contains(reason),
        "{status}, expected: {reason}"
    );
}

#[test]
fn a_broker_of_another_cluster_does_not_start() {
    let cluster = TestCluster::new();
    let other = "0123456789abcdef0123456789abcdef";
    let foreign = cluster.extra_broker(3, &[("--cluster-id", other)]);
    assert_rejected(foreign, other);
    cluster.wait_until_healthy();
}

#[test]
fn the_data_of_another_broker_is_not_modified() {
    let cluster = TestCluster::new();
    let data = |id: u32| cluster.cluster_dir().join(format!("broker-{id}/data"));
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let used = cluster.extra_broker(2, &[("--data-dir", &text(&data(2)))]);
    assert_rejected(used, "in use by another broker");
    cluster.kill(3);
    let others = cluster.extra_broker(2, &[("--data-dir", &text(&data(3)))]);
    assert_rejected(
        others,
        "belongs to node.id 3, but this broker is configured as 2",
    );
    let output = cluster.local(&["cluster", "up", "--detach", "--json"]);
    assert!(output.unwrap().status.success());
    cluster.wait_until_healthy();
}

#[test]
fn the_id_of_a_live_broker_cannot_be_taken() {
    let cluster = TestCluster::new();
    let created = cluster.millctl(&["topic", "create", "orders"]).output();
    assert!(created.as_ref().unwrap().status.success(), "{created:?}");
    cluster.produce("orders", "before\n");
    // One of them leads the metadata quorum, so the check cannot rely on asking that broker.
    for number in 1..=3 {
        let data_dir = cluster.dir.path().join(format!("thief-{number}"));
        let duplicate = cluster.extra_broker(number, &[("--data-dir", data_dir.to_str().unwrap())]);
        let rejection = format!("another process is running as broker {number}");
        eventually_within(TIMEOUT, "the duplicate broker is rejected", || {
            duplicate.log().contains(&rejection)
        });
        cluster.wait_until_healthy();
    }
    cluster.produce("orders", "after\n");
    assert_eq!(cluster.read("orders"), "before\nafter\n");
}

/// Corrupts bytes in the middle of a file's data.
fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[used / 2..][..64].fill(0xA5);
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_voter_backs_up_damaged_metadata_and_copies_it_from_the_quorum() {
    let cluster = TestCluster::new();
    let created = cluster.millctl(&["topic", "create", "orders"]).output();
    assert!(created.as_ref().unwrap().status.success(), "{created:?}");
    cluster.produce("orders", "before\n");
    cluster.kill(3);
    let data = cluster.cluster_dir().join("broker-3/data");
    let logs = data.join("metadata/quorum/logs");
    let log = fs::read_dir(&logs).unwrap().next().unwrap().unwrap().path();
    damage(&log.join("00000000000000000000.log"));
    cluster.wait_for_health("the broker is fenced", |_, text| {
        text.contains("broker 3 is fenced")
    });
    cluster.produce("orders", "meanwhile\n");

    let _restarted = cluster.start(3);
    cluster.wait_until_healthy();
    assert!(data.join("metadata/quorum.damaged-2").is_dir());
    assert_eq!(cluster.read("orders"), "before\nmeanwhile\n");
}

/// Writes records to brokers 2 and 3, kills broker 3 and then broker 2, and restarts broker 2 with a
/// corrupt log. Returns that process and the records.
fn corrupt_last_in_sync_replica(
    cluster: &TestCluster,
    options: &str,
    flags: &[&str],
) -> (BrokerProcess, String) {
    for command in [
        &format!("topic create orders --config min.insync.replicas=2 {options}"),
        "cluster reassign orders --partition 0 --replicas 2,3",
    ] {
        let args: Vec<_> = command.split_whitespace().collect();
        let output = cluster.millctl(&args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    // Batches of this size bypass the journal.
    let line = "x".repeat(500_000) + "\n";
    for _ in 0..7 {
        cluster.produce("orders", &line);
    }
    cluster.kill(3);
    cluster.wait_for_health("the broker is fenced", |_, text| {
        text.contains("broker 3 is fenced")
    });
    cluster.kill(2);
    damage_largest_log(cluster, 2);
    let corrupt = cluster.start_with(2, flags);
    eventually_within(TIMEOUT, "the broker waits for an in-sync replica", || {
        corrupt.log().contains("no other in-sync replica")
    });
    (corrupt, line.repeat(7))
}

fn damage_largest_log(cluster: &TestCluster, broker: u32) {
    let logs = fs::read_dir(
        cluster
            .cluster_dir()
            .join(format!("broker-{broker}/data/logs")),
    )
    .unwrap();
    let segments = logs.map(|it| it.unwrap().path().join("00000000000000000000.log"));
    let segment = segments.max_by_key(|it| it.metadata().map_or(0, |it| it.len()));
    damage(&segment.unwrap());
}

#[test]
fn the_last_in_sync_replica_repairs_records_from_an_eligible_replica() {
    for (options, flags) in [
        ("", &[][..]),
        ("", &["--data-dirs", "data,second"]),
        // Delayed delivery adds a companion log.
        ("--config delivery.delay.max.ms=60000", &[]),
    ] {
        let cluster = TestCluster::new();
        let (corrupt, records) = corrupt_last_in_sync_replica(&cluster, options, flags);
        let _eligible = cluster.start(3);
        eventually_within(TIMEOUT, "the damaged log is restored", || {
            corrupt.log().contains("restored from another copy")
        });
        cluster.wait_until_healthy();
        cluster.produce("orders", "after\n");
        assert!(cluster.read("orders") == records + "after\n");
    }
}

#[test]
fn a_batch_that_is_corrupt_on_every_replica_is_the_only_loss() {
    let cluster = TestCluster::new();
    let (first, records) = corrupt_last_in_sync_replica(&cluster, "", &[]);
    damage_largest_log(&cluster, 3);
    let second = cluster.start(3);
    eventually_within(TIMEOUT, "one replica starts its repair", || {
        (first.log() + &second.log()).contains("copying them from its leader")
    });
    cluster.produce("orders", "after\n");
    let (_, others) = records.split_once('\n').unwrap();
    assert!(cluster.read("orders") == format!("{others}after\n"));
}

#[test]
fn a_voter_that_returns_with_an_empty_directory_rejoins_by_itself() {
    let cluster = TestCluster::new();
    cluster
        .millctl(&["topic", "create", "orders"])
        .output()
        .unwrap();
    cluster.produce("orders", "before\n");
    let voters = |cluster: &TestCluster| {
        let listed = cluster.millctl(&["cluster", "voters"]).output().unwrap();
        String::from_utf8(listed.stdout).unwrap()
    };
    // One of the two is a quorum follower, so the leader remembers what it had acknowledged.
    let mut returned = Vec::new();
    for broker in [3, 2] {
        cluster.kill(broker);
        cluster.wait_for_health("the broker is fenced", |_, text| text.contains("is fenced"));
        let data = cluster.cluster_dir().join(format!("broker-{broker}/data"));
        fs::remove_dir_all(data).unwrap();
        returned.push(cluster.start(u32::try_from(broker).unwrap()));
        cluster.wait_until_healthy();
        eventually_within(TIMEOUT, "the broker is a voter again", || {
            !voters(&cluster).contains("learner")
        });
    }
    assert_eq!(cluster.read("orders"), "before\n");
}

#[test]
fn the_last_broker_stays_ready_after_the_others_were_stopped() {
    let cluster = TestCluster::new();
    for broker in [3, 2] {
        let pid = cluster.brokers[broker - 1]["pid"].to_string();
        assert!(Command::new("kill").arg(&pid).status().unwrap().success());
        let status = || fs::read_to_string(format!("/proc/{pid}/status"));
        eventually_within(TIMEOUT, "the process has exited", || {
            status().map_or(true, |it| it.contains("zombie"))
        });
    }
    // Longer than the lease and the isolation timeout together.
    std::thread::sleep(4 * QUIET_PERIOD);
    let listed = cluster.millctl(&["topic", "list"]).output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
    let log = fs::read_to_string(cluster.cluster_dir().join("broker-1/broker.log")).unwrap();
    assert!(!log.contains("clients are disconnected"), "{log}");
}

#[test]
fn a_follower_copies_a_batch_that_is_larger_than_its_memory_budget() {
    let cluster = TestCluster::new();
    let create = [
        "topic",
        "create",
        "large",
        "--config",
        "max.message.bytes=8388608",
    ];
    assert!(cluster.millctl(&create).output().unwrap().status.success());
    cluster.kill(3);
    cluster.wait_for_health("the broker is fenced", |_, text| text.contains("is fenced"));
    cluster.produce("large", &("x".repeat(5 << 20) + "\n"));
    let config = cluster.cluster_dir().join("broker-3/millrace.toml");
    let settings = fs::read_to_string(&config).unwrap();
    fs::write(config, format!("shard.memory.bytes = \"2MiB\"\n{settings}")).unwrap();
    let _small = cluster.start(3);
    cluster.wait_until_healthy();
}

#[test]
fn a_restart_does_not_take_memory_for_each_partition() {
    let cluster = TestCluster::new();
    let create = ["topic", "create", "wide", "--partitions", "300"];
    assert!(cluster.millctl(&create).output().unwrap().status.success());
    let lines: String = (0..1_500).map(|key| format!("{key}:x\n")).collect();
    let mut produce = cluster.millctl(&["produce", "wide", "--key-separator", ":"]);
    let mut producer = produce.stdin(Stdio::piped()).spawn().unwrap();
    producer
        .stdin
        .take()
        .unwrap()
        .write_all(lines.as_bytes())
        .unwrap();
    assert!(producer.wait().unwrap().success());
    cluster.kill(3);
    cluster.wait_for_health("the broker is fenced", |_, text| text.contains("is fenced"));
    let restarted = cluster.start(3);
    cluster.wait_until_healthy();
    let status = fs::read_to_string(format!("/proc/{}/status", restarted.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: u64 = peak.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    assert!(kib < 150 << 10, "{kib} KiB");
}

#[test]
fn nothing_is_acknowledged_until_min_isr_is_restored() {
    let mut cluster = TestCluster::new();
    let create = [
        "topic",
        "create",
        "orders",
        "--config",
        "min.insync.replicas=3",
    ];
    let created = cluster.millctl(&create).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    cluster.produce("orders", "before\n");
    cluster.kill(3);
    cluster.wait_for_health("the under-replicated partition is reported", |_, text| {
        text.contains("broker 3 is fenced")
            && text.contains("orders-0 has fewer in-sync replicas than min.insync.replicas")
    });
    let mut waiting = cluster.start_producer("orders", "meanwhile\n");
    std::thread::sleep(QUIET_PERIOD);
    assert_eq!(
        waiting.try_wait().unwrap(),
        None,
        "the record is not acknowledged"
    );
    assert_eq!(cluster.read("orders"), "before\n");
    cluster.start_cluster();
    let sent = waiting.wait_with_output().unwrap();
    assert!(sent.status.success(), "{sent:?}");
    cluster.wait_until_healthy();
    assert_eq!(cluster.read("orders"), "before\nmeanwhile\n");
}

#[test]
fn a_consumer_resumes_after_a_full_restart_in_the_wrong_order() {
    let cluster = TestCluster::new();
    let create = ["topic", "create", "orders", "--partitions", "3"];
    let created = cluster.millctl(&create).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    let follow = ["consume", "orders", "--follow", "--count", "9"];
    let mut reader = cluster.millctl(&follow);
    reader.stdout(Stdio::piped()).stderr(Stdio::piped());
    let reader = reader.spawn().unwrap();
    let lines = |numbers: std::ops::Range<u32>| -> String {
        numbers.map(|number| format!("{number}\n")).collect()
    };
    cluster.produce("orders", &lines(0..6));
    // The last broker to stop may have data that the others lack.
    for broker in [1, 2, 3] {
        cluster.kill(broker);
    }
    let mut restarted = vec![cluster.start(1)];
    // Its stored metadata shows a healthy cluster.
    cluster.wait_for_health(
        "broker 1 reports that it has not joined",
        |healthy, text| !healthy && text.contains("the responding broker 1 "),
    );
    std::thread::sleep(QUIET_PERIOD);
    restarted.extend([2, 3].map(|broker| cluster.start(broker)));
    cluster.wait_until_healthy();
    cluster.produce("orders", &lines(6..9));
    let read = reader.wait_with_output().unwrap();
    assert!(read.status.success(), "{read:?}");
    let text = String::from_utf8(read.stdout).unwrap();
    let mut consumed: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    consumed.sort_unstable();
    assert_eq!(consumed, (0..9).collect::<Vec<_>>());
    let mut stored: Vec<String> = cluster.read("orders").lines().map(Into::into).collect();
    stored.sort_unstable();
    assert_eq!(stored.len(), 9, "{stored:?}");
}
