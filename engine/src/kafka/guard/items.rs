//! Authorizes requests that name topics, groups or transactional ids. Unauthorized items are
//! removed from the request and reported as errors in the response.

use millrace_kafka::{
    AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult, Coordinator, DeleteRecordsPartitionResult,
    DeleteRecordsResponse, DeleteRecordsTopicResult, DescribeProducersPartitionResponse,
    DescribeProducersResponse, DescribeProducersTopicResponse, DescribeTransactionsResponse,
    DescribedTransaction, EndTxnResponse, EpochEndOffset, FindCoordinatorRequest,
    FindCoordinatorResponse, InitProducerIdResponse, ListOffsetsPartitionResponse,
    ListOffsetsResponse, ListOffsetsTopicResponse, OffsetCommitRequest, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
    OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, Request, Response, TopicProduceData, TopicProduceResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use millrace_model::{ErrorCode, TopicId};
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;

use super::{Refused, Withheld};
use crate::kafka::context::RequestContext;
use crate::operations::Caller;
use crate::operations::names::{self, Asked};
use crate::shard::Shard;

const TOPIC_REFUSED: i16 = ErrorCode::TopicAuthorizationFailed as i16;

/// The FindCoordinator key types that require authorization.
const OF_GROUPS: i8 = 0;
const OF_TRANSACTIONS: i8 = 1;

/// Removes unauthorized items from a request, or rejects the whole request.
pub(super) fn judge(
    shard: &Shard,
    context: &RequestContext,
    request: &mut Request,
) -> Result<Withheld, Refused> {
    let caller = &context.caller();
    let topic = |operation, name: &str| caller.has_right(operation, Resource::topic(name));
    let refusals: Response = match request {
        Request::Produce(request) => return produce((shard, caller), request),
        Request::ListOffsets(request) => {
            let refused = take(&mut request.topics, |it| topic(Operation::Describe, &it.name));
            let told = refused.into_iter().map(|it| ListOffsetsTopicResponse {
                partitions: each(it.partitions, |of| ListOffsetsPartitionResponse {
                    partition_index: of.partition_index,
                    error_code: TOPIC_REFUSED,
                    ..Default::default()
                }),
                name: it.name,
            });
            ListOffsetsResponse {
                topics: told.collect(),
                ..Default::default()
            }
            .into()
        }
        Request::OffsetForLeaderEpoch(request) => {
            let acts = caller.can(Operation::ClusterAction, Resource::CLUSTER);
            let refused = take(&mut request.topics, |it| {
                acts || topic(Operation::Describe, &it.topic)
            });
            let told = refused.into_iter().map(|it| OffsetForLeaderTopicResult {
                partitions: each(it.partitions, |of| EpochEndOffset {
                    error_code: TOPIC_REFUSED,
                    partition: of.partition,
                    ..Default::default()
                }),
                topic: it.topic,
            });
            OffsetForLeaderEpochResponse {
                topics: told.collect(),
                ..Default::default()
            }
            .into()
        }
        Request::DeleteRecords(request) => {
            let refused = take(&mut request.topics, |it| topic(Operation::Delete, &it.name));
            let told = refused.into_iter().map(|it| DeleteRecordsTopicResult {
                partitions: each(it.partitions, |of| DeleteRecordsPartitionResult {
                    partition_index: of.partition_index,
                    low_watermark: -1,
                    error_code: TOPIC_REFUSED,
                }),
                name: it.name,
            });
            DeleteRecordsResponse {
                topics: told.collect(),
                ..Default::default()
            }
            .into()
        }
        Request::DescribeProducers(request) => {
            let refused = take(&mut request.topics, |it| topic(Operation::Read, &it.name));
            let told = refused
                .into_iter()
                .map(|it| DescribeProducersTopicResponse {
                    partitions: each(it.partition_indexes, |partition_index| {
                        DescribeProducersPartitionResponse {
                            partition_index,
                            error_code: TOPIC_REFUSED,
                            ..Default::default()
                        }
                    }),
                    name: it.name,
                });
            DescribeProducersResponse {
                topics: told.collect(),
                ..Default::default()
            }
            .into()
        }
        Request::OffsetCommit(request) => return offset_commit(caller, request),
        Request::OffsetDelete(request) => {
            let group = Resource::group(&request.group_id);
            if let Err(refusal) = caller.may(Operation::Delete, group) {
                return refuse(OffsetDeleteResponse {
                    error_code: refusal.code as i16,
                    ..Default::default()
                });
            }
            let refused = take(&mut request.topics, |it| topic(Operation::Read, &it.name));
            let told = refused.into_iter().map(|it| OffsetDeleteResponseTopic {
                partitions: each(it.partitions, |of| OffsetDeleteResponsePartition {
                    partition_index: of.partition_index,
                    error_code: TOPIC_REFUSED,
                }),
                name: it.name,
            });
            OffsetDeleteResponse {
                topics: told.collect(),
                ..Default::default()
            }
            .into()
        }
        Request::FindCoordinator(request) => return find_coordinator(caller, request),
        Request::InitProducerId(request) => {
            let id = request.transactional_id.as_deref();
            let allowed = id.map_or(Ok(()), |id| may_write(caller, id));
            return allowed.map(|()| Withheld::Nothing).or_else(|code| {
                refuse(InitProducerIdResponse {
                    error_code: code,
                    producer_epoch: -1,
                    ..Default::default()
                })
            });
        }
        Request::AddPartitionsToTxn(request) => {
            let allowed = may_write(caller, &request.transactional_id);
            let refused = match allowed {
                Ok(()) => take(&mut request.topics, |it| topic(Operation::Write, &it.name)),
                Err(_) => std::mem::take(&mut request.topics),
            };
            let code = allowed.err().unwrap_or(TOPIC_REFUSED);
            let told = refused.into_iter().map(|it| AddPartitionsToTxnTopicResult {
                results_by_partition: each(it.partitions, |partition_index| {
                    AddPartitionsToTxnPartitionResult {
                        partition_index,
                        partition_error_code: code,
                    }
                }),
                name: it.name,
            });
            let refusals = AddPartitionsToTxnResponse {
                results_by_topic: told.collect(),
                ..Default::default()
            };
            match allowed {
                Ok(()) => refusals.into(),
                Err(_) => return refuse(refusals),
            }
        }
        Request::AddOffsetsToTxn(request) => {
            let allowed = may_write(caller, &request.transactional_id);
            let allowed = allowed.and_then(|()| may_read(caller, &request.group_id));
            return allowed.map(|()| Withheld::Nothing).or_else(|code| {
                refuse(AddOffsetsToTxnResponse {
                    error_code: code,
                    ..Default::default()
                })
            });
        }
        Request::EndTxn(request) => {
            let allowed = may_write(caller, &request.transactional_id);
            return allowed.map(|()| Withheld::Nothing).or_else(|code| {
                refuse(EndTxnResponse {
                    error_code: code,
                    ..Default::default()
                })
            });
        }
        Request::TxnOffsetCommit(request) => return txn_offset_commit(caller, request),
        Request::DescribeTransactions(request) => {
            let refused = take(&mut request.transactional_ids, |id| {
                caller.has_right(Operation::Describe, Resource::transactional_id(id))
            });
            let told = refused
                .into_iter()
                .map(|transactional_id| DescribedTransaction {
                    error_code: ErrorCode::TransactionalIdAuthorizationFailed as i16,
                    transactional_id,
                    ..Default::default()
                });
            DescribeTransactionsResponse {
                transaction_states: told.collect(),
                ..Default::default()
            }
            .into()
        }
        // These need no authorization.
        Request::ApiVersions(_)
        | Request::SaslHandshake(_)
        | Request::SaslAuthenticate(_)
        | Request::GetTelemetrySubscriptions(_)
        | Request::PushTelemetry(_)
        // These handlers filter their results, or authorize each item before looking it up.
        | Request::Fetch(_)
        | Request::Metadata(_)
        | Request::DescribeCluster(_)
        | Request::DescribeTopicPartitions(_)
        | Request::DescribeConfigs(_)
        | Request::AlterConfigs(_)
        | Request::IncrementalAlterConfigs(_)
        | Request::CreateTopics(_)
        | Request::DeleteTopics(_)
        | Request::CreatePartitions(_)
        // These are authorized by the operation that calls the coordinator.
        | Request::OffsetFetch(_)
        | Request::JoinGroup(_)
        | Request::Heartbeat(_)
        | Request::LeaveGroup(_)
        | Request::SyncGroup(_)
        | Request::DescribeGroups(_)
        | Request::ListGroups(_)
        | Request::ListTransactions(_)
        | Request::DeleteGroups(_)
        | Request::ConsumerGroupHeartbeat(_)
        | Request::ConsumerGroupDescribe(_)
        // These need a cluster permission, which `whole` has already checked.
        | Request::ElectLeaders(_)
        | Request::AlterPartitionReassignments(_)
        | Request::ListPartitionReassignments(_)
        | Request::UpdateFeatures(_)
        | Request::UnregisterBroker(_)
        | Request::DescribeQuorum(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeAcls(_)
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::DescribeClientQuotas(_)
        | Request::AlterClientQuotas(_)
        | Request::DescribeUserScramCredentials(_)
        | Request::AlterUserScramCredentials(_)
        | Request::ListConfigResources(_)
        | Request::WriteTxnMarkers(_) => return Ok(Withheld::Nothing),
    };
    Ok(Withheld::Refusals(Box::new(refusals)))
}

/// Appends the errors for unauthorized items to the response.
pub(super) fn with_refusals(response: Response, refusals: Response) -> Response {
    macro_rules! join {
        ($($api:ident: $list:ident),*) => {
            match (response, refusals) {
                $((Response::$api(mut all), Response::$api(refused)) => {
                    all.$list.extend(refused.$list);
                    all.into()
                })*
                (response, _) => response,
            }
        };
    }
    join!(
        Produce: responses, ListOffsets: topics, OffsetForLeaderEpoch: topics, DeleteRecords: topics,
        DescribeProducers: topics, OffsetCommit: topics, OffsetDelete: topics, FindCoordinator: coordinators,
        AddPartitionsToTxn: results_by_topic, TxnOffsetCommit: topics, DescribeTransactions: transaction_states
    )
}

/// Authorizes a Produce request, including its transactional id if it has one. With `acks=0`, a
/// rejection closes the connection.
fn produce(
    (shard, caller): (&Shard, &Caller<'_>),
    request: &mut ProduceRequest,
) -> Result<Withheld, Refused> {
    let id = request.transactional_id.as_deref();
    let allowed = id.map_or(Ok(()), |id| may_write(caller, id));
    let may_write = |topic: &TopicProduceData| {
        let asked = match topic.topic_id == TopicId::default() {
            true => Asked::Name(&topic.name),
            false => Asked::Id(topic.topic_id),
        };
        let found = names::find_for(shard, caller, Operation::Write, asked);
        // The handler reports unknown topics with their own error code.
        found.map_or_else(
            |it| it.code != ErrorCode::TopicAuthorizationFailed,
            |_| true,
        )
    };
    let refused = match allowed {
        Ok(()) => take(&mut request.topic_data, may_write),
        Err(_) => std::mem::take(&mut request.topic_data),
    };
    if refused.is_empty() {
        return Ok(Withheld::Nothing);
    }
    if request.acks == 0 {
        return Err(None);
    }
    let code = allowed.err().unwrap_or(TOPIC_REFUSED);
    let told = refused.into_iter().map(|it| TopicProduceResponse {
        partition_responses: each(it.partition_data, |of| PartitionProduceResponse {
            index: of.index,
            error_code: code,
            base_offset: -1,
            ..Default::default()
        }),
        name: it.name,
        topic_id: it.topic_id,
    });
    let refusals = ProduceResponse {
        responses: told.collect(),
        ..Default::default()
    };
    match request.topic_data.is_empty() {
        true => refuse(refusals),
        false => Ok(Withheld::Refusals(Box::new(refusals.into()))),
    }
}

fn offset_commit(
    caller: &Caller<'_>,
    request: &mut OffsetCommitRequest,
) -> Result<Withheld, Refused> {
    let told = |code: i16| {
        move |it: OffsetCommitRequestTopic| OffsetCommitResponseTopic {
            partitions: each(it.partitions, |of| OffsetCommitResponsePartition {
                partition_index: of.partition_index,
                error_code: code,
            }),
            name: it.name,
        }
    };
    if let Err(code) = may_read(caller, &request.group_id) {
        let all = std::mem::take(&mut request.topics).into_iter();
        return refuse(OffsetCommitResponse {
            topics: all.map(told(code)).collect(),
            ..Default::default()
        });
    }
    let refused = take(&mut request.topics, |it| {
        caller.has_right(Operation::Read, Resource::topic(&it.name))
    });
    let refusals = OffsetCommitResponse {
        topics: refused.into_iter().map(told(TOPIC_REFUSED)).collect(),
        ..Default::default()
    };
    Ok(Withheld::Refusals(Box::new(refusals.into())))
}

fn txn_offset_commit(
    caller: &Caller<'_>,
    request: &mut TxnOffsetCommitRequest,
) -> Result<Withheld, Refused> {
    let told = |code: i16| {
        move |it: TxnOffsetCommitRequestTopic| TxnOffsetCommitResponseTopic {
            partitions: each(it.partitions, |of| TxnOffsetCommitResponsePartition {
                partition_index: of.partition_index,
                error_code: code,
            }),
            name: it.name,
        }
    };
    let allowed = may_write(caller, &request.transactional_id);
    if let Err(code) = allowed.and_then(|()| may_read(caller, &request.group_id)) {
        let all = std::mem::take(&mut request.topics).into_iter();
        return refuse(TxnOffsetCommitResponse {
            topics: all.map(told(code)).collect(),
            ..Default::default()
        });
    }
    let refused = take(&mut request.topics, |it| {
        caller.has_right(Operation::Read, Resource::topic(&it.name))
    });
    let refusals = TxnOffsetCommitResponse {
        topics: refused.into_iter().map(told(TOPIC_REFUSED)).collect(),
        ..Default::default()
    };
    Ok(Withheld::Refusals(Box::new(refusals.into())))
}

/// Authorizes FindCoordinator: one key up to version 3, any number in later versions.
fn find_coordinator(
    caller: &Caller<'_>,
    request: &mut FindCoordinatorRequest,
) -> Result<Withheld, Refused> {
    let kind = request.key_type;
    let may_find = |key: &str| match kind {
        OF_GROUPS => caller.may(Operation::Describe, Resource::group(key)),
        OF_TRANSACTIONS => caller.may(Operation::Describe, Resource::transactional_id(key)),
        _ => Ok(()),
    };
    if request.coordinator_keys.is_empty() {
        return match may_find(&request.key) {
            Ok(()) => Ok(Withheld::Nothing),
            Err(refusal) => refuse(FindCoordinatorResponse {
                error_code: refusal.code as i16,
                error_message: Some(refusal.message),
                node_id: -1,
                port: -1,
                ..Default::default()
            }),
        };
    }
    let mut refused = Vec::new();
    request.coordinator_keys.retain(|key| match may_find(key) {
        Ok(()) => true,
        Err(refusal) => {
            refused.push(Coordinator {
                key: key.clone(),
                node_id: -1,
                port: -1,
                error_code: refusal.code as i16,
                error_message: Some(refusal.message),
                ..Default::default()
            });
            false
        }
    });
    let refusals = FindCoordinatorResponse {
        coordinators: refused,
        ..Default::default()
    };
    // With no keys left, the request would look like an earlier version.
    match request.coordinator_keys.is_empty() {
        true => refuse(refusals),
        false => Ok(Withheld::Refusals(Box::new(refusals.into()))),
    }
}

/// Removes and returns the items that are not allowed.
fn take<T>(all: &mut Vec<T>, is_allowed: impl Fn(&T) -> bool) -> Vec<T> {
    all.extract_if(.., |one| !is_allowed(one)).collect()
}

fn each<T, U>(all: Vec<T>, told: impl Fn(T) -> U) -> Vec<U> {
    all.into_iter().map(told).collect()
}

fn refuse(response: impl Into<Response>) -> Result<Withheld, Refused> {
    Err(Some(Box::new(response.into())))
}

fn may_write(caller: &Caller<'_>, transactional_id: &str) -> Result<(), i16> {
    let with = Resource::transactional_id(transactional_id);
    let allowed = caller.may(Operation::Write, with);
    allowed.map_err(|refusal| refusal.code as i16)
}

fn may_read(caller: &Caller<'_>, group: &str) -> Result<(), i16> {
    let allowed = caller.may(Operation::Read, Resource::group(group));
    allowed.map_err(|refusal| refusal.code as i16)
}
