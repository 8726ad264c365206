//! Tests that free memory is used for readers and released under memory pressure. The broker reads
//! the available memory from files in the kernel's format.

use std::fs;
use std::path::Path;

use millrace_testkit::client::{Kafka, batch, records};
use millrace_testkit::poll::eventually;
use millrace_testkit::process::{BrokerProcess, Launcher};

const MIB: u64 = 1 << 20;

/// Records of a hundredth of a MiB.
const RECORD_LEN: usize = 10_000;
const BATCH_LEN: usize = 90;

fn start(data: &Path, kernel: &Path, settings: &[&str]) -> BrokerProcess {
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .env("MILLRACE_TEST_KERNEL", kernel)
        .data_dir(data)
        .ephemeral_ports()
        .args(["--cores", "1"])
        .args(settings)
        .arg("serve")
        .start()
}

/// A metric of the only shard.
fn metric(broker: &BrokerProcess, name: &str) -> u64 {
    let text = broker.metrics();
    let start = format!("millrace_{name}{{");
    let line = text.lines().find(|line| line.starts_with(&start));
    let line = line.unwrap_or_else(|| panic!("no {name} in {text}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Writes kernel files that report `bytes` of 8 GiB as available.
fn set_available_memory(kernel: &Path, bytes: u64) {
    let text = format!("MemTotal: 8388608 kB\nMemAvailable: {} kB\n", bytes / 1024);
    fs::create_dir_all(kernel.join("proc")).unwrap();
    // Replace the file atomically, because a partial file would report another value.
    fs::write(kernel.join("proc/next"), text).unwrap();
    fs::rename(kernel.join("proc/next"), kernel.join("proc/meminfo")).unwrap();
}

fn value(number: u64) -> String {
    format!("{number:010}").repeat(RECORD_LEN / 10)
}

/// Appends a batch, and reads it again.
fn write_and_read(kafka: &mut Kafka, next: &mut u64) {
    let values: Vec<String> = (*next..*next + BATCH_LEN as u64).map(value).collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    let offset = kafka.produce("t", 0, batch(&values));
    assert_eq!(offset as u64, *next);
    assert!(!records(&kafka.fetch("t", 0, offset)).is_empty());
    *next += BATCH_LEN as u64;
}

#[test]
fn readers_use_free_memory_and_release_it() {
    let dir = tempfile::tempdir().unwrap();
    let (data, kernel) = (dir.path().join("data"), dir.path().join("kernel"));
    set_available_memory(&kernel, 2048 * MIB);
    let broker = start(&data, &kernel, &[]);
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    let mut next = 0;
    for _ in 0..50 {
        write_and_read(&mut kafka, &mut next);
    }
    let grown = metric(&broker, "reader_memory_bytes");
    assert_eq!(grown, 0, "all readers have kept up");
    assert!(!records(&kafka.fetch("t", 0, 0)).is_empty());
    eventually("the tail grows", || {
        write_and_read(&mut kafka, &mut next);
        metric(&broker, "tail_bytes") > 60 * MIB
    });
    assert!(metric(&broker, "reader_memory_bytes") >= 28 * MIB);
    set_available_memory(&kernel, 0);
    eventually("the tail shrinks", || {
        metric(&broker, "tail_bytes") <= 32 * MIB
    });
    eventually("all memory is released", || {
        metric(&broker, "reader_memory_bytes") == 0
    });
    assert!(metric(&broker, "reader_memory_returned_to_machine_bytes_total") >= 28 * MIB);
    let mut at = 0;
    while at < next {
        let fetched = records(&kafka.fetch("t", 0, at as i64));
        for (offset, text) in fetched {
            assert!(offset == at && text == value(at), "record {at}");
            at += 1;
        }
    }
}

#[test]
fn an_explicit_size_ignores_free_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (data, kernel) = (dir.path().join("data"), dir.path().join("kernel"));
    set_available_memory(&kernel, 2048 * MIB);
    let settings = ["--shard-tail-bytes=4MiB", "--shard-cache-bytes=4MiB"];
    let broker = start(&data, &kernel, &settings);
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    let mut next = 0;
    for _ in 0..20 {
        write_and_read(&mut kafka, &mut next);
        assert!(!records(&kafka.fetch("t", 0, 0)).is_empty());
        assert!(metric(&broker, "tail_bytes") <= 6 * MIB);
    }
    assert_eq!(metric(&broker, "reader_memory_bytes"), 0);
}
