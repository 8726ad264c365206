//! A leader that may lack uploaded records continues at the end of the bucket.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_model::TransactionResult::{Abort, Commit};
use millrace_replication::cluster::LeaderRecovery;
use millrace_sim::brokers::tiering::{Script, healthy};

use crate::tiered_replicas::{SWITCH_OFF, outage};

const SECOND: Duration = Duration::from_secs(1);
const UNCLEAN: [(&str, &str); 1] = [("unclean.leader.election.enable", "true")];

/// Replaces the only running replica with one that is out of sync.
fn elect_uncleanly(cluster: &Script, from: u32, to: u32) {
    cluster.crash(from);
    cluster.restart(to);
    cluster.until_in_sync(&[to]);
}

/// Elects broker 3 with 10 of the 20 uploaded records, during an outage of the bucket.
fn with_short_leader(settings: &[(&str, &str)]) -> Script {
    let cluster = Script::start(1, &[2, 3], &[settings, &UNCLEAN].concat());
    cluster.produce(0..10);
    cluster.crash(3);
    cluster.produce(10..20);
    cluster.until("the batch is uploaded", || {
        cluster.tiers(2).tiered_end.0 == 20
    });
    cluster.bucket().set_faults(outage());
    cluster.produce(100..105);
    elect_uncleanly(&cluster, 2, 3);
    cluster.advance(3 * SECOND);
    let code = ErrorCode::from_i16(cluster.fetch(3, 15).error_code);
    assert_eq!(
        code,
        ErrorCode::NotLeaderOrFollower,
        "served before the claim"
    );
    cluster
}

#[test]
fn an_unclean_leader_waits_for_the_bucket_and_continues_at_its_end() {
    let cluster = with_short_leader(&[]);
    cluster.bucket().set_faults(healthy());
    assert_eq!(cluster.produce(20..30), 20);
    cluster.restart(2);
    cluster.until_in_sync(&[3, 2]);
    for broker in [2, 3] {
        assert_eq!(cluster.read(broker, 0..30), Vec::from_iter(0..30));
        cluster.until_evicted(broker, 30);
    }
}

#[test]
fn disabling_tiering_ends_the_wait_for_the_bucket() {
    let cluster = with_short_leader(&[("local.retention.ms", "-2")]);
    cluster.configure(&SWITCH_OFF);
    assert_eq!(cluster.produce(10..15), 10);
    cluster.bucket().set_faults(healthy());
    cluster.until("the head is empty", || cluster.head().entries.is_empty());
    cluster.configure(&[
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "100"),
    ]);
    cluster.until_evicted(3, 15);
    assert_eq!(cluster.read(3, 0..15), Vec::from_iter(0..15));
}

#[test]
fn a_longer_log_of_another_epoch_is_replaced() {
    let cluster = Script::start(2, &[2, 3], &UNCLEAN);
    cluster.bucket().set_faults(outage());
    cluster.produce(0..10);
    cluster.crash(3);
    cluster.produce(100..150);
    elect_uncleanly(&cluster, 2, 3);
    cluster.bucket().set_faults(healthy());
    assert_eq!(cluster.produce(10..20), 10);
    cluster.until_evicted(3, 20);
    elect_uncleanly(&cluster, 3, 2);
    assert_eq!(cluster.produce(20..30), 20);
    assert_eq!(cluster.read(2, 0..30), Vec::from_iter(0..30));
}

/// Uploads a committed and an aborted transaction without their markers, which broker 3 also lacks.
fn with_unmarked_transactions(seed: u64, replicas: &[u32]) -> Script {
    let cluster = Script::start(seed, replicas, &UNCLEAN);
    let committed = cluster.begin("committed", 0..10);
    let aborted = cluster.begin("aborted", 100..110);
    cluster.crash(3);
    cluster.begin("open", 200..210);
    cluster.end(committed, Commit);
    cluster.end(aborted, Abort);
    cluster.until("both are uploaded", || cluster.tiers(2).tiered_end.0 == 20);
    cluster.advance(SECOND);
    cluster
}

#[test]
fn an_unclean_leader_ends_uploaded_transactions_as_recorded_in_the_bucket() {
    let cluster = with_unmarked_transactions(3, &[2, 3]);
    elect_uncleanly(&cluster, 2, 3);
    assert_eq!(cluster.produce(10..20), 22);
    assert_eq!(cluster.read(3, 0..32), Vec::from_iter(0..20));
    cluster.until_evicted(3, 32);
    assert_eq!(cluster.read(3, 0..32), Vec::from_iter(0..20));
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn the_only_replica_recovers_from_a_lost_disk_despite_a_crash_during_recovery() {
    for points in 0.. {
        let cluster = with_unmarked_transactions(points, &[2]);
        cluster.restart(3);
        cluster.bucket().set_faults(outage());
        cluster.lose_disk(2);
        cluster.restart(2);
        let is_recovered = || cluster.metadata().state.recovery == LeaderRecovery::Recovered;
        cluster.until("the loss is noticed", || !is_recovered());
        cluster.advance(SECOND);
        cluster.disk(2).crash_after(3 * points);
        cluster.bucket().set_faults(healthy());
        cluster.until("the recovery ends", || {
            is_recovered() || cluster.disk(2).is_crashed()
        });
        let was_complete = is_recovered();
        cluster.crash(2);
        cluster.restart(2);

        assert_eq!(cluster.produce(10..20), 21, "exactly one abort marker");
        cluster.end(cluster.begin("aborted", 20..30), Commit);
        cluster.until_evicted(2, 42);
        assert_eq!(cluster.read(2, 0..42), Vec::from_iter(0..30));
        if was_complete {
            return assert!(points > 0);
        }
    }
}

#[test]
fn a_topic_can_be_tiered_after_an_unclean_election() {
    let cluster = Script::start(5, &[2], &[("remote.storage.enable", "false")]);
    cluster.lose_disk(2);
    cluster.restart(2);
    cluster.produce(0..10);
    assert_eq!(
        cluster.metadata().state.recovery,
        LeaderRecovery::Recovering
    );
    cluster.configure(&[("remote.storage.enable", "true")]);
    assert_eq!(cluster.produce(10..20), 10);
    cluster.until_evicted(2, 20);
    assert_eq!(cluster.read(2, 0..20), Vec::from_iter(0..20));
}
