//! Tests native consumer groups against a real broker: `millctl group`, and members that join,
//! leave and crash.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use millrace_client::{
    Client, CommitMode, GroupConsumer, GroupOptions, PartitionId, ProducerOptions, ProducerRecord,
};
use millrace_testkit::poll::eventually;
use serde_json::Value;

use crate::support::TestBroker;

/// The test timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Short intervals keep the tests fast.
const SETTINGS: [&str; 4] = [
    "--group-consumer-heartbeat-interval-ms",
    "100",
    "--group-consumer-session-timeout-ms",
    "1500",
];

fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap()
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn describe(broker: &TestBroker, group: &str) -> Value {
    json(&broker.ok(&["group", "describe", group, "--json"], b""))
}

/// Returns this numeric field of each row.
fn column(rows: &Value, name: &str) -> Vec<Option<u64>> {
    let rows = rows.as_array().unwrap();
    rows.iter().map(|row| row[name].as_u64()).collect()
}

#[test]
fn a_group_is_listed_described_and_resumed() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "2"], b"");
    assert_eq!(
        json(&broker.ok(&["group", "list", "--json"], b"")),
        Value::Array(vec![])
    );
    broker.fails(3, &["group", "describe", "g"], b"");
    broker.ok(&["produce", "t", "--partition", "0"], b"a\nb\nc\n");
    broker.ok(&["produce", "t", "--partition", "1"], b"d\n");
    let consume = ["consume", "t", "--group", "g"];
    let mut lines: Vec<_> = text(broker.ok(&consume, b""))
        .lines()
        .map(String::from)
        .collect();
    lines.sort_unstable();
    assert_eq!(lines, ["a", "b", "c", "d"]);
    assert_eq!(
        text(broker.ok(&consume, b"")),
        "",
        "all offsets are committed"
    );

    broker.ok(&["produce", "t", "--partition", "0"], b"e\nf\ng\n");
    let described = describe(&broker, "g");
    assert_eq!(described["state"], "Empty");
    assert_eq!(described["type"], "consumer");
    assert_eq!(
        column(&described["offsets"], "committed"),
        [Some(3), Some(1)]
    );
    assert_eq!(
        column(&described["offsets"], "high_watermark"),
        [Some(6), Some(1)]
    );
    assert_eq!(column(&described["offsets"], "lag"), [Some(3), Some(0)]);
    let output = text(broker.ok(&["group", "describe", "g"], b""));
    assert!(
        output.contains("state     Empty") && output.contains("HIGH WATERMARK"),
        "{output}"
    );
    let listed = json(&broker.ok(&["group", "list", "--state", "empty", "--json"], b""));
    assert_eq!(listed[0]["group"], "g");
    let stable = broker.ok(&["group", "list", "--state", "Stable", "--json"], b"");
    assert_eq!(json(&stable), Value::Array(vec![]));

    // Exactly the requested records are committed.
    let consume_one = [&consume[..], &["--count", "1"]].concat();
    assert_eq!(text(broker.ok(&consume_one, b"")), "e\n");
    assert_eq!(text(broker.ok(&consume_one, b"")), "f\n");
    assert_eq!(
        column(&describe(&broker, "g")["offsets"], "committed"),
        [Some(5), Some(1)]
    );
    broker.fails(2, &["consume", "t", "--group", "g", "--from", "3"], b"");
    broker.fails(3, &["consume", "nothing", "--group", "g"], b"");
}

#[test]
fn offsets_are_reset_only_when_confirmed() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "2"], b"");
    broker.ok(&["topic", "create", "u", "--partitions", "1"], b"");
    broker.ok(&["produce", "t", "--partition", "0"], &b"x\n".repeat(10));
    broker.ok(&["produce", "t", "--partition", "1"], &b"x\n".repeat(4));
    broker.ok(&["produce", "u"], &b"x\n".repeat(2));
    for topic in ["t", "u"] {
        broker.ok(&["consume", topic, "--group", "g"], b"");
    }
    let delete = [
        "topic",
        "delete-records",
        "t",
        "--partition",
        "0",
        "--before",
        "2",
    ];
    broker.ok(&delete, b"");
    let committed = || column(&describe(&broker, "g")["offsets"], "committed");
    assert_eq!(committed(), [Some(10), Some(4), Some(2)]);
    let reset = |args: &[&str]| {
        let command = ["group", "reset-offsets", "g", "--json"];
        column(&json(&broker.ok(&[&command, args].concat(), b"")), "new")
    };
    let all_topics = "--all-topics";
    assert_eq!(
        reset(&[all_topics, "--to-earliest"]),
        [Some(2), Some(0), Some(0)]
    );
    assert_eq!(
        committed(),
        [Some(10), Some(4), Some(2)],
        "a dry run changes no offsets"
    );
    assert_eq!(
        reset(&[all_topics, "--shift-by", "-3", "--execute"]),
        [Some(7), Some(1), Some(0)]
    );
    assert_eq!(committed(), [Some(7), Some(1), Some(0)]);
    let reset_partition = |to: &[&str]| reset(&[&["--topic", "t:0", "--execute"], to].concat());
    assert_eq!(reset_partition(&["--to-offset", "5"]), [Some(5)]);
    assert_eq!(reset_partition(&["--to-offset", "99"]), [Some(10)]);
    assert_eq!(reset_partition(&["--to-offset", "0"]), [Some(2)]);
    assert_eq!(
        reset_partition(&["--to-datetime", "1970-01-01T00:00:00Z"]),
        [Some(2)]
    );
    assert_eq!(
        reset_partition(&["--to-datetime", "9999-01-01T00:00:00Z"]),
        [Some(10)]
    );
    assert_eq!(reset_partition(&["--by-duration", "1d"]), [Some(2)]);
    assert_eq!(reset_partition(&["--to-latest"]), [Some(10)]);
    assert_eq!(committed(), [Some(10), Some(1), Some(0)]);
    assert_eq!(
        text(broker.ok(&["consume", "u", "--group", "g"], b"")),
        "x\nx\n"
    );

    // An unused group.
    let new = [
        "group",
        "reset-offsets",
        "new",
        "--topic",
        "u",
        "--to-latest",
        "--execute",
    ];
    broker.ok(&new, b"");
    assert_eq!(
        text(broker.ok(&["consume", "u", "--group", "new"], b"")),
        ""
    );
    broker.fails(
        3,
        &[
            "group",
            "reset-offsets",
            "g",
            "--topic",
            "no",
            "--to-latest",
        ],
        b"",
    );
    broker.fails(
        3,
        &[
            "group",
            "reset-offsets",
            "g",
            "--topic",
            "t:2",
            "--to-latest",
        ],
        b"",
    );
    broker.fails(
        3,
        &["group", "reset-offsets", "no", all_topics, "--to-latest"],
        b"",
    );
    broker.fails(
        3,
        &[
            "group",
            "reset-offsets",
            "no",
            "--topic",
            "u",
            "--shift-by",
            "1",
        ],
        b"",
    );

    broker.ok(
        &[
            "group",
            "delete-offsets",
            "g",
            "--topic",
            "t:1",
            "--topic",
            "u",
        ],
        b"",
    );
    assert_eq!(committed(), [Some(10)]);
    broker.fails(3, &["group", "delete-offsets", "g", "--topic", "u"], b"");
    broker.ok(&["group", "delete", "g"], b"");
    broker.fails(3, &["group", "describe", "g"], b"");
    broker.fails(3, &["group", "delete", "g"], b"");
}

/// A running `millctl consume` group member and its output.
struct ConsumerProcess(Child, std::io::Lines<BufReader<ChildStdout>>);

impl ConsumerProcess {
    fn start(broker: &TestBroker, args: &[&str]) -> Self {
        let command = ["consume", "t", "--group", "g", "--follow"];
        let mut child = broker
            .millctl(&[&command, args].concat())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self(child, lines)
    }

    fn interrupt(mut self) {
        let kill = std::process::Command::new("kill")
            .args(["-INT", &self.0.id().to_string()])
            .status();
        assert!(kill.unwrap().success());
        assert_eq!(self.0.wait().unwrap().code(), Some(130));
    }
}

#[test]
fn instances_share_the_partitions_and_an_active_group_cannot_be_reset() {
    let broker = TestBroker::start_with(&SETTINGS);
    broker.ok(&["topic", "create", "t", "--partitions", "4"], b"");
    let mut first = ConsumerProcess::start(&broker, &["--commit-interval", "50"]);
    broker.ok(&["produce", "t", "--partition", "3"], b"one\n");
    assert_eq!(first.1.next().unwrap().unwrap(), "one");
    let second = ConsumerProcess::start(&broker, &["--instance", "till-1"]);
    let assignment_sizes = |described: &Value| -> Vec<usize> {
        let members = described["members"].as_array().unwrap();
        let partition_count = |member: &Value| {
            member["current"][0]["partitions"]
                .as_array()
                .map_or(0, Vec::len)
        };
        members.iter().map(partition_count).collect()
    };
    let described = eventually("each member has two partitions", || {
        let described = describe(&broker, "g");
        (assignment_sizes(&described) == [2, 2] && described["state"] == "Stable")
            .then_some(described)
    });
    let rows = described["offsets"].as_array().unwrap();
    let readers: BTreeSet<_> = rows
        .iter()
        .map(|row| row["member"].as_str().unwrap())
        .collect();
    assert_eq!(readers.len(), 2);
    assert_eq!(rows[0]["client_id"], "millctl");
    assert_eq!(rows[0]["host"], "/127.0.0.1");
    let members = text(broker.ok(&["group", "describe", "g", "--members"], b""));
    assert!(
        members.contains("till-1") && members.starts_with("MEMBER"),
        "{members}"
    );

    let reset = [
        "group",
        "reset-offsets",
        "g",
        "--topic",
        "t",
        "--to-earliest",
        "--execute",
    ];
    let error = broker.fails(5, &reset, b"");
    assert!(error.contains("2 members"), "{error}");
    broker.fails(5, &["group", "delete", "g"], b"");
    broker.fails(5, &["group", "delete-offsets", "g", "--topic", "t"], b"");

    // Periodic commits are visible while the members run.
    eventually("a commit", || {
        let described = describe(&broker, "g");
        column(&described["offsets"], "committed")[3] == Some(1)
    });
    first.interrupt();
    eventually("one member has all partitions", || {
        assignment_sizes(&describe(&broker, "g")) == [4]
    });
    second.interrupt();
    // A static member remains until its session expires.
    eventually("an empty group", || {
        describe(&broker, "g")["state"] == "Empty"
    });
    broker.ok(&["group", "delete", "g"], b"");
}

/// The members that have seen each record, by partition and offset.
type ReadersByRecord = Arc<Mutex<BTreeMap<(u32, u64), Vec<&'static str>>>>;

/// A member that reads until it is told to stop.
struct Member {
    client: Client,
    task: tokio::task::JoinHandle<GroupConsumer>,
    stop: Arc<tokio::sync::Notify>,
}

impl Member {
    async fn start(broker: &TestBroker, name: &'static str, seen: &ReadersByRecord) -> Self {
        let client = Client::connect(broker.options()).await.unwrap();
        let options = GroupOptions {
            client_id: name.to_owned(),
            ..GroupOptions::new("g")
                .pattern("t.*")
                .commit(CommitMode::Every(Duration::from_millis(100)))
        };
        let mut consumer = client.group_consumer(options).await.unwrap();
        let stop = Arc::new(tokio::sync::Notify::new());
        let (seen, stopped) = (Arc::clone(seen), Arc::clone(&stop));
        let task = tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    next = consumer.next() => next.unwrap().record,
                    () = stopped.notified() => return consumer,
                };
                let position = (next.partition.0, next.offset.0);
                seen.lock().unwrap().entry(position).or_default().push(name);
            }
        });
        Self { client, task, stop }
    }

    async fn stop(self) -> (Client, GroupConsumer) {
        self.stop.notify_one();
        (self.client, self.task.await.unwrap())
    }
}

const PARTITIONS: u32 = 6;

async fn produce(broker: &TestBroker, records: u32) {
    let client = Client::connect(broker.options()).await.unwrap();
    let producer = client
        .producer(ProducerOptions::new("topic"))
        .await
        .unwrap();
    for index in 0..records {
        let record = ProducerRecord::new(format!("{index}"));
        let record = record.to_partition(PartitionId(index % PARTITIONS));
        producer.send(record).await.unwrap();
    }
    producer.close().await;
    client.close().await;
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for: {description}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn wait_for_assignment(broker: &TestBroker, sizes: &[usize]) {
    let client = Client::connect(broker.options()).await.unwrap();
    let started_at = Instant::now();
    loop {
        let group = client.describe_group("g").await.unwrap();
        let partitions = |topic: &millrace_wire::TopicPartitions| topic.partitions.len();
        let mut assignment_sizes: Vec<usize> = group
            .members
            .iter()
            .map(|member| member.current.iter().map(partitions).sum())
            .collect();
        assignment_sizes.sort_unstable();
        if assignment_sizes == sizes {
            return client.close().await;
        }
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for {sizes:?}: {group:?}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Members leave, crash and join, and the broker is killed. Every record is consumed, and committed
/// records are not consumed again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_record_is_seen_when_any_member_leaves() {
    let mut broker = tokio::task::block_in_place(|| TestBroker::start_with(&SETTINGS));
    let client = Client::connect(broker.options()).await.unwrap();
    client
        .create_topic("topic", Some(PARTITIONS), &[])
        .await
        .unwrap();
    client.close().await;
    let seen = ReadersByRecord::default();
    let count = || seen.lock().unwrap().len();
    let leaving = Member::start(&broker, "leaving", &seen).await;
    let crashing = Member::start(&broker, "crashing", &seen).await;
    let staying = Member::start(&broker, "staying", &seen).await;
    wait_for_assignment(&broker, &[2, 2, 2]).await;
    produce(&broker, 1_200).await;
    wait_until("the first part", || count() == 1_200).await;
    let readers: BTreeSet<_> = seen.lock().unwrap().values().flatten().copied().collect();
    assert_eq!(readers.len(), 3, "each member consumed records");

    let (client, consumer) = leaving.stop().await;
    consumer.close().await.unwrap();
    client.close().await;
    wait_for_assignment(&broker, &[3, 3]).await;
    produce(&broker, 600).await;
    wait_until("the second part", || count() == 1_800).await;

    // The member disconnects without leaving, and its session expires.
    let (client, consumer) = crashing.stop().await;
    client.close().await;
    drop(consumer);
    wait_for_assignment(&broker, &[6]).await;
    produce(&broker, 600).await;
    wait_until("the third part", || count() == 2_400).await;

    tokio::task::block_in_place(|| {
        broker.kill();
        broker.restart();
    });
    produce(&broker, 600).await;
    wait_until("the last part", || count() == 3_000).await;
    let (client, consumer) = staying.stop().await;
    consumer.close().await.unwrap();
    client.close().await;

    let client = Client::connect(broker.options()).await.unwrap();
    let committed = client.group_offsets("g", None).await.unwrap();
    assert_eq!(committed.len(), PARTITIONS as usize);
    for offset in committed {
        assert_eq!(offset.committed.unwrap().offset.0, 500);
    }
    let mut last = client
        .group_consumer(GroupOptions::new("g").topic("topic"))
        .await
        .unwrap();
    assert_eq!(last.next_before_end().await.unwrap(), None);
    let lags = last.lag().await.unwrap();
    assert!(lags.iter().all(|lag| lag.lag() == 0), "{lags:?}");
    last.close().await.unwrap();
    client.close().await;

    let seen = seen.lock().unwrap();
    assert!(seen.keys().all(|(_, offset)| *offset < 500));
    let redelivered = seen
        .values()
        .filter(|readers| readers.contains(&"leaving") && readers.len() > 1);
    assert_eq!(
        redelivered.count(),
        0,
        "records committed before the member left were read once"
    );
}
