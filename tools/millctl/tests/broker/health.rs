//! `cluster health` reports exhausted limits, and addresses that lead to different clusters.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_address;

use crate::support::TestBroker;

/// Returns whether the cluster is healthy, and the report.
fn health(broker: &TestBroker, args: &[&str]) -> (bool, String) {
    let output = broker.run(&[&["cluster", "health"], args].concat(), b"");
    let report = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), report)
}

fn limit_open_files(broker: &TestBroker, soft_limit: usize) {
    let limited = Command::new("prlimit")
        .args([
            format!("--pid={}", broker.pid()),
            format!("--nofile={soft_limit}:"),
        ])
        .status();
    assert!(limited.unwrap().success());
}

#[test]
fn exhausted_descriptors_are_not_reported_as_a_full_disk() {
    let broker = TestBroker::start_with(&["--cores", "1"]);
    let create = "topic create t --partitions 1 --config segment.bytes=65536";
    broker.ok(&create.split(' ').collect::<Vec<_>>(), b"");
    broker.ok(&["produce", "t"], b"first");
    limit_open_files(&broker, 0);
    let mut producer = broker.millctl(&["produce", "t"]);
    let mut producer = producer.stdin(Stdio::piped()).spawn().unwrap();
    let records = ("x".repeat(60_000) + "\n").repeat(5);
    let mut input = producer.stdin.take().unwrap();
    input.write_all(records.as_bytes()).unwrap();
    drop(input);
    let report = eventually("a partition that cannot open its next segment", || {
        let (is_healthy, report) = health(&broker, &[]);
        (!is_healthy && report.contains("t-0")).then_some(report)
    });
    assert!(
        report.contains("the limit of 0 open files is reached"),
        "{report}"
    );
    assert!(!report.contains("full"), "{report}");
    limit_open_files(&broker, 1024);
    let report = eventually("a healthy broker", || {
        let (is_healthy, report) = health(&broker, &[]);
        is_healthy.then_some(report)
    });
    assert!(
        report.contains("the limit on open files was last reached"),
        "{report}"
    );
    assert!(producer.wait().unwrap().success());
}

#[test]
fn refused_connections_are_a_warning() {
    let kafka = free_address();
    let address = kafka.to_string();
    let args = [
        "--kafka",
        &address,
        "--cores",
        "1",
        "--max-connections",
        "2",
    ];
    let broker = TestBroker::start_with(&args);
    assert_eq!(
        health(&broker, &[]),
        (true, "the cluster is healthy\n".into())
    );
    let _connections = [(); 3].map(|()| TcpStream::connect(kafka).unwrap());
    eventually("the warning", || {
        let (is_healthy, report) = health(&broker, &[]);
        is_healthy
            && report.contains("a Kafka connection was last refused")
            && report.contains("`max.connections`")
    });
}

#[test]
fn addresses_of_two_clusters_are_unhealthy() {
    let same_id = ["--cores", "1", "--cluster-id", "MkU3OEVBNTcwNTJENDM2Qg"];
    for (args, cause) in [
        (&same_id[..2], "its id is"),
        (&same_id[..], "created separately"),
    ] {
        let brokers = [(); 2].map(|()| TestBroker::start_with(args));
        let [first, second] = brokers.each_ref().map(|it| it.address().to_string());
        let (is_healthy, report) = health(&brokers[0], &["--broker", &format!("{first},{second}")]);
        assert!(
            !is_healthy && report.contains("leads to another cluster"),
            "{report}"
        );
        assert!(report.contains(cause), "{report}");
        // Neither another name of the same broker nor a broker that is down is another cluster.
        let alias = first.replace("127.0.0.1", "localhost");
        let addresses = format!("{first},{alias},{}", free_address());
        let (is_healthy, report) = health(&brokers[0], &["--broker", &addresses]);
        assert!(is_healthy, "{report}");
    }
}
