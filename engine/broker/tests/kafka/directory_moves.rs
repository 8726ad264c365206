//! Tests AlterReplicaLogDirs, DescribeLogDirs and cordoning on a broker with three directories.

use std::fs;
use std::path::PathBuf;

use millrace_engine::config::{ByteSize, JournalUse, Paths};
use millrace_kafka::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
    DeleteTopicsRequest, DescribeLogDirsRequest, DescribeLogDirsResult, MetadataRequest, Response,
};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;

use crate::client::{Kafka, batch, metadata, records};
use crate::dynamic_settings::{BROKER, alter};
use crate::logins::connect;
use crate::rig::Rig;

const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const CORDONS: &str = "cordoned.log.dirs";

/// A broker whose topic `t` has one partition, initially in directory 0.
struct Broker {
    kafka: Kafka,
    rig: Rig,
    paths: Vec<PathBuf>,
    _root: tempfile::TempDir,
}

impl Broker {
    fn start(settings: &[(&str, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let paths = ["a", "b", "c"].map(|name| root.path().join(name)).to_vec();
        let rig = Rig::start_with(|config| {
            config.data_dirs = Paths(paths.clone());
            // This keeps the journal files small.
            config.shard_memory_bytes = ByteSize(8 << 20);
            config.journal = JournalUse::On;
        });
        let mut broker = Self {
            kafka: connect(&rig),
            rig,
            paths,
            _root: root,
        };
        assert_eq!(broker.create("t", settings), ErrorCode::None);
        broker.move_and_wait(0);
        for offset in 0..100 {
            broker.kafka.produce("t", 0, batch(&[&value(offset)]));
        }
        broker.assert_records(100);
        broker
    }

    fn restart(&mut self) {
        self.rig.shut_down();
        self.rig.restart();
        self.kafka = connect(&self.rig);
    }

    fn create(&mut self, topic: &str, settings: &[(&str, &str)]) -> ErrorCode {
        let configs = settings.iter().chain(&[("segment.bytes", "65536")]);
        let configs = configs.map(|(name, value)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        });
        let broker_ids = vec![self.id()];
        let topics = vec![CreatableTopic {
            name: topic.to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![CreatableReplicaAssignment {
                partition_index: 0,
                broker_ids,
            }],
            configs: configs.collect(),
        }];
        let request = CreateTopicsRequest {
            topics,
            timeout_ms: 60_000,
            validate_only: false,
        };
        let Response::CreateTopics(response) = self.kafka.call(7, request) else {
            panic!("unexpected response")
        };
        ErrorCode::from_i16(response.topics[0].error_code)
    }

    fn id(&mut self) -> i32 {
        metadata(self.kafka.call(12, MetadataRequest::default())).brokers[0].node_id
    }

    fn set(&mut self, name: &str, value: Option<&str>) -> ErrorCode {
        let id = self.id().to_string();
        alter(&mut self.kafka, (BROKER, &id), name, value)
    }

    fn move_to(&mut self, directory: usize) -> ErrorCode {
        let dirs = vec![AlterReplicaLogDir {
            path: self.paths[directory].display().to_string(),
            topics: vec![AlterReplicaLogDirTopic {
                name: "t".to_owned(),
                partitions: vec![0],
            }],
        }];
        let Response::AlterReplicaLogDirs(response) =
            self.kafka.call(2, AlterReplicaLogDirsRequest { dirs })
        else {
            panic!("unexpected response")
        };
        ErrorCode::from_i16(response.results[0].partitions[0].error_code)
    }

    fn move_and_wait(&mut self, directory: usize) {
        assert_eq!(self.move_to(directory), ErrorCode::None);
        self.wait_only_in(directory);
    }

    fn wait_only_in(&mut self, directory: usize) {
        eventually("one copy", || {
            self.copies("t") == [(directory, false)]
                && (0..3).all(|it| it == directory || self.logs_in(it) == 0)
        });
    }

    /// Starts a move that the throttle stops after its first chunk.
    fn begin_stalled_move(&mut self, directory: usize) {
        assert_eq!(self.set(RATE, Some("1")), ErrorCode::None);
        assert_eq!(self.move_to(directory), ErrorCode::None);
        eventually("the future copy", || {
            self.describe()[directory].topics[0].partitions[0].offset_lag > 0
        });
    }

    fn describe(&mut self) -> Vec<DescribeLogDirsResult> {
        let Response::DescribeLogDirs(response) =
            self.kafka.call(5, DescribeLogDirsRequest { topics: None })
        else {
            panic!("unexpected response")
        };
        let paths: Vec<_> = response
            .results
            .iter()
            .map(|it| PathBuf::from(&it.log_dir))
            .collect();
        assert_eq!(paths, self.paths);
        response.results
    }

    /// Returns the directory of each copy, and whether it is a future one.
    fn copies(&mut self, topic: &str) -> Vec<(usize, bool)> {
        let results = self.describe().into_iter().enumerate();
        let copies = results.filter_map(|(index, result)| {
            let found = result.topics.iter().find(|it| it.name == topic)?;
            Some((index, found.partitions[0].is_future_key))
        });
        copies.collect()
    }

    fn logs_in(&self, directory: usize) -> usize {
        self.folders_in(directory).len()
    }

    fn folders_in(&self, directory: usize) -> Vec<fs::DirEntry> {
        let entries = fs::read_dir(self.paths[directory].join("logs"));
        let entries = entries.into_iter().flatten().flatten();
        entries.filter(|it| it.file_name() != "postponed").collect()
    }

    fn assert_records(&mut self, end: u64) {
        let mut next = 0;
        eventually("all records", || {
            let (from, data) = (next, self.kafka.fetch("t", 0, next as i64));
            for record in records(&data).into_iter().filter(|it| it.0 >= from) {
                assert!(record == (next, value(next)), "{} at {next}", record.0);
                next += 1;
            }
            next == end
        });
    }
}

fn value(offset: u64) -> String {
    format!("{offset:>8}").repeat(256)
}

#[test]
fn a_producer_sees_no_error_while_its_partition_and_companions_move() {
    for (setting, logs) in [
        (("write.caching", "false"), 1),
        (("write.caching", "true"), 1),
        (("delivery.delay.max.ms", "60000"), 3),
    ] {
        let mut broker = Broker::start(&[setting]);
        let (mut producer, mut end) = (connect(&broker.rig), 100);
        std::thread::scope(|scope| {
            let mover = scope.spawn(|| [1, 2, 0, 1].map(|it| broker.move_and_wait(it)));
            while !mover.is_finished() && end < 5000 {
                producer.produce("t", 0, batch(&[&value(end)]));
                end += 1;
            }
        });
        assert_eq!(broker.logs_in(1), logs);
        broker.assert_records(end);
        broker.restart();
        broker.wait_only_in(1);
        broker.assert_records(end);
    }
}

#[test]
fn a_throttled_move_shows_twice_and_follows_the_last_request() {
    let mut broker = Broker::start(&[]);
    broker.begin_stalled_move(1);
    assert_eq!(broker.copies("t"), [(0, false), (1, true)]);
    broker.move_and_wait(0);
    broker.begin_stalled_move(1);
    broker.begin_stalled_move(2);
    assert_eq!(broker.copies("t"), [(0, false), (2, true)]);
    assert_eq!(broker.set(RATE, None), ErrorCode::None);
    broker.wait_only_in(2);
    broker.assert_records(100);
}

#[test]
fn a_restart_or_a_deletion_removes_the_future_copy() {
    let mut broker = Broker::start(&[]);
    broker.begin_stalled_move(1);
    let partial = broker.folders_in(1)[0].path();
    broker.rig.shut_down();
    // A crash leaves the copy under one of these names.
    fs::create_dir_all(&partial).unwrap();
    fs::create_dir_all(partial.with_extension("")).unwrap();
    broker.rig.restart();
    broker.kafka = connect(&broker.rig);
    broker.wait_only_in(0);
    broker.assert_records(100);
    broker.begin_stalled_move(2);
    let topic_names = vec!["t".to_owned()];
    broker.kafka.call(
        5,
        DeleteTopicsRequest {
            topic_names,
            timeout_ms: 60_000,
            ..Default::default()
        },
    );
    eventually("the removal", || (0..3).all(|it| broker.logs_in(it) == 0));
}

#[test]
fn an_offline_directory_is_neither_target_nor_source() {
    let mut broker = Broker::start(&[]);
    let fail = |broker: &mut Broker, directory: usize| {
        let path = &broker.paths[directory];
        fs::rename(path, path.with_extension("away")).unwrap();
        eventually("the failure", || {
            broker.describe()[directory].error_code == ErrorCode::KafkaStorageError as i16
        });
    };
    broker.begin_stalled_move(1);
    fail(&mut broker, 1);
    assert_eq!(broker.set(RATE, None), ErrorCode::None);
    assert_eq!(broker.move_to(1), ErrorCode::KafkaStorageError);
    broker.move_and_wait(2);
    broker.assert_records(100);
    fail(&mut broker, 2);
    assert_eq!(broker.move_to(0), ErrorCode::KafkaStorageError);
    assert_eq!(broker.copies("t"), []);
}

#[test]
fn cordoned_directories_serve_their_replicas_and_get_no_new_ones() {
    let mut broker = Broker::start(&[]);
    let [a, b, c] = [0, 1, 2].map(|it| broker.paths[it].display().to_string());
    for invalid in ["/elsewhere", &format!("*,{a}")] {
        assert_eq!(
            broker.set(CORDONS, Some(invalid)),
            ErrorCode::InvalidRequest
        );
    }
    assert_eq!(
        broker.set(CORDONS, Some(&format!("{a},{b}"))),
        ErrorCode::None
    );
    broker.restart();
    let cordoned: Vec<_> = broker.describe().iter().map(|it| it.is_cordoned).collect();
    assert_eq!(cordoned, [true, true, false]);
    assert_eq!(broker.move_to(1), ErrorCode::InvalidReplicaAssignment);
    for topic in ["u", "v", "w"] {
        assert_eq!(broker.create(topic, &[]), ErrorCode::None);
        assert_eq!(broker.copies(topic), [(2, false)]);
    }
    for (all_directories, topic) in [("*", "x"), (&format!("{a},{b},{c}"), "y")] {
        assert_eq!(broker.set(CORDONS, Some(all_directories)), ErrorCode::None);
        assert_eq!(
            broker.create(topic, &[]),
            ErrorCode::InvalidReplicaAssignment
        );
        broker.assert_records(100);
        assert_eq!(broker.set(CORDONS, None), ErrorCode::None);
        assert_eq!(broker.create(topic, &[]), ErrorCode::None);
    }
}
