//! The procedures of `docs/recovery.md` for a standalone broker.

use std::fs;
use std::process::Command;

use millrace_testkit::poll::eventually;

use crate::support::TestBroker;

fn run(broker: &TestBroker, command: &str, input: &str) -> String {
    let dir = broker.data_dir().to_str().unwrap();
    let args: Vec<_> = command
        .split(' ')
        .map(|it| if it == "DIR" { dir } else { it })
        .collect();
    String::from_utf8(broker.ok(&args, input.as_bytes())).unwrap()
}

/// Writes two records to a new topic, and returns the topic's ID.
fn fill(broker: &TestBroker) -> String {
    run(broker, "topic create orders --partitions 1", "");
    run(broker, "produce orders", "a\nb\n");
    let log = fs::read_dir(broker.data_dir().join("logs")).unwrap().next();
    log.unwrap()
        .unwrap()
        .file_name()
        .to_str()
        .unwrap()
        .replace("-0", "")
}

#[test]
fn missing_metadata_is_moved_back_or_recovered_from_the_logs() {
    let mut broker = TestBroker::start_with(&["--journal", "on"]);
    let id = fill(&broker);
    let (metadata, backup) = (
        broker.data_dir().join("metadata"),
        broker.data_dir().with_file_name("aside"),
    );
    broker.stop();
    fs::rename(&metadata, &backup).unwrap();
    let error = broker.try_start().unwrap_err().to_string();
    assert!(
        error.contains("its metadata is missing") && !metadata.exists(),
        "{error}"
    );
    fs::rename(&backup, &metadata).unwrap();
    broker.restart();
    run(&broker, "produce orders", "c\n");

    broker.kill();
    fs::remove_dir_all(&metadata).unwrap();
    let report = run(&broker, "cluster recover --data-dir DIR", "");
    assert!(
        report.contains(&format!("recovered-{id}")) && !metadata.exists(),
        "{report}"
    );
    run(
        &broker,
        &format!("cluster recover --data-dir DIR --topic {id}=orders --yes"),
        "",
    );
    broker.restart();
    run(&broker, "produce orders", "d\n");
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\nc\nd\n");
}

#[test]
fn logs_that_are_only_in_the_journal_are_recovered() {
    let mut broker = TestBroker::start_with(&["--journal", "on"]);
    fill(&broker);
    let journals = broker.data_dir().join("journal");
    let is_complete = |it: fs::DirEntry| it.path().extension().is_none();
    eventually("the journal is created", || {
        fs::read_dir(&journals).is_ok_and(|it| it.flatten().any(is_complete))
    });
    run(&broker, "topic create wide --partitions 50", "");
    let described = run(&broker, "topic describe wide --json", "");
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    for partition in 0..50 {
        run(
            &broker,
            &format!("produce wide --partition {partition}"),
            "a\n",
        );
    }
    broker.kill();
    fs::remove_dir_all(broker.data_dir().join("metadata")).unwrap();
    let id = described["id"].as_str().unwrap();
    let command = format!("cluster recover --data-dir DIR --topic {id}=wide --yes");
    run(&broker, &command, "");
    broker.restart();
    assert_eq!(run(&broker, "consume wide", ""), "a\n".repeat(50));
}

#[test]
fn a_log_that_older_metadata_lacks_is_kept_until_it_is_adopted_or_purged() {
    for is_adopted in [true, false] {
        let mut broker = TestBroker::start_with(&["--journal", "on"]);
        let (metadata, older) = (
            broker.data_dir().join("metadata"),
            broker.data_dir().with_file_name("older"),
        );
        let copied = Command::new("cp")
            .arg("-a")
            .args([&metadata, &older])
            .status();
        assert!(copied.unwrap().success());
        let id = fill(&broker);
        broker.stop();
        fs::remove_dir_all(&metadata).unwrap();
        fs::rename(&older, &metadata).unwrap();
        broker.restart();
        assert!((0..1000).any(|_| run(&broker, "cluster health", "").contains(&id)));
        broker.stop();

        assert!(run(&broker, "log set-aside DIR", "").starts_with(&id));
        let exported = run(&broker, &format!("log set-aside DIR --export {id}-0"), "");
        let value =
            |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["value_hex"].clone();
        assert_eq!(
            exported.lines().map(value).collect::<Vec<_>>(),
            ["61", "62"]
        );
        if is_adopted {
            run(
                &broker,
                &format!("cluster recover --data-dir DIR --topic {id}=orders --yes"),
                "",
            );
            let dir = broker.data_dir().to_str().unwrap();
            let purged = broker.run(
                &["log", "set-aside", dir, "--purge", &format!("{id}-0")],
                b"",
            );
            assert!(!purged.status.success());
            broker.restart();
            assert_eq!(run(&broker, "consume orders", ""), "a\nb\n");
        } else {
            run(&broker, &format!("log set-aside DIR --purge {id}-0"), "");
            assert_eq!(
                run(&broker, "log set-aside DIR", ""),
                "nothing is set aside\n"
            );
        }
    }
}

#[test]
fn a_missing_folder_is_moved_back_or_reported() {
    let mut broker = TestBroker::start_with(&[]);
    let id = fill(&broker);
    let folder = broker.data_dir().join(format!("logs/{id}-0"));
    let backup = broker.data_dir().with_file_name("aside");
    broker.stop();
    fs::rename(&folder, &backup).unwrap();
    broker.restart();
    run(&broker, "produce orders", "c\n");
    let health = broker.run(&["cluster", "health"], b"");
    let report = String::from_utf8_lossy(&health.stdout);
    assert!(
        report.contains("orders") && report.contains("offset 0 to 1"),
        "{report}"
    );

    broker.stop();
    fs::remove_dir_all(&folder).unwrap();
    fs::remove_dir_all(broker.data_dir().join("high-watermarks")).unwrap();
    fs::rename(&backup, &folder).unwrap();
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\n");
}

#[test]
fn empty_files_beside_the_segments_lose_no_record() {
    let mut broker = TestBroker::start_with(&["--journal", "on"]);
    let id = fill(&broker);
    broker.kill();
    for name in [
        "log-start",
        "log-start.new",
        "lost-records",
        "checkpoint.clean",
        "00000000000000000000.free",
        "00000000000000000000-0.damaged",
        "0-1-0.truncated",
    ] {
        fs::write(broker.data_dir().join(format!("logs/{id}-0/{name}")), "").unwrap();
    }
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\n");
}

#[test]
fn a_zeroed_batch_is_skipped_or_restored_from_a_backup() {
    let mut broker = TestBroker::start_with(&[]);
    let id = fill(&broker);
    run(&broker, "produce orders", "damaged\n");
    run(&broker, "produce orders", "c\n");
    broker.stop();
    let dir = broker.data_dir().to_owned();
    let backup = dir.with_file_name("backup");
    let copied = Command::new("cp").arg("-a").args([&dir, &backup]).status();
    assert!(copied.unwrap().success());
    let segment = dir.join(format!("logs/{id}-0/00000000000000000000.log"));
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(7).position(|it| it == b"damaged").unwrap();
    bytes[at..at + 7].fill(0);
    fs::write(&segment, bytes).unwrap();
    run(&broker, "log repair DIR orders-0 --skip", "");
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\nc\n");

    broker.stop();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&backup, &dir).unwrap();
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\ndamaged\nc\n");
}

#[test]
fn a_damaged_journal_is_restored() {
    let mut broker = TestBroker::start_with(&["--journal", "on"]);
    fill(&broker);
    let backup = broker.data_dir().with_file_name("backup");
    let mut expected = "a\nb\n".to_owned();
    // The journal is created in the background.
    let journal = (0..1000)
        .find_map(|_| {
            run(&broker, "produce orders", "c\n");
            expected += "c\n";
            let files = fs::read_dir(broker.data_dir().join("journal")).ok()?;
            files
                .flatten()
                .map(|it| it.path())
                .find(|it| it.extension().is_none())
        })
        .unwrap();
    broker.kill();
    fs::rename(&journal, &backup).unwrap();
    fs::write(&journal, [1; 8192]).unwrap();
    let error = broker.try_start().unwrap_err().to_string();
    assert!(error.contains("Restore the file"), "{error}");
    fs::rename(&backup, &journal).unwrap();
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), expected);
}

#[test]
fn swapped_folders_are_named_and_served_once_they_are_moved_back() {
    let mut broker = TestBroker::start_with(&[]);
    let orders = broker.data_dir().join(format!("logs/{}-0", fill(&broker)));
    run(&broker, "topic create refunds --partitions 1", "");
    run(&broker, "produce refunds", "r\n");
    let folders = fs::read_dir(broker.data_dir().join("logs")).unwrap();
    let refunds = folders
        .map(|it| it.unwrap().path())
        .find(|it| *it != orders);
    let (refunds, temporary) = (refunds.unwrap(), orders.with_extension("swap"));
    let swap = || {
        for (from, to) in [
            (&orders, &temporary),
            (&refunds, &orders),
            (&temporary, &refunds),
        ] {
            fs::rename(from, to).unwrap();
        }
    };
    broker.stop();
    swap();
    broker.restart();
    for topic in ["orders", "refunds"] {
        assert!(!broker.run(&["consume", topic], b"").status.success());
    }
    wait_for_health(
        &broker,
        &[
            "log of orders-0 cannot be opened",
            "(refunds-0)",
            "(orders-0)",
        ],
    );
    broker.stop();
    swap();
    broker.restart();
    assert_eq!(run(&broker, "consume orders", ""), "a\nb\n");
    assert_eq!(run(&broker, "consume refunds", ""), "r\n");
}

#[test]
fn a_corrupt_last_write_is_reported_until_it_is_purged() {
    let mut broker = TestBroker::start_with(&["--journal", "off"]);
    let id = fill(&broker);
    broker.stop();
    let segment = broker
        .data_dir()
        .join(format!("logs/{id}-0/00000000000000000000.log"));
    let mut bytes = fs::read(&segment).unwrap();
    // Without the header that the shutdown has added, nothing confirms the records.
    let writes = (0..bytes.len())
        .step_by(16)
        .filter(|at| bytes[*at..].starts_with(b"MRW1"));
    let writes = Vec::from_iter(writes);
    for at in writes {
        bytes[at + 20] ^= 1;
    }
    fs::write(&segment, bytes).unwrap();
    broker.restart();
    // The log is recovered on first use.
    run(&broker, "produce orders", "c\n");
    wait_for_health(
        &broker,
        &["orders-0 from offset 0 on is corrupt and set aside"],
    );
    broker.stop();
    let entry = format!("{id}-0/0.0.corrupt");
    assert!(run(&broker, "log set-aside DIR", "").starts_with(&entry));
    let exported = run(&broker, &format!("log set-aside DIR --export {entry}"), "");
    assert_eq!(exported.lines().count(), 2, "{exported}");
    run(&broker, &format!("log set-aside DIR --purge {entry}"), "");
    assert_eq!(
        run(&broker, "log set-aside DIR", ""),
        "nothing is set aside\n"
    );
}

/// Waits until `cluster health` prints all these texts.
fn wait_for_health(broker: &TestBroker, texts: &[&str]) {
    let mut report = String::new();
    for _ in 0..1000 {
        let health = broker.run(&["cluster", "health"], b"");
        report = String::from_utf8_lossy(&health.stdout).into_owned();
        if texts.iter().all(|it| report.contains(it)) {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    panic!("{report}");
}
