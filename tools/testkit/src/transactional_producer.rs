//! A transactional producer for transaction versions 1 and 2, and reads at both isolation levels.

use bytes::Bytes;
use millrace_kafka::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, PartitionData, Response,
};
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, Header, ProducerEpoch, ProducerId, ProducerStamp,
    RecordBatch, Sequence, Timestamp,
};

use crate::client::{
    FETCH, Kafka, base_time, batches, fetch_request, fetched, produce_request, records,
    single_result,
};

/// Isolation levels of readers.
pub const UNCOMMITTED: i8 = 0;
pub const COMMITTED: i8 = 1;

/// The transaction version. The client adds partitions in version 1, and the leader in version 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Tv1,
    Tv2,
}

impl Flow {
    pub const ALL: [Self; 2] = [Self::Tv1, Self::Tv2];

    pub fn produce_version(self) -> i16 {
        match self {
            Self::Tv1 => 11,
            Self::Tv2 => 12,
        }
    }

    fn end_version(self) -> i16 {
        match self {
            Self::Tv1 => 4,
            Self::Tv2 => 5,
        }
    }
}

pub struct Producer {
    pub id: String,
    pub flow: Flow,
    pub pid: i64,
    pub epoch: i16,
    pub sequence: i32,
}

impl Producer {
    /// Initializes a producer, retrying while the previous transaction is ending.
    pub fn begin(kafka: &mut Kafka, id: &str, flow: Flow) -> Self {
        loop {
            match Self::try_begin(kafka, id, flow, 60_000) {
                Ok(producer) => return producer,
                Err(ErrorCode::ConcurrentTransactions) => {}
                Err(code) => panic!("{code:?}"),
            }
        }
    }

    pub fn try_begin(
        kafka: &mut Kafka,
        id: &str,
        flow: Flow,
        transaction_timeout_ms: i32,
    ) -> Result<Self, ErrorCode> {
        let response = init(kafka, id, (-1, -1), transaction_timeout_ms);
        match ErrorCode::from_i16(response.error_code) {
            ErrorCode::None => Ok(Self {
                id: id.to_owned(),
                flow,
                pid: response.producer_id,
                epoch: response.producer_epoch,
                sequence: 0,
            }),
            code => Err(code),
        }
    }

    pub fn add(&self, kafka: &mut Kafka, topic: &str, partitions: &[i32]) -> ErrorCode {
        let request = AddPartitionsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.pid,
            producer_epoch: self.epoch,
            topics: vec![AddPartitionsToTxnTopic {
                name: topic.to_owned(),
                partitions: partitions.to_vec(),
            }],
            ..Default::default()
        };
        match kafka.call(3, request) {
            Response::AddPartitionsToTxn(response) => {
                let partition = &response.results_by_topic[0].results_by_partition[0];
                ErrorCode::from_i16(partition.partition_error_code)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Builds the next batch in the sequence.
    pub fn batch(&mut self, values: &[&str]) -> Bytes {
        let stamp = ProducerStamp {
            id: ProducerId(self.pid),
            epoch: ProducerEpoch(self.epoch),
            base_sequence: Sequence(self.sequence),
        };
        self.sequence += i32::try_from(values.len()).unwrap();
        let mut builder = BatchBuilder::new();
        builder.set_in_transaction(true);
        for (at, value) in (0..).zip(values) {
            let no_headers: [Header<'_>; 0] = [];
            let timestamp = Timestamp(base_time() + at);
            let appended = builder.append(None, Some(value.as_bytes()), no_headers, timestamp);
            appended.unwrap();
        }
        let spec = BatchSpec {
            producer: Some(stamp),
            ..BatchSpec::default()
        };
        builder.build(&spec).unwrap().into()
    }

    /// Produces to the first partition. Version 1 adds it to the transaction first.
    pub fn produce(&mut self, kafka: &mut Kafka, topic: &str, values: &[&str]) -> ErrorCode {
        if self.flow == Flow::Tv1 {
            let added = loop {
                match self.add(kafka, topic, &[0]) {
                    ErrorCode::ConcurrentTransactions => {}
                    code => break code,
                }
            };
            if added != ErrorCode::None {
                return added;
            }
        }
        let batch = self.batch(values);
        loop {
            match self.send(kafka, self.flow.produce_version(), topic, batch.clone()) {
                // The previous transaction is still ending.
                ErrorCode::ConcurrentTransactions => {}
                code => return code,
            }
        }
    }

    pub fn send(&self, kafka: &mut Kafka, version: i16, topic: &str, batch: Bytes) -> ErrorCode {
        let mut request = produce_request(-1, topic, [(0, Some(batch))]);
        request.transactional_id = Some(self.id.clone());
        ErrorCode::from_i16(single_result(kafka.call(version, request)).error_code)
    }

    pub fn end(&mut self, kafka: &mut Kafka, committed: bool) -> ErrorCode {
        let ended = self.try_end(kafka, committed);
        if ended.error_code == 0 && self.flow == Flow::Tv2 {
            assert_ne!(
                (self.pid, self.epoch),
                (ended.producer_id, ended.producer_epoch)
            );
            (self.pid, self.epoch) = (ended.producer_id, ended.producer_epoch);
            self.sequence = 0;
        }
        ErrorCode::from_i16(ended.error_code)
    }

    pub fn try_end(&self, kafka: &mut Kafka, committed: bool) -> EndTxnResponse {
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.pid,
            producer_epoch: self.epoch,
            committed,
        };
        match kafka.call(self.flow.end_version(), request) {
            Response::EndTxn(response) => response,
            other => panic!("{other:?}"),
        }
    }
}

pub fn init(
    kafka: &mut Kafka,
    id: &str,
    (producer_id, producer_epoch): (i64, i16),
    transaction_timeout_ms: i32,
) -> InitProducerIdResponse {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms,
        producer_id,
        producer_epoch,
    };
    match kafka.call(4, request) {
        Response::InitProducerId(response) => response,
        other => panic!("{other:?}"),
    }
}

/// The values that a consumer returns, without markers and filtered by isolation level.
pub fn visible_values(kafka: &mut Kafka, topic: &str, isolation: i8) -> Vec<String> {
    try_visible_values(kafka, topic, isolation).unwrap()
}

/// Like [`visible_values`], but returns the error code of a failed fetch.
pub fn try_visible_values(
    kafka: &mut Kafka,
    topic: &str,
    isolation: i8,
) -> Result<Vec<String>, ErrorCode> {
    let (mut values, mut offset) = (Vec::new(), 0);
    loop {
        let data = read(kafka, topic, offset, isolation);
        if data.error_code != 0 {
            return Err(ErrorCode::from_i16(data.error_code));
        }
        let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
        let all_batches = batches(&data);
        if all_batches.is_empty() {
            return Ok(values);
        }
        for batch in &all_batches {
            let checked = RecordBatch::check(batch).unwrap();
            let header = checked.header();
            let producer = header.producer_id.0;
            offset = i64::try_from(header.base_offset.0).unwrap()
                + i64::from(header.last_offset_delta)
                + 1;
            if header.attributes.is_control() {
                aborted.retain(|it| it.producer_id != producer || it.first_offset >= offset);
                continue;
            }
            let is_aborted = aborted.iter().any(|aborted| {
                aborted.producer_id == producer
                    && aborted.first_offset <= i64::try_from(header.base_offset.0).unwrap()
            });
            if header.attributes.is_transactional() && isolation == COMMITTED && is_aborted {
                continue;
            }
            let single_batch = millrace_kafka::PartitionData {
                records: batch.clone().into(),
                ..Default::default()
            };
            values.extend(records(&single_batch).into_iter().map(|(_, value)| value));
        }
    }
}

/// Fetches from `offset` at this isolation level, without waiting.
pub fn read(kafka: &mut Kafka, topic: &str, offset: i64, isolation: i8) -> PartitionData {
    let mut request = fetch_request(topic, [(0, offset)]);
    request.isolation_level = isolation;
    request.max_wait_ms = 0;
    let mut response = fetched(kafka.call(FETCH, request));
    response.responses.remove(0).partitions.remove(0)
}

/// Returns the end offset of the first partition at this isolation level.
pub fn end_for(kafka: &mut Kafka, topic: &str, isolation: i8) -> i64 {
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: isolation,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions: vec![ListOffsetsPartition {
                partition_index: 0,
                current_leader_epoch: -1,
                timestamp: -1,
            }],
        }],
        ..Default::default()
    };
    match kafka.call(5, request) {
        Response::ListOffsets(response) => response.topics[0].partitions[0].offset,
        other => panic!("{other:?}"),
    }
}
