//! Builds a batch of dead letters with the headers of KIP-1191.

use std::collections::VecDeque;
use std::sync::Arc;

use millrace_model::batch::{BATCH_HEADER_LEN, FILTER_LIMIT};
use millrace_model::delay_headers::{DELIVER_AFTER, DELIVER_AT};
use millrace_model::{
    BatchBuilder, BatchError, BatchSpec, Decompressor, Header, Offset, PartitionId, Record,
    RecordBatch, Timestamp,
};
use millrace_queues::{Cause, DeadRange};

use super::BatchLimit;

const PREFIX: &[u8] = b"__dlq.errors.";
const OFFSET: &str = "__dlq.errors.offset";

/// Upper bounds on the bytes that encode a record and a header, besides their contents.
const RECORD_OVERHEAD: usize = 24;
const HEADER_OVERHEAD: usize = 8;

/// The share-partition in which the records failed.
pub(super) struct Origin {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionId,
    pub(super) group: Arc<str>,
}

/// The reason why a letter lacks the record's value although copying is enabled.
#[derive(Clone, Copy)]
pub(super) enum Omission {
    Deleted,
    TooLarge,
    Unreadable,
}

/// A batch of letters under construction.
pub(super) struct Letters {
    origin: Origin,
    /// The offset, delivery count and cause of the records to add. Emptied when the batch is full.
    pending: VecDeque<(Offset, u16, Cause)>,
    builder: BatchBuilder,
    /// The whole batch, if its only letter needed compression.
    compressed: Option<Vec<u8>>,
    limit: BatchLimit,
    now: Timestamp,
    end: Offset,
}

impl Letters {
    pub(super) fn new(
        origin: Origin,
        ranges: &[DeadRange],
        max_count: usize,
        limit: BatchLimit,
        now: Timestamp,
    ) -> Self {
        let pending = ranges.iter().flat_map(|range| {
            let offsets = range.offsets.start.0..range.offsets.end.0;
            offsets.map(|offset| (Offset(offset), range.delivery_count, range.cause))
        });
        Self {
            origin,
            pending: pending.take(max_count).collect(),
            builder: BatchBuilder::new(),
            compressed: None,
            limit,
            now,
            end: Offset::ZERO,
        }
    }

    /// Adds the letters below `end`, with copies of the records in `batch`.
    pub(super) fn with_copies(mut self, batch: &[u8], end: Offset) -> Self {
        let omission = self
            .copy(batch)
            .map_or(Omission::Unreadable, |()| Omission::Deleted);
        self.add_without_records(end, Some(omission));
        self
    }

    /// Adds the letters below `end`.
    pub(super) fn add_without_records(&mut self, end: Offset, omission: Option<Omission>) {
        while self.next_offset().is_some_and(|next| next < end) {
            self.add(None, omission);
        }
    }

    pub(super) fn build(mut self) -> Vec<u8> {
        if let Some(batch) = self.compressed {
            return batch;
        }
        let batch = self.builder.build(&BatchSpec::default());
        batch.expect("the first letter is always added")
    }

    pub(super) fn next_offset(&self) -> Option<Offset> {
        self.pending.front().map(|next| next.0)
    }

    pub(super) fn count(&self) -> u32 {
        self.builder.record_count() + u32::from(self.compressed.is_some())
    }

    /// Returns the offset after the last record that has a letter.
    pub(super) fn end(&self) -> Offset {
        self.end
    }

    fn copy(&mut self, batch: &[u8]) -> Result<(), BatchError> {
        let mut scratch = Decompressor::new();
        for record in RecordBatch::check(batch)?.records(&mut scratch, FILTER_LIMIT)? {
            let record = record?;
            self.add_without_records(record.offset, Some(Omission::Deleted));
            if self.next_offset() == Some(record.offset) {
                self.add(Some(&record), None);
            }
        }
        Ok(())
    }

    /// Adds the next letter. If it exceeds the limit by itself, it is compressed. If that is not
    /// enough, its value is omitted, and then also the record's key and headers.
    fn add(&mut self, record: Option<&Record<'_>>, omission: Option<Omission>) {
        let context = self.context(omission);
        let context = context.iter().map(|(key, value)| Header {
            key: key.as_bytes(),
            value: Some(value.as_bytes()),
        });
        let copied = record
            .into_iter()
            .flat_map(Record::headers)
            .filter(is_copied);
        let headers: Vec<_> = copied.chain(context).collect();
        let key = record.and_then(|it| it.key);
        let value = record
            .and_then(|it| it.value)
            .filter(|_| omission.is_none());
        let len_of = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header_lens = headers
            .iter()
            .map(|it| HEADER_OVERHEAD + it.key.len() + len_of(it.value));
        let len = RECORD_OVERHEAD + len_of(key) + len_of(value) + header_lens.sum::<usize>();
        if !self.builder.is_empty() && self.builder.len() + len > self.limit.max_len {
            return self.pending.clear();
        }
        if record.is_some() && BATCH_HEADER_LEN + len > self.limit.max_len {
            if let Some((_, batch)) = self.limit.compress(key, value, &headers, self.now) {
                (self.compressed, self.end) = (Some(batch), self.pending[0].0.plus(1));
                return self.pending.clear();
            }
            return self.add(
                record.filter(|_| omission.is_none()),
                Some(Omission::TooLarge),
            );
        }
        let appended = self
            .builder
            .append(key, value, headers.iter().copied(), self.now);
        appended.expect("the size has been checked");
        self.end = self
            .pending
            .pop_front()
            .expect("a letter is pending")
            .0
            .plus(1);
    }

    /// Returns the headers that describe the next letter.
    fn context(&self, omission: Option<Omission>) -> Vec<(&'static str, String)> {
        let (offset, count, cause) = self.pending[0];
        let message = match cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let omission = omission.map(|omission| match omission {
            Omission::Deleted => "deleted",
            Omission::TooLarge => "too large",
            Omission::Unreadable => "unreadable",
        });
        let mut headers = vec![
            ("__dlq.errors.topic", self.origin.topic.to_string()),
            ("__dlq.errors.partition", self.origin.partition.to_string()),
            (OFFSET, offset.to_string()),
            ("__dlq.errors.group", self.origin.group.to_string()),
            ("__dlq.errors.delivery.count", count.to_string()),
            ("__dlq.errors.message", message.to_owned()),
        ];
        headers.extend(omission.map(|it| ("__dlq.errors.omitted", it.to_owned())));
        headers
    }
}

/// Returns the original offsets of the records in a batch of letters.
pub(super) fn source_offsets(batch: &[u8]) -> Option<Vec<Offset>> {
    let (batch, mut scratch) = (RecordBatch::check(batch).ok()?, Decompressor::new());
    let mut offsets = Vec::new();
    for letter in batch.records(&mut scratch, FILTER_LIMIT).ok()? {
        let letter = letter.ok()?;
        let header = letter.headers().find(|it| it.key == OFFSET.as_bytes())?;
        offsets.push(Offset(str::from_utf8(header.value?).ok()?.parse().ok()?));
    }
    Some(offsets)
}

/// Excludes the headers with which a producer could forge a letter's origin, delay the letter or
/// make the dead-letter topic reject it.
fn is_copied(header: &Header<'_>) -> bool {
    !header.key.starts_with(PREFIX)
        && ![DELIVER_AT, DELIVER_AFTER]
            .map(str::as_bytes)
            .contains(&header.key)
}
