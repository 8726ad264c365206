//! The data that a broker deletes by age: how a client creates each kind, and finds out whether it
//! still exists.

use millrace_kafka::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, EndTxnRequest, InitProducerIdRequest,
    PartitionProduceResponse, Response,
};
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};

use crate::brokers::client::{Client, CoordinatorType, PRODUCE, retry};
use crate::brokers::committer::{OFFSET_COMMIT, OFFSET_FETCH};
use crate::brokers::coordinator::Coordinator;
use crate::brokers::requests;

const CREATE_TOPICS: i16 = 5;
const LIST_OFFSETS: i16 = 5;
const INIT_PRODUCER_ID: i16 = 4;
const ADD_PARTITIONS: i16 = 3;
const END_TXN: i16 = 3;

/// The ListOffsets timestamp for the log start offset.
const EARLIEST: i64 = -2;

/// Everything expires after a minute.
pub(super) const BROKER_SETTINGS: &str = "\
    log.retention.ms = \"60s\"\nlog.roll.ms = \"5s\"\noffsets.retention.minutes = 1\n\
    producer.id.expiration.ms = \"60s\"\ntransactional.id.expiration.ms = \"60s\"\n\
    log.message.timestamp.after.max.ms = \"9223372036854775807\"\n\
    offsets.topic.num.partitions = 1\n";
const TRANSACTION_TIMEOUT_MS: i32 = 55_000;

const CREATE_TIME: &str = "create-time";
pub(super) const APPEND_TIME: &str = "append-time";
const TIERED: &str = "tiered";
const PERMANENT: &str = "permanent";
/// Keeps only its newest segment.
pub(super) const SMALL: &str = "small";
/// Accepts only current timestamps.
pub(super) const STRICT: &str = "strict";

const STAMPED: (&str, &str) = ("message.timestamp.type", "LogAppendTime");
const TOPICS: [(&str, &[(&str, &str)]); 6] = [
    (CREATE_TIME, &[]),
    (APPEND_TIME, &[STAMPED]),
    (
        TIERED,
        &[
            STAMPED,
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "1000"),
        ],
    ),
    (PERMANENT, &[("retention.ms", "-1")]),
    (SMALL, &[("retention.ms", "-1"), ("retention.bytes", "1")]),
    (
        STRICT,
        &[
            ("message.timestamp.before.max.ms", "4000"),
            ("message.timestamp.after.max.ms", "4000"),
        ],
    ),
];

/// A kind of data that expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    /// A record in this topic.
    Record(&'static str),
    ProducerState,
    GroupOffset,
    TransactionalId,
    OpenTransaction,
}

/// One piece of data.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) feature: Feature,
    /// The group or transactional ID.
    name: String,
    /// The ID and epoch of its producer.
    producer: (i64, i16),
    /// The offset of its record.
    offset: i64,
}

impl Feature {
    pub(super) const ALL: [Self; 7] = [
        Self::Record(CREATE_TIME),
        Self::Record(APPEND_TIME),
        Self::Record(TIERED),
        Self::ProducerState,
        Self::GroupOffset,
        Self::TransactionalId,
        Self::OpenTransaction,
    ];

    /// Creates an item. `label` distinguishes it from the others of its kind.
    pub(super) async fn create(self, client: &Client, label: &str) -> Item {
        let mut item = Item {
            feature: self,
            name: format!("{label}-{self:?}"),
            producer: (-1, -1),
            offset: -1,
        };
        match self {
            Self::Record(topic) => item.offset = produce(client, topic, None).await.base_offset,
            Self::ProducerState => {
                item.producer = item.init_producer_id(client).await;
                item.offset = item.produce_first_batch(client).await;
            }
            Self::GroupOffset => {
                let request = requests::offset_commit(&item.name, PERMANENT, [0], 1);
                let (_, code) = item.group(client).call(OFFSET_COMMIT, request).await;
                assert_eq!(code, ErrorCode::None, "{item:?}");
            }
            Self::TransactionalId => item.producer = item.init_producer_id(client).await,
            Self::OpenTransaction => {
                item.producer = item.init_producer_id(client).await;
                assert_eq!(item.add_partition(client).await, ErrorCode::None);
            }
        }
        item
    }
}

impl Item {
    /// Returns whether the item exists. The question may change it, so it is asked only once.
    pub(super) async fn exists(self, client: &Client) -> bool {
        match self.feature {
            Feature::Record(topic) => log_start(client, topic).await <= self.offset,
            Feature::ProducerState => self.produce_first_batch(client).await == self.offset,
            Feature::GroupOffset => {
                let request = requests::offset_fetch(&self.name, PERMANENT, 1);
                let (response, _) = self.group(client).call(OFFSET_FETCH, request).await;
                matches!(response, Response::OffsetFetch(it) if it.topics[0].partitions[0].committed_offset == 1)
            }
            Feature::TransactionalId => self.add_partition(client).await == ErrorCode::None,
            Feature::OpenTransaction => {
                let request = EndTxnRequest {
                    transactional_id: self.name.clone(),
                    producer_id: self.producer.0,
                    producer_epoch: self.producer.1,
                    committed: true,
                };
                self.transactions(client).call(END_TXN, request).await.1 == ErrorCode::None
            }
        }
    }

    async fn init_producer_id(&self, client: &Client) -> (i64, i16) {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.name.clone()),
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
        };
        match self
            .transactions(client)
            .call(INIT_PRODUCER_ID, request)
            .await
        {
            (Response::InitProducerId(it), ErrorCode::None) => (it.producer_id, it.producer_epoch),
            other => panic!("{self:?} got {other:?}"),
        }
    }

    async fn add_partition(&self, client: &Client) -> ErrorCode {
        let request = AddPartitionsToTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            topics: vec![AddPartitionsToTxnTopic {
                name: PERMANENT.to_owned(),
                partitions: vec![0],
            }],
            ..Default::default()
        };
        self.transactions(client)
            .call(ADD_PARTITIONS, request)
            .await
            .1
    }

    /// Returns the offset of the producer's first batch, which stays the same while it is known.
    async fn produce_first_batch(&self, client: &Client) -> i64 {
        let stamp = ProducerStamp {
            id: ProducerId(self.producer.0),
            epoch: ProducerEpoch(self.producer.1),
            base_sequence: Sequence(0),
        };
        produce(client, PERMANENT, Some(stamp)).await.base_offset
    }

    fn group(&self, client: &Client) -> Coordinator {
        Coordinator::new(client, CoordinatorType::Group, &self.name)
    }

    fn transactions(&self, client: &Client) -> Coordinator {
        Coordinator::new(client, CoordinatorType::Transactions, &self.name)
    }
}

/// Creates the topics with one partition, which the first of `replicas` leads.
pub(super) async fn create_topics(client: &Client, replicas: &[u32]) {
    for (topic, settings) in TOPICS {
        retry(async || {
            let request = requests::create_topic_on(topic, 1, replicas, settings);
            let mut link = client.connect_to_any().await?;
            let response = link.call(CREATE_TOPICS, request).await?;
            let code = ErrorCode::from_i16(response.topics.first()?.error_code);
            matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists).then_some(())
        })
        .await;
    }
}

/// Produces a record with the client's time, and returns the first result that is not retriable.
pub(super) async fn produce(
    client: &Client,
    topic: &str,
    producer: Option<ProducerStamp>,
) -> PartitionProduceResponse {
    retry(async || {
        let (mut link, _) = client.leader(topic, 0).await?;
        let mut builder = BatchBuilder::new();
        builder.append(None, None, [], requests::timestamp()).ok()?;
        let spec = BatchSpec {
            producer,
            ..BatchSpec::default()
        };
        let request = requests::produce(topic, [0], builder.build(&spec).ok()?.into());
        let mut response = link.call(PRODUCE, request).await?;
        let result = response.responses.pop()?.partition_responses.pop()?;
        (!ErrorCode::from_i16(result.error_code).is_retriable()).then_some(result)
    })
    .await
}

async fn log_start(client: &Client, topic: &str) -> i64 {
    retry(async || {
        let (mut link, _) = client.leader(topic, 0).await?;
        let request = requests::list_offsets(topic, [0], -1, EARLIEST);
        let mut response = link.call(LIST_OFFSETS, request).await?;
        let result = response.topics.pop()?.partitions.pop()?;
        (result.error_code == 0).then_some(result.offset)
    })
    .await
}
