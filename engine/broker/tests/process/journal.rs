//! Tests partitions that share a journal. Acknowledged records survive a kill, even if the number
//! of cores changes, and are in the partitions' own files after a clean shutdown.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use millrace_kafka::{ApiKey, ListGroupsRequest, Response};
use millrace_testkit::client::{Kafka, PRODUCE, batch, end_of, produce_request, produced, records};
use millrace_testkit::group_client;
use millrace_testkit::poll::eventually;
use millrace_testkit::process::{BrokerProcess, Launcher};

const PARTITIONS: i32 = 40;

fn launcher(directory: &Path, cores: u32) -> Launcher {
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .arg("serve")
        .data_dir(directory.join("data"))
        .ephemeral_ports()
        .args(["--cores", &cores.to_string()])
}

fn start(directory: &Path, cores: u32) -> BrokerProcess {
    launcher(directory, cores)
        .args(["--shard-pinned", "false", "--journal", "on"])
        .args(["--num-partitions", &PARTITIONS.to_string()])
        .start()
}

/// The acknowledged values of each partition, by offset.
#[derive(Default)]
struct AcknowledgedValues {
    values: BTreeMap<i32, BTreeMap<u64, String>>,
    rounds: u32,
}

impl AcknowledgedValues {
    /// Sends a batch to each partition, in one request.
    fn send(&mut self, kafka: &mut Kafka) -> String {
        self.rounds += 1;
        let value = format!("round {}", self.rounds);
        let batches = (0..PARTITIONS).map(|partition| (partition, Some(batch(&[&value]))));
        kafka.send(PRODUCE, produce_request(-1, "t", batches));
        value
    }

    fn receive(&mut self, kafka: &mut Kafka, value: &str) {
        let mut response = produced(kafka.receive(ApiKey::Produce, PRODUCE).1);
        for partition in response.responses.remove(0).partition_responses {
            assert_eq!(partition.error_code, 0, "{:?}", partition.error_message);
            let offset = u64::try_from(partition.base_offset).unwrap();
            let values = self.values.entry(partition.index).or_default();
            let before = values.insert(offset, value.to_owned());
            assert_eq!(before, None, "an offset is assigned once");
        }
    }

    /// Checks that each acknowledged record is at its offset and that none is duplicated.
    fn check(&self, kafka: &mut Kafka) {
        for (partition, values) in &self.values {
            let (mut found, mut next) = (Vec::new(), 0);
            loop {
                let fetched = kafka.fetch("t", *partition, next);
                found.extend(records(&fetched));
                next = end_of(&fetched).try_into().unwrap();
                if next >= fetched.high_watermark {
                    break;
                }
            }
            let by_offset: BTreeMap<u64, String> = found.iter().cloned().collect();
            for (offset, value) in values {
                assert_eq!(by_offset.get(offset), Some(value), "{partition} {offset}");
            }
            let mut all: Vec<&String> = found.iter().map(|(_, value)| value).collect();
            all.sort();
            all.dedup();
            assert_eq!(
                all.len(),
                found.len(),
                "partition {partition} repeats a record"
            );
        }
    }
}

fn journals(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory.join("data/journal")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn journaled_records_survive_a_kill_with_any_core_count() {
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = AcknowledgedValues::default();
    for cores in [1, 1, 2, 1, 5, 5, 3] {
        let broker = start(directory.path(), cores);
        let mut kafka = Kafka::connect(broker.kafka());
        kafka.topic("t");
        acknowledged.check(&mut kafka);
        let first = acknowledged.rounds;
        // The first batches of a log may bypass the journal.
        while broker.metric("millrace_journal_runs_total") < 100 {
            let value = acknowledged.send(&mut kafka);
            acknowledged.receive(&mut kafka, &value);
            assert!(
                acknowledged.rounds < first + 2_000,
                "the journal is not used"
            );
        }
        let sent: Vec<String> = (0..30).map(|_| acknowledged.send(&mut kafka)).collect();
        for value in &sent[..20] {
            acknowledged.receive(&mut kafka, value);
        }
        // Killed with requests in flight.
    }
    let broker = start(directory.path(), 1);
    let mut kafka = Kafka::connect(broker.kafka());
    acknowledged.check(&mut kafka);
    assert_eq!(journals(directory.path()), [] as [String; 0]);
}

/// Starts a broker with two small journals, which `journal = auto` creates for its 200 partitions.
fn start_wide(directory: &Path, cores: u32, arguments: &[&str]) -> BrokerProcess {
    wide_launcher(directory, cores, arguments).start()
}

fn wide_launcher(directory: &Path, cores: u32, arguments: &[&str]) -> Launcher {
    launcher(directory, cores)
        .args(arguments)
        .args(["--shard-pinned", "false", "--shard-memory-bytes", "16MiB"])
        .args(["--num-partitions", "200"])
}

#[test]
fn records_and_groups_of_logs_without_a_folder_survive_a_kill() {
    const GROUPS: usize = 100;
    for (cores_after_kill, adds_disk) in [(2, false), (3, false), (2, true), (3, true)] {
        let directory = tempfile::tempdir().unwrap();
        let mut broker = start_wide(directory.path(), 2, &[]);
        let mut kafka = Kafka::connect(broker.kafka());
        kafka.topic("t");
        broker.wait_for_log("go through a journal");
        let mut acknowledged = AcknowledgedValues::default();
        let value = acknowledged.send(&mut kafka);
        acknowledged.receive(&mut kafka, &value);
        let mut committer = group_client::Kafka::connect(broker.kafka());
        for group in 0..GROUPS {
            committer.commit(&format!("group {group}"), "t", &[(0, 1)]);
        }
        broker.kill();

        let both = format!("--data-dirs={0}/data,{0}/added", directory.path().display());
        let arguments = Vec::from_iter(adds_disk.then_some(both.as_str()));
        let broker = start_wide(directory.path(), cores_after_kill, &arguments);
        let mut kafka = Kafka::connect(broker.kafka());
        let Response::ListGroups(listed) = kafka.call(5, ListGroupsRequest::default()) else {
            panic!("unexpected response");
        };
        assert_eq!((listed.error_code, listed.groups.len()), (0, GROUPS));
        acknowledged.check(&mut kafka);
    }
}

/// Kills a broker that has one batch of each partition only in its `journals`.
fn kill_with_journaled_batches(mut broker: BrokerProcess, journals: usize) -> AcknowledgedValues {
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    eventually("each directory has a journal", || {
        broker.log().matches("go through a journal").count() >= journals
    });
    let mut acknowledged = AcknowledgedValues::default();
    let value = acknowledged.send(&mut kafka);
    acknowledged.receive(&mut kafka, &value);
    broker.kill();
    acknowledged
}

#[test]
fn the_placement_table_is_not_rebuilt_without_a_journal() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    let both = format!("--data-dirs={0}/data,{0}/other", directory.path().display());
    let launcher = || wide_launcher(directory.path(), 1, &[&both]);
    let acknowledged = kill_with_journaled_batches(launcher().start(), 2);

    fs::remove_file(path("data/placement")).unwrap();
    fs::rename(path("other/journal/1000"), path("saved")).unwrap();
    fs::write(path("other/journal/1000"), [0; 8192]).unwrap();
    // The second start finds the incomplete table that the first one has written.
    for _ in 0..2 {
        let mut broker = launcher().spawn();
        broker.wait_for_log("is needed to rebuild the file `placement`");
        assert!(!broker.wait().success());
    }

    fs::rename(path("saved"), path("other/journal/1000")).unwrap();
    let broker = launcher().start();
    acknowledged.check(&mut Kafka::connect(broker.kafka()));
}

#[test]
fn an_older_table_does_not_discard_the_logs_of_a_directory_that_was_offline() {
    // The logs begin again in `second`, which can be offline in turn unless it has the metadata.
    for (second, journals) in [("data", 2), ("third", 3)] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let root = directory.path().display();
        let both = format!("--data-dirs={root}/{second},{root}/other");
        let launcher = || wide_launcher(directory.path(), 1, &[&both]);
        let broker = launcher().start();
        fs::copy(path("data/placement"), path("older")).unwrap();
        let mut acknowledged = kill_with_journaled_batches(broker, journals);

        fs::copy(path("older"), path("data/placement")).unwrap();
        fs::rename(path("other"), path("unmounted")).unwrap();
        let mut broker = launcher().start();
        let mut kafka = Kafka::connect(broker.kafka());
        let value = acknowledged.send(&mut kafka);
        AcknowledgedValues::default().receive(&mut kafka, &value);
        assert!(broker.terminate().success());
        fs::rename(path("unmounted"), path("other")).unwrap();

        if second != "data" {
            fs::rename(path(second), path("unmounted")).unwrap();
            assert!(launcher().start().terminate().success());
            fs::rename(path("unmounted"), path(second)).unwrap();
        }

        // A folder can cause the first refusal, and the journal's other logs then cause the second.
        let mut removed = 0;
        while removed < PARTITIONS / 2 {
            let mut broker = launcher().spawn();
            broker.wait_for_log("records than");
            assert!(!broker.wait().success());
            for entry in fs::read_dir(path("other/logs")).unwrap() {
                let name = entry.unwrap().file_name();
                let copy = path(second).join("logs").join(&name);
                if name != "postponed" && fs::remove_dir_all(copy).is_ok() {
                    removed += 1;
                }
            }
        }
        let broker = launcher().start();
        acknowledged.check(&mut Kafka::connect(broker.kafka()));
    }
}

#[test]
fn older_metadata_does_not_discard_logs_without_a_folder() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    let start = || start_wide(directory.path(), 2, &[]);
    assert!(start().terminate().success());
    let copied = Command::new("cp")
        .arg("-r")
        .args([path("data/metadata"), path("older")])
        .status();
    assert!(copied.unwrap().success());
    let mut broker = start();
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    broker.wait_for_log("go through a journal");
    let mut acknowledged = AcknowledgedValues::default();
    let value = acknowledged.send(&mut kafka);
    acknowledged.receive(&mut kafka, &value);
    broker.kill();

    fs::rename(path("data/metadata"), path("later")).unwrap();
    fs::rename(path("older"), path("data/metadata")).unwrap();
    let mut broker = start();
    eventually("all logs are reported", || {
        broker.log().matches("no deletion is recorded").count() == PARTITIONS as usize
    });
    assert!(broker.terminate().success());

    fs::remove_dir_all(path("data/metadata")).unwrap();
    fs::rename(path("later"), path("data/metadata")).unwrap();
    let broker = start();
    acknowledged.check(&mut Kafka::connect(broker.kafka()));
}

#[test]
fn an_only_replica_stays_closed_while_a_drain_cannot_move_its_records() {
    let directory = tempfile::tempdir().unwrap();
    let broker = start(directory.path(), 1);
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    let produce = |kafka: &mut Kafka, value: &str| {
        kafka.send(
            PRODUCE,
            produce_request(-1, "t", [(0, Some(batch(&[value])))]),
        );
        let mut response = produced(kafka.receive(ApiKey::Produce, PRODUCE).1);
        response.responses.remove(0).partition_responses.remove(0)
    };
    // The large batch is in the log's files, and the last one in the journal.
    let mut end = produce(&mut kafka, &"x".repeat(100_000)).base_offset + 1;
    while broker.metric("millrace_journal_runs_total") == 0 {
        end = produce(&mut kafka, "small").base_offset + 1;
        assert!(end < 2_000, "the journal is not used");
    }
    drop(broker);

    let logs = fs::read_dir(directory.path().join("data/logs")).unwrap();
    let mut folders = logs.map(|entry| entry.unwrap().path());
    let folder = folders
        .find(|it| it.join(format!("{:020}.log", 0)).exists())
        .unwrap();
    let elsewhere = format!("{}99", folder.to_str().unwrap().strip_suffix('0').unwrap());
    fs::rename(&folder, &elsewhere).unwrap();
    let broker = start(directory.path(), 2);
    let response = produce(&mut Kafka::connect(broker.kafka()), "refused");
    let message = format!("{:?}", response.error_message);
    assert!(message.contains("journal/1000"), "{message}");
    drop(broker);

    fs::rename(&elsewhere, &folder).unwrap();
    let broker = start(directory.path(), 2);
    let response = produce(&mut Kafka::connect(broker.kafka()), "next");
    assert_eq!((response.error_code, response.base_offset), (0, end));
}

#[test]
fn a_clean_shutdown_leaves_the_journal_empty() {
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = AcknowledgedValues::default();
    for round in 0..2 {
        let mut broker = start(directory.path(), 1);
        let log = broker.log();
        assert!(!log.contains("the journal holds records"), "{log}");
        let mut kafka = Kafka::connect(broker.kafka());
        kafka.topic("t");
        acknowledged.check(&mut kafka);
        while broker.metric("millrace_journal_runs_total") < 100 {
            let value = acknowledged.send(&mut kafka);
            acknowledged.receive(&mut kafka, &value);
        }
        drop(kafka);
        assert!(broker.terminate().success());
        assert_eq!(journals(directory.path()), ["1000"], "incarnation {round}");
    }
    // The journal is empty and can be removed.
    fs::remove_dir_all(directory.path().join("data/journal")).unwrap();
    let broker = start(directory.path(), 1);
    acknowledged.check(&mut Kafka::connect(broker.kafka()));
}

#[test]
fn an_unreadable_journal_is_reported_and_prevents_startup() {
    let directory = tempfile::tempdir().unwrap();
    let journal = directory.path().join("data/journal/1000");
    assert!(start(directory.path(), 1).terminate().success());
    fs::create_dir_all(journal.parent().unwrap()).unwrap();
    fs::write(&journal, "no journal".repeat(10_000)).unwrap();
    let mut rejected = launcher(directory.path(), 1).spawn();
    assert!(!rejected.wait().success());
    let stderr = rejected.log();
    assert!(
        stderr.contains("journal/1000") && stderr.contains("move it away"),
        "{stderr}"
    );
    fs::remove_file(&journal).unwrap();
    assert!(start(directory.path(), 1).terminate().success());
}
