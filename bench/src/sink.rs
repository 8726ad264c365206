//! A Kafka broker that stores nothing. It acknowledges every batch immediately and answers fetches
//! by repeating the last batch it received. A client's result against it is that client's own limit
//! on this machine. Acknowledgements can be delayed by a known time.
//!
//! It has no groups, timestamps or validation, and keeps one batch per partition in memory.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use millrace_kafka::{
    ApiKey, ApiVersion, ApiVersionsResponse, CreatableTopicResult, CreateTopicsResponse,
    DeletableTopicResult, DeleteTopicsResponse, FetchRequest, FetchResponse,
    FetchableTopicResponse, InitProducerIdResponse, ListOffsetsPartitionResponse,
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse, MetadataRequest,
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    PartitionData, PartitionProduceResponse, ProduceRequest, ProduceResponse, RecordSet, Request,
    RequestError, Response, TopicProduceResponse, decode_request, encode_response,
};
use millrace_model::batch::BatchHeader;
use millrace_model::{ErrorCode, TopicId};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::KafkaError;
use crate::kafka::{Frames, Rope};
use crate::options::Stall;

/// The supported APIs, up to the last versions that identify topics by name.
const SUPPORTED_APIS: [(ApiKey, i16); 8] = [
    (ApiKey::Produce, 12),
    (ApiKey::Fetch, 12),
    (ApiKey::ListOffsets, ApiKey::ListOffsets.max_version()),
    (ApiKey::Metadata, ApiKey::Metadata.max_version()),
    (ApiKey::ApiVersions, ApiKey::ApiVersions.max_version()),
    (ApiKey::CreateTopics, ApiKey::CreateTopics.max_version()),
    (ApiKey::DeleteTopics, 5),
    (ApiKey::InitProducerId, ApiKey::InitProducerId.max_version()),
];

/// The id of the only broker.
const NODE: i32 = 1;

/// Length of a batch's base offset, the only bytes that differ between two deliveries.
const OFFSET_LEN: usize = 8;

/// Artificial acknowledgement delays. They validate the benchmark, which must measure exactly these
/// delays.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// The delay of every batch.
    pub per_batch: Duration,
    /// A period without acknowledgements, relative to the first batch.
    pub stall: Option<Stall>,
}

/// Serves until the process ends.
///
/// # Errors
/// Accepting a connection fails.
pub async fn serve(listener: TcpListener, delays: Delays) -> std::io::Result<()> {
    let sink = Arc::new(Sink {
        address: listener.local_addr()?,
        topics: Mutex::default(),
        delays,
        first_batch: OnceLock::new(),
    });
    loop {
        let (stream, _) = listener.accept().await?;
        let sink = Arc::clone(&sink);
        tokio::spawn(async move {
            // One client's failure or disconnect does not affect the others.
            let _ = sink.serve_connection(stream).await;
        });
    }
}

struct Sink {
    address: SocketAddr,
    topics: Mutex<HashMap<String, Vec<Partition>>>,
    delays: Delays,
    first_batch: OnceLock<Instant>,
}

/// The state of a partition: its end offset and its last batch.
#[derive(Clone, Default)]
struct Partition {
    end: i64,
    last: Option<(Bytes, i64)>,
}

impl Sink {
    async fn serve_connection(&self, mut stream: TcpStream) -> Result<(), KafkaError> {
        let failed = |error| KafkaError::Connection {
            address: "a client".to_owned(),
            error,
        };
        stream.set_nodelay(true).map_err(failed)?;
        let mut frames = Frames::default();
        loop {
            let frame = frames.next(&mut stream, "a client").await?;
            let (version, correlation, response) = match decode_request(frame) {
                Ok((header, Request::ApiVersions(_))) => {
                    let response = api_versions(ErrorCode::None).into();
                    (header.version, header.correlation_id, response)
                }
                Ok((header, request)) => match self.respond(request).await {
                    Some(response) => (header.version, header.correlation_id, response),
                    None => continue,
                },
                Err(RequestError::UnsupportedVersion {
                    api: ApiKey::ApiVersions,
                    correlation_id,
                    ..
                }) => {
                    let response = api_versions(ErrorCode::UnsupportedVersion).into();
                    (0, correlation_id, response)
                }
                Err(_) => return Err(KafkaError::Protocol("unsupported request")),
            };
            let mut rope = Rope::from(encode_response(version, correlation, &response)?);
            stream.write_all_buf(&mut rope).await.map_err(failed)?;
        }
    }

    /// Handles a request and returns its response, if it expects one.
    async fn respond(&self, request: Request) -> Option<Response> {
        Some(match request {
            Request::Produce(request) => {
                let expects_response = request.acks != 0;
                self.delay().await;
                let response = self.produce(request);
                return expects_response.then(|| response.into());
            }
            Request::Fetch(request) => {
                let response = self.fetch(&request);
                if response.1 == 0 {
                    let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
                    tokio::time::sleep(Duration::from_millis(wait)).await;
                }
                response.0.into()
            }
            Request::ListOffsets(request) => self.list_offsets(request).into(),
            Request::Metadata(request) => self.metadata(request).into(),
            Request::CreateTopics(request) => {
                let topics = request.topics.into_iter().map(|topic| {
                    self.create(&topic.name, topic.num_partitions);
                    CreatableTopicResult {
                        topic_id: id(&topic.name),
                        name: topic.name,
                        ..CreatableTopicResult::default()
                    }
                });
                CreateTopicsResponse {
                    topics: topics.collect(),
                    ..CreateTopicsResponse::default()
                }
                .into()
            }
            Request::DeleteTopics(request) => {
                let deleted = request.topic_names.into_iter().map(|name| {
                    self.with_topics(|topics| topics.remove(&name));
                    DeletableTopicResult {
                        name: Some(name),
                        ..DeletableTopicResult::default()
                    }
                });
                DeleteTopicsResponse {
                    responses: deleted.collect(),
                    ..DeleteTopicsResponse::default()
                }
                .into()
            }
            Request::InitProducerId(_) => InitProducerIdResponse {
                producer_id: i64::from(fastrand::u32(..)),
                ..InitProducerIdResponse::default()
            }
            .into(),
            _ => return None,
        })
    }

    /// Delays a batch, and with it all later requests on the same connection.
    async fn delay(&self) {
        let first = *self.first_batch.get_or_init(Instant::now);
        // Even a sleep of zero waits for the timer's next millisecond.
        if !self.delays.per_batch.is_zero() {
            tokio::time::sleep(self.delays.per_batch).await;
        }
        if let Some(stall) = self.delays.stall {
            let (begin, end) = (first + stall.after, first + stall.after + stall.length);
            if Instant::now() >= begin {
                tokio::time::sleep_until(end.into()).await;
            }
        }
    }

    fn produce(&self, request: ProduceRequest) -> ProduceResponse {
        let topics = request.topic_data.into_iter().map(|topic| {
            let partitions = topic.partition_data.into_iter().map(|data| {
                let batch = data.records.unwrap_or_default();
                let appended = self.append(&topic.name, data.index, batch);
                PartitionProduceResponse {
                    index: data.index,
                    error_code: match appended {
                        Some(_) => ErrorCode::None as i16,
                        None => ErrorCode::UnknownTopicOrPartition as i16,
                    },
                    base_offset: appended.unwrap_or(-1),
                    ..PartitionProduceResponse::default()
                }
            });
            TopicProduceResponse {
                partition_responses: partitions.collect(),
                name: topic.name,
                ..TopicProduceResponse::default()
            }
        });
        ProduceResponse {
            responses: topics.collect(),
            ..ProduceResponse::default()
        }
    }

    /// Advances the partition and returns the batch's base offset.
    fn append(&self, topic: &str, partition: i32, batch: Bytes) -> Option<i64> {
        let count = i64::from(BatchHeader::parse(&batch).ok()?.record_count);
        self.with_partition(topic, partition, |partition| {
            let base = partition.end;
            partition.end += count;
            partition.last = Some((batch, count));
            base
        })
    }

    /// Returns the response and the number of record bytes in it.
    fn fetch(&self, request: &FetchRequest) -> (FetchResponse, usize) {
        let mut bytes = 0;
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|requested| {
                let found = self.with_partition(&topic.topic, requested.partition, |partition| {
                    partition.clone()
                });
                let is_known = found.is_some();
                let found = found.unwrap_or_default();
                let max_bytes = usize::try_from(requested.partition_max_bytes).unwrap_or(0);
                let records = found.records_from(requested.fetch_offset, max_bytes);
                bytes += records.len();
                PartitionData {
                    partition_index: requested.partition,
                    error_code: match is_known {
                        true => ErrorCode::None as i16,
                        false => ErrorCode::UnknownTopicOrPartition as i16,
                    },
                    high_watermark: found.end,
                    last_stable_offset: found.end,
                    log_start_offset: 0,
                    records,
                    ..PartitionData::default()
                }
            });
            FetchableTopicResponse {
                partitions: partitions.collect(),
                topic: topic.topic.clone(),
                ..FetchableTopicResponse::default()
            }
        });
        let response = FetchResponse {
            responses: topics.collect(),
            ..FetchResponse::default()
        };
        (response, bytes)
    }

    fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|requested| {
                let index = requested.partition_index;
                let end = self.with_partition(&topic.name, index, |partition| partition.end);
                ListOffsetsPartitionResponse {
                    partition_index: index,
                    error_code: match end {
                        Some(_) => ErrorCode::None as i16,
                        None => ErrorCode::UnknownTopicOrPartition as i16,
                    },
                    // -2 requests the earliest offset. Anything else gets the latest.
                    offset: if requested.timestamp == -2 {
                        0
                    } else {
                        end.unwrap_or(-1)
                    },
                    ..ListOffsetsPartitionResponse::default()
                }
            });
            ListOffsetsTopicResponse {
                partitions: partitions.collect(),
                name: topic.name,
            }
        });
        ListOffsetsResponse {
            topics: topics.collect(),
            ..ListOffsetsResponse::default()
        }
    }

    fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        let requested = request.topics.into_iter().flatten();
        let topics = requested.filter_map(|topic| topic.name).map(|name| {
            let count = self.with_topics(|topics| topics.get(&name).map(Vec::len));
            let partitions =
                (0..)
                    .take(count.unwrap_or(0))
                    .map(|partition_index| MetadataResponsePartition {
                        partition_index,
                        leader_id: NODE,
                        leader_epoch: 0,
                        replica_nodes: vec![NODE],
                        isr_nodes: vec![NODE],
                        ..MetadataResponsePartition::default()
                    });
            MetadataResponseTopic {
                error_code: match count {
                    Some(_) => ErrorCode::None as i16,
                    None => ErrorCode::UnknownTopicOrPartition as i16,
                },
                topic_id: id(&name),
                name: Some(name),
                partitions: partitions.collect(),
                ..MetadataResponseTopic::default()
            }
        });
        MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: NODE,
                host: self.address.ip().to_string(),
                port: i32::from(self.address.port()),
                ..MetadataResponseBroker::default()
            }],
            cluster_id: Some("sink".to_owned()),
            controller_id: NODE,
            topics: topics.collect(),
            ..MetadataResponse::default()
        }
    }

    fn create(&self, name: &str, partitions: i32) {
        let partitions = usize::try_from(partitions).unwrap_or(1).max(1);
        let created = vec![Partition::default(); partitions];
        self.with_topics(|topics| topics.insert(name.to_owned(), created));
    }

    fn with_partition<T>(
        &self,
        topic: &str,
        partition: i32,
        action: impl FnOnce(&mut Partition) -> T,
    ) -> Option<T> {
        let index = usize::try_from(partition).ok()?;
        self.with_topics(|topics| topics.get_mut(topic)?.get_mut(index).map(action))
    }

    fn with_topics<T>(&self, action: impl FnOnce(&mut HashMap<String, Vec<Partition>>) -> T) -> T {
        // No lock holder panics in the middle of an update, so poisoning can be ignored.
        action(&mut self.topics.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Partition {
    /// Repeats the last batch from `offset` until the end offset is reached or `max_bytes` is full. The
    /// first batch may exceed `max_bytes`.
    fn records_from(&self, mut offset: i64, max_bytes: usize) -> RecordSet {
        let mut records = RecordSet::default();
        let Some((batch, count)) = &self.last else {
            return records;
        };
        while offset < self.end && (records.is_empty() || records.len() + batch.len() <= max_bytes)
        {
            records.push(BytesMut::from(&offset.to_be_bytes()[..]).freeze());
            records.push(batch.slice(OFFSET_LEN..));
            offset += count;
        }
        records
    }
}

fn api_versions(error: ErrorCode) -> ApiVersionsResponse {
    let api_keys = SUPPORTED_APIS.iter().map(|(api, max_version)| ApiVersion {
        api_key: api.key(),
        min_version: api.served().min,
        max_version: *max_version,
    });
    ApiVersionsResponse {
        error_code: error as i16,
        api_keys: api_keys.collect(),
        ..ApiVersionsResponse::default()
    }
}

/// Derives a stable topic id from the name.
fn id(name: &str) -> TopicId {
    let mut bytes = [0; 16];
    for (index, byte) in name.bytes().enumerate() {
        bytes[index % 16] ^= byte;
    }
    // An all-zero id means "no id".
    bytes[0] |= 1;
    TopicId(bytes)
}
