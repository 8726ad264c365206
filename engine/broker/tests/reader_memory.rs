//! Tests that free memory is used for readers and released under memory pressure. The broker reads
//! the available memory from files in the kernel's format.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use millrace_testkit::client::{Kafka, batch, records};

const MIB: u64 = 1 << 20;

/// The test timeout. Only a failure reaches it.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Records of a hundredth of a MiB.
const RECORD_LEN: usize = 10_000;
const BATCH_LEN: usize = 90;

struct Broker {
    child: Child,
    kafka: SocketAddr,
    http: SocketAddr,
}

impl Broker {
    fn start(data: &Path, kernel: &Path, settings: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("MILLRACE_") {
                command.env_remove(name);
            }
        }
        for listener in ["--quic", "--kafka", "--http"] {
            command.args([listener, "127.0.0.1:0"]);
        }
        command.env("MILLRACE_TEST_KERNEL", kernel);
        command.args(["--cores", "1"]).args(settings);
        command.arg("--data-dir").arg(data).arg("serve");
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut ready = String::new();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        stdout.read_line(&mut ready).unwrap();
        let address = |listener| {
            let mut words = ready.split_whitespace();
            let address = words.find_map(|word| word.strip_prefix(listener));
            address.unwrap().parse().unwrap()
        };
        Self {
            child,
            kafka: address("kafka="),
            http: address("http="),
        }
    }

    /// A metric of the only shard.
    fn metric(&self, name: &str) -> u64 {
        let mut http = TcpStream::connect(self.http).unwrap();
        http.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .unwrap();
        let mut text = String::new();
        http.read_to_string(&mut text).unwrap();
        let start = format!("millrace_{name}{{");
        let line = text.lines().find(|line| line.starts_with(&start));
        let line = line.unwrap_or_else(|| panic!("no {name} in {text}"));
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // The process may already have exited if the test failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Writes kernel files that report `bytes` of 8 GiB as available.
fn free(kernel: &Path, bytes: u64) {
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

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !is_so() {
        assert!(started_at.elapsed() < TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn readers_have_what_is_free_and_give_it_back() {
    let dir = tempfile::tempdir().unwrap();
    let (data, kernel) = (dir.path().join("data"), dir.path().join("kernel"));
    free(&kernel, 2048 * MIB);
    let broker = Broker::start(&data, &kernel, &[]);
    let mut kafka = Kafka::connect(broker.kafka);
    kafka.topic("t");
    let mut next = 0;
    for _ in 0..50 {
        write_and_read(&mut kafka, &mut next);
    }
    let grown = broker.metric("reader_memory_bytes");
    assert_eq!(grown, 0, "all readers have kept up");
    assert!(!records(&kafka.fetch("t", 0, 0)).is_empty());
    until("the tail grows", || {
        write_and_read(&mut kafka, &mut next);
        broker.metric("tail_bytes") > 60 * MIB
    });
    assert!(broker.metric("reader_memory_bytes") >= 28 * MIB);
    free(&kernel, 0);
    until("it shrinks", || broker.metric("tail_bytes") <= 32 * MIB);
    until("all is given back", || {
        broker.metric("reader_memory_bytes") == 0
    });
    assert!(broker.metric("reader_memory_returned_to_machine_bytes_total") >= 28 * MIB);
    let mut at = 0;
    while at < next {
        let found = records(&kafka.fetch("t", 0, at as i64));
        for (offset, text) in found {
            assert!(offset == at && text == value(at), "record {at}");
            at += 1;
        }
    }
}

#[test]
fn an_explicit_size_ignores_free_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (data, kernel) = (dir.path().join("data"), dir.path().join("kernel"));
    free(&kernel, 2048 * MIB);
    let settings = ["--shard-tail-bytes=4MiB", "--shard-cache-bytes=4MiB"];
    let broker = Broker::start(&data, &kernel, &settings);
    let mut kafka = Kafka::connect(broker.kafka);
    kafka.topic("t");
    let mut next = 0;
    for _ in 0..20 {
        write_and_read(&mut kafka, &mut next);
        assert!(!records(&kafka.fetch("t", 0, 0)).is_empty());
        assert!(broker.metric("tail_bytes") <= 6 * MIB);
    }
    assert_eq!(broker.metric("reader_memory_bytes"), 0);
}
