//! Before appending the first batch of a transaction, the partition leader asks the coordinator to
//! verify that the producer has added the partition, or to add it.

use std::rc::Rc;
use std::sync::Arc;

use millrace_model::{ErrorCode, ProducerStamp, TransactionFlow};
use millrace_shard::clock;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::{Guard, Verification};
use millrace_wire::{ProducerIdentity, TopicPartitions, TransactionRequest};

use super::{Transactions, layout};

/// The transaction that a batch or offset commit belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InTransaction {
    /// The transactional id.
    pub id: Arc<str>,
    /// Whether the first batch adds the partition implicitly, or the producer added it beforehand.
    pub flow: TransactionFlow,
}

/// Asks the coordinator to admit a producer to a partition of this shard. Returns at once if its
/// transaction is already open there. The next append needs the returned guard.
///
/// # Errors
/// The coordinator's error code, or the reason why it could not be asked.
pub async fn admit(
    shard: &Rc<Shard>,
    partition: &Partition,
    transaction: &InTransaction,
    stamp: &ProducerStamp,
) -> Result<Option<Guard>, ErrorCode> {
    let (log, now) = (partition.log(), clock::timestamp());
    let verified = log.verify_transaction(now, stamp, transaction.flow);
    let guard = match verified.map_err(|error| error.code())? {
        Verification::Done => return Ok(None),
        Verification::Needed(guard) => guard,
    };
    let epoch = partition.leader_epoch();
    layout::mark(shard)
        .await
        .map_err(|rejection| rejection.code)?;
    let id = partition.id().parent();
    let request = TransactionRequest::Join {
        id: transaction.id.to_string(),
        producer: ProducerIdentity {
            id: stamp.id,
            epoch: stamp.epoch,
        },
        partition: TopicPartitions {
            topic: shard.metadata().name(id.topic).to_string(),
            partitions: vec![id.partition.0],
        },
        joins: transaction.flow == TransactionFlow::Tv2,
    };
    match Transactions::of(shard).call(request).await {
        // The guard is invalid if the log has followed another leader in the meantime, which is not
        // the producer's fault.
        Ok(_) if partition.leader_epoch() != epoch => Err(ErrorCode::NotLeaderOrFollower),
        Ok(_) => Ok(Some(guard)),
        Err(rejection) => Err(rejection.code),
    }
}
