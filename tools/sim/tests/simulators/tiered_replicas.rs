//! Replication of a tiered partition: failover, new replicas and switching off.

use std::time::Duration;

use millrace_model::TransactionResult::Abort;
use millrace_runtime::simulated::ProcessId;
use millrace_sim::brokers::tiering::{Script, healthy};
use millrace_tier::memory::Faults;

const SECOND: Duration = Duration::from_secs(1);

pub(crate) const SWITCH_OFF: [(&str, &str); 2] = [
    ("remote.storage.enable", "false"),
    ("remote.log.delete.on.disable", "true"),
];

pub(crate) fn outage() -> Faults {
    Faults {
        is_unavailable: true,
        ..healthy()
    }
}

#[test]
fn a_deposed_leader_can_neither_commit_nor_evict() {
    let cluster = Script::start(1, &[2, 3], &[]);
    cluster.produce(0..10);
    cluster.until_evicted(2, 10);
    cluster.advance(5 * SECOND);
    let bucket = cluster.bucket();
    bucket.set_faults(Faults {
        latency: SECOND..SECOND,
        ..healthy()
    });
    cluster.produce(10..20);
    let log = cluster.metadata().log;
    cluster.until("the object is stored", || {
        !bucket.audit(log).unwrap().orphans.is_empty()
    });
    // The response takes half a second, and the commit as long to arrive.
    cluster.advance(SECOND * 3 / 4);
    cluster.world.pause(ProcessId(2));
    cluster.isolate(2);
    assert_eq!(cluster.head().tiered_end.0, 10);

    bucket.set_faults(healthy());
    cluster.produce(20..30);
    cluster.until_evicted(3, 30);
    cluster.advance(5 * SECOND);
    let (head, puts) = (cluster.head(), bucket.requests().puts);
    cluster.world.resume(ProcessId(2));
    cluster.advance(5 * SECOND);
    assert!(bucket.requests().puts > puts, "no commit was under way");
    assert_eq!(cluster.head(), head);
    assert_eq!(cluster.tiers(2).local_start.0, 10);

    cluster.world.heal_network();
    assert_eq!(cluster.read(2, 0..30), Vec::from_iter(0..30));
}

#[test]
fn a_leader_with_other_segment_boundaries_continues_the_upload() {
    let cluster = Script::start(
        2,
        &[2],
        &[
            ("local.retention.ms", "-2"),
            ("remote.log.copy.disable", "true"),
        ],
    );
    for first in [0, 10] {
        cluster.produce(first..first + 10);
        cluster.advance(SECOND);
    }
    cluster.configure(&[("segment.ms", "3600000")]);
    cluster.reassign(&[2, 3]);
    cluster.until_in_sync(&[2, 3]);
    cluster.configure(&[
        ("remote.log.copy.disable", "false"),
        ("local.retention.ms", "100"),
    ]);
    cluster.until_evicted(2, 20);
    cluster.bucket().set_faults(outage());
    cluster.produce(20..30);
    cluster.advance(SECOND);
    assert_eq!(
        cluster.tiers(3).local_start.0,
        0,
        "one segment spans both tiers"
    );

    cluster.crash(2);
    cluster.bucket().set_faults(healthy());
    cluster.produce(30..40);
    cluster.configure(&[("segment.ms", "400")]);
    cluster.until_evicted(3, 40);
    assert_eq!(cluster.head().tiered_end.0, 40);
    assert_eq!(cluster.read(3, 0..40), Vec::from_iter(0..40));
}

fn replace_the_only_replica(local_retention_ms: &str, local_start: u64) {
    let cluster = Script::start(3, &[2], &[("local.retention.ms", local_retention_ms)]);
    cluster.produce(0..990);
    cluster.until("the batch is uploaded", || {
        cluster.tiers(2).tiered_end.0 == 990
    });
    cluster.until_evicted(2, local_start);
    cluster.advance(SECOND);
    cluster.bucket().set_faults(outage());
    cluster.produce(990..1000);
    cluster.reassign(&[3]);
    cluster.until_in_sync(&[3]);
    cluster.crash(3);
    cluster.restart(3);
    assert_eq!(
        cluster.produce(0..990),
        0,
        "a repeated batch was stored again"
    );
    let tiers = cluster.tiers(3);
    assert_eq!((tiers.log_start.0, tiers.local_start.0), (0, local_start));
    cluster.bucket().set_faults(healthy());
    assert_eq!(cluster.read(3, 0..1000), Vec::from_iter(0..1000));
    cluster.until("uploads continue", || cluster.tiers(3).tiered_end.0 == 1000);
}

#[test]
fn a_new_replica_copies_only_the_local_records_and_knows_the_producers() {
    replace_the_only_replica("100", 990);
    replace_the_only_replica("-2", 0);
}

#[test]
fn a_returning_replica_skips_evicted_records_and_knows_their_transactions() {
    let cluster = Script::start(4, &[2, 3], &[]);
    cluster.produce(0..10);
    let aborted = cluster.begin("aborted", 100..110);
    cluster.crash(3);
    cluster.produce(10..20);
    cluster.advance(SECOND);
    let open = cluster.begin("open", 200..210);
    cluster.end(aborted, Abort);
    cluster.until_evicted(2, 30);
    cluster.restart(3);
    cluster.until_in_sync(&[2, 3]);
    cluster.advance(2 * SECOND);
    cluster.crash(2);
    cluster.end(open, Abort);
    let end = cluster.produce(20..30) + 10;
    cluster.until_evicted(3, end);
    assert_eq!(cluster.read(3, 0..end), Vec::from_iter(0..30));
}

/// Returns a cluster in which broker 2 leads with all 20 records, and broker 3 has the last 10.
fn with_different_local_starts() -> Script {
    let cluster = Script::start(5, &[2, 3], &[("local.retention.ms", "-2")]);
    cluster.produce(0..10);
    cluster.advance(3 * SECOND);
    cluster.stop(2);
    cluster.configure(&[("local.retention.ms", "100")]);
    cluster.until_evicted(3, 10);
    cluster.configure(&[("local.retention.ms", "-2")]);
    cluster.restart(2);
    cluster.until_in_sync(&[2, 3]);
    cluster.stop(3);
    cluster.until_in_sync(&[2]);
    cluster.restart(3);
    cluster.until_in_sync(&[2, 3]);
    cluster.produce(10..20);
    cluster.until("the batch is uploaded", || {
        cluster.tiers(3).tiered_end.0 == 20
    });
    assert_eq!([2, 3].map(|it| cluster.tiers(it).local_start.0), [0, 10]);
    cluster
}

#[test]
fn disabling_tiering_keeps_records_held_by_all_in_sync_replicas() {
    let cluster = with_different_local_starts();
    cluster.configure(&SWITCH_OFF);
    cluster.until("the head is empty", || cluster.head().entries.is_empty());
    cluster.advance(SECOND);
    for broker in [2, 3] {
        assert_eq!(cluster.tiers(broker).log_start.0, 10);
        assert_eq!(cluster.read(broker, 10..20), Vec::from_iter(10..20));
    }
}

#[test]
fn a_replica_that_missed_disabling_tiering_copies_the_log_again() {
    let cluster = with_different_local_starts();
    cluster.crash(3);
    cluster.until_in_sync(&[2]);
    cluster.configure(&SWITCH_OFF);
    cluster.until("the head is empty", || cluster.head().entries.is_empty());
    cluster.restart(3);
    cluster.until_in_sync(&[2, 3]);
    cluster.crash(2);
    cluster.until_in_sync(&[3]);
    assert_eq!(cluster.read(3, 0..20), Vec::from_iter(0..20));
}
