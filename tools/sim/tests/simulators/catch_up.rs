//! Tests that live frames do not queue behind the catch-up of many partitions.

use millrace_engine::planted::{Planted, plant};
use millrace_sim::brokers::catch_up::bytes_per_live_batch;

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
