//! Lists the producers of a partition.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::Timestamp;
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::ActiveProducer;

use super::Caller;
use super::owners::call_owners_unless_failed;
use super::records::{Queries, authorize_queries};

/// An idempotent producer of a partition.
pub struct DescribedProducer {
    pub producer: ActiveProducer,
    /// The largest timestamp of its last batch, or the append time if that batch is deleted or
    /// unreadable.
    pub last_timestamp: Timestamp,
}

/// Lists the idempotent producers of partitions. Any in-sync replica responds, because tools that
/// look for hanging transactions query every broker.
///
/// # Errors
/// Per partition: the caller may not read it, or this broker has no in-sync replica of it.
#[boxed]
pub async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    queries: Queries<()>,
) -> Vec<Result<Vec<DescribedProducer>, Rejection>> {
    let queries = authorize_queries(shard, caller, Operation::Read, queries);
    let list = |shard: Rc<Shard>, log, ()| async move {
        let log = shard.metadata().log_for_producers(log);
        let replica = shard.in_sync_replica(log).await?;
        Ok(shard.spawn_catch_up(producers_of(replica)).await)
    };
    call_owners_unless_failed(shard, queries, list).await
}

async fn producers_of(replica: Rc<Partition>) -> Vec<DescribedProducer> {
    let (mut described, mut time_slice) = (Vec::new(), TimeSlice::default());
    for producer in replica.log().producers() {
        described.push(DescribedProducer {
            last_timestamp: last_timestamp(&replica, &producer).await,
            producer,
        });
        time_slice.proceed().await;
    }
    described
}

async fn last_timestamp(replica: &Partition, producer: &ActiveProducer) -> Timestamp {
    let log = replica.log();
    let Some(base) = producer.last_base else {
        return producer.last_appended;
    };
    let batch = log.read(base, 1, log.readable_end()).await;
    let batch = batch.ok().and_then(|runs| runs.into_iter().next());
    let batch = batch.filter(|run| run.base == base);
    batch.map_or(producer.last_appended, |run| run.max_timestamp())
}
