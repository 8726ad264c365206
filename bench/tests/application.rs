//! Runs the application clients against a real broker, over both protocols and on workers.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use millrace_bench::report::Report;
use millrace_client::{Client, ConnectOptions, LogId, PartitionId, Trust};
use millrace_engine::config::Layers;
use millrace_engine::{Broker, RunningBroker};
use millrace_testkit::process::{BrokerProcess, Launcher};
use tempfile::{NamedTempFile, TempDir};

struct Cluster {
    broker: RunningBroker,
    directory: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut layers = Layers::default();
        for (key, value) in [
            ("data.dir", directory.path().to_str().unwrap()),
            ("quic", "127.0.0.1:0"),
            ("kafka", "127.0.0.1:0"),
            ("http", "none"),
            ("cores", "1"),
            ("shard.pinned", "false"),
            ("group.initial.rebalance.delay.ms", "0"),
        ] {
            layers = layers.flag(key, value).unwrap();
        }
        Self {
            broker: Broker::start(layers.build().unwrap().config).unwrap(),
            directory,
        }
    }

    fn kafka(&self) -> String {
        format!("--kafka {}", self.broker.kafka().unwrap())
    }

    fn protocols(&self) -> [String; 2] {
        [self.kafka(), format!("--broker {}", self.broker.quic())]
    }

    async fn client(&self) -> Client {
        let trust = Trust::File(self.directory.path().join("tls/cert.pem"));
        Client::connect(ConnectOptions::new(self.broker.quic(), trust))
            .await
            .unwrap()
    }
}

fn spawn(line: &str) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace-bench"));
    command
        .args(line.split_whitespace())
        .env_remove("MILLRACE_BROKER");
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn report(run: Child) -> Report {
    let output = run.wait_with_output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Runs a load that must complete. A busy machine may still miss its rate.
fn complete(line: &str) -> Report {
    let report = report(spawn(&format!("{line} --json")));
    assert!(
        report.errors.is_empty() && report.lost.is_none(),
        "{line}: {report}"
    );
    report
}

fn counts(report: &Report) -> [u64; 2] {
    [report.produced, report.consumed].map(|side| side.map_or(0, |side| side.records))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_for_each_partition_needs_no_metadata_request_of_its_own() {
    const PARTITIONS: u64 = 200;
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    complete(&format!(
        "consume {kafka} --partitions {PARTITIONS} --fill 1MiB"
    ));
    let metrics = cluster.client().await.metrics().await.unwrap();
    let prefix = r#"millrace_kafka_requests_total{shard="0",api="Metadata"} "#;
    let requests = metrics.lines().find_map(|line| line.strip_prefix(prefix));
    let requests: u64 = requests.unwrap().parse().unwrap();
    assert!(requests < PARTITIONS, "{requests}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_group_reads_every_record_once_and_ends_without_lag() {
    let cluster = Cluster::start();
    for protocol in cluster.protocols() {
        let report = complete(&format!(
            "e2e {protocol} --topics 2 --partitions 3 --producers 2 --keys zipf --groups 2 --consumers 2 \
             --transaction 200ms --rebalance-every 800ms --rate 300 --count 600 --warm-up 0s"
        ));
        assert_eq!(counts(&report), [600, 1_200]);
        assert!(report.application.unwrap().events.transactions >= 2);
    }
    let client = cluster.client().await;
    assert_eq!(client.list_groups().await.unwrap(), []);
    let topics = client.metadata(None).await.unwrap().topics;
    assert!(topics.iter().all(|topic| topic.name.starts_with("__")));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_topic_keeps_its_records() {
    let cluster = Cluster::start();
    cluster
        .client()
        .await
        .create_topic("orders", Some(3), &[])
        .await
        .unwrap();
    for protocol in cluster.protocols() {
        let report = complete(&format!(
            "e2e {protocol} --topic orders --count 200 --warm-up 0s --transaction 1s"
        ));
        assert_eq!(counts(&report), [200, 200]);
    }
    for protocol in cluster.protocols() {
        assert_eq!(
            counts(&complete(&format!("consume {protocol} --topic orders"))),
            [0, 400]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_records_are_reported_as_lost() {
    let cluster = Cluster::start();
    let client = cluster.client().await;
    let topic = client.create_topic("orders", Some(1), &[]).await.unwrap();
    // The backlog is never reached, so the consumer stays paused until the signal.
    let run = spawn(&format!(
        "e2e {} --topic orders --rate 200 --backlog 1GiB --warm-up 0s --json",
        cluster.kafka()
    ));
    let log = LogId {
        topic,
        partition: PartitionId(0),
    };
    for _ in 0..600 {
        if client.delete_records(log, None).await.unwrap().0 > 600 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // SAFETY: the call takes no pointer, and the child has not been reaped.
    let sent = unsafe { libc::kill(run.id().cast_signed(), libc::SIGINT) };
    assert_eq!(sent, 0);
    let report = report(run);
    let [produced, consumed] = counts(&report);
    assert!(
        report
            .to_string()
            .contains(&format!("LOST: {} acknowledged", produced - consumed)),
        "{report}"
    );
}

#[test]
fn a_sweep_writes_its_chart_and_an_interval_log() {
    let [page, log] = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let report = complete(&format!(
        "e2e --keys uniform --size 1000 --sweep 200KB,100 --duration 500ms --warm-up 0s --html {} --hlog {}",
        page.path().display(),
        log.path().display()
    ));
    assert!(report.sweep.iter().map(|point| point.rate).eq([100, 200]));
    assert!(
        std::fs::read_to_string(page)
            .unwrap()
            .contains("Latency against throughput")
    );
    let log = std::fs::read(log).unwrap();
    let tags = IntervalLogIterator::new(&log).filter_map(|entry| match entry.unwrap() {
        LogEntry::Interval(interval) => Some(interval.tag()?.to_string()),
        _ => None,
    });
    assert!(tags.eq(["ack", "e2e"]));
}

fn start_worker(secret: &NamedTempFile) -> BrokerProcess {
    Launcher::new(env!("CARGO_BIN_EXE_millrace-bench"))
        .args(["worker", "--secret-file"])
        .arg(secret.path())
        .start()
}

#[test]
fn workers_are_authenticated_aggregated_and_monitored() {
    let cluster = Cluster::start();
    let [secret, other] = [b'a', b'b'].map(|byte| {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(&[byte; 16]).unwrap();
        file
    });
    let (first, second) = (start_worker(&secret), start_worker(&secret));
    let load = format!(
        "{} --workers {},{} --partitions 4 --producers 2 --keys uniform --rate 200 --warm-up 0s --secret-file",
        cluster.kafka(),
        first.address("worker"),
        second.address("worker")
    );
    let rejected = spawn(&format!("produce {load} {}", other.path().display()))
        .wait_with_output()
        .unwrap();
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("authentication failed"));

    let load = format!("{load} {}", secret.path().display());
    let complete_run = complete(&format!("e2e {load} --consumers 2 --count 200"));
    assert_eq!(complete_run.end_to_end_latency.unwrap().count, 200);
    let workers = complete_run.application.unwrap().workers;
    assert!(
        workers
            .iter()
            .all(|worker| worker.produced == 100 && worker.consumed > 0)
    );

    let mut run = spawn(&format!(
        "produce {load} --duration 60s --progress 500ms --json"
    ));
    let mut progress = BufReader::new(run.stderr.take().unwrap()).lines();
    assert!(
        progress
            .next()
            .unwrap()
            .unwrap()
            .contains("records/s produced")
    );
    let caveat = format!(
        "INCOMPLETE: the figures exclude worker {}",
        second.address("worker")
    );
    drop(second);
    let partial = report(run);
    assert!(
        !partial.is_successful() && partial.to_string().contains(&caveat),
        "{partial}"
    );
}

#[test]
fn a_driver_file_fills_batches_of_one_mebibyte() {
    let cluster = Cluster::start();
    let mut driver = NamedTempFile::new().unwrap();
    let address = cluster.broker.kafka().unwrap();
    writeln!(
        driver,
        "driverClass: KafkaBenchmarkDriver\ncommonConfig: bootstrap.servers={address}"
    )
    .unwrap();
    writeln!(
        driver,
        "producerConfig: |\n  batch.size=1048576\n  retries=3"
    )
    .unwrap();
    let report = complete(&format!(
        "run workloads/keyed.yaml --driver {} --topics 1 --partitions 1 --producers 1 --groups 1 --consumers 1 \
         --size 1KiB --rate 1000000 --count 1500 --linger 1h --warm-up 0s",
        driver.path().display()
    ));
    assert_eq!(counts(&report), [1_500, 1_500]);
    assert_eq!(report.application.unwrap().events.batches, 2);
    assert_eq!(report.send_delay.unwrap().count, 1_500);
    assert!(report.notes[0].ends_with("retries"));
    assert!(report.broker_settings.unwrap()["group.initial.rebalance.delay.ms"].contains("0"));
}

#[test]
fn request_counts_exclude_the_warm_up() {
    let cluster = Cluster::start();
    let report = complete(&format!(
        "produce {} --application --batch 1 --rate 100 --warm-up 200ms --count 10",
        cluster.kafka()
    ));
    assert_eq!(report.application.unwrap().events.requests, 10);
}

#[test]
fn an_openmessaging_workload_commits_after_every_fetch() {
    let cluster = Cluster::start();
    let report = complete(&format!(
        "run workloads/keyed.yaml {} --partitions 1 --producers 1 --consumers 1 --rate 50 --count 25 --warm-up 0s",
        cluster.kafka()
    ));
    assert_eq!(report.load["commit interval"], "every fetch");
    // The interval of 5 s would leave only the commit at the end.
    assert!(report.application.unwrap().events.commits > 1);
}

#[test]
fn a_kafka_load_reports_the_stages_and_its_command() {
    let cluster = Cluster::start();
    let line = format!(
        "produce {} --count 5 --warm-up 0s",
        cluster.protocols().join(" ")
    );
    let report = complete(&line);
    assert_eq!(report.broker.unwrap().brokers.len(), 1);
    assert!(
        report
            .command
            .unwrap()
            .starts_with(&format!("millrace-bench {line}"))
    );
}

#[test]
fn a_captured_load_is_replayed_without_its_names() {
    let cluster = Cluster::start();
    let mut load = spawn(&format!(
        "e2e {} --partitions 3 --keys uniform --size 300 --compression lz4 --payload text --acks 1 \
         --rate 200 --duration 1h --warm-up 0s --progress 100ms",
        cluster.kafka()
    ));
    let mut progress = BufReader::new(load.stderr.take().unwrap()).lines();
    progress.find(|line| line.as_ref().unwrap().contains("consumed"));
    // They run in turn, because the samples of one would look like a consumer to the other.
    let capture = |target| spawn(&format!("capture {target} --duration 1s"));
    let files = cluster
        .protocols()
        .map(|target| capture(target).wait_with_output().unwrap());
    load.kill().unwrap();
    load.wait().unwrap();
    // Only Millrace's own statistics have the acks.
    for (output, acks) in files.iter().zip(["acks: all", "acks: 1"]) {
        let file = String::from_utf8_lossy(&output.stdout);
        for part in [
            "partitions: 3",
            "keySize: 4",
            "valueSize: 300",
            "compression: lz4",
            "group-1",
            acks,
        ] {
            assert!(file.contains(part), "{part}: {output:?}");
        }
        assert!(!file.contains("bench-"), "{file}");
    }
    // A second topic without consumers must not count as lost.
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(&files[1].stdout).unwrap();
    writeln!(file, "  - {{partitions: 1, rate: 100, valueSize: 5}}").unwrap();
    let runs = [cluster.kafka(), "--embedded".to_owned()].map(|target| {
        spawn(&format!(
            "run {} {target} --warm-up 0s --duration 300ms --json",
            file.path().display()
        ))
    });
    for report in runs.map(report) {
        let [produced, consumed] = counts(&report);
        assert!(
            consumed > 0 && (29..=31).contains(&(produced - consumed)),
            "{report}"
        );
        assert!(
            report.lost.is_none() && report.errors.is_empty(),
            "{report}"
        );
    }
}
