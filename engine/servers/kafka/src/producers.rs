//! InitProducerId and DescribeProducers.

use std::rc::Rc;

use millrace_kafka::{
    DescribeProducersPartitionResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResponse, InitProducerIdRequest, InitProducerIdResponse, ProducerState,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::producers::{self, DescribedProducer};
use millrace_operations::operations::{records, transactions};
use millrace_replication::cluster::Operation;
use millrace_shard::shard::Shard;
use millrace_transactions::codes::{Api, code_for};
use millrace_transactions::{InitProducer, Producer, Request, Response};

use super::context::RequestContext;
use super::fetch::signed;
use super::guard::{self, Verdict};
use super::transactions::producer;

/// Handles InitProducerId. Without a transactional id, it always allocates a new producer id.
pub(super) async fn init(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let rejected = |code: ErrorCode| InitProducerIdResponse {
        error_code: code_for(Api::InitProducerId, context.version, code) as i16,
        producer_epoch: Producer::NONE.epoch.0,
        ..Default::default()
    };
    let requested = producer(request.producer_id, request.producer_epoch);
    // Id and epoch must be both set or both unset.
    if (requested.id == Producer::NONE.id) != (requested.epoch == Producer::NONE.epoch) {
        return rejected(ErrorCode::InvalidRequest);
    }
    let caller = context.caller();
    let Some(transactional_id) = request.transactional_id else {
        return match records::new_producer(shard, &caller).await {
            Ok(id) => InitProducerIdResponse {
                producer_id: id.0,
                ..Default::default()
            },
            Err(rejection) => rejected(rejection.code),
        };
    };
    let init = Request::Init(InitProducer {
        transactional_id: Some(transactional_id),
        timeout_ms: request.transaction_timeout_ms,
        producer: requested,
    });
    match transactions::call_local(shard, &caller, init).await {
        Response::Initialized(producer) => InitProducerIdResponse {
            producer_id: producer.id.0,
            producer_epoch: producer.epoch.0,
            ..Default::default()
        },
        Response::Failed(code) => rejected(code),
        _ => rejected(ErrorCode::UnknownServerError),
    }
}

/// Handles DescribeProducers.
pub(super) async fn describe(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut queries = Vec::new();
    let mut pace = shard.pace();
    for topic in &request.topics {
        pace.steps(topic.partition_indexes.len()).await;
        let resolved = names::find(shard, TopicRef::Name(&topic.name));
        for index in &topic.partition_indexes {
            let log = resolved
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|resolved| resolved.partition(*index));
            queries.push(log.map(|log| (log, ())));
        }
    }
    let responses = producers::describe(shard, &context.caller(), queries).await;
    let mut responses = responses.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        pace.steps(topic.partition_indexes.len()).await;
        let partitions = topic.partition_indexes.iter().map(|&partition_index| {
            match responses.next().expect("there is one result per partition") {
                Ok(producers) => DescribeProducersPartitionResponse {
                    partition_index,
                    active_producers: producers.into_iter().map(state).collect(),
                    ..Default::default()
                },
                Err(rejection) => DescribeProducersPartitionResponse {
                    partition_index,
                    error_code: rejection.code as i16,
                    error_message: Some(rejection.message),
                    ..Default::default()
                },
            }
        });
        topics.push(DescribeProducersTopicResponse {
            partitions: partitions.collect(),
            name: topic.name,
        });
    }
    DescribeProducersResponse {
        topics,
        ..Default::default()
    }
}

fn state(described: DescribedProducer) -> ProducerState {
    let producer = described.producer;
    ProducerState {
        producer_id: producer.id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last.map_or(-1, |last| last.0),
        last_timestamp: described.last_timestamp.0,
        coordinator_epoch: producer.coordinator_epoch.0,
        current_txn_start_offset: producer.transaction_start.map_or(-1, signed),
    }
}

/// Authorizes the transactional id of an InitProducerId request, if it has one.
pub(super) fn authorize_init(caller: &Caller<'_>, request: &InitProducerIdRequest) -> Verdict {
    let id = request.transactional_id.as_deref();
    match id.map_or(Ok(()), |id| guard::may_write_transaction(caller, id)) {
        Ok(()) => guard::allow(),
        Err(error_code) => guard::reject(InitProducerIdResponse {
            error_code,
            producer_epoch: -1,
            ..Default::default()
        }),
    }
}

/// Authorizes the topics of a DescribeProducers request.
pub(super) fn authorize_describe(
    caller: &Caller<'_>,
    request: &mut DescribeProducersRequest,
) -> Verdict {
    let denied =
        guard::take_denied_topics(caller, Operation::Read, &mut request.topics, |it| &it.name);
    let topics = guard::map_items(denied, |topic| DescribeProducersTopicResponse {
        partitions: guard::map_items(topic.partition_indexes, |partition_index| {
            DescribeProducersPartitionResponse {
                partition_index,
                error_code: guard::TOPIC_DENIED,
                ..Default::default()
            }
        }),
        name: topic.name,
    });
    guard::allow_partially(DescribeProducersResponse {
        topics,
        ..Default::default()
    })
}
