//! Follows "Grow, shrink and repair a cluster" in docs/operate.md with real brokers. One broker
//! grows to three and then five, the first two are decommissioned, and another is killed. All
//! acknowledged records must remain.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use millctl::broker::{BrokerCommand, BrokerProcess};
use millrace_client::{Client, ConnectOptions, ProducerRecord, TransactionalOptions, Trust};
use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_address;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support;

/// The brokers by number, and their shared state.
struct GrowingCluster {
    dir: TempDir,
    commands: Vec<BrokerCommand>,
    processes: Vec<Option<BrokerProcess>>,
    /// The certificates that `millctl` has seen. A broker presents a different one after joining a
    /// cluster.
    known_brokers: PathBuf,
}

impl GrowingCluster {
    /// Starts broker 0 standalone.
    fn standalone() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let known_brokers = dir.path().join("known_alone");
        let mut cluster = Self {
            dir,
            commands: Vec::new(),
            processes: Vec::new(),
            known_brokers,
        };
        cluster.add(&[]);
        cluster.start(0);
        cluster
    }

    fn add(&mut self, args: &[&str]) {
        let id = self.commands.len();
        let home = self.dir.path().join(format!("broker-{id}"));
        std::fs::create_dir_all(&home).unwrap();
        let common_args = ["--http", "127.0.0.1:0", "--kafka", "none", "--cores", "1"];
        self.commands.push(BrokerCommand {
            bin: support::broker_bin(),
            data_dir: home.join("data"),
            quic: free_address(),
            log_file: home.join("broker.log"),
            args: common_args.iter().chain(args).map(OsString::from).collect(),
        });
        self.processes.push(None);
    }

    fn start(&mut self, id: usize) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (process, _) = runtime.block_on(self.commands[id].start()).unwrap();
        self.processes[id] = Some(process);
    }

    fn stop(&mut self, id: usize) {
        self.processes[id].take().unwrap().stop().unwrap();
    }

    fn kill(&mut self, id: usize) {
        self.processes[id].take().unwrap().kill().unwrap();
    }

    /// Returns the settings of a cluster member that knows only broker `bootstrap_broker`.
    fn member_settings(&self, id: usize, bootstrap_broker: usize, cluster: &str) -> Vec<String> {
        let certs = self.dir.path().join("certs");
        let file = |name: &str| certs.join(name).display().to_string();
        let settings = [
            ("--node-id", id.to_string()),
            ("--cluster-id", cluster.to_owned()),
            (
                "--controller-quorum-voters",
                format!(
                    "{bootstrap_broker}@{}",
                    self.commands[bootstrap_broker].quic
                ),
            ),
            (
                "--tls-certificate-file",
                file(&format!("broker-{id}/cert.pem")),
            ),
            ("--tls-key-file", file(&format!("broker-{id}/key.pem"))),
            ("--tls-ca-file", file("ca.pem")),
        ];
        let settings = settings.into_iter();
        settings
            .flat_map(|(flag, value)| [flag.to_owned(), value])
            .collect()
    }

    fn join(&mut self, bootstrap_broker: usize, cluster: &str) {
        let settings = self.member_settings(self.commands.len(), bootstrap_broker, cluster);
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        self.add(&settings);
        self.start(self.commands.len() - 1);
    }

    /// Turns the standalone broker into a cluster of three voters. Returns the cluster id.
    fn grow_to_three(&mut self) -> String {
        let described = self.json(0, &["cluster", "describe"]).unwrap();
        let cluster = described["cluster_id"].as_str().unwrap().to_owned();
        self.stop(0);

        certs(&self.dir.path().join("certs"), &cluster);
        let settings = self.member_settings(0, 0, &cluster);
        self.commands[0]
            .args
            .extend(settings.iter().map(OsString::from));
        self.known_brokers = self.dir.path().join("known_cluster");
        self.start(0);
        self.wait_for_voters(0, &[0]);
        self.join(0, &cluster);
        self.join(0, &cluster);
        self.wait_for_voters(0, &[0, 1, 2]);
        cluster
    }

    /// Runs `millctl` against a broker and returns its output or error.
    fn millctl(&self, broker: usize, args: &[&str], stdin: &[u8]) -> Result<Vec<u8>, String> {
        let mut child = Command::new(env!("CARGO_BIN_EXE_millctl"))
            .args(args)
            .env("MILLRACE_BROKER", self.commands[broker].quic.to_string())
            .env("MILLRACE_KNOWN_BROKERS", &self.known_brokers)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let _ = child.stdin.take().unwrap().write_all(stdin);
        let output = child.wait_with_output().unwrap();
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    fn ok(&self, broker: usize, args: &[&str], stdin: &[u8]) -> Vec<u8> {
        let result = self.millctl(broker, args, stdin);
        result.unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    fn json(&self, broker: usize, args: &[&str]) -> Option<Value> {
        let args = [args, &["--json"]].concat();
        let printed = self.millctl(broker, &args, b"").ok()?;
        Some(serde_json::from_slice(&printed).unwrap())
    }

    fn wait_for_voters(&self, broker: usize, voters: &[u64]) {
        eventually(&format!("{voters:?} vote"), || {
            let Some(response) = self.json(broker, &["cluster", "voters"]) else {
                return false;
            };
            let members = response["members"].as_array().unwrap().iter();
            let votes = members.filter(|it| it["votes"] == true && it["alive"] == true);
            votes
                .map(|it| it["id"].as_u64().unwrap())
                .eq(voters.iter().copied())
        });
    }

    fn produce(&self, broker: usize, from: u32) {
        let lines: String = (from..from + 100).map(|n| format!("{n}\n")).collect();
        self.ok(broker, &["produce", "orders"], lines.as_bytes());
    }

    /// Writes a record to `payments` in a transaction of the id `till`.
    #[tokio::main(flavor = "current_thread")]
    async fn pay(&self, broker: usize, value: &'static str) {
        let trust = Trust::FirstUse(self.known_brokers.clone());
        let options = ConnectOptions::new(self.commands[broker].quic, trust);
        let client = Client::connect(options).await.unwrap();
        let producer = client.transactional_producer(TransactionalOptions::new("till"));
        let mut producer = producer.await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        let record = ProducerRecord::new(value.to_owned());
        transaction.send("payments", record).await.unwrap();
        transaction.commit().await.unwrap();
        client.close().await;
    }

    fn consume(&self, broker: usize, count: usize) -> Vec<u32> {
        let count = count.to_string();
        let args = [
            "consume", "orders", "--from", "earliest", "--count", &count, "--format", "%v\\n",
        ];
        let printed = String::from_utf8(self.ok(broker, &args, b"")).unwrap();
        printed.lines().map(|line| line.parse().unwrap()).collect()
    }

    /// Returns the last lines of the brokers' logs.
    fn logs(&self) -> String {
        let tail = |command: &BrokerCommand| {
            let text = std::fs::read_to_string(&command.log_file).unwrap_or_default();
            let from = text.len().saturating_sub(4_000);
            let tail = text.get(from..).unwrap_or_default().to_owned();
            format!("--- {}\n{tail}\n", command.log_file.display())
        };
        self.commands.iter().map(tail).collect()
    }
}

impl Drop for GrowingCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

fn certs(dir: &Path, cluster: &str) {
    let created = Command::new(env!("CARGO_BIN_EXE_millctl"))
        .args([
            "certs",
            "--cluster-id",
            cluster,
            "--nodes",
            "0,1,2,3,4",
            "--dir",
        ])
        .arg(dir)
        .output()
        .unwrap();
    assert!(
        created.status.success(),
        "{}",
        String::from_utf8_lossy(&created.stderr)
    );
}

#[test]
fn a_standalone_broker_grows_into_a_cluster_and_is_decommissioned() {
    let mut brokers = GrowingCluster::standalone();
    brokers.ok(0, &["topic", "create", "orders"], b"");
    brokers.produce(0, 0);
    let cluster = brokers.grow_to_three();

    let rejected = brokers
        .millctl(2, &["cluster", "add-voter", "1"], b"")
        .unwrap_err();
    assert!(rejected.contains("is already a voter"), "{rejected}");
    let rejected = brokers
        .millctl(1, &["cluster", "remove-voter", "9"], b"")
        .unwrap_err();
    assert!(rejected.contains("is not a voter"), "{rejected}");

    let replicas = [
        "cluster",
        "reassign",
        "orders",
        "--partition",
        "0",
        "--replicas",
        "0,1,2",
    ];
    brokers.ok(1, &replicas, b"");
    let partition = |broker| {
        let described = brokers.json(broker, &["topic", "describe", "orders"])?;
        Some(described["partitions"][0].clone())
    };
    eventually("all replicas are in sync", || {
        partition(1).is_some_and(|it| it["isr"].as_array().unwrap().len() == 3)
    });
    brokers.produce(1, 100);

    // Later brokers join through a broker other than the first.
    brokers.join(1, &cluster);
    brokers.join(2, &cluster);
    for id in ["0", "1"] {
        brokers.ok(3, &["cluster", "decommission", id, "--timeout", "80"], b"");
    }
    brokers.wait_for_voters(3, &[2, 3, 4]);
    for id in [0, 1] {
        brokers.stop(id);
        let id = id.to_string();
        eventually("the broker is unregistered", || {
            brokers
                .millctl(3, &["cluster", "unregister", &id], b"")
                .is_ok()
        });
    }
    brokers.produce(4, 200);
    let leader = brokers.json(3, &["cluster", "voters"]).unwrap();
    let leader = usize::try_from(leader["leader"].as_u64().unwrap()).unwrap();
    brokers.kill(leader);
    let survivor = (2..5).find(|id| *id != leader).unwrap();
    brokers.ok(survivor, &["topic", "create", "after"], b"");
    brokers.produce(survivor, 300);
    let mut consumed = brokers.consume(survivor, 400);
    consumed.sort_unstable();
    assert!(
        consumed.into_iter().eq(0..400),
        "each acknowledged record is stored once"
    );
}

/// Follows the manual for a broker that has topics, a group and transactions.
#[test]
fn a_standalone_broker_grows_to_three_replicas_of_everything() {
    let mut brokers = GrowingCluster::standalone();
    brokers.ok(0, &["topic", "create", "orders", "--partitions", "6"], b"");
    brokers.ok(0, &["topic", "create", "payments"], b"");
    brokers.produce(0, 0);
    let as_group = [
        "consume", "orders", "--group", "billing", "--from", "earliest", "--count", "100",
        "--format", "%v\\n",
    ];
    brokers.ok(0, &as_group, b"");
    brokers.pay(0, "before");
    let health = |brokers: &GrowingCluster| brokers.json(0, &["cluster", "health"]);
    assert_eq!(health(&brokers).unwrap()["warnings"], json!([]));
    let replicate = ["cluster", "replicate", "--all", "--replication-factor", "3"];
    let rejected = brokers.millctl(0, &replicate, b"").unwrap_err();
    assert!(rejected.contains("needs as many brokers"), "{rejected}");

    brokers.grow_to_three();
    let command = format!("`millctl {}`", replicate.join(" "));
    eventually("health succeeds and names the command", || {
        health(&brokers).is_some_and(|it| it["warnings"].to_string().contains(&command))
    });
    let replicate_with = |extra_args: &[&str]| {
        brokers
            .json(1, &[&replicate[..], extra_args].concat())
            .unwrap()
    };
    assert_eq!(replicate_with(&["--dry-run"])["complete"], false);
    let started = replicate_with(&["--no-wait"]);
    assert!(
        started["reassignments"].as_array().unwrap().len() >= 7,
        "{started}"
    );
    assert_eq!(replicate_with(&["--max-wait", "80"])["complete"], true);
    assert_eq!(replicate_with(&[])["reassignments"], json!([]));
    for topic in [
        "orders",
        "payments",
        "__consumer_offsets",
        "__transaction_state",
    ] {
        let described = brokers.json(1, &["topic", "describe", topic]).unwrap();
        for partition in described["partitions"].as_array().unwrap() {
            assert_eq!(
                partition["isr"].as_array().unwrap().len(),
                3,
                "{topic}: {partition}"
            );
        }
    }
    eventually("the warning is gone", || {
        health(&brokers).is_some_and(|it| it["warnings"] == json!([]))
    });

    brokers.kill(0);
    eventually("other brokers lead all partitions", || {
        let cluster = brokers.json(1, &["cluster", "describe"]);
        cluster.is_some_and(|it| {
            it["brokers"][0]["leaders"] == 0 && it["partitions"]["leaderless"] == 0
        })
    });
    brokers.produce(1, 100);
    let sorted = |mut numbers: Vec<u32>| {
        numbers.sort_unstable();
        numbers
    };
    assert!(sorted(brokers.consume(2, 200)).into_iter().eq(0..200));
    let resumed = String::from_utf8(brokers.ok(1, &as_group, b"")).unwrap();
    let resumed = resumed.lines().map(|line| line.parse().unwrap());
    assert!(
        sorted(resumed.collect()).into_iter().eq(100..200),
        "the group resumes at its offsets"
    );
    let transaction = brokers.json(2, &["transactions", "describe", "till"]);
    assert!(transaction.unwrap().to_string().contains("CompleteCommit"));
    brokers.pay(1, "after");
    let payments = [
        "consume", "payments", "--from", "earliest", "--count", "2", "--format", "%v ",
    ];
    assert_eq!(brokers.ok(2, &payments, b""), b"before after ");
}

/// The list of replicas has several pages, and one page ends within a topic.
#[test]
fn replicate_sees_every_partition_and_rejects_unknown_topics() {
    let brokers = GrowingCluster::standalone();
    for topic in ["a", "b"] {
        brokers.ok(0, &["topic", "create", topic, "--partitions", "7000"], b"");
    }
    let replicate = ["cluster", "replicate", "--replication-factor", "1"];
    let with_arg = |arg: &'static str| [&replicate[..], &[arg]].concat();
    assert_eq!(
        brokers.json(0, &with_arg("--all")).unwrap()["partitions"],
        14_000
    );
    assert_eq!(
        brokers.json(0, &with_arg("b")).unwrap()["partitions"],
        7_000
    );
    let rejected = brokers.millctl(0, &with_arg("missing"), b"").unwrap_err();
    assert!(rejected.contains("'missing'"), "{rejected}");
}

/// Brokers that should join an existing broker, but list each other as initial voters, form a
/// separate cluster while it is down.
#[test]
fn two_clusters_with_one_id_do_not_merge_and_report_the_conflict() {
    let mut brokers = GrowingCluster::standalone();
    brokers.ok(0, &["topic", "create", "orders"], b"");
    brokers.produce(0, 0);
    let described = brokers.json(0, &["cluster", "describe"]).unwrap();
    let cluster = described["cluster_id"].as_str().unwrap().to_owned();
    brokers.stop(0);
    certs(&brokers.dir.path().join("certs"), &cluster);
    brokers.known_brokers = brokers.dir.path().join("known_cluster");

    for _ in 1..=2 {
        brokers.add(&[]);
    }
    let standalone_args = brokers.commands.iter().map(|it| it.args.clone());
    let standalone_args: Vec<Vec<OsString>> = standalone_args.collect();
    let voters = (0..3).map(|id| format!("{id}@{}", brokers.commands[id].quic));
    let voters = voters.collect::<Vec<_>>().join(",");
    for id in 1..=2 {
        let mut settings = brokers.member_settings(id, 0, &cluster);
        settings[5].clone_from(&voters);
        let settings = settings.iter().map(OsString::from);
        brokers.commands[id].args.extend(settings);
        brokers.start(id);
    }
    brokers.wait_for_voters(1, &[1, 2]);
    (1..=2).for_each(|id| brokers.stop(id));

    // Use the configuration that every broker should have had.
    for (id, args) in standalone_args.into_iter().enumerate() {
        let settings = brokers.member_settings(id, 0, &cluster);
        brokers.commands[id].args = args;
        let settings = settings.iter().map(OsString::from);
        brokers.commands[id].args.extend(settings);
    }
    (0..3).for_each(|id| brokers.start(id));
    for broker in 0..3 {
        eventually("the split into two clusters is reported", || {
            let output = brokers.millctl(broker, &["cluster", "health", "--json"], b"");
            let log = std::fs::read_to_string(&brokers.commands[broker].log_file).unwrap();
            output.is_err() && log.contains("two clusters have the id")
        });
    }
    for (broker, count) in [(0, 1), (1, 0), (2, 0)] {
        eventually("each cluster has its own topics", || {
            let topics = brokers.json(broker, &["topic", "list"]);
            topics.is_some_and(|topics| topics.as_array().unwrap().len() == count)
        });
    }
    assert_eq!(brokers.consume(0, 100), (0..100).collect::<Vec<_>>());

    // Follow the advice in the log: the others restart with empty directories.
    for id in 1..=2 {
        brokers.stop(id);
        std::fs::remove_dir_all(&brokers.commands[id].data_dir).unwrap();
    }
    (1..=2).for_each(|id| brokers.start(id));
    brokers.wait_for_voters(2, &[0, 1, 2]);
    eventually("the cluster is healthy", || {
        brokers.millctl(1, &["cluster", "health"], b"").is_ok()
    });
    assert_eq!(brokers.consume(2, 100), (0..100).collect::<Vec<_>>());
}
