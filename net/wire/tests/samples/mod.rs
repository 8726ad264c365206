//! One message of each kind, and of each variant.

#![allow(clippy::unwrap_used, reason = "in tests a panic is the report")]

mod access;
mod channels;
mod cluster;
mod groups;
mod logs;
mod queues;
mod replica;
mod transactions;

pub(crate) use channels::{channel_records, encoded_channel_records};
pub(crate) use replica::records;

use millrace_model::{
    BrokerId, LeaderEpoch, LogId, Offset, PartitionId, ProducerEpoch, ProducerId, ShardId,
    Timestamp, TopicId,
};
use millrace_wire::{
    Acks, BrokerInfo, ConsumeOpen, ConsumeOpened, Metadata, OffsetSpec, PartitionLeader,
    PartitionReplicas, PartitionState, ProduceOpen, ProduceOpened, Request, Response, StreamKind,
    Topic, TopicConfig, TopicDescription, WireError, encode,
};

pub(crate) fn log() -> LogId {
    let topic = TopicId(std::array::from_fn(|at| u8::try_from(at).unwrap() + 0xa0));
    LogId {
        topic,
        partition: PartitionId(7),
    }
}

pub(crate) fn requests() -> Vec<(&'static str, Request)> {
    let (log, name) = (log(), "orders".to_owned());
    let configs = vec![("retention.ms".to_owned(), "60000".to_owned())];
    let changes = vec![
        ("retention.ms".to_owned(), None),
        ("a".to_owned(), Some("b".to_owned())),
    ];
    let all_topics = None::<Vec<String>>;
    vec![
        ("metadata_all", Request::Metadata { topics: all_topics }),
        (
            "metadata_some",
            Request::Metadata {
                topics: Some(vec![name.clone(), "x".repeat(20)]),
            },
        ),
        (
            "create",
            Request::CreateTopic {
                name: name.clone(),
                partitions: Some(4),
                replication: Some(3),
                configs,
            },
        ),
        (
            "metadata_after",
            Request::MetadataAfter {
                after: name.clone(),
            },
        ),
        ("delete", Request::DeleteTopic { name: name.clone() }),
        (
            "alter",
            Request::AlterTopic {
                name: name.clone(),
                partitions: None,
                configs: changes,
            },
        ),
        ("describe", Request::DescribeTopic { name }),
        (
            "delete_records",
            Request::DeleteRecords {
                log,
                before: Some(Offset(5)),
            },
        ),
        (
            "list_offset",
            Request::ListOffset {
                log,
                at: OffsetSpec::Timestamp(Timestamp(-1)),
            },
        ),
        ("describe_partition", Request::DescribePartition { log }),
        ("init_producer_id", Request::InitProducerId),
        ("metrics", Request::Metrics),
        (
            "observe",
            Request::Observe {
                path: "/hist?format=json".into(),
            },
        ),
        ("peer", Request::Peer(b"controller".to_vec())),
    ]
    .into_iter()
    .chain(cluster::requests())
    .chain(groups::requests())
    .chain(transactions::requests())
    .chain(access::requests())
    .chain(logs::requests())
    .chain([(
        "introduce",
        Request::Introduce {
            client_id: "reports".into(),
        },
    )])
    .chain([(
        "relay",
        Request::Relay(Box::new(millrace_wire::Relayed {
            broker: BrokerId(2),
            shard: millrace_model::ShardId(1),
            request: millrace_wire::TransactionRequest::LeaderEpoch { log },
        })),
    )])
    .chain([(
        "dead_letters",
        Request::DeadLetters(Box::new((log, vec![1, 2, 3, 4]))),
    )])
    .chain([(
        "restore",
        Request::Restore(r#"{"report":{"job":1,"from":0}}"#.into()),
    )])
    .chain([(
        "append_letters",
        Request::AppendLetters(Box::new(millrace_wire::LetterBatch {
            log,
            producer: ProducerId(5),
            sequence: 6,
            batch: vec![1, 2, 3, 4],
        })),
    )])
    .collect()
}

pub(crate) fn responses() -> Vec<(&'static str, Response)> {
    let topic = log().topic;
    let topics = vec![Topic {
        name: "orders".into(),
        id: topic,
        leaders: vec![
            PartitionLeader {
                broker: Some(BrokerId(2)),
                epoch: LeaderEpoch(5),
            },
            PartitionLeader {
                broker: None,
                epoch: LeaderEpoch(6),
            },
        ],
        max_message_bytes: 1 << 20,
    }];
    let metadata = Metadata {
        cluster_id: "cluster-0001".into(),
        version: "0.1.0".into(),
        broker: BrokerId(2),
        shards: 2,
        connected_shard: ShardId(1),
        brokers: vec![BrokerInfo {
            id: BrokerId(2),
            address: Some(("broker.example".into(), 9644)),
            shards: 2,
            rack: Some("r1".into()),
            serves: true,
        }],
        topics,
    };
    let config = TopicConfig {
        name: "retention.ms".into(),
        value: "60000".into(),
        is_default: true,
    };
    let state = PartitionState {
        partition: PartitionId(7),
        shard: ShardId(1),
        log_start: Offset(1),
        high_watermark: Offset(2),
        log_end: Offset(3),
        leader_epoch: LeaderEpoch(4),
        segments: 5,
        bytes: 6,
    };
    let (offset, timestamp, leader_epoch) = (Offset(9), Timestamp(10), LeaderEpoch(11));
    vec![
        (
            "error",
            Response::Error(WireError {
                code: 3,
                message: "no such topic".into(),
            }),
        ),
        ("done", Response::Done),
        ("metadata", Response::Metadata(metadata)),
        ("topic_created", Response::TopicCreated(topic)),
        (
            "topic",
            Response::Topic(TopicDescription {
                configs: vec![config],
                partitions: vec![PartitionReplicas {
                    leader: PartitionLeader {
                        broker: Some(BrokerId(2)),
                        epoch: LeaderEpoch(5),
                    },
                    replicas: vec![BrokerId(2), BrokerId(3)],
                    in_sync: vec![BrokerId(2)],
                }],
            }),
        ),
        (
            "offset",
            Response::Offset {
                offset,
                timestamp,
                leader_epoch,
            },
        ),
        ("partition", Response::Partition(state)),
        (
            "producer_id",
            Response::ProducerId {
                id: ProducerId(12),
                epoch: ProducerEpoch(13),
            },
        ),
        ("text", Response::Text("# HELP".into())),
        ("peer", Response::Peer(b"answer".to_vec())),
    ]
    .into_iter()
    .chain(cluster::responses())
    .chain(groups::responses())
    .chain(transactions::responses())
    .chain(access::responses())
    .chain(logs::responses())
    .chain([(
        "last_letters",
        Response::LastLetters(Box::new(millrace_wire::LastLetters {
            next_sequence: 6,
            timestamp: Timestamp(7),
            offsets: vec![Offset(8)],
        })),
    )])
    .collect()
}

/// Every sample as bytes on the wire.
pub(crate) fn encoded() -> Vec<(String, Vec<u8>)> {
    let mut samples = Vec::new();
    for (name, request) in requests() {
        samples.push((
            format!("request.{name}"),
            encode(StreamKind::Control, &request).unwrap(),
        ));
    }
    for (name, response) in responses() {
        samples.push((
            format!("response.{name}"),
            encode(StreamKind::Control, &response).unwrap(),
        ));
    }
    let (log, kinds) = (log(), [StreamKind::Produce, StreamKind::Consume]);
    let open = ProduceOpen {
        log,
        acks: Acks::All,
    };
    samples.push(("produce_open".into(), encode(kinds[0], &open).unwrap()));
    let opened = ProduceOpened {
        max_message_bytes: 1 << 20,
        on_owning_shard: true,
    };
    samples.push(("produce_opened".into(), encode(kinds[0], &opened).unwrap()));
    let open = ConsumeOpen {
        log,
        from: OffsetSpec::At(Offset(17)),
    };
    samples.push(("consume_open".into(), encode(kinds[1], &open).unwrap()));
    let opened = ConsumeOpened {
        start: Offset(17),
        log_start: Offset(3),
        high_watermark: Offset(99),
        on_owning_shard: false,
    };
    samples.push(("consume_opened".into(), encode(kinds[1], &opened).unwrap()));
    samples.extend(replica::opening_messages());
    samples.push(("quorum_open".into(), replica::quorum_open(None)));
    let founded = replica::quorum_open(Some([0xf0; 32]));
    samples.push(("quorum_open.founded".into(), founded));
    samples.push(transactions::open());
    samples.extend(queues::encoded());
    let request = millrace_wire::InterBrokerRequest {
        api: millrace_wire::InterBrokerApi::StoreId,
        forward_to: Some(BrokerId(2)),
        body: "null".into(),
    };
    let bytes = encode(StreamKind::InterBroker, &request).unwrap();
    samples.push(("inter_broker".into(), bytes));
    samples.extend(channels::opening_messages());
    samples
        .into_iter()
        .map(|(name, bytes)| (name, bytes.to_vec()))
        .collect()
}
