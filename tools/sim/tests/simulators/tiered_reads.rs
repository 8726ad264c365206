//! Reads from a slow or failing bucket, in virtual time.

use std::time::Duration;

use millrace_engine::planted::{Planted, plant};
use millrace_kafka::*;
use millrace_model::TransactionResult::Abort;
use millrace_model::{BatchHeader, ErrorCode, Timestamp};
use millrace_sim::brokers::requests;
use millrace_sim::brokers::tiering::{Script, healthy};
use millrace_tier::memory::Faults;

use crate::tiered_replicas::outage;

const SECOND: Duration = Duration::from_secs(1);
const TOPIC: &str = "cold";
const EARLIEST_LOCAL: i64 = -4;

/// A cluster with a further topic on broker 1, whose record at offset N has the timestamp 10 N.
struct ColdCluster(Script);

impl ColdCluster {
    /// Writes batches of one record to each partition, and waits for their eviction.
    fn start(broker_settings: &str, partitions: i32, batches: i64, len: usize) -> Self {
        let broker_settings = format!("auto.replica.rebalance.enable = false\n{broker_settings}");
        let cold = Self(Script::start_with(1, &[1], &[], &broker_settings));
        let settings = [
            ("remote.storage.enable", "true"),
            ("retention.ms", "-1"),
            ("local.retention.bytes", "0"),
            ("segment.ms", "400"),
        ];
        let request = requests::create_topic_on(TOPIC, partitions, &[1], &settings);
        cold.0.call(1, 5, request);
        (0..batches).for_each(|offset| cold.produce(0..partitions, offset, len));
        cold.0.until("all records are evicted", || {
            cold.0.advance(SECOND);
            cold.list(partitions, EARLIEST_LOCAL, 0)
                .iter()
                .all(|it| it.offset == batches)
        });
        cold.0.advance(3 * SECOND);
        cold
    }

    fn produce(&self, partitions: std::ops::Range<i32>, offset: i64, len: usize) {
        let batch = requests::batch(None, Some(&vec![7; len]), Timestamp(10 * offset));
        let request = ProduceRequest {
            timeout_ms: 30_000,
            ..requests::produce(TOPIC, partitions, batch)
        };
        let response = ProduceRequest::response(self.0.call(1, 9, request));
        for result in &response.responses[0].partition_responses {
            assert_eq!((result.error_code, result.base_offset), (0, offset));
        }
    }

    fn list(
        &self,
        partitions: i32,
        timestamp: i64,
        timeout_ms: i32,
    ) -> Vec<ListOffsetsPartitionResponse> {
        let request = ListOffsetsRequest {
            timeout_ms,
            ..requests::list_offsets(TOPIC, 0..partitions, -1, timestamp)
        };
        let mut response = ListOffsetsRequest::response(self.0.call(1, 11, request));
        response.topics.remove(0).partitions
    }

    /// Fetches with a wait of 10 ms, and advances the position of each partition that has one.
    /// Returns the time taken.
    fn fetch(&self, positions: &mut [i64]) -> Duration {
        let offsets = (0..).zip(positions.iter().copied());
        let offsets = offsets.filter(|(_, offset)| *offset >= 0);
        let request = FetchRequest {
            max_wait_ms: 10,
            max_bytes: 50 << 20,
            ..requests::fetch(TOPIC, offsets, 1 << 20)
        };
        let started_at = self.0.world.age();
        let response = FetchRequest::response(self.0.call(1, 11, request));
        for data in &response.responses[0].partitions {
            assert_eq!(data.error_code, 0);
            let (bytes, mut at) = (data.records.chunks().concat(), 0);
            let position = &mut positions[data.partition_index as usize];
            while at < bytes.len() {
                let header = BatchHeader::parse(&bytes[at..]).unwrap();
                assert_eq!(header.base_offset.0, *position as u64);
                (at, *position) = (at + header.len, *position + 1);
            }
        }
        self.0.world.age() - started_at
    }

    /// Reads the first partition and returns the time taken.
    fn read_to(&self, end: i64) -> Duration {
        let (mut position, started_at) = ([0], self.0.world.age());
        self.0.until("all records are read", || {
            self.fetch(&mut position);
            position == [end]
        });
        self.0.world.age() - started_at
    }

    fn set_latency(&self, latency: Duration) {
        self.0.bucket().set_faults(Faults {
            latency: latency..latency + SECOND / 1000,
            ..healthy()
        });
    }
}

fn gets(cluster: &Script) -> u64 {
    cluster.bucket().requests().gets
}

fn code(cluster: &Script, broker: u32, from: u64) -> ErrorCode {
    ErrorCode::from_i16(cluster.fetch(broker, from).error_code)
}

#[test]
fn a_timestamp_lookup_through_a_page_takes_four_requests() {
    let cold = ColdCluster::start("", 1, 530, 17 << 10);
    assert!(
        cold.0
            .bucket()
            .keys()
            .iter()
            .any(|key| key.contains(".page"))
    );
    for (time, offset) in [(1_001, 101), (0, 0), (5_290, 529), (5_291, -1), (-3, 529)] {
        let before = gets(&cold.0);
        let found = &cold.list(1, time, 0)[0];
        assert_eq!((found.error_code, found.offset), (0, offset));
        assert!(gets(&cold.0) - before <= 4);
    }
    cold.read_to(530);
}

#[test]
fn searches_run_concurrently_and_outlive_their_timeout() {
    let cold = ColdCluster::start("remote.list.offsets.request.timeout.ms = 300", 20, 2, 100);
    cold.set_latency(SECOND / 2);
    for timeout_ms in [0, 100] {
        assert!(
            cold.list(20, 5, timeout_ms)
                .iter()
                .all(|it| it.error_code == ErrorCode::RequestTimedOut as i16)
        );
    }
    assert!(cold.list(20, -2, 1).iter().all(|it| it.offset == 0));
    assert!(
        cold.list(20, 5, 1_400)
            .iter()
            .all(|it| (it.offset, it.timestamp) == (1, 10))
    );
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn five_hundred_cold_partitions_all_advance_and_do_not_delay_a_hot_one() {
    let cold = ColdCluster::start("", 501, 1, 6 << 10);
    cold.set_latency(2 * SECOND);
    let mut positions = vec![0; 501];
    positions[500] = 1;
    assert!(
        cold.fetch(&mut positions) >= SECOND / 2,
        "remote.fetch.max.wait.ms applies"
    );
    cold.0.until("all partitions are read", || {
        let hot = positions[500];
        cold.produce(500..501, hot, 10);
        assert!(cold.fetch(&mut positions) < SECOND / 10);
        assert_eq!(positions[500], hot + 1);
        assert!(cold.0.remote_cache_bytes(1) <= 768 << 10);
        cold.0.advance(SECOND / 2);
        !positions.contains(&0)
    });
}

#[test]
fn a_paused_consumer_sends_no_requests_and_releases_memory() {
    let cold = ColdCluster::start("", 40, 1, 100 << 10);
    let mut paused = [0; 39];
    cold.fetch(&mut paused);
    cold.0.advance(SECOND);
    let before = gets(&cold.0);
    cold.0.advance(10 * SECOND);
    assert_eq!(gets(&cold.0), before);

    let mut other = [-1; 40];
    other[39] = 0;
    (0..4).for_each(|_| _ = cold.fetch(&mut other));
    assert_eq!(other[39], 1);
    cold.0
        .until("the slow consumer has read all partitions", || {
            cold.fetch(&mut paused);
            cold.0.advance(4 * SECOND);
            !paused.contains(&0)
        });
}

#[test]
fn read_ahead_crosses_objects_and_loads_each_once() {
    let cold = ColdCluster::start("shard.cache.bytes = \"32MiB\"", 1, 80, 17 << 10);
    cold.set_latency(SECOND);
    let before = gets(&cold.0);
    assert!(cold.read_to(80) < 16 * SECOND);
    assert_eq!(gets(&cold.0) - before, 81);
}

#[test]
fn the_fetch_quota_limits_cold_reads() {
    let cold = ColdCluster::start(
        "remote.log.manager.fetch.max.bytes.per.second = 20000",
        1,
        11,
        20_000,
    );
    assert!((10 * SECOND..12 * SECOND).contains(&cold.read_to(11)));
}

#[test]
fn an_abort_is_known_without_reading_its_marker() {
    let cluster = Script::start(1, &[2, 3], &[]);
    let transaction = cluster.begin("aborted", 0..10);
    (1..6).for_each(|it| _ = cluster.produce(2_000 * it..2_000 * (it + 1)));
    cluster.end(transaction, Abort);
    cluster.until_evicted(2, 10_011);
    cluster.until_evicted(3, 10_011);
    cluster.advance(3 * SECOND);
    assert!(cluster.head().entries.len() >= 3);
    for broker in [2, 3] {
        let before = gets(&cluster);
        assert!(cluster.read(broker, 0..10).is_empty());
        assert_eq!(gets(&cluster) - before, 2, "the head and one object");
        assert_eq!(
            cluster.read(broker, 0..10_011),
            Vec::from_iter(2_000..12_000)
        );
    }
}

#[test]
fn a_missing_or_damaged_object_fails_only_its_range() {
    let cluster = Script::start(1, &[2, 3], &[]);
    (0..4).for_each(|it| _ = cluster.produce(2_000 * it..2_000 * (it + 1)));
    cluster.until_evicted(2, 8_000);
    let (head, state, bucket) = (cluster.head(), cluster.metadata().state, cluster.bucket());
    let keys = [1, 2].map(|at| head.entries[at].key(head.log));
    let objects = keys.clone().map(|key| bucket.object(&key));
    let mut damaged = objects[1].clone().unwrap().to_vec();
    damaged[1_000] ^= 1;
    bucket.set_object(&keys[0], None);
    bucket.set_object(&keys[1], Some(damaged.into()));
    for from in [2_000, 4_000] {
        assert_eq!(code(&cluster, 2, from), ErrorCode::KafkaStorageError);
    }
    assert_eq!(cluster.read(2, 0..2_000).len(), 2_000);
    assert_eq!(cluster.read(2, 6_000..8_000).len(), 2_000);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.metadata().state, state);

    keys.iter()
        .zip(objects)
        .for_each(|(key, object)| bucket.set_object(key, object));
    assert_eq!(cluster.read(2, 0..8_000), Vec::from_iter(0..8_000));
}

/// Returns the first error of a consumer during an outage, and its delay.
fn error_in_outage(fault: Option<Planted>) -> (ErrorCode, Duration) {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.produce(0..10);
    cluster.until_evicted(2, 10);
    cluster.bucket().set_faults(outage());
    plant(fault);
    let started_at = cluster.world.age();
    cluster.until("the read fails", || code(&cluster, 2, 0) != ErrorCode::None);
    let error = (code(&cluster, 2, 0), cluster.world.age() - started_at);
    plant(None);
    cluster.bucket().set_faults(healthy());
    assert_eq!(cluster.read(2, 0..10), Vec::from_iter(0..10));
    error
}

#[test]
fn an_outage_becomes_a_storage_error_and_never_resets_a_consumer() {
    let (code, delay) = error_in_outage(None);
    assert_eq!(code, ErrorCode::KafkaStorageError);
    assert!((30 * SECOND..35 * SECOND).contains(&delay));
    assert_eq!(
        error_in_outage(Some(Planted::StoreErrorOutOfRange)).0,
        ErrorCode::OffsetOutOfRange
    );
}
