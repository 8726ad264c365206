//! A producer for one partition. It sends one request per batch and pipelines the requests.

use bytes::Bytes;
use millrace_kafka::{
    ApiKey, PartitionProduceData, ProduceRequest, Request, Response, TopicProduceData,
};
use millrace_model::ErrorCode;
use tokio::sync::oneshot;

use super::KafkaError;
use super::connection::{Connection, Frames, Reader, Writer, decode, encode, write};
use crate::options::AcksOption;

/// The Produce request's timeout for replication.
const REPLICATION_TIMEOUT_MS: i32 = 30_000;

/// The sending half.
pub(crate) struct ProduceSender {
    /// Always `Some` until drop.
    stream: Option<(Writer, oneshot::Sender<Writer>)>,
    address: String,
    topic: String,
    partition: i32,
    acks: AcksOption,
    version: i16,
    next_correlation: i32,
    /// Passes the correlation ids in flight to the receiving half. `None` after the last batch.
    sent: Option<flume::Sender<i32>>,
}

/// The receiving half.
pub(crate) struct ProduceAcks {
    stream: Reader,
    /// Holds the write side after the sender is dropped.
    _writer: oneshot::Receiver<Writer>,
    address: String,
    version: i16,
    responses: Frames,
    sent: flume::Receiver<i32>,
}

/// Builds a request with batches for partitions of one topic.
pub(crate) fn produce_request(
    topic: &str,
    acks: AcksOption,
    partition_data: Vec<PartitionProduceData>,
) -> ProduceRequest {
    ProduceRequest {
        acks: match acks {
            AcksOption::None => 0,
            AcksOption::Leader => 1,
            AcksOption::All => -1,
        },
        timeout_ms: REPLICATION_TIMEOUT_MS,
        topic_data: vec![TopicProduceData {
            name: topic.to_owned(),
            partition_data,
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    }
}

/// Splits the connection into the two halves of a producer.
pub(super) fn split(
    connection: Connection,
    topic: &str,
    partition: i32,
    acks: AcksOption,
) -> Result<(ProduceSender, ProduceAcks), KafkaError> {
    let version = connection.version(ApiKey::Produce)?;
    let (writer_sender, writer_receiver) = oneshot::channel();
    // The load's in-flight limit bounds the channel's length.
    let (sent, in_flight) = flume::unbounded();
    let sender = ProduceSender {
        stream: Some((connection.writer, writer_sender)),
        address: connection.address.clone(),
        topic: topic.to_owned(),
        partition,
        acks,
        version,
        next_correlation: 0,
        sent: Some(sent),
    };
    let acks = ProduceAcks {
        stream: connection.reader,
        _writer: writer_receiver,
        address: connection.address,
        version,
        responses: Frames::default(),
        sent: in_flight,
    };
    Ok((sender, acks))
}

impl ProduceSender {
    /// Sends a batch.
    pub(crate) async fn send(&mut self, batch: Bytes) -> Result<(), KafkaError> {
        let data = PartitionProduceData {
            index: self.partition,
            records: Some(batch),
        };
        let request = produce_request(&self.topic, self.acks, vec![data]);
        let correlation = self.next_correlation;
        self.next_correlation = correlation.wrapping_add(1);
        let mut rope = encode(&Request::Produce(request), self.version, correlation)?;
        let expects_response = !matches!(self.acks, AcksOption::None);
        if let Some(sent) = self.sent.as_ref().filter(|_| expects_response) {
            // If the receiving half is gone, it has failed and reports the error itself.
            let _ = sent.send(correlation);
        }
        let (writer, _) = self
            .stream
            .as_mut()
            .expect("the value is present until drop");
        write(writer, &mut rope, &self.address).await
    }

    /// Signals that no more batches follow. The connection stays open for the responses.
    pub(crate) fn finish(&mut self) {
        self.sent = None;
    }
}

/// Leaves the write side open until the receiving half is done, because a broker may treat a
/// half-close as a disconnect and drop pending responses.
impl Drop for ProduceSender {
    fn drop(&mut self) {
        if let Some((writer, writer_sender)) = self.stream.take() {
            let _ = writer_sender.send(writer);
        }
    }
}

impl ProduceAcks {
    /// Returns the result of the next batch, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<ErrorCode>, KafkaError> {
        let Ok(correlation) = self.sent.recv_async().await else {
            return Ok(None);
        };
        let frame = self.responses.next(&mut self.stream, &self.address).await?;
        let response = decode(ApiKey::Produce, self.version, correlation, frame)?;
        let Response::Produce(mut response) = response else {
            unreachable!("the response was decoded for this API")
        };
        let topic = response.responses.pop();
        let partition = topic.and_then(|mut topic| topic.partition_responses.pop());
        let partition = partition.ok_or(KafkaError::Protocol(
            "the response has no result for the batch",
        ))?;
        Ok(Some(ErrorCode::from_i16(partition.error_code)))
    }
}
