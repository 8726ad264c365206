//! Tests that simulated brokers lose no data and recover, and that the seed determines the history.
//! `planted_broker_faults.rs` tests that planted faults are detected.

use millrace_sim::brokers::{self, Fault, Load};

/// Returns the number of histories of each load. One takes seconds in a debug build.
fn histories() -> u64 {
    std::env::var("MILLRACE_BROKER_HISTORIES").map_or(2, |count| count.parse().unwrap())
}

fn run_many(load: Load, first: u64, histories: u64) -> brokers::Total {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let total = brokers::run_many(load, first, histories, jobs, || {});
    total.unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn every_history_keeps_the_invariants_and_recovers() {
    let total = run_many(Load::Records, 0, histories());
    assert!(total.sum.acknowledged > 100 * histories(), "{total}");
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn transactions_are_atomic() {
    // The number of commits varies widely with a history's faults.
    let count = 4 * histories();
    let total = run_many(Load::Transactions, 0, count);
    assert!(total.sum.transactions > 10 * count, "{total}");
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn invariants_hold_during_administrative_changes() {
    // Product changes alter the histories, so further seeds run until both changes have occurred.
    let mut missing = vec![Fault::Reassignment, Fault::Decommission];
    for round in 0..20 {
        let first = 14 + round * histories();
        let total = run_many(Load::Cluster, first, histories());
        assert!(total.sum.acknowledged > 100 * histories(), "{total}");
        assert!(total.sum.commits > 10 * histories(), "{total}");
        missing.retain(|fault| total.sum.faults.count(*fault) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no history contains {missing:?}");
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn one_faulty_broker_does_not_stall_producers() {
    // Each kind of fault once.
    let total = run_many(Load::Stalls, 0, 9);
    assert_eq!(total.sum.faults.count(Fault::HungDisk), 1, "{total}");
}

#[test]
fn a_replica_with_a_failed_companion_leaves_the_isr_and_does_not_lead() {
    let summary = brokers::run_history(Load::Queues, 0).unwrap();
    assert_eq!(summary.faults.count(Fault::FailingCompanion), 2);
}

#[test]
fn a_failed_link_does_not_stall_new_share_groups() {
    let summary = brokers::run_history(Load::Queues, 63).unwrap();
    assert_eq!(summary.faults.count(Fault::Cut), 3);
}

#[test]
fn a_lost_response_does_not_repeat_dead_letters() {
    let summary = brokers::run_history(Load::Queues, 62).unwrap();
    assert_eq!(summary.faults.count(Fault::Kill), 1);
}

#[test]
fn queues_and_delays_survive_faults() {
    let total = run_many(Load::Queues, 1, histories());
    assert!(total.sum.commits > 20 * histories(), "{total}");
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn a_tiered_topic_reads_like_a_local_one() {
    let total = run_many(Load::Tiering, 0, histories());
    assert!(total.sum.faults.count(Fault::FaultyBucket) > 0, "{total}");
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn the_same_seed_gives_the_same_history() {
    let histories = [(Load::Records, 7), (Load::Cluster, 9), (Load::Tiering, 4)];
    let hashes = histories.map(|(load, seed)| {
        let first = brokers::run_history(load, seed).unwrap();
        assert_eq!(first, brokers::run_history(load, seed).unwrap());
        first.hash
    });
    let other = brokers::run_history(Load::Records, 9).unwrap();
    assert!(!hashes.contains(&other.hash));
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn shards_that_share_journals_survive_faults() {
    for seed in 1_000..1_000 + histories() {
        for load in [Load::Records, Load::Stalls] {
            brokers::run_history(load, seed).unwrap_or_else(|failure| panic!("{failure}"));
        }
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn brokers_with_unequal_core_counts_survive_faults() {
    for seed in 1_500..1_500 + histories() {
        brokers::run_history(Load::Records, seed).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_deleted_topic_does_not_keep_its_disk_marked_as_full() {
    for seed in 1..=3 {
        let in_sync = millrace_sim::brokers::deleted_while_full::run(seed);
        assert_eq!(in_sync, Some(3), "seed {seed}");
    }
}

#[test]
fn one_damaged_disk_loses_no_record_under_load() {
    let total = run_many(Load::Damage, 0, 2 * histories());
    assert!(
        total.sum.faults.count(Fault::DamagedFiles) >= 2 * histories(),
        "{total}"
    );
}
