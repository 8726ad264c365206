//! Decodes frames into records, without copying if the batch is uncompressed.

use bytes::{Bytes, BytesMut};
use millrace_model::batch::{BatchError, RecordBatch};
use millrace_model::{
    Compression, Decompressor, Frame, LogId, Offset, PartitionId, Record, Timestamp,
};

use crate::ClientError;

/// A consumed record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The partition.
    pub partition: PartitionId,
    /// The offset in the partition.
    pub offset: Offset,
    /// The create time or log append time, depending on the topic's `message.timestamp.type`.
    pub timestamp: Timestamp,
    /// The key, or `None` if null.
    pub key: Option<Bytes>,
    /// The value, or `None` if null.
    pub value: Option<Bytes>,
    /// The headers, in the order the producer set them.
    pub headers: Vec<RecordHeader>,
}

/// A header of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// The name, UTF-8 by convention.
    pub key: Bytes,
    /// The value, or `None` if null.
    pub value: Option<Bytes>,
}

/// Returns a frame's records from `position` on, and the offset after the frame.
pub(crate) fn decode(
    log: LogId,
    bytes: &Bytes,
    position: Offset,
    decompressor: &mut Decompressor,
    limit: usize,
) -> Result<(Vec<ConsumerRecord>, Offset), ClientError> {
    let damaged = |reason: String| ClientError::Damaged {
        log,
        position,
        reason,
    };
    let frame = Frame::check_stored(bytes, log.checksum_seed())
        .map_err(|error| damaged(error.to_string()))?;
    let (batch, next) = (frame.batch(), frame.next_offset());
    if batch.header().attributes.is_control() || next <= position {
        return Ok((Vec::new(), next));
    }
    let records = decode_batch(
        log,
        bytes,
        &batch,
        |offset| offset >= position,
        decompressor,
        limit,
    );
    Ok((records.map_err(|error| damaged(error.to_string()))?, next))
}

/// Returns the wanted records of a batch, which must lie within `bytes`.
pub(crate) fn decode_batch(
    log: LogId,
    bytes: &Bytes,
    batch: &RecordBatch<'_>,
    filter: impl Fn(Offset) -> bool,
    decompressor: &mut Decompressor,
    limit: usize,
) -> Result<Vec<ConsumerRecord>, BatchError> {
    let records = batch.records(decompressor, limit)?;
    let selected = records.filter(|record| record.as_ref().map_or(true, |it| filter(it.offset)));
    if batch.compression() != Compression::None {
        // The decompressor's buffer is reused for the next batch, so copy the records out.
        return Ok(copied_records(
            log,
            &selected.collect::<Result<Vec<_>, _>>()?,
        ));
    }
    // A record takes at least seven bytes, whatever the header claims.
    let count = (batch.header().record_count as usize).min(batch.bytes().len() / 7);
    let mut records = Vec::with_capacity(count);
    for record in selected {
        records.push(owned(log, &record?, |part| bytes.slice_ref(part)));
    }
    Ok(records)
}

/// Returns the error for records lost in `from..next`, or `None` if the range is empty.
pub(crate) fn lost(
    topic: &str,
    partition: PartitionId,
    from: Offset,
    next: Offset,
) -> Option<ClientError> {
    let last = next.0.checked_sub(1).filter(|last| *last >= from.0)?;
    Some(ClientError::Lost {
        topic: topic.to_owned(),
        partition,
        from,
        to: Offset(last),
    })
}

fn owned(log: LogId, record: &Record<'_>, mut bytes: impl FnMut(&[u8]) -> Bytes) -> ConsumerRecord {
    ConsumerRecord {
        partition: log.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: record.key.map(&mut bytes),
        value: record.value.map(&mut bytes),
        headers: record
            .headers()
            .map(|header| RecordHeader {
                key: bytes(header.key),
                value: header.value.map(&mut bytes),
            })
            .collect(),
    }
}

/// Copies all keys, values and headers into one allocation, in the order that [`owned`] reads them.
fn copy_out(records: &[Record<'_>]) -> Bytes {
    let mut copied = BytesMut::new();
    for record in records {
        copied.extend_from_slice(record.key.unwrap_or_default());
        copied.extend_from_slice(record.value.unwrap_or_default());
        for header in record.headers() {
            copied.extend_from_slice(header.key);
            copied.extend_from_slice(header.value.unwrap_or_default());
        }
    }
    copied.freeze()
}

fn copied_records(log: LogId, records: &[Record<'_>]) -> Vec<ConsumerRecord> {
    let mut rest = copy_out(records);
    records
        .iter()
        .map(|record| owned(log, record, |part| rest.split_to(part.len())))
        .collect()
}

#[cfg(test)]
mod tests {
    use millrace_model::{BatchBuilder, BatchSpec, Header};

    use super::*;

    fn frame(compression: Compression) -> Bytes {
        let mut builder = BatchBuilder::new();
        for index in 0..10 {
            let header = Header {
                key: b"h",
                value: Some(b"v"),
            };
            let value = format!("value {index}");
            builder
                .append(
                    Some(b"key"),
                    Some(value.as_bytes()),
                    [header],
                    Timestamp(index),
                )
                .unwrap();
        }
        let (mut out, spec) = (
            BytesMut::new(),
            BatchSpec {
                compression,
                ..BatchSpec::default()
            },
        );
        builder
            .build_frame(LogId::default(), &spec, &mut out)
            .unwrap();
        out.freeze()
    }

    #[test]
    fn compressed_or_not_the_records_are_the_same() {
        let (log, mut decompressor) = (LogId::default(), Decompressor::new());
        let mut read = |compression| {
            decode(
                log,
                &frame(compression),
                Offset(4),
                &mut decompressor,
                1 << 20,
            )
            .unwrap()
        };
        let plain = read(Compression::None);
        assert_eq!(plain.0.len(), 6);
        assert_eq!(plain.0[0].value.as_deref(), Some(&b"value 4"[..]));
        assert_eq!(plain.1, Offset(10));
        for compression in Compression::ALL {
            assert_eq!(read(compression), plain);
        }
    }

    #[test]
    fn decompression_bombs_and_bit_flips_are_errors() {
        let (log, mut decompressor) = (LogId::default(), Decompressor::new());
        let zstd = frame(Compression::Zstd);
        let error = decode(log, &zstd, Offset(0), &mut decompressor, 10).unwrap_err();
        assert!(matches!(error, ClientError::Damaged { .. }), "{error}");
        let mut flipped = zstd.to_vec();
        flipped[100] ^= 1;
        let flipped =
            decode(log, &flipped.into(), Offset(0), &mut decompressor, 1 << 20).unwrap_err();
        assert!(matches!(flipped, ClientError::Damaged { .. }), "{flipped}");
    }
}
