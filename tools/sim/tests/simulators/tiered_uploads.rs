//! Uploads and expiry of a tiered partition: idleness, outages, copy settings and the log start.

use std::time::Duration;

use bytes::Bytes;
use millrace_kafka::DeleteRecordsRequest;
use millrace_model::ErrorCode;
use millrace_model::TransactionResult::Abort;
use millrace_sim::brokers::requests;
use millrace_sim::brokers::tiering::{Script, healthy};
use millrace_tier::keys;
use millrace_tier::memory::Faults;

use crate::tiered_replicas::{SWITCH_OFF, outage};

const SECOND: Duration = Duration::from_secs(1);

/// A head that is not rebuilt, because a later version may have written it.
const LATER_HEAD: &str = "MRH2";

fn wait_until_uploaded(cluster: &Script, end: u64) {
    cluster.until("records are uploaded", || {
        cluster.head().tiered_end.0 == end
    });
}

fn wait_until_no_data_is_stored(cluster: &Script) {
    cluster.until("the objects are deleted", || {
        cluster
            .bucket()
            .keys()
            .iter()
            .all(|key| !key.ends_with(".data"))
    });
}

#[test]
fn a_single_record_is_uploaded_and_then_no_request_follows() {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.produce(0..1);
    cluster.advance(SECOND);
    assert_eq!(cluster.head().tiered_end.0, 1);
    // The snapshot of the metadata follows within a minute.
    cluster.advance(70 * SECOND);
    let (head, requests) = (cluster.head(), cluster.bucket().requests());
    cluster.advance(70 * SECOND);
    assert_eq!(cluster.bucket().requests(), requests);

    cluster.crash(2);
    cluster.until_in_sync(&[3]);
    cluster.restart(2);
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.head(), head, "an idle partition was claimed");
}

#[test]
fn the_log_start_in_the_head_applies_to_a_replica_that_missed_it() {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.produce(0..10);
    cluster.until_evicted(3, 10);
    cluster.isolate(2);
    let request = DeleteRecordsRequest {
        timeout_ms: 100,
        ..requests::delete_records(Script::TOPIC, 0, 4)
    };
    cluster.call(2, 2, request);
    cluster.until("the head is trimmed", || cluster.head().log_start.0 == 4);
    cluster.crash(2);
    cluster.until_in_sync(&[3]);
    assert_eq!(cluster.tiers(3).log_start.0, 0);
    cluster.until("the offset is rejected", || {
        let data = cluster.fetch(3, 0);
        assert!(data.records.is_empty());
        ErrorCode::from_i16(data.error_code) == ErrorCode::OffsetOutOfRange
    });
    cluster.until("the log start is stored", || {
        cluster.tiers(3).log_start.0 == 4
    });
    assert_eq!(cluster.read(3, 4..10), Vec::from_iter(4..10));
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn local_service_continues_through_an_outage_with_a_restart() {
    let cluster = Script::start(1, &[2], &[]);
    cluster.produce(0..10);
    cluster.until_evicted(2, 10);
    cluster.bucket().set_faults(outage());
    for base in [10, 20, 30] {
        cluster.produce(base..base + 10);
        cluster.advance(1200 * SECOND);
        cluster.crash(2);
        cluster.restart(2);
        assert_eq!(
            cluster.read(2, 10..base + 10),
            Vec::from_iter(10..base + 10)
        );
        let cold = ErrorCode::from_i16(cluster.fetch(2, 0).error_code);
        assert_ne!(cold, ErrorCode::OffsetOutOfRange);
    }
    // No client opens the log after this start.
    cluster.crash(2);
    cluster.restart(2);
    cluster.bucket().set_faults(healthy());
    wait_until_uploaded(&cluster, 40);
    assert_eq!(cluster.read(2, 0..40), Vec::from_iter(0..40));
}

#[test]
fn a_crash_at_any_step_of_an_upload_leaves_no_gap_and_no_orphan() {
    let cluster = Script::start(1, &[2], &[]);
    for step in 0..12 {
        cluster.produce(step..step + 1);
        let puts = cluster.bucket().requests().puts;
        cluster.until("a request starts", || {
            cluster.bucket().requests().puts > puts
        });
        cluster.advance(Duration::from_millis(4 * step));
        cluster.crash(2);
        cluster.restart(2);
        wait_until_uploaded(&cluster, step + 1);
    }
    let log = cluster.metadata().log;
    cluster.until("orphans are swept", || {
        cluster.bucket().audit(log).unwrap().orphans.is_empty()
    });
    assert_eq!(cluster.read(2, 0..12), Vec::from_iter(0..12));
}

#[test]
fn a_disk_that_fills_up_during_an_outage_recovers_by_eviction() {
    let cluster = Script::start(1, &[2], &[]);
    cluster.produce(0..1000);
    cluster.until_evicted(2, 1000);
    cluster.bucket().set_faults(outage());
    for base in (1000..9000).step_by(1000) {
        cluster.produce(base..base + 1000);
        cluster.advance(SECOND);
    }
    let disk = cluster.disk(2);
    disk.set_capacity(Some(disk.allocated()));
    // The next append fails before the first object is stored.
    cluster.bucket().set_faults(Faults {
        latency: SECOND / 4..SECOND / 4,
        ..healthy()
    });
    assert_eq!(cluster.produce(9000..9010), 9000);
    assert!(cluster.tiers(2).local_start.0 > 1000);
    assert_eq!(cluster.read(2, 0..9010), Vec::from_iter(0..9010));
}

#[test]
fn a_head_of_a_later_format_stops_uploads_and_eviction_until_it_is_restored() {
    let cluster = Script::start(1, &[2, 3], &[("local.retention.ms", "5000")]);
    cluster.produce(0..10);
    wait_until_uploaded(&cluster, 10);
    cluster.advance(SECOND);
    let (bucket, key) = (cluster.bucket(), keys::head(cluster.metadata().log));
    let head = bucket.object(&key);
    bucket.set_object(&key, Some(Bytes::from(LATER_HEAD)));
    cluster.produce(10..20);
    cluster.advance(10 * SECOND);
    assert_eq!(bucket.object(&key), Some(Bytes::from(LATER_HEAD)));
    assert_eq!([2, 3].map(|it| cluster.tiers(it).local_start.0), [0, 0]);
    cluster.crash(2);
    cluster.until_in_sync(&[3]);
    cluster.restart(2);
    cluster.advance(10 * SECOND);
    assert_eq!([2, 3].map(|it| cluster.tiers(it).local_start.0), [0, 0]);
    bucket.set_object(&key, head);
    cluster.until_evicted(3, 20);
    cluster.until_evicted(2, 20);
    assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
}

#[test]
fn tiering_can_be_enabled_on_a_full_disk() {
    let cluster = Script::start(1, &[2], &[("remote.storage.enable", "false")]);
    for base in (0..4000).step_by(1000) {
        cluster.produce(base..base + 1000);
        cluster.advance(SECOND);
    }
    let disk = cluster.disk(2);
    disk.set_capacity(Some(disk.allocated()));
    cluster.configure(&[("remote.storage.enable", "true")]);
    cluster.until_evicted(2, 4000);
    assert_eq!(cluster.read(2, 0..4000), Vec::from_iter(0..4000));
}

#[test]
fn eviction_stays_suspended_after_all_replicas_restart() {
    for replicas in [&[2][..], &[2, 3]] {
        let cluster = Script::start(1, replicas, &[("local.retention.ms", "5000")]);
        cluster.produce(0..10);
        wait_until_uploaded(&cluster, 10);
        cluster.advance(SECOND);
        let (bucket, key) = (cluster.bucket(), keys::head(cluster.metadata().log));
        let head = bucket.object(&key);
        bucket.set_object(&key, Some(Bytes::from(LATER_HEAD)));
        cluster.produce(10..20);
        cluster.advance(10 * SECOND);
        // The outage keeps the next leader from finding the fault again.
        bucket.set_faults(outage());
        replicas.iter().for_each(|it| cluster.crash(*it));
        replicas.iter().for_each(|it| cluster.restart(*it));
        cluster.advance(15 * SECOND);
        for &broker in replicas {
            let tiers = cluster.tiers(broker);
            assert_eq!((tiers.local_start.0, tiers.tiered_end.0), (0, 10));
        }
        bucket.set_object(&key, head);
        bucket.set_faults(healthy());
        replicas
            .iter()
            .for_each(|it| cluster.until_evicted(*it, 20));
        assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
    }
}

#[test]
fn retention_advances_past_the_tiered_end_during_an_outage() {
    let cluster = Script::start(1, &[2, 3], &[("retention.ms", "5000")]);
    cluster.produce(0..10);
    cluster.until_evicted(2, 10);
    cluster.bucket().set_faults(outage());
    cluster.produce(10..20);
    cluster.until("the backlog expires", || cluster.tiers(3).log_start.0 == 20);
    cluster.bucket().set_faults(healthy());
    cluster.produce(20..30);
    wait_until_uploaded(&cluster, 30);
    assert_eq!(cluster.head().log_start.0, 20);
    wait_until_no_data_is_stored(&cluster);
    assert_eq!(cluster.tiers(3).log_start.0, 30);
}

#[test]
fn the_objects_of_an_unopened_log_expire() {
    let cluster = Script::start(1, &[2], &[("retention.ms", "30000")]);
    cluster.produce(0..10);
    cluster.until_evicted(2, 10);
    cluster.crash(2);
    cluster.restart(2);
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.head().log_start.0, 0);
    wait_until_no_data_is_stored(&cluster);
}

#[test]
fn copying_and_tiering_can_be_switched_off_and_on() {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.produce(0..10);
    cluster.until_evicted(3, 10);
    cluster.configure(&[
        ("remote.log.copy.disable", "true"),
        ("local.retention.ms", "-2"),
    ]);
    cluster.produce(10..20);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.head().tiered_end.0, 10);
    assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
    cluster.configure(&[("remote.log.copy.disable", "false")]);
    wait_until_uploaded(&cluster, 20);

    cluster.configure(&SWITCH_OFF);
    wait_until_no_data_is_stored(&cluster);
    cluster.produce(20..30);
    cluster.configure(&[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "100"),
    ]);
    for broker in [2, 3] {
        cluster.until_evicted(broker, 30);
        assert_eq!(cluster.tiers(broker).log_start.0, 10);
    }
    assert_eq!(cluster.read(2, 10..30), Vec::from_iter(10..30));
}

#[test]
fn switching_off_and_on_during_an_outage_keeps_the_local_records() {
    let cluster = Script::start(1, &[2, 3], &[("local.retention.ms", "-2")]);
    cluster.produce(0..10);
    wait_until_uploaded(&cluster, 10);
    cluster.advance(SECOND);
    cluster.bucket().set_faults(outage());
    cluster.configure(&SWITCH_OFF);
    cluster.advance(3 * SECOND);
    cluster.configure(&[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "100"),
    ]);
    cluster.advance(3 * SECOND);
    cluster.bucket().set_faults(healthy());
    cluster.advance(5 * SECOND);
    for broker in [2, 3] {
        cluster.until_evicted(broker, 10);
        assert_eq!(cluster.tiers(broker).log_start.0, 0);
        assert_eq!(cluster.read(broker, 0..10), Vec::from_iter(0..10));
    }
}

#[test]
fn each_batch_waits_for_the_copy_lag() {
    let settings = [
        ("remote.copy.lag.ms", "10000"),
        ("local.retention.ms", "-2"),
    ];
    let cluster = Script::start(1, &[2], &settings);
    cluster.produce(0..10);
    cluster.advance(8 * SECOND);
    cluster.produce(10..20);
    for end in [0, 10, 20] {
        assert_eq!(cluster.head().tiered_end.0, end);
        cluster.advance(6 * SECOND);
    }
}

#[test]
fn an_abort_is_listed_in_every_object_of_its_transaction() {
    let cluster = Script::start(1, &[2], &[]);
    let transaction = cluster.begin("slow", 0..10);
    for base in (10..4010).step_by(1000) {
        cluster.produce(base..base + 1000);
    }
    cluster.advance(3 * SECOND);
    cluster.end(transaction, Abort);
    cluster.until_evicted(2, 4011);
    assert!(cluster.head().entries.len() > 1);
    assert_eq!(cluster.read(2, 0..11), [10], "aborted records are visible");
}

#[test]
fn cached_records_are_uploaded_only_when_they_are_durable() {
    let settings = [
        ("write.caching", "true"),
        ("flush.ms", "4000"),
        ("segment.ms", "60000"),
    ];
    let cluster = Script::start(1, &[2], &settings);
    cluster.produce(0..10);
    cluster.advance(2 * SECOND);
    assert_eq!(
        cluster.head().tiered_end.0,
        0,
        "the bucket is ahead of the disk"
    );
    wait_until_uploaded(&cluster, 10);
}

#[test]
fn no_replica_evicts_before_the_head_is_stored() {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.bucket().set_faults(Faults {
        latency: SECOND..SECOND,
        ..healthy()
    });
    cluster.produce(0..10);
    cluster.until("a replica evicts", || {
        [2, 3].iter().any(|it| cluster.tiers(*it).local_start.0 > 0)
    });
    assert_eq!(
        cluster.head().tiered_end.0,
        10,
        "records are in neither tier"
    );
}

#[test]
fn a_log_that_may_have_been_compacted_replaces_the_objects_of_an_earlier_leader() {
    let cluster = Script::start(1, &[2], &[("remote.storage.enable", "false")]);
    for base in (0..30_000).step_by(1000) {
        cluster.produce(base..base + 1000);
    }
    // A reopened log does not know whether its sealed segments are complete.
    cluster.advance(SECOND);
    cluster.crash(2);
    cluster.restart(2);
    cluster.bucket().set_faults(Faults {
        latency: SECOND / 4..SECOND / 4,
        ..healthy()
    });
    cluster.configure(&[
        ("remote.storage.enable", "true"),
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "3600000"),
    ]);
    cluster.until("two turns have ended", || cluster.head().entries.len() > 4);
    assert_eq!(cluster.tiers(2).local_start.0, 0);
    cluster.crash(2);
    cluster.restart(2);
    cluster.until_evicted(2, 30_000);
    assert!(cluster.head().entries.iter().all(|entry| entry.id.term > 1));
    assert_eq!(cluster.read(2, 0..30_000), Vec::from_iter(0..30_000));
}

#[cfg(debug_assertions)]
mod planted {
    use millrace_storage::planted::{Planted, plant};
    use millrace_tier::planted as tier;

    #[test]
    #[should_panic(expected = "records are in neither tier")]
    fn an_eviction_before_the_commit_is_detected() {
        tier::plant(Some(tier::Planted::EvictionBeforeHead));
        super::no_replica_evicts_before_the_head_is_stored();
    }

    #[test]
    #[should_panic(expected = "aborted records are visible")]
    fn an_upload_above_the_last_stable_offset_is_detected() {
        plant(Some(Planted::UploadAboveStable));
        super::an_abort_is_listed_in_every_object_of_its_transaction();
    }

    #[test]
    #[should_panic(expected = "aborted records are visible")]
    fn an_abort_that_is_listed_only_beside_its_marker_is_detected() {
        tier::plant(Some(tier::Planted::AbortedOnlyWithMarker));
        super::an_abort_is_listed_in_every_object_of_its_transaction();
    }

    #[test]
    #[should_panic(expected = "the bucket is ahead of the disk")]
    fn an_upload_above_the_durable_end_is_detected() {
        plant(Some(Planted::UploadAboveDurable));
        super::cached_records_are_uploaded_only_when_they_are_durable();
    }
}
