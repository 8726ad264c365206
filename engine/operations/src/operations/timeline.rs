//! Maps timestamps to offsets, for charts of write volume over time. The log's index is used where
//! it is precise enough, so charting ten minutes of a busy topic reads no records.

use std::rc::Rc;
use std::time::Duration;

use millrace_macros::boxed;
use millrace_model::{LogId, Offset, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_services::TieredPartition;
use millrace_shard::join;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

use super::browse::reject;
use super::owners::call_owners;
use super::readers::{Isolation, ReadSource};
use super::records::within_deadline;
use super::{Caller, names};
use crate::log_io::refresh_offsets;

/// A partition is omitted if its object store takes longer.
const REMOTE_WAIT: Duration = Duration::from_secs(5);

/// Maximum concurrent remote lookups in a partition.
const MAX_CONCURRENT_REMOTE: usize = 16;

/// Returns the first offset at or after each timestamp, for every partition that this broker can
/// read for the caller.
#[boxed]
pub async fn find_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    logs: Vec<LogId>,
    times: Vec<Timestamp>,
) -> Vec<Vec<u64>> {
    let spacing = times.iter().zip(times.iter().skip(1));
    let spacing = spacing
        .map(|(previous, next)| next.0 - previous.0)
        .min()
        .unwrap_or(0);
    let may_read =
        |log: &LogId| names::authorize_topic(shard, caller, Operation::Read, log.topic).is_ok();
    let logs = logs.into_iter().filter(may_read);
    let queries = logs.map(|log| (log, times.clone())).collect();
    let find = move |shard: Rc<Shard>, log, times: Vec<Timestamp>| async move {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let lookup = async move {
            let deadline = millrace_runtime::now() + REMOTE_WAIT;
            let mut offsets = within_deadline(
                &partition,
                deadline,
                Box::pin(remote_offsets(&partition, &times, spacing)),
            )
            .await?;
            let mut from = Offset(offsets.last().copied().unwrap_or(0));
            for &time in &times[offsets.len()..] {
                from = offset_at(&partition, time, spacing, from).await;
                offsets.push(from.0);
            }
            Ok(offsets)
        };
        shard.spawn_catch_up(lookup).await
    };
    let offsets = call_owners(shard, queries, find).await;
    offsets.into_iter().flatten().collect()
}

/// Returns the offsets of the leading `times`, up to the end of the first local block, if the
/// partition has remote records.
async fn remote_offsets(
    partition: &Partition,
    times: &[Timestamp],
    spacing: i64,
) -> Result<Vec<u64>, Rejection> {
    refresh_offsets(partition).await?;
    if !partition.is_remote(partition.log_start()) {
        return Ok(Vec::new());
    }
    let first_local = partition
        .log()
        .block_before(partition.local_start().plus(1))
        .await
        .ok()
        .flatten();
    let remote = times
        .iter()
        .take_while(|time| first_local.is_none_or(|it| **time <= it.max_timestamp));
    let lookups = remote.map(|time| partition.find_timestamp_within(*time, spacing / 2));
    let (mut offsets, mut from) = (Vec::new(), Offset::ZERO);
    for result in join::all(lookups, MAX_CONCURRENT_REMOTE).await {
        let (result, end) = (
            result.map_err(|error| reject(partition, &error))?,
            partition.readable_end(),
        );
        from = from.max(result.map_or(end, |(offset, _)| offset.min(end)));
        offsets.push(from.0);
    }
    Ok(offsets)
}

/// Finds the first offset at or after `time`, not below `from`, by binary search over the index.
/// The final block is read only if it spans more than half the interval (`spacing`) between
/// timestamps.
async fn offset_at(partition: &Partition, time: Timestamp, spacing: i64, from: Offset) -> Offset {
    let log = partition.log();
    let end = Isolation::Uncommitted.end(partition);
    let mut low = from.max(partition.local_start());
    let mut high = end;
    while low < high {
        let middle = Offset(low.0 + (high.0 - low.0) / 2);
        let Ok(Some(block)) = log.block_before(middle.plus(1)).await else {
            return low;
        };
        match block.max_timestamp < time {
            // The whole block is older. Its end is unknown, but its last record is at or after
            // `middle`.
            true => low = middle.plus(1),
            false if block.base <= low => {
                let before = log.block_before(block.base).await.ok().flatten();
                let is_precise = before.is_some_and(|before| {
                    block.max_timestamp.0 - before.max_timestamp.0 < spacing / 2
                });
                return match is_precise {
                    true => low,
                    false => match log.find_timestamp(time).await {
                        Ok(Some((offset, _))) => offset.clamp(from, end.max(from)),
                        _ => end,
                    },
                };
            }
            false => high = block.base,
        }
    }
    low.min(end)
}
