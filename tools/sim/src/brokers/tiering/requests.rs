//! The client requests of a [`Script`]. A record's value is a number.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use millrace_kafka::{
    Call as _, EndTxnRequest, FetchRequest, InitProducerIdRequest, PartitionData, ProduceRequest,
    Request, Response, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
};
use millrace_model::{
    BatchBuilder, BatchSpec, BrokerId, ErrorCode, ProducerEpoch, ProducerId, ProducerStamp,
    Sequence, Timestamp, TransactionResult,
};
use millrace_wire::ClusterAsk;

use super::{Script, TOPIC_SETTINGS};
use crate::brokers::client::{CoordinatorType, Link, RESPONSE_TIMEOUT};
use crate::brokers::context::TOPIC;
use crate::brokers::coordinator::Coordinator;
use crate::brokers::fetched::{FETCH, FetchParams, Fetched, IsolationLevel, partition_of};
use crate::brokers::ledger::RecordId;
use crate::brokers::nemesis::START_WALL_TIME;
use crate::brokers::requests::{self, Resource};

const CREATE_TOPICS: i16 = 5;
const ALTER_CONFIGS: i16 = 1;
const INIT_PRODUCER_ID: i16 = 4;
const PRODUCE: i16 = 12;
const TXN_OFFSET_COMMIT: i16 = 5;
const END_TXN: i16 = 5;

/// An open transaction.
#[derive(Clone, Copy, Debug)]
pub struct Transaction {
    id: &'static str,
    stamp: ProducerStamp,
}

impl Script {
    /// Sends a request to a broker.
    pub fn call(&self, broker: u32, version: i16, request: impl Into<Request>) -> Response {
        let request = request.into();
        self.retry("a broker responds", async move |client| {
            let mut link = Link::connect(client.brokers[broker as usize - 1], &client.name).await?;
            link.exchange(version, &request, RESPONSE_TIMEOUT).await
        })
    }

    /// Changes settings of the topic.
    pub fn configure(&self, settings: &[(&str, &str)]) {
        let request = requests::alter_configs(Resource::Topic, TOPIC, settings);
        match self.call(1, ALTER_CONFIGS, request) {
            Response::IncrementalAlterConfigs(it) if it.responses[0].error_code == 0 => {}
            other => panic!("the settings were rejected: {other:?}"),
        }
    }

    /// Asks a broker to delete the records below `offset`.
    #[must_use]
    pub fn delete_records(&self, broker: u32, offset: u64) -> ErrorCode {
        let request = requests::delete_records(TOPIC, 0, offset.cast_signed());
        let Response::DeleteRecords(response) = self.call(broker, 2, request) else {
            panic!("expected a DeleteRecords response");
        };
        ErrorCode::from_i16(response.topics[0].partitions[0].error_code)
    }

    /// Starts a reassignment of the partition.
    pub fn reassign(&self, replicas: &[u32]) {
        let request = ClusterAsk::Reassign {
            log: self.metadata().log,
            replicas: Some(replicas.iter().copied().map(BrokerId).collect()),
        };
        self.retry("a reassignment starts", async move |client| {
            client.call_cluster(request.clone()).await
        });
    }

    /// Writes a batch with `acks=all` and returns its offset. The first value is also the producer
    /// ID, so a repeated batch is a duplicate.
    pub fn produce(&self, values: Range<u64>) -> u64 {
        // The cluster assigns lower IDs to transactional producers.
        let id = ProducerId((1 << 40) + values.start.cast_signed());
        self.write(
            values,
            ProducerStamp {
                id,
                epoch: ProducerEpoch(0),
                base_sequence: Sequence(0),
            },
            None,
        )
    }

    /// Begins a transaction with one batch.
    pub fn begin(&self, id: &'static str, values: Range<u64>) -> Transaction {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.to_owned()),
            transaction_timeout_ms: 600_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        let Response::InitProducerId(producer) =
            self.call_coordinator(id, INIT_PRODUCER_ID, request.into())
        else {
            panic!("expected an InitProducerId response");
        };
        let stamp = ProducerStamp {
            id: ProducerId(producer.producer_id),
            epoch: ProducerEpoch(producer.producer_epoch),
            base_sequence: Sequence(0),
        };
        self.write(values, stamp, Some(id));
        Transaction { id, stamp }
    }

    /// Adds an offset of `group` to a transaction.
    pub fn commit_in(
        &self,
        Transaction { id, stamp }: Transaction,
        group: &'static str,
        offset: i64,
    ) {
        let request = TxnOffsetCommitRequest {
            transactional_id: id.to_owned(),
            group_id: group.to_owned(),
            producer_id: stamp.id.0,
            producer_epoch: stamp.epoch.0,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions: vec![TxnOffsetCommitRequestPartition {
                    committed_offset: offset,
                    ..TxnOffsetCommitRequestPartition::default()
                }],
            }],
            ..TxnOffsetCommitRequest::default()
        };
        self.retry("the coordinator responds", async move |client| {
            let mut coordinator = Coordinator::new(client, CoordinatorType::Group, group);
            let (_, code) = coordinator.call(TXN_OFFSET_COMMIT, request.clone()).await;
            (code == ErrorCode::None).then_some(())
        });
    }

    /// Commits or aborts a transaction. Its marker is written shortly afterwards.
    pub fn end(&self, Transaction { id, stamp }: Transaction, result: TransactionResult) {
        let request = EndTxnRequest {
            transactional_id: id.to_owned(),
            producer_id: stamp.id.0,
            producer_epoch: stamp.epoch.0,
            committed: result == TransactionResult::Commit,
        };
        self.call_coordinator(id, END_TXN, request.into());
    }

    /// Sends one `read_committed` fetch to a broker.
    #[must_use]
    pub fn fetch(&self, broker: u32, from: u64) -> PartitionData {
        self.fetch_at_most(broker, from, 1 << 20, IsolationLevel::Committed)
    }

    fn fetch_at_most(
        &self,
        broker: u32,
        from: u64,
        max_bytes: i32,
        isolation_level: IsolationLevel,
    ) -> PartitionData {
        let params = FetchParams {
            topic: TOPIC,
            partition: 0,
            from,
            isolation_level,
            leader_epoch: -1,
            max_bytes,
            wait: Duration::from_millis(100),
        };
        let response = self.call(broker, FETCH, params.request());
        partition_of(FetchRequest::response(response)).expect("the response lists the partition")
    }

    /// Returns the committed values that a broker serves at these offsets.
    #[must_use]
    #[track_caller]
    pub fn read(&self, broker: u32, offsets: Range<u64>) -> Vec<u64> {
        self.read_from(
            broker,
            offsets,
            1 << 20,
            IsolationLevel::Committed,
            |next, _| next,
        )
    }

    /// Like [`Self::read`], but passes over offsets whose records are lost. With `may_hang`, this
    /// reads uncommitted if a transaction stays open.
    #[must_use]
    pub fn read_remaining(&self, broker: u32, offsets: Range<u64>, may_hang: bool) -> Vec<u64> {
        let is_blocked = || {
            let data = self.fetch(broker, offsets.end);
            data.last_stable_offset < data.high_watermark
        };
        let is_hung = may_hang
            && (0..10).all(|_| {
                is_blocked() && {
                    self.advance(Duration::from_secs(6));
                    true
                }
            });
        let isolation_level = match is_hung {
            true => IsolationLevel::Uncommitted,
            false => IsolationLevel::Committed,
        };
        self.read_from(broker, offsets, 1, isolation_level, |next, data| {
            let batches = data.records.clone().into_bytes();
            batches
                .first_chunk()
                .map_or(next, |base| next.max(u64::from_be_bytes(*base)))
        })
    }

    /// `start` returns the offset at which a response must begin.
    #[track_caller]
    fn read_from(
        &self,
        broker: u32,
        offsets: Range<u64>,
        max_bytes: i32,
        isolation_level: IsolationLevel,
        start: fn(u64, &PartitionData) -> u64,
    ) -> Vec<u64> {
        let (mut next, mut values) = (offsets.start, Vec::new());
        self.until("all records are read", || {
            let data = self.fetch_at_most(broker, next, max_bytes, isolation_level);
            let code = ErrorCode::from_i16(data.error_code);
            assert_ne!(
                code,
                ErrorCode::OffsetOutOfRange,
                "broker {broker} at {next}"
            );
            if code == ErrorCode::None {
                next = start(next, &data);
                let fetched =
                    Fetched::parse(data, next, isolation_level).expect("the response is valid");
                let records = fetched.records.iter().filter(|it| it.offset < offsets.end);
                values.extend(records.map(|it| it.id.number));
                next = fetched.next;
            }
            next >= offsets.end
        });
        values
    }

    /// Creates the topic.
    pub fn create_topic(&self, replicas: &[u32], overrides: &[(&str, &str)]) {
        let mut settings = BTreeMap::from(TOPIC_SETTINGS);
        settings.extend([("segment.ms", "400"), ("min.insync.replicas", "1")]);
        settings.extend(overrides.iter().copied());
        let request = requests::create_topic_on(TOPIC, 1, replicas, &Vec::from_iter(settings));
        match self.call(1, CREATE_TOPICS, request) {
            Response::CreateTopics(it) if it.topics[0].error_code == 0 => {}
            other => panic!("the topic was rejected: {other:?}"),
        }
    }

    fn call_coordinator(&self, id: &'static str, version: i16, request: Request) -> Response {
        self.retry("the coordinator responds", async move |client| {
            let mut coordinator = Coordinator::new(client, CoordinatorType::Transactions, id);
            let (response, code) = coordinator.call(version, request.clone()).await;
            assert_eq!(code, ErrorCode::None);
            Some(response)
        })
    }

    fn write(&self, values: Range<u64>, stamp: ProducerStamp, transaction: Option<&str>) -> u64 {
        let mut builder = BatchBuilder::new();
        let now = self.now();
        for number in values {
            let id = RecordId {
                producer: 0,
                number,
            };
            let value = id.text();
            let key = self.has_keys.then_some(value.as_bytes());
            let added = builder.append(key, Some(value.as_bytes()), [], now);
            added.expect("the records fit in a batch");
        }
        builder.set_in_transaction(transaction.is_some());
        let batch = builder.build(&BatchSpec {
            producer: Some(stamp),
            ..BatchSpec::default()
        });
        self.send(batch.expect("the batch has records"), transaction)
    }

    /// Returns the virtual wall-clock time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        Timestamp((START_WALL_TIME + self.world.age()).as_millis() as i64)
    }

    /// Writes an encoded batch with `acks=all` and returns its offset.
    pub fn send(&self, batch: Vec<u8>, transaction: Option<&str>) -> u64 {
        let request = ProduceRequest {
            transactional_id: transaction.map(str::to_owned),
            ..requests::produce(TOPIC, [0], batch.into())
        };
        self.retry("a batch is acknowledged", async move |client| {
            let (mut link, _) = client.leader(TOPIC, 0).await?;
            let response = link.call(PRODUCE, request.clone()).await?;
            let result = &response.responses[0].partition_responses[0];
            let code = ErrorCode::from_i16(result.error_code);
            assert!(code == ErrorCode::None || code.is_retriable(), "{result:?}");
            (code == ErrorCode::None).then_some(result.base_offset.cast_unsigned())
        })
    }
}
