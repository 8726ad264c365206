//! The leader compacts a tiered topic in the bucket, and a deleted key never returns.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use millrace_model::{BatchBuilder, BatchSpec, Decompressor, ErrorCode, RecordBatch};
use millrace_sim::brokers::tiering::{Script, healthy};
use millrace_tier::memory::Faults;

use crate::tiered_replicas::outage;

const SECOND: Duration = Duration::from_secs(1);

/// The key of records that only make the log dirty.
const FILLER: u8 = u8::MAX;

/// A compacted topic on brokers 2 and 3, and the table that consumers must get from it.
struct Topic {
    cluster: Script,
    table: BTreeMap<u8, u8>,
    end: u64,
}

impl Topic {
    fn start(seed: u64, settings: &[(&str, &str)]) -> Self {
        let compacted = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("delete.retention.ms", "2000"),
        ];
        let cluster = Script::start(seed, &[2, 3], &[&compacted, settings].concat());
        Self {
            cluster,
            table: BTreeMap::new(),
            end: 0,
        }
    }

    fn write(&mut self, key: u8, value: Option<u8>) {
        let (mut batch, bytes) = (BatchBuilder::new(), value.map(|value| vec![value; 2_000]));
        batch
            .append(Some(&[key]), bytes.as_deref(), [], self.cluster.now())
            .unwrap();
        self.end = self
            .cluster
            .send(batch.build(&BatchSpec::default()).unwrap(), None)
            + 1;
        apply(&mut self.table, key, value);
    }

    /// Causes enough passes for all tombstones to expire.
    fn expire_tombstones(&mut self) {
        for round in 0..4 {
            self.write(FILLER, Some(round));
            self.cluster.advance(3 * SECOND);
        }
    }

    fn fail_over(&self, from: u32, to: u32) {
        self.cluster.until_in_sync(&[from, to]);
        self.cluster.crash(from);
        self.cluster.until_in_sync(&[to]);
        self.cluster.restart(from);
    }

    fn wait_until_compacted(&self) {
        self.cluster.until("the bucket is compacted", || {
            self.cluster.head().cleaned_to.0 == self.end
        });
    }

    /// Checks the table that a broker serves, and returns the number of records.
    fn check(&self, broker: u32) -> usize {
        let (mut next, mut count, mut table, mut scratch) =
            (0, 0, BTreeMap::new(), Decompressor::new());
        self.cluster.until("all records are read", || {
            let data = self.cluster.fetch(broker, next);
            assert_ne!(
                ErrorCode::from_i16(data.error_code),
                ErrorCode::OffsetOutOfRange
            );
            let bytes = data.records.into_bytes();
            let mut rest = &bytes[..];
            while let Some(len) = rest.get(8..12) {
                let len = 12 + u32::from_be_bytes(len.try_into().unwrap()) as usize;
                let batch = RecordBatch::check(rest.split_off(..len).unwrap()).unwrap();
                for record in batch
                    .records(&mut scratch, 1 << 20)
                    .unwrap()
                    .map(Result::unwrap)
                {
                    apply(
                        &mut table,
                        record.key.unwrap()[0],
                        record.value.map(|value| value[0]),
                    );
                    count += 1;
                }
                next =
                    batch.header().base_offset.0 + u64::from(batch.header().last_offset_delta) + 1;
            }
            next >= self.end
        });
        assert_eq!(table, self.table, "broker {broker} serves a wrong table");
        count
    }
}

fn apply(table: &mut BTreeMap<u8, u8>, key: u8, value: Option<u8>) {
    match value {
        Some(value) => table.insert(key, value),
        None => table.remove(&key),
    };
}

#[test]
fn a_key_whose_tombstone_was_only_local_stays_deleted_after_a_failover() {
    let mut topic = Topic::start(1, &[]);
    topic.write(1, Some(1));
    topic.write(2, Some(2));
    topic.cluster.until_evicted(3, 2);
    topic.cluster.bucket().set_faults(outage());
    topic.write(1, None);
    topic.expire_tombstones();
    topic.fail_over(2, 3);
    topic.cluster.bucket().set_faults(healthy());
    topic.check(3);
    topic.expire_tombstones();
    assert_eq!([topic.check(2), topic.check(3)], [2, 2]);
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "serves a wrong table")]
fn local_compaction_of_a_tiered_log_is_detected() {
    use millrace_storage::planted::{Planted, plant};
    plant(Some(Planted::TieredCompactedLocally));
    a_key_whose_tombstone_was_only_local_stays_deleted_after_a_failover();
}

#[test]
fn a_new_leader_compacts_an_idle_partition_and_then_makes_no_request() {
    let mut topic = Topic::start(1, &[("local.retention.ms", "-2"), ("segment.ms", "20000")]);
    (0..40).for_each(|n| topic.write(n % 4, Some(n)));
    topic.cluster.advance(3 * SECOND);
    topic.fail_over(2, 3);
    assert_eq!(topic.check(3), 40);
    topic.wait_until_compacted();
    topic.cluster.advance(5 * SECOND);
    assert_eq!([topic.check(2), topic.check(3)], [4, 4]);
    let requests = topic.cluster.bucket().requests();
    topic.cluster.advance(10 * SECOND);
    assert_eq!(topic.cluster.bucket().requests(), requests);
}

#[test]
fn a_leader_that_compacted_before_tiering_replaces_the_objects_of_another() {
    let untiered = [
        ("cleanup.policy", "delete"),
        ("remote.storage.enable", "false"),
        ("local.retention.ms", "-2"),
    ];
    let mut topic = Topic::start(1, &untiered);
    topic.write(1, Some(1));
    topic.cluster.advance(60 * SECOND);
    topic.write(1, None);
    topic.cluster.crash(3);
    topic.cluster.configure(&[("cleanup.policy", "compact")]);
    topic.expire_tombstones();
    assert_eq!(topic.check(2), 1);

    // Broker 3 uploads the value, but not its tombstone.
    topic.cluster.bucket().set_faults(outage());
    topic.cluster.configure(&[
        ("remote.storage.enable", "true"),
        ("remote.copy.lag.ms", "60000"),
    ]);
    topic.cluster.restart(3);
    topic.fail_over(2, 3);
    topic.cluster.bucket().set_faults(healthy());
    topic.cluster.until("the value is uploaded", || {
        topic.cluster.head().tiered_end.0 == 1
    });
    assert!(topic.cluster.head().bytes() > 2_000);

    topic.fail_over(3, 2);
    topic.cluster.configure(&[("remote.copy.lag.ms", "0")]);
    topic.wait_until_compacted();
    for broker in [2, 3] {
        topic.cluster.until_evicted(broker, topic.end);
        topic.check(broker);
    }
}

#[test]
fn a_damaged_object_stops_compaction_but_not_uploads() {
    let mut topic = Topic::start(1, &[]);
    topic.write(1, Some(1));
    topic.wait_until_compacted();
    let head = topic.cluster.head();
    let key = head.entries[0].key(head.log);
    let intact = topic.cluster.bucket().object(&key);
    topic
        .cluster
        .bucket()
        .set_object(&key, Some("damaged".into()));
    topic.write(1, None);
    topic.expire_tombstones();
    topic.cluster.until_evicted(2, topic.end);
    topic.cluster.bucket().set_object(&key, intact);
    assert_eq!(topic.check(2), 6);
}

#[test]
fn the_table_survives_failovers_on_a_faulty_bucket() {
    for seed in 0..std::env::var("MILLRACE_HISTORIES").map_or(2, |count| count.parse().unwrap()) {
        let (mut topic, mut rng) = (Topic::start(seed, &[]), Rng::with_seed(seed));
        for _ in 0..3 {
            topic.cluster.bucket().set_faults(Faults::hostile());
            for n in 0..80 {
                topic.write(rng.u8(..40), (rng.u8(..3) > 0).then_some(n));
                topic.cluster.advance(Duration::from_millis(rng.u64(..150)));
            }
            let is_preferred = topic
                .cluster
                .metadata()
                .state
                .leader
                .is_some_and(|it| it.0 == 2);
            let (leader, follower) = if is_preferred { (2, 3) } else { (3, 2) };
            topic.fail_over(leader, follower);
            topic.cluster.bucket().set_faults(healthy());
            topic.check(follower);
        }
        topic.expire_tombstones();
        assert_eq!(
            [topic.check(2), topic.check(3)],
            [topic.table.len(); 2],
            "seed {seed}"
        );
    }
}
