//! Cumulative broker traffic. Callers compute rates from two samples.

use std::rc::Rc;

use millrace_latency::Counts;
use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;

/// The traffic since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub in_bytes: u64,
    pub in_records: u64,
    pub out_bytes: u64,
    pub out_records: u64,
    /// Latencies from the first byte of a batch to its acknowledgement.
    pub ack_latencies: Counts,
}

/// Sums the traffic of all shards.
///
/// # Errors
/// A shard has stopped.
#[boxed]
pub async fn traffic(shard: &Rc<Shard>) -> Result<Traffic, Rejection> {
    let mut total = Traffic::default();
    let collect_local = async |shard: Rc<Shard>| {
        let metrics = shard.metrics();
        Traffic {
            in_bytes: metrics.counter(Counter::BytesIn),
            in_records: metrics.counter(Counter::RecordsIn),
            out_bytes: metrics.counter(Counter::BytesOut),
            out_records: metrics.counter(Counter::RecordsOut),
            ack_latencies: metrics.ack_latencies(),
        }
    };
    for result in shard.on_all(collect_local).await {
        let shard_traffic = result?;
        total.in_bytes += shard_traffic.in_bytes;
        total.in_records += shard_traffic.in_records;
        total.out_bytes += shard_traffic.out_bytes;
        total.out_records += shard_traffic.out_records;
        total.ack_latencies.merge(&shard_traffic.ack_latencies);
    }
    Ok(total)
}
