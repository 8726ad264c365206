//! A blocking Kafka client that sends exactly the requests that a test specifies.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use millrace_kafka::{
    ApiKey, FetchPartition, FetchRequest, FetchResponse, FetchTopic, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataResponseTopic, PartitionData,
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, Request,
    RequestHeader, Response, SaslAuthenticateRequest, SaslHandshakeRequest, TopicProduceData,
    decode_response, encode_request_contiguous,
};
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, Decompressor, Header, LogId, PartitionId, ProducerStamp,
    RecordBatch, Timestamp, TopicId,
};

/// The socket timeout. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The API versions that the helpers use.
pub const PRODUCE: i16 = 9;
pub const FETCH: i16 = 12;

pub struct Kafka {
    stream: TcpStream,
    next_id: i32,
    client_id: &'static str,
}

impl Kafka {
    pub fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self {
            stream,
            next_id: 7,
            client_id: "test",
        }
    }

    /// Sets the `client.id`.
    pub fn with_client_id(mut self, client_id: &'static str) -> Self {
        self.client_id = client_id;
        self
    }

    pub fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    pub fn frame(&mut self, version: i16, request: &Request) -> (i32, Bytes) {
        let correlation_id = self.next_id;
        self.next_id += 1;
        let header = RequestHeader {
            api: request.api(),
            version,
            correlation_id,
            client_id: Some(self.client_id.to_owned()),
        };
        let frame = encode_request_contiguous(&header, request).unwrap();
        (correlation_id, frame)
    }

    /// Sends a request and returns its correlation id.
    pub fn send(&mut self, version: i16, request: impl Into<Request>) -> i32 {
        let (correlation_id, frame) = self.frame(version, &request.into());
        self.stream.write_all(&frame).unwrap();
        correlation_id
    }

    /// Returns whether a response has begun to arrive.
    pub fn has_response(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let peeked = self.stream.peek(&mut [0]);
        self.stream.set_nonblocking(false).unwrap();
        matches!(peeked, Ok(1))
    }

    /// Reads the bytes of the next response.
    pub fn receive_frame(&mut self) -> std::io::Result<Bytes> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let mut frame = vec![0; usize::try_from(i32::from_be_bytes(len)).unwrap()];
        self.stream.read_exact(&mut frame)?;
        Ok(frame.into())
    }

    pub fn receive(&mut self, api: ApiKey, version: i16) -> (i32, Response) {
        let frame = self.receive_frame().unwrap();
        decode_response(api, version, frame).unwrap()
    }

    pub fn call(&mut self, version: i16, request: impl Into<Request>) -> Response {
        let request = request.into();
        let api = request.api();
        let sent = self.send(version, request);
        let (received, response) = self.receive(api, version);
        assert_eq!(sent, received);
        response
    }

    /// Authenticates with SASL/PLAIN, and returns the error code and message.
    pub fn log_in(&mut self, user: &str, password: &str) -> (i16, Option<String>) {
        let request = SaslHandshakeRequest {
            mechanism: "PLAIN".to_owned(),
        };
        let Response::SaslHandshake(response) = self.call(1, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.error_code, 0, "{:?}", response.mechanisms);
        let request = SaslAuthenticateRequest {
            auth_bytes: format!("\0{user}\0{password}").into_bytes().into(),
        };
        let Response::SaslAuthenticate(response) = self.call(2, request) else {
            panic!("unexpected response");
        };
        (response.error_code, response.error_message)
    }

    /// Whether the broker has closed the connection.
    pub fn is_closed(&mut self) -> bool {
        let mut bytes = Vec::new();
        // A plain `read` would return early after the process was paused.
        match (&self.stream).take(1).read_to_end(&mut bytes) {
            Ok(read) => read == 0,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => true,
            Err(error) => panic!("neither closed nor answered: {error}"),
        }
    }

    /// Returns the topic's metadata, creating it with one partition if it does not exist.
    pub fn topic(&mut self, name: &str) -> MetadataResponseTopic {
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic {
                name: Some(name.to_owned()),
                ..Default::default()
            }]),
            ..Default::default()
        };
        let MetadataResponse { mut topics, .. } = metadata(self.call(12, request));
        topics.remove(0)
    }

    pub fn produce(&mut self, topic: &str, partition: i32, batch: Bytes) -> i64 {
        let response = self.call(
            PRODUCE,
            produce_request(-1, topic, [(partition, Some(batch))]),
        );
        let stored = single_result(response);
        assert_eq!(stored.error_code, 0, "{:?}", stored.error_message);
        stored.base_offset
    }

    /// Fetches one response of records from a partition, starting at an offset.
    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64) -> PartitionData {
        let mut response = fetched(self.call(FETCH, fetch_request(topic, [(partition, offset)])));
        response.responses.remove(0).partitions.remove(0)
    }
}

pub fn metadata(response: Response) -> MetadataResponse {
    match response {
        Response::Metadata(response) => response,
        other => panic!("{other:?}"),
    }
}

pub fn produced(response: Response) -> ProduceResponse {
    match response {
        Response::Produce(response) => response,
        other => panic!("{other:?}"),
    }
}

pub fn fetched(response: Response) -> FetchResponse {
    match response {
        Response::Fetch(response) => response,
        other => panic!("{other:?}"),
    }
}

/// The result for the only partition of a Produce request.
pub fn single_result(response: Response) -> PartitionProduceResponse {
    let mut response = produced(response);
    assert_eq!(response.responses.len(), 1);
    let mut topic = response.responses.remove(0);
    assert_eq!(topic.partition_responses.len(), 1);
    topic.partition_responses.remove(0)
}

pub fn produce_request(
    acks: i16,
    topic: &str,
    batches: impl IntoIterator<Item = (i32, Option<Bytes>)>,
) -> ProduceRequest {
    let partition = |(index, records)| PartitionProduceData { index, records };
    ProduceRequest {
        acks,
        timeout_ms: 20_000,
        topic_data: vec![TopicProduceData {
            name: topic.to_owned(),
            partition_data: batches.into_iter().map(partition).collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub fn fetch_request(
    topic: &str,
    partitions: impl IntoIterator<Item = (i32, i64)>,
) -> FetchRequest {
    let partition = |(partition, fetch_offset)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    FetchRequest {
        max_wait_ms: 20_000,
        min_bytes: 1,
        max_bytes: 50 << 20,
        topics: vec![FetchTopic {
            topic: topic.to_owned(),
            partitions: partitions.into_iter().map(partition).collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Returns the first timestamp of every batch. It is recent so that retention keeps the records.
pub fn base_time() -> i64 {
    static BASE: OnceLock<i64> = OnceLock::new();
    *BASE.get_or_init(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        i64::try_from(now.as_millis()).unwrap()
    })
}

/// A record batch with these values, a millisecond apart from [`base_time`] on.
pub fn batch(values: &[&str]) -> Bytes {
    batch_with(values, &BatchSpec::default())
}

pub fn compressed(values: &[&str], compression: Compression) -> Bytes {
    let spec = BatchSpec {
        compression,
        ..BatchSpec::default()
    };
    batch_with(values, &spec)
}

pub fn stamped(values: &[&str], stamp: ProducerStamp) -> Bytes {
    let spec = BatchSpec {
        producer: Some(stamp),
        ..BatchSpec::default()
    };
    batch_with(values, &spec)
}

fn batch_with(values: &[&str], spec: &BatchSpec) -> Bytes {
    let records: Vec<_> = values.iter().map(|value| (None, Some(*value))).collect();
    keyed(&records, spec)
}

/// A record batch with these keys and values, a millisecond apart from [`base_time`] on.
pub fn keyed(records: &[(Option<&str>, Option<&str>)], spec: &BatchSpec) -> Bytes {
    let log = LogId {
        topic: TopicId([1; 16]),
        partition: PartitionId(0),
    };
    let mut builder = BatchBuilder::new();
    for (at, (key, value)) in (0..).zip(records) {
        let no_headers: [Header<'_>; 0] = [];
        let timestamp = Timestamp(base_time() + at);
        builder
            .append(
                key.map(str::as_bytes),
                value.map(str::as_bytes),
                no_headers,
                timestamp,
            )
            .unwrap();
    }
    let mut frame = BytesMut::new();
    builder.build_frame(log, spec, &mut frame).unwrap();
    let len = u32::from_le_bytes(frame[12..16].try_into().unwrap()) as usize;
    frame.freeze().slice(64..64 + len)
}

/// Validates the batches in a response and returns the offsets and values of their records.
pub fn records(data: &PartitionData) -> Vec<(u64, String)> {
    let keyed_records = with_keys(data).into_iter();
    keyed_records
        .map(|(offset, _, value)| (offset, value.unwrap()))
        .collect()
}

/// Validates the batches in a response and returns the offsets, keys and values of their records.
pub fn with_keys(data: &PartitionData) -> Vec<(u64, Option<String>, Option<String>)> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let mut records = Vec::new();
    let mut scratch = Decompressor::new();
    for batch in batches(data) {
        let batch = RecordBatch::check(&batch).unwrap();
        for record in batch.records(&mut scratch, 1 << 24).unwrap() {
            let record = record.unwrap();
            records.push((
                record.offset.0,
                record.key.map(text),
                record.value.map(text),
            ));
        }
    }
    records
}

/// Returns the offset after the last batch of a non-empty response.
pub fn end_of(data: &PartitionData) -> u64 {
    let batches = batches(data);
    let last = batches.last().unwrap();
    let last = RecordBatch::check(last).unwrap();
    last.header().base_offset.0 + u64::from(last.header().last_offset_delta) + 1
}

/// The record batches of a response.
pub fn batches(data: &PartitionData) -> Vec<Bytes> {
    let mut rest = data.records.clone().into_bytes();
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let len = i32::from_be_bytes(rest[8..12].try_into().unwrap());
        batches.push(rest.split_to(12 + usize::try_from(len).unwrap()));
    }
    batches
}

/// Builds the expected result of [`records`] for consecutive values from `offset`.
pub fn from(offset: u64, values: &[&str]) -> Vec<(u64, String)> {
    let values = values.iter().map(|value| (*value).to_owned());
    (offset..).zip(values).collect()
}
