//! What passes through the broker, for those who look twice and want to know how much it is a second.

use std::rc::Rc;

use millrace_latency::Counts;
use millrace_replication::Refusal;

use crate::metrics::Counter;
use crate::shard::Shard;

/// What has passed since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) in_bytes: u64,
    pub(crate) in_records: u64,
    pub(crate) out_bytes: u64,
    pub(crate) out_records: u64,
    /// How long batches took from their first byte to their acknowledgement.
    pub(crate) acknowledged: Counts,
}

/// The traffic of all shards.
///
/// # Errors
/// A shard has ended.
pub(crate) async fn traffic(shard: &Rc<Shard>) -> Result<Traffic, Refusal> {
    let mut all = Traffic::default();
    let here = async |shard: Rc<Shard>| {
        let metrics = shard.metrics();
        Traffic {
            in_bytes: metrics.counter(Counter::BytesIn),
            in_records: metrics.counter(Counter::RecordsIn),
            out_bytes: metrics.counter(Counter::BytesOut),
            out_records: metrics.counter(Counter::RecordsOut),
            acknowledged: metrics.acknowledged(),
        }
    };
    for of_one in shard.on_all(here).await {
        let one = of_one?;
        all.in_bytes += one.in_bytes;
        all.in_records += one.in_records;
        all.out_bytes += one.out_bytes;
        all.out_records += one.out_records;
        all.acknowledged.merge(&one.acknowledged);
    }
    Ok(all)
}
