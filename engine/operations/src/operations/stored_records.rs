//! Reads records for the broker's own use. The caller authorizes the read.

use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_model::batch::{BatchError, Header, RecordBatch};
use millrace_model::{Decompressor, FRAME_HEADER_LEN, FrameHeader, LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_services::TieredPartition;
use millrace_services::remote::Access;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::browse::{MAX_DECOMPRESSED_BYTES, reject, unreadable};
use super::owners::call_owner;
use super::readers::ReadSource;
use crate::log_io::refresh_offsets;

/// Bytes per page. The last record may exceed it.
const PAGE_LEN: usize = 256 << 10;

/// Larger records are truncated, so that every page fits in a message between brokers.
const MAX_RECORD_LEN: usize = (2 << 20) + (64 << 10);

/// The bytes of each field and the number of final headers that a truncated record keeps. They are
/// enough to describe a dead letter.
const TRUNCATED_FIELD_LEN: usize = 2 << 10;
const TRUNCATED_HEADERS: usize = 16;

/// Upper bounds on the encoded size of a record and a header without their contents.
const RECORD_OVERHEAD: usize = 36;
const HEADER_OVERHEAD: usize = 10;

/// Bytes that brokers exchange as base64.
#[derive(Clone, Debug)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let decoded = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        decoded.map(Self).map_err(serde::de::Error::custom)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredRecord {
    pub offset: u64,
    pub timestamp: i64,
    pub key: Option<Base64>,
    pub value: Option<Base64>,
    pub headers: Vec<(Base64, Option<Base64>)>,
    /// When the leader stored the record, if known.
    pub append_time: Option<i64>,
    #[serde(default)]
    pub is_truncated: bool,
}

impl StoredRecord {
    fn truncate(&mut self) {
        self.is_truncated = true;
        self.headers
            .drain(..self.headers.len().saturating_sub(TRUNCATED_HEADERS));
        let headers = self
            .headers
            .iter_mut()
            .flat_map(|(key, value)| [Some(key), value.as_mut()]);
        for field in headers
            .chain([self.key.as_mut(), self.value.as_mut()])
            .flatten()
        {
            field.0.truncate(TRUNCATED_FIELD_LEN);
        }
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.key.as_ref().map(|it| it.0.as_slice())
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.value.as_ref().map(|it| it.0.as_slice())
    }

    pub(crate) fn headers(&self) -> Vec<Header<'_>> {
        self.headers
            .iter()
            .map(|(key, value)| Header {
                key: &key.0,
                value: value.as_ref().map(|it| it.0.as_slice()),
            })
            .collect()
    }

    /// Returns an upper bound on the record's size in a batch.
    pub(crate) fn len_bound(&self) -> usize {
        let len = |bytes: &Option<Base64>| bytes.as_ref().map_or(0, |it| it.0.len());
        let headers = self
            .headers
            .iter()
            .map(|(key, value)| HEADER_OVERHEAD + key.0.len() + len(value));
        RECORD_OVERHEAD + len(&self.key) + len(&self.value) + headers.sum::<usize>()
    }
}

/// Consecutive records of a partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredPage {
    pub records: Vec<StoredRecord>,
    /// The offset at which to continue.
    pub next: u64,
    pub high_watermark: u64,
}

/// Reads a page from a partition that this broker leads, starting at the first existing offset that
/// is not below `from`.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    log: LogId,
    from: u64,
) -> Result<StoredPage, Rejection> {
    let read = async move |shard: Rc<Shard>| {
        let partition = ReadSource::Leader.replica(&shard, log).await?;
        refresh_offsets(&partition).await?;
        let task = async move {
            let (from, end) = (
                Offset(from).max(partition.log_start()),
                partition.high_watermark(),
            );
            let mut page = StoredPage {
                records: Vec::new(),
                next: end.0,
                high_watermark: end.0,
            };
            if from >= end {
                return Ok(page);
            }
            let runs = partition
                .read(from..end, PAGE_LEN, Access::Sequential)
                .await
                .map(|it| it.runs);
            let mut batches = Vec::new();
            for run in runs.map_err(|error| reject(&partition, &error))? {
                for batch in run.batches() {
                    let frame = &run.as_bytes()[batch.start - FRAME_HEADER_LEN..];
                    let header = FrameHeader::parse(frame, log.checksum_seed()).ok();
                    batches.push(StoredBatch {
                        append_time: header.map(|it| it.append_timestamp.0),
                        bytes: run.as_bytes()[batch].to_vec(),
                    });
                }
                page.next = run.next.0;
            }
            blocking(move || fill(page, &batches, from))
                .await
                .map_err(|error| unreadable(&error))
        };
        shard.spawn_catch_up(task).await
    };
    call_owner(shard, log, read).await
}

struct StoredBatch {
    append_time: Option<i64>,
    bytes: Vec<u8>,
}

fn fill(
    mut page: StoredPage,
    batches: &[StoredBatch],
    from: Offset,
) -> Result<StoredPage, BatchError> {
    let (mut scratch, mut len) = (Decompressor::new(), 0);
    let copy = |bytes: &[u8]| Base64(bytes.to_vec());
    for stored in batches {
        let batch = RecordBatch::check(&stored.bytes)?;
        if batch.header().attributes.is_control() {
            continue;
        }
        for record in batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES)? {
            let record = record?;
            if len >= PAGE_LEN {
                return Ok(StoredPage {
                    next: record.offset.0,
                    ..page
                });
            }
            if record.offset >= from {
                let mut record = StoredRecord {
                    offset: record.offset.0,
                    timestamp: record.timestamp.0,
                    key: record.key.map(copy),
                    value: record.value.map(copy),
                    headers: record
                        .headers()
                        .map(|it| (copy(it.key), it.value.map(copy)))
                        .collect(),
                    append_time: stored.append_time,
                    is_truncated: false,
                };
                len += record.len_bound();
                if record.len_bound() > MAX_RECORD_LEN {
                    record.truncate();
                }
                page.records.push(record);
            }
        }
    }
    Ok(page)
}
