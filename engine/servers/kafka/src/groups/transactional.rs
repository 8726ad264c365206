//! TxnOffsetCommit: group offsets that take effect when a producer's transaction commits.

use std::rc::Rc;

use millrace_groups::{ClientOffset, CommitOffset, CommittedOffset, Response, TransactionalCommit};
use millrace_kafka::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, TransactionFlow};
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_operations::operations::Caller;
use millrace_operations::operations::groups;
use millrace_replication::cluster::Operation;
use millrace_shard::shard::Shard;
use millrace_transactions::codes::{Api, code_for};

use super::super::cluster::epoch;
use super::super::context::RequestContext;
use super::super::guard::{self, Verdict};
use super::failure;
use super::offsets::offset_to_commit;

/// The first version in which the first offset commit implicitly adds the group to the transaction.
const FIRST_WITH_IMPLICIT_ADD: i16 = 5;

/// Handles TxnOffsetCommit. Unknown partitions are rejected individually; the rest are committed
/// together.
pub(in super::super) async fn txn_offset_commit(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut offsets = Vec::new();
    // The error of each partition, or `None` if it is to be committed.
    let mut rejected = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            let committed = CommittedOffset {
                offset: ClientOffset(partition.committed_offset),
                leader_epoch: epoch(partition.committed_leader_epoch),
                metadata: partition.committed_metadata.unwrap_or_default(),
            };
            let index = partition.partition_index;
            let offset = offset_to_commit(shard, &topic.name, index, committed);
            rejected.push(offset.as_ref().err().copied());
            offsets.extend(offset);
            partitions.push(index);
        }
        topics.push((topic.name, partitions));
    }
    let transaction = InTransaction {
        id: request.transactional_id.into(),
        flow: match context.version >= FIRST_WITH_IMPLICIT_ADD {
            true => TransactionFlow::Tv2,
            false => TransactionFlow::Tv1,
        },
    };
    let count = offsets.len();
    let commit = TransactionalCommit {
        commit: CommitOffset {
            group: request.group_id,
            generation_or_epoch: request.generation_id,
            member: request.member_id,
            instance: request.group_instance_id,
            retention_ms: None,
            offsets,
        },
        producer: ProducerId(request.producer_id),
        epoch: ProducerEpoch(request.producer_epoch),
    };
    let caller = context.caller();
    let committed = match count {
        // Without a valid offset, the request must not start a transaction.
        0 => Response::Committed(Vec::new()),
        _ => groups::commit_in_transaction(shard, &caller, transaction, commit).await,
    };
    let codes = match committed {
        Response::Committed(codes) => codes,
        other => vec![failure(other).code; count],
    };
    let mut codes = codes.into_iter();
    let mut rejected = rejected.into_iter();
    let mut next = || {
        let rejected = rejected.next().expect("there is one result per partition");
        let code = rejected.or_else(|| codes.next());
        let code = code.unwrap_or(ErrorCode::UnknownServerError);
        code_for(Api::TxnOffsetCommit, context.version, code)
    };
    let topics = topics.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter();
        let partitions = partitions.map(|partition_index| TxnOffsetCommitResponsePartition {
            partition_index,
            error_code: next() as i16,
        });
        TxnOffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name,
        }
    });
    TxnOffsetCommitResponse {
        topics: topics.collect(),
        ..Default::default()
    }
}

/// Authorizes the transactional id, group and topics of a TxnOffsetCommit request.
pub(crate) fn authorize_txn_offset_commit(
    caller: &Caller<'_>,
    request: &mut TxnOffsetCommitRequest,
) -> Verdict {
    let response = |denied: Vec<TxnOffsetCommitRequestTopic>, error_code: i16| {
        let topics = guard::map_items(denied, |topic| TxnOffsetCommitResponseTopic {
            partitions: guard::map_items(topic.partitions, |it| TxnOffsetCommitResponsePartition {
                partition_index: it.partition_index,
                error_code,
            }),
            name: topic.name,
        });
        TxnOffsetCommitResponse {
            topics,
            ..Default::default()
        }
    };
    let allowed = guard::may_write_transaction(caller, &request.transactional_id);
    if let Err(code) = allowed.and_then(|()| guard::may_read_group(caller, &request.group_id)) {
        return guard::reject(response(std::mem::take(&mut request.topics), code));
    }
    let denied =
        guard::take_denied_topics(caller, Operation::Read, &mut request.topics, |it| &it.name);
    guard::allow_partially(response(denied, guard::TOPIC_DENIED))
}
