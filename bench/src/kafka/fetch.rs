//! A consumer of one partition, with one Fetch in flight. The next request is sent as soon as a
//! response arrives, so the broker works while the batches are processed.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_kafka::{ApiKey, FetchPartition, FetchRequest, FetchTopic, Request, Response};
use millrace_model::Offset;
use millrace_model::batch::BatchHeader;

use super::connection::{Connection, Frames, Rope, decode, encode, write};
use super::{KafkaError, check_error_code};

/// The default `fetch.max.wait.ms` of Kafka consumers.
pub(crate) const MAX_WAIT_MS: i32 = 500;

/// The broker responds as soon as any data is available.
const MIN_BYTES: i32 = 1;

/// A fetched batch with its parsed header. The CRC has not been checked.
pub(crate) struct FetchedBatch {
    /// The batch header.
    pub(crate) header: BatchHeader,
    /// The whole batch.
    pub(crate) bytes: Bytes,
}

impl FetchedBatch {
    /// Returns the offset after the batch's last record.
    pub(crate) fn next_offset(&self) -> Offset {
        let count = u64::from(self.header.last_offset_delta) + 1;
        self.header.base_offset.plus(count)
    }
}

/// A stream of a partition's batches, starting at an offset.
pub(crate) struct FetchStream {
    connection: Connection,
    topic: String,
    partition: i32,
    max_bytes: i32,
    version: i16,
    responses: Frames,
    /// The fetch offset of the next request.
    position: Offset,
    /// Correlation id of the request in flight. `unsent` holds its unsent bytes.
    in_flight: Option<i32>,
    unsent: Rope,
    next_correlation: i32,
    ready: VecDeque<FetchedBatch>,
}

impl FetchStream {
    pub(super) fn new(
        connection: Connection,
        topic: &str,
        partition: i32,
        position: Offset,
        max_bytes: u64,
    ) -> Result<Self, KafkaError> {
        Ok(Self {
            version: connection.version(ApiKey::Fetch)?,
            connection,
            topic: topic.to_owned(),
            partition,
            max_bytes: i32::try_from(max_bytes).unwrap_or(i32::MAX),
            responses: Frames::default(),
            position,
            in_flight: None,
            unsent: Rope::default(),
            next_correlation: 0,
            ready: VecDeque::new(),
        })
    }

    /// Waits for the next batch, with no timeout. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<FetchedBatch, KafkaError> {
        loop {
            let correlation = match self.in_flight {
                Some(correlation) => correlation,
                None => self.queue_request()?,
            };
            let Connection {
                reader,
                writer,
                address,
                ..
            } = &mut self.connection;
            write(writer, &mut self.unsent, address).await?;
            if let Some(batch) = self.ready.pop_front() {
                return Ok(batch);
            }
            let frame = self.responses.next(reader, address).await?;
            self.in_flight = None;
            let response = decode(ApiKey::Fetch, self.version, correlation, frame)?;
            self.queue_batches(response)?;
        }
    }

    /// Encodes the next request and returns its correlation id.
    fn queue_request(&mut self) -> Result<i32, KafkaError> {
        let partition = FetchPartition {
            partition: self.partition,
            fetch_offset: i64::try_from(self.position.0).unwrap_or(i64::MAX),
            partition_max_bytes: self.max_bytes,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: MAX_WAIT_MS,
            min_bytes: MIN_BYTES,
            max_bytes: self.max_bytes,
            topics: vec![FetchTopic {
                topic: self.topic.clone(),
                partitions: vec![partition],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let correlation = self.next_correlation;
        self.next_correlation = correlation.wrapping_add(1);
        self.unsent = encode(&Request::Fetch(request), self.version, correlation)?;
        self.in_flight = Some(correlation);
        Ok(correlation)
    }

    /// Queues the batches of a response.
    fn queue_batches(&mut self, response: Response) -> Result<(), KafkaError> {
        let Response::Fetch(mut response) = response else {
            unreachable!("the response was decoded for this API")
        };
        check_error_code(ApiKey::Fetch, response.error_code, None)?;
        let topic = response.responses.pop();
        let partition = topic.and_then(|mut topic| topic.partitions.pop());
        let partition = partition.ok_or(KafkaError::Protocol(
            "the response does not contain the partition",
        ))?;
        check_error_code(ApiKey::Fetch, partition.error_code, None)?;
        let records = partition.records.into_bytes();
        let has_records = !records.is_empty();
        for batch in batches(records)? {
            let next = batch.next_offset();
            // The batch that contains the fetch offset may start before it.
            if next > self.position {
                self.position = next;
                self.ready.push_back(batch);
            }
        }
        if has_records && self.ready.is_empty() {
            return Err(KafkaError::Protocol(
                "a batch is larger than the fetch size",
            ));
        }
        Ok(())
    }
}

/// Returns the complete batches of a record set, omitting a truncated last batch.
pub(crate) fn batches(mut records: Bytes) -> Result<Vec<FetchedBatch>, KafkaError> {
    let mut parsed = Vec::new();
    while records.len() >= millrace_model::batch::BATCH_HEADER_LEN {
        let header = BatchHeader::parse(&records)?;
        if header.len > records.len() {
            break;
        }
        let bytes = records.split_to(header.len);
        parsed.push(FetchedBatch { header, bytes });
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{BatchBuilder, BatchSpec, Timestamp};

    fn batch(records: u32) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            let no_headers = std::iter::empty::<millrace_model::Header<'_>>();
            builder
                .append(None, Some(b"value"), no_headers, Timestamp(7))
                .unwrap();
        }
        builder.build(&BatchSpec::default()).unwrap()
    }

    #[test]
    fn a_truncated_last_batch_is_skipped() {
        let mut records = batch(3);
        records.extend_from_slice(&batch(1));
        let full_len = records.len();
        records.extend_from_slice(&batch(2));
        for end in [full_len, full_len + 5, records.len() - 1] {
            let records = Bytes::copy_from_slice(&records[..end]);
            let parsed = batches(records).unwrap();
            let counts: Vec<u32> = parsed
                .iter()
                .map(|fetched| fetched.header.record_count)
                .collect();
            assert_eq!(counts, [3, 1]);
            assert_eq!(parsed[0].next_offset(), Offset(3));
        }
    }
}
