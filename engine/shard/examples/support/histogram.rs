//! Measures latencies with the broker's histogram, and prints them.

use std::cell::Cell;
use std::time::Instant;

use millrace_latency::display::micros;
use millrace_latency::{Counts, Latency};
use millrace_shard::join;
use millrace_shard::partition::nanos;

use super::Result;

const BAR_WIDTH: u64 = 40;

/// Runs `request` for each number below `count`, with `in_flight` of them at a time, and prints the
/// histogram. Each client sends its next request when the previous one has completed.
pub(crate) async fn measure(
    title: &str,
    count: u64,
    in_flight: usize,
    request: impl AsyncFn(u64) -> Result,
) -> Result {
    let (next, started_at) = (Cell::new(0), Instant::now());
    let client = async || -> Result<Latency> {
        let mut latency = Latency::coarse();
        while next.get() < count {
            let sent_at = Instant::now();
            request(next.replace(next.get() + 1)).await?;
            latency.record(nanos(sent_at.elapsed()), 1);
        }
        Ok(latency)
    };
    let mut total = Latency::coarse();
    for latency in join::all((0..in_flight).map(|_| client()), in_flight).await {
        total.merge(&latency?);
    }
    let title = format!("{title}, {in_flight} in flight");
    print(&title, &total, started_at);
    Ok(())
}

/// Prints the rate since `started_at`, the percentiles, and a bar for each doubling of the latency.
#[allow(clippy::print_stdout, reason = "that is what the examples show")]
pub(crate) fn print(title: &str, latency: &Latency, started_at: Instant) {
    let counts = Counts::from(latency);
    let summary = counts.summary();
    let rate = summary.count as f64 / started_at.elapsed().as_secs_f64();
    let times = [summary.p50_us, summary.p99_us, summary.max_us];
    let [p50, p99, max] = times.map(micros);
    println!("\n{title}");
    println!("  {rate:.0} per second, p50 {p50}, p99 {p99}, max {max}");
    for (middle, count) in counts.rounded(0).counts {
        let bound = micros(middle.next_power_of_two() as f64 / 1e3);
        let bar = "#".repeat((count * BAR_WIDTH).div_ceil(summary.count) as usize);
        println!("  below {bound:>8} {count:>8} {bar}");
    }
}
