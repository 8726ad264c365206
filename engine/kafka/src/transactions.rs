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
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult,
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
use millrace_replication::Refusal;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_transactions::codes::{Api, code_for};
use millrace_transactions::{
    AddPartitions, EndTransaction, Outcome, Partitions, Producer, Request, Response,
};
use millrace_wire::{MarkerToWrite, ProducerIdentity, TopicPartitions};

use super::context::RequestContext;
use super::guard::{self, Verdict};

/// The first version of EndTxn that bumps the producer epoch for every transaction.
const FIRST_WITH_EPOCHS: i16 = 5;

pub(super) fn producer(id: i64, epoch: i16) -> Producer {
    Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    }
}

/// Handles AddPartitionsToTxn. Either all partitions are added or none, so the topics are
/// authorized here instead of being removed by the guard.
pub(super) async fn add_partitions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let check = |topic: &str, partition: i32| {
        let named = names::find(shard, TopicRef::Name(topic))?;
        let log = named.partition(partition)?;
        shard.metadata().refuse_internal(log)
    };
    let mut wrong = Vec::new();
    let mut partitions = Partitions::default();
    for topic in &request.topics {
        // Authorize first, so that the error does not reveal whether the topic exists.
        let resource = Resource::topic(&topic.name);
        let allowed = context.caller().may(Operation::Write, resource);
        for partition in &topic.partitions {
            let checked = allowed
                .clone()
                .and_then(|()| check(&topic.name, *partition));
            wrong.push(checked.map_or_else(|refusal| refusal.code, |()| ErrorCode::None));
            if let Ok(partition) = u32::try_from(*partition) {
                partitions.insert(&topic.name, partition);
            }
        }
    }
    let codes = match wrong.iter().any(|code| *code != ErrorCode::None) {
        true => wrong
            .into_iter()
            .map(|code| match code {
                ErrorCode::None => ErrorCode::OperationNotAttempted,
                code => code,
            })
            .collect(),
        false => {
            let add = Request::Add(AddPartitions {
                transactional_id: request.transactional_id,
                producer: producer(request.producer_id, request.producer_epoch),
                partitions,
            });
            let code = match transactions::ask_here(shard, &context.caller(), add).await {
                Response::Failed(code) => code_for(Api::AddPartitionsToTxn, context.version, code),
                _ => ErrorCode::None,
            };
            vec![code; wrong.len()]
        }
    };
    let mut codes = codes.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter();
        let results = partitions.zip(&mut codes).map(|(partition_index, code)| {
            AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: code as i16,
            }
        });
        AddPartitionsToTxnTopicResult {
            results_by_partition: results.collect(),
            name: topic.name,
        }
    });
    AddPartitionsToTxnResponse {
        results_by_topic: topics.collect(),
        ..Default::default()
    }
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
            match transactions::ask_here(shard, &context.caller(), add).await {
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
    match transactions::ask_here(shard, &context.caller(), end).await {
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
    let markers = request.markers.iter().map(to_write).collect();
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

fn to_write(marker: &WritableTxnMarker) -> MarkerToWrite {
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

/// Authorizes the transactional id of an AddPartitionsToTxn request.
pub(super) fn authorize_add_partitions(
    caller: &Caller<'_>,
    request: &mut AddPartitionsToTxnRequest,
) -> Verdict {
    let Err(partition_error_code) = guard::may_write_transaction(caller, &request.transactional_id)
    else {
        return guard::allow();
    };
    let denied = std::mem::take(&mut request.topics);
    let results_by_topic = guard::each(denied, |topic| AddPartitionsToTxnTopicResult {
        results_by_partition: guard::each(topic.partitions, |partition_index| {
            AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code,
            }
        }),
        name: topic.name,
    });
    guard::refuse(AddPartitionsToTxnResponse {
        results_by_topic,
        ..Default::default()
    })
}

/// Authorizes the transactional id and group of an AddOffsetsToTxn request.
pub(super) fn authorize_add_offsets(
    caller: &Caller<'_>,
    request: &AddOffsetsToTxnRequest,
) -> Verdict {
    let allowed = guard::may_write_transaction(caller, &request.transactional_id);
    match allowed.and_then(|()| guard::may_read_group(caller, &request.group_id)) {
        Ok(()) => guard::allow(),
        Err(error_code) => guard::refuse(AddOffsetsToTxnResponse {
            error_code,
            ..Default::default()
        }),
    }
}

/// Authorizes the transactional id of an EndTxn request.
pub(super) fn authorize_end(caller: &Caller<'_>, request: &EndTxnRequest) -> Verdict {
    match guard::may_write_transaction(caller, &request.transactional_id) {
        Ok(()) => guard::allow(),
        Err(error_code) => guard::refuse(EndTxnResponse {
            error_code,
            ..Default::default()
        }),
    }
}

/// Builds the response to an unauthorized WriteTxnMarkers request.
pub(super) fn deny_write_markers(
    request: &WriteTxnMarkersRequest,
    refusal: &Refusal,
) -> WriteTxnMarkersResponse {
    let topic = |it: &WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
        name: it.name.clone(),
        partitions: (it.partition_indexes.iter())
            .map(|partition_index| WritableTxnMarkerPartitionResult {
                partition_index: *partition_index,
                error_code: refusal.code as i16,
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
