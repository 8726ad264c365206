//! Step 2 of `docs/engine`: a direct-I/O log with group commit.
//!
//! Producers append to the broker's log and wait until their record is durable. Records that arrive
//! during a write share the next one, so the rate grows much faster than the latency.
//! `support/log.rs` has the writer task. A new shard then recovers the log from its files.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example step2_log [RECORDS]
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

mod support;

use support::histogram::measure;
use support::log::{DurableLog, frame, read_back};
use support::{Result, Setup};

const PRODUCERS: [usize; 3] = [1, 8, 64];

fn main() -> Result {
    let setup = Setup::new(5_000)?;
    setup.start_shard(0, produce)?.join()?;
    read_back(&setup, "data", PRODUCERS.len())?;
    Ok(())
}

async fn produce(setup: Setup) -> Result {
    let log = DurableLog::open(setup.path("data")).await?;
    let produce_one = async |number| {
        let appended = log.append(&[frame(number)?])?;
        log.durable(appended.next_offset).await
    };
    for producers in PRODUCERS {
        // Resets the shard's counters.
        let _ = millrace_runtime::take_stats();
        measure("durable appends", setup.records, producers, &produce_one).await?;
        // These include the zeros that are written ahead of the log.
        let stats = millrace_runtime::take_stats();
        let per_write = setup.records as f64 / stats.writes as f64;
        let per_record = stats.write_bytes / setup.records;
        println!("  {per_write:.1} records per write, {per_record} bytes written per record");
    }
    Ok(())
}
