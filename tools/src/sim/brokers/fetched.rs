//! How a consumer asks for records, and what it makes of those that it is handed: Kafka's rules for what is passed over.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use millrace_kafka::{FetchPartition, FetchRequest, FetchTopic, PartitionData, Response};
use millrace_model::{Decompressor, RecordBatch};

use super::ledger::Sent;
use crate::sim::trace::{Violation, ensure};

pub(super) const FETCH: i16 = 11;

/// Bytes of unpacked records.
const MAX_UNPACKED: usize = 16 << 20;

/// The type of a marker that aborts, in the key of its record.
const ABORT: &[u8] = &[0, 0];

/// What a consumer wants to see of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    /// All records, whatever becomes of their transactions.
    All,
    /// Those of committed transactions, and those of none.
    Committed,
}

/// What a consumer asks of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    pub(super) topic: &'static str,
    pub(super) partition: i32,
    pub(super) from: u64,
    pub(super) view: View,
    /// Who has led before and does not know it yet refuses. Below zero any replica answers.
    pub(super) leader_epoch: i32,
    pub(super) max_bytes: i32,
    /// How long a broker may wait for records.
    pub(super) wait: Duration,
}

impl Question {
    pub(super) fn request(self) -> FetchRequest {
        FetchRequest {
            max_wait_ms: i32::try_from(self.wait.as_millis()).unwrap_or(0),
            min_bytes: 1,
            max_bytes: self.max_bytes,
            isolation_level: i8::from(self.view == View::Committed),
            topics: vec![FetchTopic {
                topic: self.topic.to_owned(),
                partitions: vec![FetchPartition {
                    partition: self.partition,
                    current_leader_epoch: self.leader_epoch,
                    fetch_offset: i64::try_from(self.from).unwrap_or(i64::MAX),
                    partition_max_bytes: self.max_bytes,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        }
    }
}

/// What a broker says of the one partition that was asked for.
pub(super) fn partition_of(response: Response) -> Option<PartitionData> {
    let Response::Fetch(response) = response else {
        panic!("records were asked for, {response:?} came");
    };
    let topic = response.responses.into_iter().next()?;
    topic.partitions.into_iter().next()
}

/// A record that a consumer takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    pub(super) offset: u64,
    pub(super) sent: Sent,
    /// The id of its producer.
    pub(super) producer_id: i64,
}

/// What a consumer makes of an answer.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) records: Vec<Taken>,
    /// The ends of transactions: where they stand, and whose.
    pub(super) markers: Vec<(u64, i64)>,
    /// Where it goes on.
    pub(super) next: u64,
}

impl Fetched {
    /// Takes what was handed out `from` this offset on.
    ///
    /// # Errors
    /// Something that no broker may answer.
    pub(super) fn take(data: PartitionData, from: u64, view: View) -> Result<Self, Violation> {
        let mut dropping = Dropping::new(&data, view)?;
        let mut rest: Bytes = data.records.into_bytes();
        let mut scratch = Decompressor::new();
        let mut fetched = Self {
            records: Vec::new(),
            markers: Vec::new(),
            next: from,
        };
        while let Some(bytes) = next_batch(&mut rest) {
            let batch = RecordBatch::check(&bytes).expect("a broker gives sound batches");
            let header = *batch.header();
            let (base, producer_id) = (header.base_offset.0, header.producer_id.0);
            let end = base + u64::from(header.last_offset_delta) + 1;
            ensure!(
                base <= fetched.next && fetched.next < end,
                "{base}..{end} follows {}",
                fetched.next
            );
            fetched.next = end;
            dropping.reach(end);
            let records = batch
                .records(&mut scratch, MAX_UNPACKED)
                .expect("they can be unpacked");
            for record in records {
                let record = record.expect("a broker gives sound records");
                if header.attributes.is_control() {
                    fetched.markers.push((base, producer_id));
                    dropping.end(producer_id, record.key);
                    continue;
                }
                let is_dropped = header.attributes.is_transactional() && dropping.has(producer_id);
                if record.offset.0 < from || is_dropped {
                    continue;
                }
                let sent = record.value.and_then(Sent::parse);
                fetched.records.push(Taken {
                    offset: record.offset.0,
                    sent: sent.expect("what producers have sent"),
                    producer_id,
                });
            }
        }
        Ok(fetched)
    }
}

/// Whose records a consumer drops, as it goes through an answer.
struct Dropping {
    /// Aborted transactions that it has not come to: where they begin, and whose they are.
    ahead: VecDeque<(u64, i64)>,
    producers: BTreeSet<i64>,
}

impl Dropping {
    fn new(data: &PartitionData, view: View) -> Result<Self, Violation> {
        let listed = data.aborted_transactions.as_ref();
        ensure!(
            listed.is_some() == (view == View::Committed),
            "a consumer of {view:?} is told of aborted transactions: {listed:?}"
        );
        let listed = listed.into_iter().flatten();
        let ahead: VecDeque<(u64, i64)> = listed
            .map(|one| {
                let first = u64::try_from(one.first_offset).unwrap_or(0);
                (first, one.producer_id)
            })
            .collect();
        ensure!(
            ahead.iter().is_sorted_by_key(|(first, _)| *first),
            "aborted transactions are out of order: {ahead:?}"
        );
        Ok(Self {
            ahead,
            producers: BTreeSet::new(),
        })
    }

    /// The consumer comes to a batch that ends there.
    fn reach(&mut self, end: u64) {
        while let Some((_, producer)) = self.ahead.pop_front_if(|(first, _)| *first < end) {
            self.producers.insert(producer);
        }
    }

    /// A marker of a producer, by the key of its record.
    fn end(&mut self, producer: i64, key: Option<&[u8]>) {
        if key.and_then(|key| key.get(2..4)) == Some(ABORT) {
            self.producers.remove(&producer);
        }
    }

    fn has(&self, producer: i64) -> bool {
        self.producers.contains(&producer)
    }
}

/// The next whole batch: the last one may be cut off.
pub(super) fn next_batch(rest: &mut Bytes) -> Option<Bytes> {
    let len = rest.get(8..12)?;
    let len = i32::from_be_bytes(len.try_into().expect("it has four bytes"));
    let len = 12 + usize::try_from(len).expect("a length is positive");
    (rest.len() >= len).then(|| rest.split_to(len))
}
