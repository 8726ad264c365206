//! Converts between the machine's messages and the native protocol that brokers use with each
//! other.

use millrace_model::{CoordinatorEpoch, ErrorCode};
use millrace_transactions::{
    AddPartitions, DescribedTransaction, EndTransaction, Flow, InitProducer, Marker, Outcome,
    Partitions, Producer, Request, Response, codes,
};
use millrace_wire::{
    MarkerToWrite, ProducerIdentity, TopicPartitions, TransactionInfo, TransactionRequest,
    TransactionResponse,
};

pub(super) fn marker(marker: &Marker) -> MarkerToWrite {
    let epoch = i32::try_from(marker.coordinator_epoch.0).unwrap_or(i32::MAX);
    MarkerToWrite {
        producer: identity(marker.producer),
        commit: marker.outcome == Outcome::Commit,
        begins_epoch: marker.flow == Flow::Tv2,
        coordinator_epoch: CoordinatorEpoch(epoch),
        partitions: topics(&marker.partitions),
    }
}

fn identity(producer: Producer) -> ProducerIdentity {
    ProducerIdentity {
        id: producer.id,
        epoch: producer.epoch,
    }
}

fn producer(identity: ProducerIdentity) -> Producer {
    Producer {
        id: identity.id,
        epoch: identity.epoch,
    }
}

fn topics(partitions: &Partitions) -> Vec<TopicPartitions> {
    let topics = partitions.topics();
    let topics = topics.map(|(topic, partitions)| TopicPartitions {
        topic: topic.to_owned(),
        partitions: partitions.to_vec(),
    });
    topics.collect()
}

/// Converts a request for the coordinator of its transactional id. Returns `None` if the request is
/// not for a single coordinator.
pub(super) fn request(request: TransactionRequest) -> Option<Request> {
    Some(match request {
        TransactionRequest::Begin {
            id,
            timeout_ms,
            producer: before,
        } => Request::Init(InitProducer {
            transactional_id: Some(id),
            timeout_ms: i32::try_from(timeout_ms).unwrap_or(i32::MAX),
            producer: before.map_or(Producer::NONE, producer),
        }),
        TransactionRequest::End {
            id,
            producer: wire_producer,
            commit,
        } => Request::End(EndTransaction {
            transactional_id: id,
            producer: producer(wire_producer),
            outcome: match commit {
                true => Outcome::Commit,
                false => Outcome::Abort,
            },
            flow: Flow::Tv2,
        }),
        TransactionRequest::Describe { id } => Request::Describe {
            transactional_id: id,
        },
        TransactionRequest::Join {
            id,
            producer: wire_producer,
            partition,
            joins,
        } => {
            let topic = partition.topic;
            let partitions = partition.partitions.into_iter();
            let add = AddPartitions {
                transactional_id: id,
                producer: producer(wire_producer),
                partitions: partitions.map(|at| (topic.as_str(), at)).collect(),
            };
            match joins {
                true => Request::Add(add),
                false => Request::Verify(add),
            }
        }
        TransactionRequest::List { .. }
        | TransactionRequest::WriteMarkers(_)
        | TransactionRequest::LocalStart { .. }
        | TransactionRequest::LeaderEpoch { .. } => return None,
    })
}

pub(super) fn response(response: Response) -> Result<TransactionResponse, ErrorCode> {
    Ok(match response {
        Response::Failed(code) => return Err(code),
        Response::Initialized(next) | Response::Ended(next) => {
            TransactionResponse::Producer(identity(next))
        }
        Response::Added => TransactionResponse::Joined,
        Response::Verified { missing } if missing.is_empty() => TransactionResponse::Joined,
        Response::Verified { .. } => return Err(codes::NOT_IN_TRANSACTION),
        Response::Described(described) => TransactionResponse::Described(info(described)),
        Response::Listed(listed) => {
            let listed = listed.into_iter().map(|listed| TransactionInfo {
                id: listed.transactional_id,
                state: listed.state.name().to_owned(),
                producer: ProducerIdentity {
                    id: listed.producer_id,
                    epoch: Producer::NONE.epoch,
                },
                timeout_ms: 0,
                started: millrace_model::Timestamp::NONE,
                partitions: Vec::new(),
            });
            TransactionResponse::Listed(listed.collect())
        }
    })
}

fn info(described: DescribedTransaction) -> TransactionInfo {
    TransactionInfo {
        state: described.state.name().to_owned(),
        producer: identity(described.producer),
        timeout_ms: described.timeout_ms,
        started: described.started,
        partitions: topics(&described.partitions),
        id: described.transactional_id,
    }
}
