//! Builds a consumer's Fetch requests and interprets the responses, following Kafka's rules for
//! which records to skip.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use millrace_kafka::{FetchRequest, FetchResponse, PartitionData};
use millrace_model::{Decompressor, RecordBatch};

use super::ledger::RecordId;
use super::requests;
use crate::trace::{Violation, ensure};

pub(super) const FETCH: i16 = 11;

/// The decompression limit in bytes.
const MAX_DECOMPRESSED_LEN: usize = 16 << 20;

/// The type of an abort marker, as found in its record's key.
const ABORT: &[u8] = &[0, 0];

/// A consumer's isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IsolationLevel {
    /// `read_uncommitted`: all records, whatever the outcome of their transactions.
    Uncommitted,
    /// `read_committed`: committed and non-transactional records.
    Committed,
}

/// The parameters of a fetch from one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetchParams {
    pub(super) topic: &'static str,
    pub(super) partition: i32,
    pub(super) from: u64,
    pub(super) isolation_level: IsolationLevel,
    /// The expected leader epoch, so that a stale leader rejects the fetch. If negative, any
    /// replica responds.
    pub(super) leader_epoch: i32,
    pub(super) max_bytes: i32,
    /// How long a broker may wait for records.
    pub(super) wait: Duration,
}

impl FetchParams {
    pub(super) fn request(self) -> FetchRequest {
        let from = i64::try_from(self.from).unwrap_or(i64::MAX);
        let mut request = FetchRequest {
            max_wait_ms: i32::try_from(self.wait.as_millis()).unwrap_or(0),
            max_bytes: self.max_bytes,
            isolation_level: i8::from(self.isolation_level == IsolationLevel::Committed),
            ..requests::fetch(self.topic, [(self.partition, from)], self.max_bytes)
        };
        request.topics[0].partitions[0].current_leader_epoch = self.leader_epoch;
        request
    }
}

/// Extracts the single requested partition from a Fetch response.
pub(super) fn partition_of(response: FetchResponse) -> Option<PartitionData> {
    let topic = response.responses.into_iter().next()?;
    topic.partitions.into_iter().next()
}

/// A record that is delivered to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConsumedRecord {
    pub(super) offset: u64,
    pub(super) id: RecordId,
    /// The id of its producer.
    pub(super) producer_id: i64,
}

/// The interpreted contents of a Fetch response.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) records: Vec<ConsumedRecord>,
    /// The transaction markers, as offset and producer id.
    pub(super) markers: Vec<(u64, i64)>,
    /// The next offset to fetch.
    pub(super) next: u64,
}

impl Fetched {
    /// Interprets the response to a fetch at offset `from`.
    ///
    /// # Errors
    /// A violation if the response is invalid.
    pub(super) fn parse(
        data: PartitionData,
        from: u64,
        isolation_level: IsolationLevel,
    ) -> Result<Self, Violation> {
        Self::parse_with_losses(data, from, isolation_level, |_| false)
    }

    /// Like [`Fetched::parse`], but allows a gap that starts at an offset for which `is_lost` holds.
    pub(super) fn parse_with_losses(
        data: PartitionData,
        from: u64,
        isolation_level: IsolationLevel,
        is_lost: impl Fn(u64) -> bool,
    ) -> Result<Self, Violation> {
        let mut aborted_producers = AbortedProducers::new(&data, isolation_level)?;
        let mut rest: Bytes = data.records.into_bytes();
        let mut scratch = Decompressor::new();
        let mut fetched = Self {
            records: Vec::new(),
            markers: Vec::new(),
            next: from,
        };
        while let Some(bytes) = next_batch(&mut rest) {
            let batch = RecordBatch::check(&bytes).expect("the broker returns valid batches");
            let header = *batch.header();
            let (base, producer_id) = (header.base_offset.0, header.producer_id.0);
            let end = base + u64::from(header.last_offset_delta) + 1;
            ensure!(
                (base <= fetched.next || is_lost(fetched.next)) && fetched.next < end,
                "{base}..{end} follows {}",
                fetched.next
            );
            fetched.next = end;
            aborted_producers.advance_to(end);
            let records = batch
                .records(&mut scratch, MAX_DECOMPRESSED_LEN)
                .expect("the batch can be decompressed");
            for record in records {
                let record = record.expect("the broker returns valid records");
                if header.attributes.is_control() {
                    fetched.markers.push((base, producer_id));
                    aborted_producers.handle_marker(producer_id, record.key);
                    continue;
                }
                let is_dropped =
                    header.attributes.is_transactional() && aborted_producers.contains(producer_id);
                if record.offset.0 < from || is_dropped {
                    continue;
                }
                let id = record.value.and_then(RecordId::parse);
                fetched.records.push(ConsumedRecord {
                    offset: record.offset.0,
                    id: id.expect("the record was sent by a simulated producer"),
                    producer_id,
                });
            }
        }
        Ok(fetched)
    }
}

/// Tracks the producers whose records are aborted at the current point in a response.
struct AbortedProducers {
    /// The aborted transactions not yet reached, as first offset and producer id.
    pending: VecDeque<(u64, i64)>,
    producers: BTreeSet<i64>,
}

impl AbortedProducers {
    fn new(data: &PartitionData, isolation_level: IsolationLevel) -> Result<Self, Violation> {
        let listed = data.aborted_transactions.as_ref();
        ensure!(
            listed.is_some() == (isolation_level == IsolationLevel::Committed),
            "a consumer at {isolation_level:?} received a list of aborted transactions: {listed:?}"
        );
        let listed = listed.into_iter().flatten();
        let pending: VecDeque<(u64, i64)> = listed
            .map(|aborted| {
                let first = u64::try_from(aborted.first_offset).unwrap_or(0);
                (first, aborted.producer_id)
            })
            .collect();
        ensure!(
            pending.iter().is_sorted_by_key(|(first, _)| *first),
            "aborted transactions are out of order: {pending:?}"
        );
        Ok(Self {
            pending,
            producers: BTreeSet::new(),
        })
    }

    /// Advances to a batch that ends at `end`.
    fn advance_to(&mut self, end: u64) {
        while let Some((_, producer)) = self.pending.pop_front_if(|(first, _)| *first < end) {
            self.producers.insert(producer);
        }
    }

    /// Handles a producer's marker, given its record's key.
    fn handle_marker(&mut self, producer: i64, key: Option<&[u8]>) {
        if key.and_then(|key| key.get(2..4)) == Some(ABORT) {
            self.producers.remove(&producer);
        }
    }

    fn contains(&self, producer: i64) -> bool {
        self.producers.contains(&producer)
    }
}

/// Splits off the next complete batch. The last batch of a response may be truncated.
pub(super) fn next_batch(rest: &mut Bytes) -> Option<Bytes> {
    let len = rest.get(8..12)?;
    let len = i32::from_be_bytes(len.try_into().expect("it has four bytes"));
    let len = 12 + usize::try_from(len).expect("a length is positive");
    (rest.len() >= len).then(|| rest.split_to(len))
}
