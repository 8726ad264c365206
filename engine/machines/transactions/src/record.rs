//! The records of `__transaction_state`, in Kafka's format. The key is the transactional id. A
//! record replaces earlier ones with the same key, and a tombstone deletes the id. Numbers are
//! big-endian.
//!
//! | key | bytes |
//! | --- | --- |
//! | version, 0 | 2 |
//! | transactional id | 2 plus its length |
//!
//! | value | version 0 | version 1 |
//! | --- | --- | --- |
//! | version | 2 | 2 |
//! | producer id, epoch | 8, 2 | 8, 2 |
//! | timeout in milliseconds | 4 | 4 |
//! | [state](TransactionState) | 1 | 1 |
//! | topics with their partitions, null in state Empty | arrays | compact arrays |
//! | last update time, start time or -1 | 8, 8 | 8, 8 |
//! | tagged fields | - | see below |
//!
//! | tag | field | omitted if |
//! | --- | --- | --- |
//! | 0 | previous producer id | -1 |
//! | 1 | next producer id, used once the transaction has ended | -1 |
//! | 2 | flow in which the transaction ends: 2 for TV2 | 0 |
//! | 10000 | Millrace only: previous epoch, while its holder may retry | -1 |
//!
//! Kafka ignores unknown tags. It does not persist the previous epoch, so it fences a producer that
//! retries a request after a failover.
//!
//! **Invariant:** decoding an encoded record yields the same record, except for the tagged fields
//! in version 0.

use bytes::Bytes;
use millrace_model::coordinator::{LengthEncoding, Reader, Record, RecordError, Writer};
use millrace_model::{ProducerEpoch, ProducerId, Timestamp};

use crate::{Flow, Partitions, Producer, TransactionState, TransactionVersion};

const KEY_VERSION: i16 = 0;

const PREVIOUS_ID_TAG: u32 = 0;
const NEXT_ID_TAG: u32 = 1;
const FLOW_TAG: u32 = 2;
/// Far above Kafka's tags, which count up from 0.
const LAST_EPOCH_TAG: u32 = 10_000;

/// Upper bound on the size of a record and its batch, excluding the id, the topics and the
/// partitions.
const MAX_FIXED_BYTES: usize = 256;
/// Upper bound on a topic's length prefixes and tagged fields.
const TOPIC_OVERHEAD: usize = 16;

/// The log record of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRecord {
    /// The transactional id.
    pub transactional_id: String,
    /// The state, or `None` for a tombstone.
    pub value: Option<TransactionValue>,
}

/// The durable state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionValue {
    /// The current producer.
    pub producer: Producer,
    /// The previous producer's id, usually the same as the current one.
    pub previous_id: Option<ProducerId>,
    /// The producer id to use after this transaction, if the epochs are exhausted.
    pub next_id: Option<ProducerId>,
    /// The previous epoch. With `previous_id`, it identifies the producer that may retry its last
    /// request.
    pub last_epoch: Option<ProducerEpoch>,
    /// The flow in which the transaction ends.
    pub flow: Flow,
    /// The transaction timeout.
    pub timeout_ms: i32,
    /// The transaction state.
    pub state: TransactionState,
    /// The transaction's partitions. Once the outcome is decided, only those without a marker.
    pub partitions: Partitions,
    /// The time of the last update.
    pub updated: Timestamp,
    /// When the transaction began, or [`Timestamp::NONE`].
    pub started: Timestamp,
}

impl TransactionRecord {
    /// Encodes the record in the version that the cluster's feature level allows.
    #[must_use]
    pub fn encode(&self, level: TransactionVersion) -> Record {
        let mut key = Writer::new(KEY_VERSION, LengthEncoding::Classic);
        key.string(&self.transactional_id);
        let value = self.value.as_ref().map(|value| match level {
            TransactionVersion::Tv0 => value.encode(0, LengthEncoding::Classic),
            TransactionVersion::Tv1 | TransactionVersion::Tv2 => {
                value.encode(1, LengthEncoding::Compact)
            }
        });
        let key = key.finish();
        Record { key, value }
    }

    /// Decodes a record from its key and value.
    ///
    /// # Errors
    /// The record is malformed or has an unknown version. A replay skips the latter.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
        let (version, mut key) = Reader::versioned(key)?;
        if version != KEY_VERSION {
            return Err(RecordError::UnknownKind(version));
        }
        let transactional_id = key.string()?;
        let value = value.map(TransactionValue::decode).transpose()?;
        Ok(Self {
            transactional_id,
            value,
        })
    }
}

impl TransactionValue {
    fn encode(&self, version: i16, form: LengthEncoding) -> Bytes {
        let mut value = Writer::new(version, form);
        value.i64(self.producer.id.0);
        value.i16(self.producer.epoch.0);
        value.i32(self.timeout_ms);
        value.i8(self.state as i8);
        match self.state {
            TransactionState::Empty => value.null(),
            _ => self.encode_partitions(&mut value),
        }
        value.i64(self.updated.0);
        value.i64(self.started.0);
        if form == LengthEncoding::Compact {
            value.tagged(&self.tagged_fields());
        }
        value.finish()
    }

    fn encode_partitions(&self, value: &mut Writer) {
        let topics = self.partitions.topics();
        value.count(topics.len());
        for (topic, partitions) in topics {
            value.string(topic);
            value.count(partitions.len());
            for partition in partitions {
                value.i32(i32::try_from(*partition).expect("a partition number fits in 31 bits"));
            }
            value.end();
        }
    }

    fn tagged_fields(&self) -> Vec<(u32, Bytes)> {
        let bytes = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        let id = |id: ProducerId| bytes(&id.0.to_be_bytes());
        let epoch = |epoch: ProducerEpoch| bytes(&epoch.0.to_be_bytes());
        let flow = (self.flow == Flow::Tv2).then(|| i16::from(Flow::Tv2.number()).to_be_bytes());
        let fields = [
            (PREVIOUS_ID_TAG, self.previous_id.map(id)),
            (NEXT_ID_TAG, self.next_id.map(id)),
            (FLOW_TAG, flow.map(|flow| bytes(&flow))),
            (LAST_EPOCH_TAG, self.last_epoch.map(epoch)),
        ];
        let present = fields.into_iter();
        present
            .filter_map(|(tag, content)| Some((tag, content?)))
            .collect()
    }

    fn decode(value: &[u8]) -> Result<Self, RecordError> {
        let (version, value) = Reader::versioned(value)?;
        let form = match version {
            0 => LengthEncoding::Classic,
            1 => LengthEncoding::Compact,
            _ => {
                let kind = KEY_VERSION;
                return Err(RecordError::UnknownVersion { kind, version });
            }
        };
        let mut value = value.with_encoding(form);
        let mut decoded = Self {
            producer: Producer {
                id: ProducerId(value.i64()?),
                epoch: ProducerEpoch(value.i16()?),
            },
            timeout_ms: value.i32()?,
            state: TransactionState::from_number(value.i8()?).ok_or(RecordError::Malformed)?,
            partitions: decode_partitions(&mut value)?,
            updated: Timestamp(value.i64()?),
            started: Timestamp(value.i64()?),
            previous_id: None,
            next_id: None,
            last_epoch: None,
            flow: Flow::Tv1,
        };
        if decoded.state == TransactionState::Empty {
            decoded.partitions = Partitions::EMPTY;
        }
        value.tagged(|tag, mut content| {
            match tag {
                PREVIOUS_ID_TAG => decoded.previous_id = optional_id(content.i64()?),
                NEXT_ID_TAG => decoded.next_id = optional_id(content.i64()?),
                FLOW_TAG if content.i16()? >= i16::from(Flow::Tv2.number()) => {
                    decoded.flow = Flow::Tv2;
                }
                LAST_EPOCH_TAG => decoded.last_epoch = optional_epoch(content.i16()?),
                _ => {}
            }
            Ok(())
        })?;
        Ok(decoded)
    }
}

fn decode_partitions(value: &mut Reader<'_>) -> Result<Partitions, RecordError> {
    let topics = value.array_of(|value| {
        let topic = value.string()?;
        let partitions = value.array_of(Reader::index)?;
        value.end()?;
        Ok((topic, partitions))
    })?;
    let pairs = topics.iter().flat_map(|(topic, partitions)| {
        let partitions = partitions.iter();
        partitions.map(move |partition| (topic, *partition))
    });
    Ok(pairs.collect())
}

fn optional_id(id: i64) -> Option<ProducerId> {
    (id >= 0).then_some(ProducerId(id))
}

fn optional_epoch(epoch: i16) -> Option<ProducerEpoch> {
    (epoch >= 0).then_some(ProducerEpoch(epoch))
}

/// Returns an upper bound on the size of a batch with this id's record, in any state.
pub(crate) fn max_bytes(transactional_id: &str, partitions: &Partitions) -> usize {
    let topics = partitions.topics().map(|(topic, partitions)| {
        TOPIC_OVERHEAD + topic.len() + partitions.len() * size_of::<i32>()
    });
    MAX_FIXED_BYTES + transactional_id.len() + topics.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{BatchBuilder, BatchSpec};

    #[test]
    fn a_record_fits_its_estimated_size() {
        let partitions: Partitions = (0..300)
            .map(|at| (format!("topic-{}", at % 40), at * 1_000_000))
            .collect();
        let record = TransactionRecord {
            transactional_id: "an-id".to_owned(),
            value: Some(TransactionValue {
                producer: Producer::first(ProducerId(i64::MAX)),
                previous_id: Some(ProducerId(i64::MAX)),
                next_id: Some(ProducerId(i64::MAX)),
                last_epoch: Some(ProducerEpoch(i16::MAX)),
                flow: Flow::Tv2,
                timeout_ms: i32::MAX,
                state: TransactionState::PrepareCommit,
                partitions: partitions.clone(),
                updated: Timestamp(i64::MAX),
                started: Timestamp(i64::MAX),
            }),
        };
        for level in [TransactionVersion::Tv0, TransactionVersion::Tv2] {
            let record = record.encode(level);
            let mut builder = BatchBuilder::new();
            let value = record.value.as_deref();
            builder
                .append(Some(&record.key), value, [], Timestamp(i64::MAX))
                .expect("a small record");
            let batch = builder.build(&BatchSpec::default()).expect("a small batch");
            assert!(batch.len() <= max_bytes("an-id", &partitions));
        }
    }
}
