//! Tests that the log passes the crash simulator and that the seed determines the history.
//! `planted_faults.rs` tests that planted faults are detected.

/// The number of histories that a debug build runs in seconds. The release binary runs 10,000.
const HISTORIES: u64 = 400;

/// Workloads of which every prefix is opened.
const PREFIX_WORKLOADS: u64 = 10;

fn run_many(run: millrace_sim::RunHistory) {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    if let Err(failure) = millrace_sim::run_many(run, 0, HISTORIES, jobs, || {}) {
        panic!("{failure}");
    }
}

#[test]
fn every_history_keeps_the_invariants() {
    run_many(millrace_sim::run_history);
}

#[test]
fn every_journal_history_keeps_the_invariants() {
    run_many(millrace_sim::run_journaled_history);
}

#[test]
fn the_same_seed_gives_the_same_history() {
    for seed in 0..20 {
        let first = millrace_sim::run_history(seed, true).unwrap();
        let second = millrace_sim::run_history(seed, true).unwrap();
        assert_eq!(first, second);
        assert!(first.lines.len() > 10);
    }
    let hash = |seed| millrace_sim::run_history(seed, false).unwrap().hash;
    assert_ne!(hash(1), hash(2));
}

#[test]
fn every_prefix_of_the_writes_of_a_workload_can_be_opened() {
    let mut prefixes = 0;
    for seed in 0..PREFIX_WORKLOADS {
        prefixes +=
            millrace_sim::run_every_prefix(seed).unwrap_or_else(|failure| panic!("{failure}"));
        let journaled = millrace_sim::run_every_journaled_prefix(seed);
        prefixes += journaled.unwrap_or_else(|failure| panic!("{failure}"));
    }
    assert!(
        prefixes > 20 * PREFIX_WORKLOADS as usize,
        "{prefixes} are too few to mean much"
    );
}
