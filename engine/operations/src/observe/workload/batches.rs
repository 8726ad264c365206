//! The sizes, compression and producers of consecutive record batches. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BatchHeader, Decompressor, RecordBatch};
use serde::{Deserialize, Serialize};

/// Records are inspected until they add up to this size. Later batches only count with their headers.
const INSPECTED_BYTES: u64 = 1 << 20;

/// The records of a batch that is larger than this after decompression are not inspected.
const MAX_DECOMPRESSED_BYTES: usize = 16 << 20;

/// Statistics of batches, without any of their keys or values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchSample {
    /// Batches of records. Transaction markers do not count.
    pub batches: u64,
    pub records: u64,
    /// The size of the batches as they are stored.
    pub bytes: u64,
    pub markers: u64,
    pub transactional_batches: u64,
    /// Batches with several records.
    pub shared_batches: u64,
    /// The time from the first to the last timestamp in those batches, added up.
    pub spread_ms: u64,
    /// Batches by the name of their compression codec.
    pub codecs: BTreeMap<String, u64>,
    /// The IDs of the idempotent producers.
    pub producers: BTreeSet<i64>,
    /// Inspected records that have a key.
    pub keys: u64,
    pub key_bytes: u64,
    /// The number and the total size of the inspected values with their headers, by the number of
    /// binary digits of their size.
    pub values: BTreeMap<u32, (u64, u64)>,
    /// The most bytes of keys, values and headers in one batch.
    pub largest_batch: u64,
}

impl BatchSample {
    /// Summarizes concatenated batches, up to the first that is incomplete.
    #[must_use]
    pub fn of(mut bytes: &[u8]) -> Self {
        let (mut sample, mut scratch, mut inspected) = (Self::default(), Decompressor::new(), 0);
        while let Ok(header) = BatchHeader::parse(bytes)
            && let Some((batch, rest)) = bytes.split_at_checked(header.len)
        {
            bytes = rest;
            if header.attributes.is_control() {
                sample.markers += 1;
                continue;
            }
            sample.add_header(&header);
            if inspected < INSPECTED_BYTES {
                let len = sample.add_records(batch, &mut scratch);
                inspected += len.unwrap_or(INSPECTED_BYTES);
            }
        }
        sample
    }

    fn add_header(&mut self, header: &BatchHeader) {
        self.batches += 1;
        self.records += u64::from(header.record_count);
        self.bytes += header.len as u64;
        self.transactional_batches += u64::from(header.attributes.is_transactional());
        if header.record_count > 1 {
            self.shared_batches += 1;
            self.spread_ms += spread_ms(header.base_timestamp.0, header.max_timestamp.0);
        }
        let codec = header.compression.name().to_owned();
        *self.codecs.entry(codec).or_default() += 1;
        self.producers.extend(header.producer().map(|it| it.id.0));
    }

    /// Returns the size of the batch's keys, values and headers.
    fn add_records(&mut self, batch: &[u8], scratch: &mut Decompressor) -> Option<u64> {
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| bytes.len() as u64);
        let batch = RecordBatch::check(batch).ok()?;
        let mut total = 0;
        for record in batch.records(scratch, MAX_DECOMPRESSED_BYTES).ok()? {
            let record = record.ok()?;
            // A header also has two length fields.
            let headers = record
                .headers()
                .map(|it| 2 + len(Some(it.key)) + len(it.value));
            let size = len(record.value) + headers.sum::<u64>();
            let class = self.values.entry(u64::BITS - size.leading_zeros());
            let (count, bytes) = class.or_default();
            (*count, *bytes) = (*count + 1, *bytes + size);
            self.keys += u64::from(record.key.is_some());
            self.key_bytes += len(record.key);
            total += len(record.key) + size;
        }
        self.largest_batch = self.largest_batch.max(total);
        Some(total)
    }
}

/// Returns the time between two timestamps, but at most a minute, because clients can set any.
pub(super) fn spread_ms(first: i64, last: i64) -> u64 {
    last.saturating_sub(first).clamp(0, 60_000).cast_unsigned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_model::{BatchBuilder, BatchSpec, Compression, Header, Timestamp};

    use super::*;

    #[test]
    fn a_sample_has_the_sizes_before_compression_and_ignores_a_truncated_batch() {
        let mut builder = BatchBuilder::new();
        for (key, size, time) in [(Some(&b"key"[..]), 100, 5), (None, 3_000, 9)] {
            let header = Header {
                key: b"id",
                value: Some(b"7"),
            };
            let value = vec![0; size];
            builder
                .append(key, Some(&value), [header], Timestamp(time))
                .unwrap();
        }
        let spec = BatchSpec {
            compression: Compression::Lz4,
            ..BatchSpec::default()
        };
        let batch = builder.build(&spec).unwrap();
        let expected = BatchSample {
            batches: 1,
            records: 2,
            bytes: batch.len() as u64,
            shared_batches: 1,
            spread_ms: 4,
            codecs: [("lz4".to_owned(), 1)].into(),
            keys: 1,
            key_bytes: 3,
            values: [(7, (1, 105)), (12, (1, 3_005))].into(),
            largest_batch: 3_113,
            ..BatchSample::default()
        };
        let bytes = [&batch[..], &batch[..batch.len() - 1]].concat();
        assert_eq!(BatchSample::of(&bytes), expected);
    }
}
