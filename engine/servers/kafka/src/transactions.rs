//! The Kafka transaction APIs. Producers send them to the transaction coordinator or the group
//! coordinator.
//!
//! | API | purpose |
//! | --- | --- |
//! | AddPartitionsToTxn, AddOffsetsToTxn | adds partitions, or a group's offsets partition, to the transaction |
//! | EndTxn | commits or aborts the transaction |
//! | WriteTxnMarkers | lets an administrator end a hanging transaction |
//!
//! InitProducerId is in `producers`, TxnOffsetCommit in `groups`, and ListTransactions and
//! DescribeTransactions in `admin`.

use std::rc::Rc;

use millrace_kafka::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
    EndTxnRequest, EndTxnResponse, WritableTxnMarker, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopic, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use millrace_model::{
    CoordinatorEpoch, ErrorCode, GROUP_OFFSETS_TOPIC, ProducerEpoch, ProducerId, TransactionFlow,
};
use millrace_operations::coordinator::groups::Groups;
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::transactions;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_transactions::codes::{Api, NOT_IN_TRANSACTION, code_for};
use millrace_transactions::{
    AddPartitions, EndTransaction, Outcome, Partitions, Producer, Request, Response,
};
use millrace_wire::{MarkerToWrite, ProducerIdentity, TopicPartitions};

use super::context::RequestContext;
use super::guard::{self, Verdict};

/// The first version of AddPartitionsToTxn with a list of transactions.
const FIRST_WITH_BATCHES: i16 = 4;

/// The first version of EndTxn that bumps the producer epoch for every transaction.
const FIRST_WITH_EPOCHS: i16 = 5;

pub(super) fn producer(id: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    }
}

/// Handles AddPartitionsToTxn.
pub(super) async fn add_partitions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (mut response, mut pace) = (AddPartitionsToTxnResponse::default(), shard.pace());
    if context.version < FIRST_WITH_BATCHES {
        let only = AddPartitionsToTxnTransaction {
            transactional_id: request.transactional_id,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            verify_only: false,
            topics: request.topics,
        };
        response.results_by_topic = add_or_verify(shard, context, only).await;
    }
    for transaction in request.transactions {
        response
            .results_by_transaction
            .push(AddPartitionsToTxnResult {
                transactional_id: transaction.transactional_id.clone(),
                topic_results: add_or_verify(shard, context, transaction).await,
            });
        pace.step().await;
    }
    response
}

/// Serves one transaction. If one partition is denied or unknown, none is attempted.
async fn add_or_verify(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AddPartitionsToTxnTransaction,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let caller = context.caller();
    let id = Resource::transactional_id(&request.transactional_id);
    if let Err(rejection) = caller.authorize(Operation::Write, id) {
        return topic_results(request.topics, |_, _| rejection.code);
    }
    let check = |topic: &str, partition: i32| {
        let resolved = names::find(shard, TopicRef::Name(topic))?;
        let log = resolved.partition(partition)?;
        shard.metadata().check_writable(log)
    };
    let (mut errors, mut partitions) = (Vec::new(), Partitions::default());
    for topic in &request.topics {
        // Authorize first, so that the error does not reveal whether the topic exists.
        let allowed = caller.authorize(Operation::Write, Resource::topic(&topic.name));
        for partition in &topic.partitions {
            let checked = allowed
                .clone()
                .and_then(|()| check(&topic.name, *partition));
            if checked.is_ok() {
                partitions.insert(&topic.name, partition.cast_unsigned());
            }
            errors.push(checked.err().map(|rejection| rejection.code));
        }
    }
    if errors.iter().any(Option::is_some) {
        let mut errors = errors.into_iter();
        return topic_results(request.topics, |_, _| {
            errors
                .next()
                .flatten()
                .unwrap_or(ErrorCode::OperationNotAttempted)
        });
    }
    let add = AddPartitions {
        transactional_id: request.transactional_id,
        producer: producer(request.producer_id, request.producer_epoch),
        partitions,
    };
    let add = match request.verify_only {
        true => Request::Verify(add),
        false => Request::Add(add),
    };
    let response = transactions::call_local(shard, &caller, add).await;
    topic_results(request.topics, |topic, index| {
        let code = match &response {
            Response::Failed(code) => *code,
            Response::Verified { missing } if missing.contains(topic, index.cast_unsigned()) => {
                NOT_IN_TRANSACTION
            }
            _ => ErrorCode::None,
        };
        code_for(Api::AddPartitionsToTxn, context.version, code)
    })
}

/// Builds a result for each partition, in the order of the request.
fn topic_results(
    topics: Vec<AddPartitionsToTxnTopic>,
    mut code: impl FnMut(&str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let results = topics
        .into_iter()
        .map(|AddPartitionsToTxnTopic { name, partitions }| {
            let result = |partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: code(&name, partition_index) as i16,
            };
            AddPartitionsToTxnTopicResult {
                results_by_partition: partitions.into_iter().map(result).collect(),
                name,
            }
        });
    results.collect()
}

/// Handles AddOffsetsToTxn: adds the partition that stores the group's offsets.
pub(super) async fn add_offsets(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let code = match Groups::of(shard).partition_of(&request.group_id).await {
        Err(_) => ErrorCode::CoordinatorNotAvailable,
        Ok(partition) => {
            let partitions = [(GROUP_OFFSETS_TOPIC, partition.0)].into_iter().collect();
            let add = Request::Add(AddPartitions {
                transactional_id: request.transactional_id,
                producer: producer(request.producer_id, request.producer_epoch),
                partitions,
            });
            match transactions::call_local(shard, &context.caller(), add).await {
                Response::Failed(code) => code_for(Api::AddOffsetsToTxn, context.version, code),
                _ => ErrorCode::None,
            }
        }
    };
    AddOffsetsToTxnResponse {
        error_code: code as i16,
        ..Default::default()
    }
}

/// Handles EndTxn.
pub(super) async fn end(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let end = Request::End(EndTransaction {
        transactional_id: request.transactional_id,
        producer: producer(request.producer_id, request.producer_epoch),
        outcome: match request.committed {
            true => Outcome::Commit,
            false => Outcome::Abort,
        },
        flow: match context.version >= FIRST_WITH_EPOCHS {
            true => TransactionFlow::Tv2,
            false => TransactionFlow::Tv1,
        },
    });
    match transactions::call_local(shard, &context.caller(), end).await {
        Response::Ended(next) => EndTxnResponse {
            producer_id: next.id.0,
            producer_epoch: next.epoch.0,
            ..Default::default()
        },
        Response::Failed(code) => EndTxnResponse {
            error_code: code_for(Api::EndTxn, context.version, code) as i16,
            ..Default::default()
        },
        _ => EndTxnResponse {
            error_code: ErrorCode::UnknownServerError as i16,
            ..Default::default()
        },
    }
}

/// Handles WriteTxnMarkers, which administrators send to the leader of a partition with a hanging
/// transaction.
pub(super) async fn write_markers(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let markers = request.markers.iter().map(marker_from_wire).collect();
    let written = transactions::write_markers(shard, &context.caller(), markers).await;
    let markers = request.markers.into_iter().zip(written);
    let markers = markers.map(|(marker, codes)| {
        let mut codes = codes.into_iter();
        let topics = marker.topics.into_iter().map(|topic| {
            let partitions = topic.partition_indexes.into_iter();
            let partitions = partitions.zip(&mut codes).map(|(partition_index, code)| {
                WritableTxnMarkerPartitionResult {
                    partition_index,
                    error_code: code as i16,
                }
            });
            WritableTxnMarkerTopicResult {
                partitions: partitions.collect(),
                name: topic.name,
            }
        });
        WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics: topics.collect(),
        }
    });
    WriteTxnMarkersResponse {
        markers: markers.collect(),
    }
}

fn marker_from_wire(marker: &WritableTxnMarker) -> MarkerToWrite {
    let partitions = marker.topics.iter().map(|topic| TopicPartitions {
        topic: topic.name.clone(),
        // Map a negative index to `u32::MAX`, which does not exist either.
        partitions: topic
            .partition_indexes
            .iter()
            .map(|index| u32::try_from(*index).unwrap_or(u32::MAX))
            .collect(),
    });
    MarkerToWrite {
        producer: ProducerIdentity {
            id: ProducerId(marker.producer_id),
            epoch: ProducerEpoch(marker.producer_epoch),
        },
        commit: marker.transaction_result,
        begins_epoch: marker.transaction_version >= TransactionFlow::Tv2.number(),
        coordinator_epoch: CoordinatorEpoch(marker.coordinator_epoch),
        partitions: partitions.collect(),
    }
}

/// Authorizes the transactional id and group of an AddOffsetsToTxn request.
pub(super) fn authorize_add_offsets(
    caller: &Caller<'_>,
    request: &AddOffsetsToTxnRequest,
) -> Verdict {
    let allowed = guard::may_write_transaction(caller, &request.transactional_id);
    match allowed.and_then(|()| guard::may_read_group(caller, &request.group_id)) {
        Ok(()) => guard::allow(),
        Err(error_code) => guard::reject(AddOffsetsToTxnResponse {
            error_code,
            ..Default::default()
        }),
    }
}

/// Authorizes the transactional id of an EndTxn request.
pub(super) fn authorize_end(caller: &Caller<'_>, request: &EndTxnRequest) -> Verdict {
    match guard::may_write_transaction(caller, &request.transactional_id) {
        Ok(()) => guard::allow(),
        Err(error_code) => guard::reject(EndTxnResponse {
            error_code,
            ..Default::default()
        }),
    }
}

/// Builds the response to an unauthorized WriteTxnMarkers request.
pub(super) fn deny_write_markers(
    request: &WriteTxnMarkersRequest,
    rejection: &Rejection,
) -> WriteTxnMarkersResponse {
    let topic = |it: &WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
        name: it.name.clone(),
        partitions: (it.partition_indexes.iter())
            .map(|partition_index| WritableTxnMarkerPartitionResult {
                partition_index: *partition_index,
                error_code: rejection.code as i16,
            })
            .collect(),
    };
    let marker = |it: &WritableTxnMarker| WritableTxnMarkerResult {
        producer_id: it.producer_id,
        topics: it.topics.iter().map(topic).collect(),
    };
    WriteTxnMarkersResponse {
        markers: request.markers.iter().map(marker).collect(),
    }
}
