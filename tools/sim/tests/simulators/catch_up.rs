//! Tests the catch-up of many partitions.

use millrace_engine::planted::{Planted, plant};
use millrace_sim::brokers::catch_up::{bytes_per_live_batch, concurrent_reads};

#[test]
fn live_batches_overtake_the_backlog() {
    // Even seeds use the journal.
    for seed in [1, 2] {
        let separate = bytes_per_live_batch(seed);
        plant(Some(Planted::CatchUpOnLiveStream));
        let shared = bytes_per_live_batch(seed);
        plant(None);
        eprintln!("seed {seed}: {separate} bytes, and {shared} with one stream");
        assert!(2 * separate < shared, "seed {seed}");
    }
}

#[test]
fn a_leader_reads_several_partitions_at_once() {
    for seed in [1, 3] {
        // Four for each stream. A follower with old metadata can open both of its streams.
        let reads = concurrent_reads(seed);
        assert!((4..=8).contains(&reads), "seed {seed}: {reads} reads");
    }
}
