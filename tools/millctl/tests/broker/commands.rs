//! `millctl` against the real broker, end to end.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;

use crate::support::TestBroker;

fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap()
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

#[test]
fn topics_are_created_listed_described_altered_and_deleted() {
    let broker = TestBroker::start();
    let create = [
        "topic",
        "create",
        "orders",
        "--partitions",
        "3",
        "--config",
        "retention.ms=5000",
    ];
    broker.ok(&create, b"");
    assert!(
        broker
            .fails(5, &create, b"")
            .contains("TOPIC_ALREADY_EXISTS")
    );
    let listed = json(&broker.ok(&["topic", "list", "--json"], b""));
    assert_eq!(listed[0]["name"], "orders");
    assert_eq!(listed[0]["partitions"], 3);
    assert!(text(broker.ok(&["topic", "list"], b"")).starts_with("NAME"));

    let setting = |name: &str| {
        let described = json(&broker.ok(&["topic", "describe", "orders", "--json"], b""));
        let configs = described["configs"].as_array().unwrap().clone();
        configs
            .into_iter()
            .find(|config| config["name"] == name)
            .unwrap()
    };
    assert_eq!(setting("retention.ms")["value"], "5000");
    assert_eq!(setting("retention.ms")["is_default"], false);
    broker.ok(
        &[
            "topic",
            "alter",
            "orders",
            "--partitions",
            "4",
            "--reset",
            "retention.ms",
        ],
        b"",
    );
    assert_eq!(setting("retention.ms")["is_default"], true);
    let offsets = json(&broker.ok(&["offsets", "orders", "--json"], b""));
    assert_eq!(offsets.as_array().unwrap().len(), 4);

    broker.ok(&["topic", "delete", "orders"], b"");
    broker.fails(3, &["topic", "describe", "orders"], b"");
    assert_eq!(
        json(&broker.ok(&["topic", "list", "--json"], b"")),
        Value::Array(vec![])
    );
}

#[test]
fn lines_round_trip_and_survive_a_kill() {
    let mut broker = TestBroker::start();
    broker.ok(&["topic", "create", "lines", "--partitions", "1"], b"");
    let mut input = Vec::new();
    let mut rng = fastrand::Rng::with_seed(1);
    for length in [0, 1, 100, 70_000, 5].into_iter().cycle().take(500) {
        input.extend((0..length).map(|_| match rng.u8(..) {
            b'\n' => b' ',
            other => other,
        }));
        input.push(b'\n');
    }
    broker.ok(&["produce", "lines", "--binary"], &input);
    let consume = ["consume", "lines", "--from", "earliest"];
    assert!(broker.ok(&consume, b"") == input);
    broker.kill();
    broker.restart();
    assert!(broker.ok(&consume, b"") == input);
}

#[test]
fn the_last_line_needs_no_newline_and_every_compression_works() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    for compression in ["none", "gzip", "snappy", "lz4", "zstd"] {
        broker.ok(
            &["produce", "t", "--compression", compression],
            b"one\n\nlast",
        );
    }
    let consumed = broker.ok(&["consume", "t"], b"");
    assert_eq!(text(consumed), "one\n\nlast\n".repeat(5));
}

/// Bytes that Windows editors and shells add to text are stripped unless the user asks to keep
/// them.
#[test]
fn text_encodings_are_converted_to_utf_8() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    let utf16: Vec<u8> = "\u{feff}k:Gr\u{f6}\u{df}e\r\nk:2\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let keyed = ["produce", "t", "--key-separator", ":"];
    broker.ok(&keyed, "\u{feff}k:Gr\u{f6}\u{df}e\r\nk:2\r\n".as_bytes());
    broker.ok(&keyed, &utf16);
    broker.ok(
        &[&keyed[..], &["--encoding", "utf-16le"]].concat(),
        &utf16[2..],
    );
    let format = ["consume", "t", "--format", "[%k=%v]"];
    let expected = "[k=Gr\u{f6}\u{df}e][k=2]".repeat(3);
    assert_eq!(text(broker.ok(&format, b"")), expected);

    // Trailing blank lines are ignored. An earlier blank line is a record without a key.
    broker.ok(&keyed, b"k:a\n\n \r\n");
    let error = broker.fails(1, &keyed, b"k:b\n\nk:c\n");
    assert!(
        error.contains("line 2: the line has no key") && error.contains("1 record was"),
        "{error}"
    );
    let legacy = broker.run(&["produce", "t"], b"a\nGr\xf6\xdfe\n");
    assert!(legacy.status.success());
    let stderr = text(legacy.stderr);
    assert!(stderr.contains("line 2 is not valid UTF-8"), "{stderr}");

    let unmarked = broker.fails(1, &keyed, &utf16[2..]);
    assert!(
        unmarked.contains("line 1: the input looks like UTF-16"),
        "{unmarked}"
    );
    assert!(unmarked.contains("nothing was stored"), "{unmarked}");
    broker.ok(&["topic", "create", "kept", "--partitions", "1"], b"");
    broker.ok(&["produce", "kept", "--keep-cr"], b"a\r\n");
    broker.ok(&["produce", "kept", "--binary"], b"\xef\xbb\xbfb\r\n");
    assert_eq!(
        broker.ok(&["consume", "kept"], b""),
        b"a\r\n\xef\xbb\xbfb\r\n"
    );
}

#[test]
fn records_without_acks_are_still_sent() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    for value in 0..10 {
        broker.ok(
            &["produce", "t", "--acks", "0"],
            value.to_string().as_bytes(),
        );
    }
    let thousand: String = (10..1010).map(|value| format!("{value}\n")).collect();
    broker.ok(&["produce", "t", "--acks", "0"], thousand.as_bytes());
    let consumed = text(broker.ok(&["consume", "t"], b""));
    assert!(
        consumed
            .lines()
            .eq((0..1010).map(|value| value.to_string())),
        "{}",
        consumed.lines().count()
    );
}

/// The commands that a new user runs first.
#[test]
fn a_local_broker_may_be_recreated() {
    let mut broker = TestBroker::start();
    let first = json(&broker.ok(&["topic", "list", "--json"], b""));
    let pinned = json(&broker.ok(&["trust", "list", "--json"], b""));
    broker.stop();
    std::fs::remove_dir_all(broker.data_dir()).unwrap();
    broker.restart();
    let output = broker.run(&["topic", "list", "--json"], b"");
    let stderr = text(output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert_eq!(json(&output.stdout), first);
    assert!(
        stderr.lines().count() == 1 && stderr.contains("new certificate"),
        "{stderr}"
    );
    assert!(broker.run(&["topic", "list"], b"").stderr.is_empty());
    let now = json(&broker.ok(&["trust", "list", "--json"], b""));
    assert_eq!(now[0]["broker"], pinned[0]["broker"]);
    assert_ne!(now[0]["sha256"], pinned[0]["sha256"]);

    let address = now[0]["broker"].as_str().unwrap();
    broker.ok(&["trust", "forget", address], b"");
    assert_eq!(
        json(&broker.ok(&["trust", "list", "--json"], b"")),
        Value::Array(vec![])
    );
    broker.fails(3, &["trust", "forget", address], b"");
}

#[test]
fn support_data_is_collected_in_one_archive() {
    let mut broker = TestBroker::start();
    broker.ok(&["topic", "create", "orders"], b"");
    broker.ok(&["produce", "orders"], b"a record of a customer\n");
    let file = broker.data_dir().with_file_name("support.tar.gz");
    let support = ["support", "--output", file.to_str().unwrap(), "--json"];
    let unpacked = |file: &std::path::Path| {
        let mut bytes = Vec::new();
        let file = std::fs::File::open(file).unwrap();
        flate2::read::GzDecoder::new(file)
            .read_to_end(&mut bytes)
            .unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let report = json(&broker.ok(&support, b""));
    let names = report["files"].as_array().unwrap();
    for name in [
        "version.txt",
        "health.txt",
        "log-sizes.txt",
        "broker-0/metrics.txt",
        "broker-0/settings.txt",
        "broker-0/broker.log",
    ] {
        assert!(
            names.iter().any(|entry| entry == name),
            "{name} in {report}"
        );
    }
    let content = unpacked(&file);
    assert!(content.contains("# --data-dir") && content.contains("orders"));
    assert!(!content.contains("a record of a customer") && !content.contains("PRIVATE KEY"));

    broker.stop();
    let report = json(&broker.ok(&support, b""));
    let missing = report["missing"].as_array().unwrap();
    assert!(
        missing
            .iter()
            .any(|part| part["part"] == "all that a broker tells"),
        "{report}"
    );
    assert!(unpacked(&file).contains("missing: all that a broker tells"));
}

#[test]
fn keys_headers_partitions_and_formats() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "3"], b"");
    let produce = [
        "produce",
        "t",
        "--key-separator",
        ":",
        "--header",
        "a=1",
        "--header",
        "a=2",
        "--partition",
        "2",
    ];
    broker.ok(&produce, b"k:v:w\n:empty\n");
    let format = ["consume", "t", "--format", "%T/%p@%o %k=%v [%h]\\n"];
    assert_eq!(
        text(broker.ok(&format, b"")),
        "t/2@0 k=v:w [a=1,a=2]\nt/2@1 =empty [a=1,a=2]\n"
    );
    let lines = text(broker.ok(&["consume", "t", "--json"], b""));
    let first = json(lines.lines().next().unwrap().as_bytes());
    assert_eq!(
        (&first["key"], &first["value"]),
        (&"k".into(), &"v:w".into())
    );
    assert_eq!(first["headers"][1]["value"], "2");
    let error = broker.fails(1, &["produce", "t", "--key-separator", ":"], b"k:v\nnone\n");
    assert!(error.contains("line 2"), "{error}");
    assert!(error.contains("1 record was stored"), "{error}");
}

#[test]
fn consuming_starts_and_stops_at_the_given_positions() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    broker.ok(&["produce", "t"], b"a\nb\nc\n");
    let consumed = |args: &[&str]| text(broker.ok(&[&["consume", "t"], args].concat(), b""));
    assert_eq!(consumed(&["--from", "1"]), "b\nc\n");
    assert_eq!(consumed(&["--from", "1", "--count", "1"]), "b\n");
    assert_eq!(consumed(&["--from", "latest"]), "");
    assert_eq!(consumed(&["--from", "@0"]), "a\nb\nc\n");
    assert_eq!(
        consumed(&["--from", "2 hours ago", "--timeout", "20s"]),
        "a\nb\nc\n"
    );
    assert_eq!(consumed(&["--from", "@9999-01-01T00:00:00Z"]), "");
    assert_eq!(consumed(&["--count", "0"]), "");
    broker.fails(3, &["consume", "t", "--from", "99"], b"");
    broker.fails(3, &["consume", "t", "--partition", "1"], b"");
    broker.fails(3, &["consume", "nothing"], b"");

    broker.ok(
        &[
            "topic",
            "delete-records",
            "t",
            "--partition",
            "0",
            "--before",
            "2",
        ],
        b"",
    );
    assert_eq!(consumed(&[]), "c\n");
    let offsets = json(&broker.ok(&["offsets", "t", "--json"], b""));
    assert_eq!(offsets[0]["log_start"], 2);
    assert_eq!(offsets[0]["high_watermark"], 3);
}

#[test]
fn follow_prints_new_records_until_interrupted() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "2"], b"");
    let mut consumer = broker
        .millctl(&["consume", "t", "--follow"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(consumer.stdout.take().unwrap()).lines();
    for value in ["first", "second", "third"] {
        broker.ok(&["produce", "t"], value.as_bytes());
        assert_eq!(lines.next().unwrap().unwrap(), value);
    }
    let interrupted = std::process::Command::new("kill")
        .args(["-INT", &consumer.id().to_string()])
        .status()
        .unwrap();
    assert!(interrupted.success());
    assert_eq!(consumer.wait().unwrap().code(), Some(130));
}

/// Stops the member as a service manager would. Without a leave, it would keep its partitions for
/// 45 s.
#[test]
fn a_member_that_is_terminated_leaves_its_group() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t"], b"");
    broker.ok(&["produce", "t"], b"first");
    let mut member = broker
        .millctl(&["consume", "t", "--group", "g", "--follow"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(member.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "first");
    let terminated = std::process::Command::new("kill")
        .arg(member.id().to_string())
        .status()
        .unwrap();
    assert!(terminated.success());
    assert_eq!(member.wait().unwrap().code(), Some(130));
    let group = json(&broker.ok(&["group", "describe", "g", "--json"], b""));
    assert_eq!(group["state"], "Empty");
    assert_eq!(group["offsets"][0]["committed"], 1);
}

#[test]
fn a_broken_pipe_ends_the_command_quietly() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    broker.ok(
        &["produce", "t"],
        &b"a line of some length\n".repeat(200_000),
    );
    let mut child = broker
        .millctl(&["consume", "t"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut start = [0; 22];
    child.stdout.take().unwrap().read_exact(&mut start).unwrap();
    assert_eq!(&start, b"a line of some length\n");
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(141));
    assert_eq!(text(output.stderr), "");
}

#[test]
fn a_line_that_is_too_long_is_reported_and_those_before_it_are_kept() {
    let broker = TestBroker::start();
    let create = [
        "topic",
        "create",
        "t",
        "--partitions",
        "1",
        "--config",
        "max.message.bytes=2000",
    ];
    broker.ok(&create, b"");
    let input = [b"short\n".as_slice(), &[b'x'; 5_000], b"\n"].concat();
    let error = broker.fails(5, &["produce", "t"], &input);
    assert!(error.contains("line 2"), "{error}");
    assert_eq!(text(broker.ok(&["consume", "t"], b"")), "short\n");
    // The size is between the record limit and the batch limit. The client rejects it and reports
    // the line.
    let input = [b"short\n".as_slice(), &[b'x'; 1_990], b"\n"].concat();
    let error = broker.fails(5, &["produce", "t"], &input);
    assert!(error.contains("line 2"), "{error}");
}

#[test]
fn no_response_and_a_changed_certificate_are_connection_errors() {
    let mut broker = TestBroker::start();
    broker.ok(&["topic", "list"], b"");
    let wrong_fingerprint = "00".repeat(32);
    broker.fails(
        4,
        &["topic", "list", "--fingerprint", &wrong_fingerprint],
        b"",
    );
    let error = broker.fails(
        4,
        &[
            "topic",
            "list",
            "--fingerprint",
            &wrong_fingerprint,
            "--json",
        ],
        b"",
    );
    assert_eq!(json(error.as_bytes())["exit_code"], 4);
    let unused = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addresses = format!(
        "{},{}",
        unused.local_addr().unwrap(),
        broker.options().broker
    );
    drop(unused);
    broker.ok(&["topic", "list", "--broker", &addresses], b"");
    broker.fails(2, &["topic", "list", "--broker", ""], b"");
    broker.stop();
    let error = broker.fails(4, &["topic", "list", "--timeout", "1"], b"");
    assert!(
        error.contains("The address comes from MILLRACE_BROKER"),
        "{error}"
    );
}

#[test]
fn a_command_waits_for_a_broker_that_is_starting() {
    let mut broker = TestBroker::start();
    broker.ok(&["topic", "create", "t"], b"");
    broker.ok(&["produce", "t"], b"a\n");
    broker.kill();
    let mut command = broker.millctl(&["consume", "t"]);
    let command = command.stdout(Stdio::piped()).spawn().unwrap();
    // The command's first attempt finds the port closed.
    std::thread::sleep(Duration::from_millis(600));
    broker.restart();
    assert_eq!(command.wait_with_output().unwrap().stdout, b"a\n");
}

#[test]
fn metrics_are_prometheus_text() {
    let broker = TestBroker::start();
    let metrics = text(broker.ok(&["metrics"], b""));
    assert!(metrics.contains("# HELP"), "{metrics}");
}

#[test]
fn latencies_are_shown_by_stage_by_batch_and_by_core() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    broker.ok(&["produce", "t"], b"one\ntwo\n");
    let table = text(broker.ok(&["hist", "--per-shard"], b""));
    for part in ["Since the start", "The last 1m", "append", "shard 0"] {
        assert!(table.contains(part), "{table}");
    }
    let document = json(&broker.ok(&["hist", "--stage", "device", "--json"], b""));
    assert_eq!(document["stages"][0]["stage"], "device");
    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("page.html");
    let arguments = [
        "hist",
        "--format",
        "html",
        "--output",
        page.to_str().unwrap(),
    ];
    assert!(broker.ok(&arguments, b"").is_empty());
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("<svg"), "{page}");
    let slow = json(&broker.ok(&["slow", "--json"], b""));
    assert_eq!(slow["batches"][0]["topic"], "t");
    broker.ok(&["topic", "create", "other"], b"");
    for (option, value, is_listed) in [
        ("--topic", "t", true),
        ("--topic", "other", false),
        ("--since", "1h", true),
        ("--until", "1 hour ago", false),
    ] {
        let slow = json(&broker.ok(&["slow", "--json", option, value], b""));
        assert_eq!(
            slow["batches"][0].is_object(),
            is_listed,
            "{option} {value}"
        );
    }
    let saved = directory.path().join("saved.json");
    let saved = saved.to_str().unwrap();
    broker.fails(2, &["hist", "--compare", saved], b"");
    broker.ok(&["hist", "--save", saved], b"");
    let comparison = json(&broker.ok(&["hist", "--json", "--compare", saved, saved], b""));
    assert_eq!(comparison["rows"][0]["name"], "socket");
    assert_eq!(
        comparison["rows"][0]["before"],
        comparison["rows"][0]["after"]
    );
    let idle = json(&broker.ok(
        &["hist", "--json", "--record", "10ms", "--compare", saved],
        b"",
    ));
    assert!(idle["rows"][0]["before"].is_object() && idle["rows"][0]["after"].is_null());
    let top = text(broker.ok(&["top", "--once"], b""));
    assert!(top.contains("BUSY%") && top.contains("\nall "), "{top}");
    broker.fails(3, &["hist", "--topic", "nothing"], b"");
    broker.fails(2, &["top"], b"");
}

#[test]
fn interactive_lines_are_sent_immediately() {
    let broker = TestBroker::start();
    broker.ok(&["topic", "create", "t", "--partitions", "1"], b"");
    let mut producer = broker
        .millctl(&["produce", "t"])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut consumer = broker
        .millctl(&["consume", "t", "--follow", "--count", "2"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(consumer.stdout.take().unwrap()).lines();
    let mut input = producer.stdin.take().unwrap();
    for line in ["one", "two"] {
        writeln!(input, "{line}").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), line);
    }
    assert!(consumer.wait().unwrap().success());
    drop(input);
    assert!(producer.wait().unwrap().success());
}

#[test]
fn the_files_of_a_stopped_broker_are_dumped_and_verified_and_damage_is_found() {
    let mut broker = TestBroker::start();
    let create = [
        "topic",
        "create",
        "t",
        "--partitions",
        "1",
        "--config",
        "segment.bytes=65536",
    ];
    broker.ok(&create, b"");
    broker.ok(
        &["produce", "t", "--batch-bytes", "8000"],
        &b"0123456789abcdef\n".repeat(20_000),
    );
    let topic = json(&broker.ok(&["topic", "describe", "t", "--json"], b""));
    let log = format!("{}-0", topic["id"].as_str().unwrap());
    let dir = broker.data_dir().to_str().unwrap().to_owned();
    let verify = ["log", "verify", dir.as_str(), "--json"];
    assert!(
        broker
            .fails(1, &verify, b"")
            .contains("a broker is running on")
    );
    broker.kill();

    let verified = json(&broker.ok(&verify, b""));
    let of_log = |verified: &Value| {
        let logs = verified.as_array().unwrap();
        logs.iter()
            .find(|verified| verified["log"] == log.as_str())
            .unwrap()
            .clone()
    };
    let intact = of_log(&verified);
    assert_eq!(intact["records"], 20_000);
    assert!(intact["segments"].as_u64().unwrap() > 1, "{intact}");
    let partition = broker.data_dir().join("logs").join(&log);
    let partition_dir = partition.to_str().unwrap();
    let dumped = broker.ok(&["log", "dump", partition_dir, "--json", "--records"], b"");
    let dumped: Vec<Value> = text(dumped)
        .lines()
        .map(|line| json(line.as_bytes()))
        .collect();
    let kind = |kind: &str| dumped.iter().filter(|line| line["kind"] == kind).count();
    assert_eq!(kind("record"), 20_000);
    assert_eq!(kind("frame") as u64, intact["frames"].as_u64().unwrap());
    assert!(text(broker.ok(&["log", "dump", partition_dir], b"")).contains("footer"));

    let segment = partition.join("00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[5_000] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let output = broker.run(&verify, b"");
    assert_eq!(output.status.code(), Some(6));
    let problem = &of_log(&json(&output.stdout))["problems"][0];
    assert_eq!(problem["file"], "00000000000000000000.log");
    assert!(problem["position"].as_u64().unwrap() <= 5_000, "{problem}");
    broker.fails(3, &["log", "verify", "/nonexistent"], b"");
}
