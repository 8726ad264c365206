//! Sample messages for transactions.

use millrace_model::{CoordinatorEpoch, LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};
use millrace_wire::{
    Acks, MarkerToWrite, ProduceOpen, ProducerIdentity, Request, Response, StreamKind,
    TopicPartitions, TransactionInfo, TransactionRequest, TransactionResponse,
    TransactionalProduceOpen, encode,
};

pub(super) fn producer() -> ProducerIdentity {
    ProducerIdentity {
        id: ProducerId(4000),
        epoch: ProducerEpoch(3),
    }
}

fn partitions() -> TopicPartitions {
    TopicPartitions {
        topic: "orders".into(),
        partitions: vec![0, 7],
    }
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let (id, producer) = (|| "billing-1".to_owned(), producer());
    let marker = MarkerToWrite {
        producer,
        commit: true,
        begins_epoch: true,
        coordinator_epoch: CoordinatorEpoch(5),
        partitions: vec![partitions()],
    };
    let samples = [
        (
            "transaction.begin",
            TransactionRequest::Begin {
                id: id(),
                timeout_ms: 60_000,
                producer: None,
            },
        ),
        (
            "transaction.begin_again",
            TransactionRequest::Begin {
                id: id(),
                timeout_ms: 60_000,
                producer: Some(producer),
            },
        ),
        (
            "transaction.end",
            TransactionRequest::End {
                id: id(),
                producer,
                commit: true,
            },
        ),
        ("transaction.list", TransactionRequest::List { after: id() }),
        (
            "transaction.describe",
            TransactionRequest::Describe { id: id() },
        ),
        (
            "transaction.join",
            TransactionRequest::Join {
                id: id(),
                producer,
                partition: partitions(),
                joins: true,
            },
        ),
        (
            "transaction.write_markers",
            TransactionRequest::WriteMarkers(vec![marker]),
        ),
        (
            "transaction.ask_leader_epoch",
            TransactionRequest::LeaderEpoch { log: super::log() },
        ),
        (
            "transaction.ask_local_start",
            TransactionRequest::LocalStart { log: super::log() },
        ),
    ];
    samples
        .map(|(name, request)| (name, Request::Transaction(Box::new(request))))
        .into()
}

pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let info = TransactionInfo {
        id: "billing-1".into(),
        state: "Ongoing".into(),
        producer: producer(),
        timeout_ms: 60_000,
        started: Timestamp(1_700_000_000_000),
        partitions: vec![partitions()],
    };
    let samples = [
        (
            "transaction.producer",
            TransactionResponse::Producer(producer()),
        ),
        (
            "transaction.listed",
            TransactionResponse::Listed(vec![info.clone()]),
        ),
        (
            "transaction.described",
            TransactionResponse::Described(info),
        ),
        ("transaction.joined", TransactionResponse::Joined),
        (
            "transaction.marked",
            TransactionResponse::Marked(vec![vec![0, 47]]),
        ),
        (
            "transaction.leader_epoch",
            TransactionResponse::LeaderEpoch(LeaderEpoch(6)),
        ),
        (
            "transaction.local_start",
            TransactionResponse::LocalStart(Some(millrace_model::Offset(7))),
        ),
    ];
    samples
        .map(|(name, response)| (name, Response::Transaction(Box::new(response))))
        .into()
}

pub(super) fn open() -> (String, bytes::Bytes) {
    let open = TransactionalProduceOpen {
        open: ProduceOpen {
            log: super::log(),
            acks: Acks::All,
        },
        transactional_id: "billing-1".into(),
    };
    let bytes = encode(StreamKind::ProduceInTransaction, &open).unwrap();
    ("produce_open.transactional".into(), bytes)
}
