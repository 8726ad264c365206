//! Adds new records to a ShareFetch response until it has `MinBytes`.
//!
//! The records that wait for others are locked and use memory. The wait is therefore short compared
//! with a lock, and is skipped when memory is scarce.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{LogId, Offset};
use millrace_operations::operations::queues::{
    self, Delivery, FetchLimits, PartitionRecords, ShareSession,
};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

use super::wait;
use crate::context::RequestContext;

/// Records wait for at most the lock duration divided by this.
const LOCK_DIVISOR: u32 = 10;

/// A response waits only while the memory for responses in use is below its limit divided by this.
const MEMORY_DIVISOR: usize = 4;

/// Maximum bytes to which a response is filled, as for a single delivery.
const MAX_FILLED: usize = 8 << 20;

/// What a ShareFetch waits for.
#[derive(Clone, Copy)]
pub(super) struct Threshold {
    pub(super) min_bytes: usize,
    pub(super) max_wait_ms: i32,
}

/// Returns the deliveries of a response that begins with `first`.
pub(super) async fn fill(
    shard: &Rc<Shard>,
    context: &RequestContext,
    session: &ShareSession,
    limits: FetchLimits,
    threshold: Threshold,
    first: Delivery,
) -> Result<Vec<Delivery>, Rejection> {
    let mut contents = Contents {
        remaining: FetchLimits {
            max_bytes: limits.max_bytes.min(MAX_FILLED),
            ..limits
        },
        missing_bytes: threshold.min_bytes,
        ends: BTreeMap::new(),
    };
    if len(&first) >= threshold.min_bytes || !contents.try_add(&first) {
        return Ok(vec![first]);
    }
    let max_wait = Duration::from_millis((first.lock_ms() / LOCK_DIVISOR).into());
    let mut stop = pin!(or(
        wait::requested(context, threshold.max_wait_ms),
        sleep(max_wait)
    ));
    let (mut deliveries, memory, mut pace) = (vec![first], shard.responses(), shard.pace());
    while contents.missing_bytes > 0 && memory.used() < memory.limit() / MEMORY_DIVISOR {
        let mut has_waited = false;
        let waiting = async {
            has_waited = true;
            stop.as_mut().await;
        };
        // This has no records once `stop` has resolved or a limit is exhausted.
        let next = queues::fetch(
            shard,
            &context.caller(),
            session,
            contents.remaining,
            waiting,
        )
        .await?;
        if next.partitions().iter().any(|it| it.error.is_some()) {
            // The earlier locks may have ended with the leadership.
            return Ok(vec![next]);
        }
        // Records that the first delivery left behind are the share of other consumers.
        if (deliveries.len() == 1 && !has_waited) || !contents.try_add(&next) {
            break;
        }
        deliveries.push(next);
        pace.step().await;
    }
    Ok(deliveries)
}

/// A summary of the records in a response.
struct Contents {
    remaining: FetchLimits,
    missing_bytes: usize,
    /// The end of each partition's acquired offsets.
    ends: BTreeMap<LogId, Offset>,
}

impl Contents {
    /// Counts a delivery if it has records, and all of them can be appended.
    fn try_add(&mut self, delivery: &Delivery) -> bool {
        let (len, partitions) = (len(delivery), delivery.partitions());
        if !(1..=self.remaining.max_bytes).contains(&len)
            || !partitions.iter().all(|it| self.can_append(it))
        {
            return false;
        }
        self.remaining.max_bytes -= len;
        self.missing_bytes = self.missing_bytes.saturating_sub(len);
        for partition in partitions {
            for offsets in partition.acquired.iter().map(|it| &it.offsets) {
                let records = u32::try_from(offsets.end.0 - offsets.start.0).unwrap_or(u32::MAX);
                self.remaining.max_records = self.remaining.max_records.saturating_sub(records);
                self.ends.insert(partition.log, offsets.end);
            }
        }
        true
    }

    /// Batches must ascend without repetition. Redelivered records are not combined with others,
    /// because they may crash the consumer.
    fn can_append(&self, records: &PartitionRecords) -> bool {
        let header = records.batches.first().and_then(|it| it.first_chunk());
        let base_offset = header.map(|it| Offset(u64::from_be_bytes(*it)));
        base_offset.is_some_and(|base| self.ends.get(&records.log).is_none_or(|end| *end <= base))
            && records.acquired.iter().all(|it| it.delivery_count == 1)
    }
}

fn len(delivery: &Delivery) -> usize {
    let chunks = delivery.partitions().iter().flat_map(|it| &it.batches);
    chunks.map(Bytes::len).sum()
}
