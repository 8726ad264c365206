//! Before the first batch of a transaction is appended to a partition, its leader asks the coordinator: whether the producer has added
//! the partition, or to add it.

use std::rc::Rc;
use std::sync::Arc;

use millrace_model::{ErrorCode, ProducerStamp, TransactionFlow};
use millrace_storage::{Guard, Verification};
use millrace_wire::{ProducerIdentity, TopicPartitions, TransactionRequest};

use super::layout;
use crate::clock;
use crate::partition::Partition;
use crate::shard::Shard;

/// In whose transaction something is said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InTransaction {
    /// The transactional id.
    pub(crate) id: Arc<str>,
    /// Whether the partition joins with the first batch, or was added before.
    pub(crate) flow: TransactionFlow,
}

/// Has the coordinator admit a producer to a partition of this shard. Returns at once where its transaction is open there. What is
/// appended next needs what is returned.
///
/// # Errors
/// The code of the coordinator's refusal, or why it was not asked.
pub(crate) async fn admit(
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
    layout::say(shard).await.map_err(|refusal| refusal.code)?;
    let id = partition.id();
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
    match shard.transactions().ask(request).await {
        // The guard is void if the log has followed another leader meanwhile, which is not the producer's fault.
        Ok(_) if partition.leader_epoch() != epoch => Err(ErrorCode::NotLeaderOrFollower),
        Ok(_) => Ok(Some(guard)),
        Err(refusal) => Err(refusal.code),
    }
}
