//! Tests that the broker adapts to cgroup limits, using files in the kernel's format.

use std::fs;

use millrace_client::{Client, ConnectOptions, Trust};
use millrace_net::ServerIdentity;
use millrace_testkit::client::{Kafka, batch, records};
use millrace_testkit::process::{BrokerProcess, Launcher};
use millrace_testrig::consume_all;

/// A control group and a data directory.
struct Container(tempfile::TempDir);

impl Container {
    fn new(memory_mib: u64) -> Self {
        let container = Self(tempfile::tempdir().unwrap());
        container.set("cgroup.controllers", "cpu memory");
        container.set("memory.max", &(memory_mib << 20).to_string());
        container
    }

    fn set(&self, file: &str, text: &str) {
        let group = self.0.path().join("sys/fs/cgroup");
        fs::create_dir_all(&group).unwrap();
        fs::write(group.join(file), text).unwrap();
    }

    fn launcher(&self, settings: &[&str]) -> Launcher {
        Launcher::new(env!("CARGO_BIN_EXE_millrace"))
            .env("MILLRACE_TEST_KERNEL", self.0.path())
            .data_dir(self.0.path().join("data"))
            .ephemeral_ports()
            .args(settings)
            .arg("serve")
    }

    fn start(&self, settings: &[&str]) -> BrokerProcess {
        self.launcher(settings).start()
    }
}

fn shards(broker: &BrokerProcess) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", broker.id())).unwrap();
    let name = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("comm")).ok();
    let names = threads.flatten().filter_map(name);
    let number = |name: String| {
        name.trim()
            .strip_prefix("shard-")?
            .split('-')
            .next()?
            .parse()
            .ok()
    };
    let numbers = names.filter_map(number);
    numbers.max().map_or(0, |last: usize| last + 1)
}

#[test]
fn insufficient_memory_fails_startup_with_a_reason() {
    for (mib, settings, reason) in [
        (48, &[][..], "control group is 48 MiB"),
        (256, &["--cores=16"], "lower or unset cores"),
        (256, &["--shard-memory-bytes=1GiB"], "shard.memory.bytes"),
    ] {
        let container = Container::new(mib);
        let mut broker = container.launcher(settings).spawn();
        assert_eq!(broker.wait().code(), Some(3));
        let log = broker.log();
        assert!(log.contains(reason), "{log}");
    }
}

#[test]
fn a_directory_of_more_shards_opens_under_a_quota_and_a_limit() {
    let container = Container::new(8192);
    let before = container.start(&["--cores=3", "--journal=on", "--num-partitions=6"]);
    let mut kafka = Kafka::connect(before.kafka());
    kafka.topic("t");
    for partition in 0..6 {
        kafka.produce("t", partition, batch(&["kept"]));
    }
    drop(before);
    container.set("cpu.max", "150000 100000");
    container.set("memory.max", &(256 << 20).to_string());
    let after = container.start(&[]);
    assert_eq!(shards(&after), 1);
    let mut kafka = Kafka::connect(after.kafka());
    for partition in 0..6 {
        let fetched = records(&kafka.fetch("t", partition, 0));
        assert_eq!(fetched, [(0, "kept".to_owned())]);
    }
}

#[test]
fn many_producers_and_consumers_stay_within_the_limit() {
    const CLIENTS: i64 = 150;
    const LIMIT_MIB: u64 = 160;
    let container = Container::new(LIMIT_MIB);
    let broker = container.start(&["--cores=1"]);
    Kafka::connect(broker.kafka()).topic("t");
    let large = batch(&[&"x".repeat(1_000_000)]);
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                Kafka::connect(broker.kafka()).produce("t", 0, large.clone());
            });
        }
    });
    std::thread::scope(|scope| {
        for offset in 0..CLIENTS {
            let address = broker.kafka();
            scope.spawn(move || {
                let fetched = Kafka::connect(address).fetch("t", 0, offset);
                assert!(!fetched.records.is_empty());
            });
        }
    });
    let peak = broker.status_kib("VmHWM:") >> 10;
    assert!(peak < LIMIT_MIB, "{peak} MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_consumer_of_many_partitions_stays_within_the_limit() {
    const LIMIT_MIB: u64 = 160;
    let container = Container::new(LIMIT_MIB);
    let broker = container.start(&["--cores=1", "--num-partitions=200"]);
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    let large = batch(&[&"x".repeat(1_000_000)]);
    for partition in 0..200 {
        kafka.produce("t", partition, large.clone());
    }
    let identity = ServerIdentity::in_data_dir(&container.0.path().join("data")).unwrap();
    let mut options =
        ConnectOptions::new(broker.quic(), Trust::Fingerprint(identity.fingerprint().0));
    options.stream_window_bytes = 256 << 10;
    let client = Client::connect(options).await.unwrap();
    assert_eq!(consume_all(&client, "t").await.len(), 200);
    let peak = broker.status_kib("VmHWM:") >> 10;
    assert!(peak < LIMIT_MIB, "{peak} MiB");
}
