//! Maps timestamps to offsets, for charts of write volume over time. The log's index is used where
//! it is precise enough, so charting ten minutes of a busy topic reads no records.

use std::rc::Rc;

use millrace_model::{LogId, Offset, Timestamp};
use millrace_replication::cluster::Operation;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

use super::owners::ask_owners;
use super::readers::{Isolation, ReadSource};
use super::{Caller, names};

/// Returns the first offset at or after each timestamp, for every partition that this broker can
/// read for the caller.
pub async fn of(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    logs: Vec<LogId>,
    times: Vec<Timestamp>,
) -> Vec<Vec<u64>> {
    let apart = times.iter().zip(times.iter().skip(1));
    let apart = apart.map(|(one, next)| next.0 - one.0).min().unwrap_or(0);
    let may_read = |log: &LogId| names::may_use(shard, caller, Operation::Read, log.topic).is_ok();
    let logs = logs.into_iter().filter(may_read);
    let questions = logs.map(|log| (log, times.clone())).collect();
    let find = move |shard: Rc<Shard>, log, times: Vec<Timestamp>| async move {
        let partition = ReadSource::InSync.replica(&shard, log).await?;
        let finding = async move {
            let (mut found, mut from) = (Vec::with_capacity(times.len()), Offset::ZERO);
            for time in times {
                from = offset_at(&partition, time, apart, from).await;
                found.push(from.0);
            }
            Ok(found)
        };
        shard.spawn_catch_up(finding).await
    };
    let found = ask_owners(shard, questions, find).await;
    found.into_iter().flatten().collect()
}

/// Finds the first offset at or after `time`, not below `from`, by binary search over the index.
/// The final block is read only if it spans more than half the interval (`apart`) between
/// timestamps.
async fn offset_at(partition: &Partition, time: Timestamp, apart: i64, from: Offset) -> Offset {
    let log = partition.log();
    let end = Isolation::Uncommitted.end(partition);
    let mut low = from.max(log.log_start());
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
                let is_fine = before.is_some_and(|before| {
                    block.max_timestamp.0 - before.max_timestamp.0 < apart / 2
                });
                return match is_fine {
                    true => low,
                    false => match log.find_timestamp(time).await {
                        Ok(Some((found, _))) => found.clamp(from, end.max(from)),
                        _ => end,
                    },
                };
            }
            false => high = block.base,
        }
    }
    low.min(end)
}
