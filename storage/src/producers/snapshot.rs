//! Serializes producer state for a footer or the log-start file, which provide the checksum. See
//! `storage/FORMAT.md` for the layout.
//!
//! There are two formats. The second adds transaction state and is used only if there is any.

use super::producer::{BatchMetadata, Producer, TransactionState};
use super::{Producers, REMEMBERED_BATCHES};
use crate::decoder::{DecodeError, Decoder};
use crate::planted::{Planted, is_planted};
use millrace_model::{CoordinatorEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// The first bytes of a snapshot with transactions: `MRP2`. This is too large to be a producer
/// count.
const TRANSACTIONS_MAGIC: u32 = u32::from_le_bytes(*b"MRP2");

/// The size of a producer without its batches, and the additional size with transactions.
const PRODUCER_LEN: usize = 12;
const TRANSACTION_LEN: usize = 20;

/// The size of an entry for a transaction whose marker is not committed.
const ENDED_LEN: usize = 16;

/// The encoding of an absent offset.
const NO_OFFSET: u64 = u64::MAX;

/// A snapshot's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotFormat {
    Plain,
    WithTransactions,
}

/// Appends all producers to `out`, ordered by id.
pub(crate) fn encode(producers: &Producers, out: &mut Vec<u8>) {
    let by_id = &producers.by_id;
    let count = |n: usize| u32::try_from(n).expect("the producers of a log are far below 2^32");
    let format = format_of(producers);
    if format == SnapshotFormat::WithTransactions {
        out.extend(TRANSACTIONS_MAGIC.to_le_bytes());
    }
    out.extend(count(by_id.len()).to_le_bytes());
    if format == SnapshotFormat::WithTransactions {
        out.extend(count(producers.unstable.ended().len()).to_le_bytes());
    }
    for (id, producer) in by_id {
        out.extend(id.0.to_le_bytes());
        out.extend(producer.epoch.0.to_le_bytes());
        out.extend((producer.batches().len() as u16).to_le_bytes());
        if format == SnapshotFormat::WithTransactions {
            encode_transaction(&producer.transaction, out);
        }
        producer
            .batches()
            .iter()
            .for_each(|batch| encode_batch(batch, out));
    }
    for ended in producers.unstable.ended() {
        out.extend(ended.marker.0.to_le_bytes());
        out.extend(ended.first.0.to_le_bytes());
    }
}

/// Returns the format that these producers require.
fn format_of(producers: &Producers) -> SnapshotFormat {
    let mut states = producers
        .by_id
        .values()
        .map(|producer| producer.transaction);
    match producers.unstable.is_empty() && states.all(|state| state == TransactionState::NONE) {
        true => SnapshotFormat::Plain,
        false => SnapshotFormat::WithTransactions,
    }
}

fn encode_transaction(transaction: &TransactionState, out: &mut Vec<u8>) {
    let open = transaction.open.map_or(NO_OFFSET, |first| first.0);
    let open = match is_planted(Planted::ForgottenTransaction) {
        true => NO_OFFSET,
        false => open,
    };
    out.extend(transaction.coordinator_epoch.0.to_le_bytes());
    out.extend(open.to_le_bytes());
    out.extend(transaction.marker_appended_at.0.to_le_bytes());
}

fn encode_batch(batch: &BatchMetadata, out: &mut Vec<u8>) {
    out.extend(batch.first.0.to_le_bytes());
    out.extend(batch.last.0.to_le_bytes());
    out.extend(batch.base.0.to_le_bytes());
    out.extend(batch.next.0.to_le_bytes());
    out.extend(batch.appended_at.0.to_le_bytes());
}

/// Decodes the output of [`encode`]. No bytes may follow.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a valid snapshot.
pub(crate) fn decode(bytes: &[u8]) -> Result<Producers, DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let format = match bytes.first_chunk() {
        Some(magic) if u32::from_le_bytes(*magic) == TRANSACTIONS_MAGIC => {
            SnapshotFormat::WithTransactions
        }
        _ => SnapshotFormat::Plain,
    };
    let count = decode_count(&mut decoder, format)?;
    let ended = match format {
        SnapshotFormat::Plain => 0,
        SnapshotFormat::WithTransactions => decoder.count(ENDED_LEN)?,
    };
    let mut producers = Producers::default();
    for _ in 0..count {
        let (id, producer) = decode_producer(&mut decoder, format)?;
        let last = producers.by_id.last_key_value();
        if last.is_some_and(|(last, _)| *last >= id) {
            return Err(DecodeError::Content("producers out of order"));
        }
        if let Some(first) = producer.transaction.open {
            producers.unstable.begin(first);
        }
        producers.insert(id, producer);
    }
    decode_ended(&mut decoder, ended, &mut producers, format)?;
    match decoder.remaining() {
        0 => Ok(producers),
        _ => Err(DecodeError::Content(
            "trailing bytes after the last producer",
        )),
    }
}

/// Reads the number of producers.
fn decode_count(decoder: &mut Decoder<'_>, format: SnapshotFormat) -> Result<usize, DecodeError> {
    match format {
        SnapshotFormat::Plain => decoder.count(PRODUCER_LEN),
        SnapshotFormat::WithTransactions => {
            decoder.u32()?;
            decoder.count(PRODUCER_LEN + TRANSACTION_LEN)
        }
    }
}

fn decode_producer(
    decoder: &mut Decoder<'_>,
    format: SnapshotFormat,
) -> Result<(ProducerId, Producer), DecodeError> {
    let id = ProducerId(decoder.i64()?);
    let mut producer = Producer::new(ProducerEpoch(decoder.i16()?));
    let batches = decoder.i16()?;
    if !(0..=REMEMBERED_BATCHES as i16).contains(&batches) {
        return Err(DecodeError::Content("too many batches for one producer"));
    }
    if format == SnapshotFormat::WithTransactions {
        producer.transaction = TransactionState {
            coordinator_epoch: CoordinatorEpoch(decoder.i32()?),
            open: Some(decoder.u64()?)
                .filter(|first| *first != NO_OFFSET)
                .map(Offset),
            marker_appended_at: Timestamp(decoder.i64()?),
        };
    }
    for _ in 0..batches {
        producer.add_batch(decode_batch(decoder)?);
    }
    Ok((id, producer))
}

fn decode_batch(decoder: &mut Decoder<'_>) -> Result<BatchMetadata, DecodeError> {
    Ok(BatchMetadata {
        first: Sequence(decoder.i32()?),
        last: Sequence(decoder.i32()?),
        base: Offset(decoder.u64()?),
        next: Offset(decoder.u64()?),
        appended_at: Timestamp(decoder.i64()?),
    })
}

fn decode_ended(
    decoder: &mut Decoder<'_>,
    count: usize,
    producers: &mut Producers,
    format: SnapshotFormat,
) -> Result<(), DecodeError> {
    let mut before = None;
    for _ in 0..count {
        let (marker, first) = (Offset(decoder.u64()?), Offset(decoder.u64()?));
        if before.replace(marker) >= Some(marker) || first >= marker {
            return Err(DecodeError::Content("markers out of order"));
        }
        producers.unstable.begin(first);
        producers.unstable.end(first, marker);
    }
    let open = producers.by_id.values();
    let open = open
        .filter(|producer| producer.transaction.open.is_some())
        .count();
    match producers.unstable.is_consistent(open) {
        true if format_of(producers) == format => Ok(()),
        true => Err(DecodeError::Content("the transaction section is empty")),
        false => Err(DecodeError::Content(
            "two transactions with the same first offset",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producers::ProducerBatch;
    use millrace_model::{TransactionMarker, TransactionResult};

    fn one_producer() -> Producers {
        let mut producers = Producers::default();
        let batch = ProducerBatch {
            id: ProducerId(0x0102),
            epoch: ProducerEpoch(3),
            first: Sequence(4),
            last: Sequence(5),
            is_transactional: false,
        };
        producers.record(&batch, Offset(6), Offset(8), Timestamp(9));
        producers
    }

    #[test]
    fn golden_bytes() {
        let mut bytes = Vec::new();
        encode(&one_producer(), &mut bytes);
        let golden = [
            &[1, 0, 0, 0][..],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[3, 0, 1, 0],
            &[4, 0, 0, 0, 5, 0, 0, 0],
            &[6, 0, 0, 0, 0, 0, 0, 0],
            &[8, 0, 0, 0, 0, 0, 0, 0],
            &[9, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(bytes, golden);
        assert_eq!(decode(&bytes).unwrap().by_id, one_producer().by_id);
    }

    #[test]
    fn every_prefix_is_rejected() {
        let mut bytes = Vec::new();
        encode(&one_producer(), &mut bytes);
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err(), "prefix of {len}");
        }
        bytes.push(0);
        assert!(decode(&bytes).is_err());
    }

    #[test]
    fn a_count_without_bytes_reserves_nothing() {
        assert_eq!(
            decode(&u32::MAX.to_le_bytes()).unwrap_err(),
            DecodeError::Truncated
        );
    }

    /// Returns one producer with an open transaction, and one whose last marker is not committed.
    fn with_transactions() -> Producers {
        let mut producers = Producers::default();
        for (id, base) in [(0x0102, 6), (0x0103, 8)] {
            let batch = ProducerBatch {
                id: ProducerId(id),
                epoch: ProducerEpoch(3),
                first: Sequence(4),
                last: Sequence(5),
                is_transactional: true,
            };
            producers.record(&batch, Offset(base), Offset(base + 2), Timestamp(9));
        }
        let marker = TransactionMarker {
            producer: ProducerId(0x0103),
            epoch: ProducerEpoch(4),
            result: TransactionResult::Commit,
            coordinator_epoch: CoordinatorEpoch(7),
        };
        assert_eq!(
            producers.apply_marker(&marker, Offset(10), Timestamp(11)),
            None
        );
        producers
    }

    #[test]
    fn golden_bytes_with_transactions() {
        let mut bytes = Vec::new();
        encode(&with_transactions(), &mut bytes);
        let golden = [
            b"MRP2".as_slice(),
            &[2, 0, 0, 0, 1, 0, 0, 0],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[3, 0, 1, 0],
            &[0xff; 4],
            &[6, 0, 0, 0, 0, 0, 0, 0],
            &[0xff; 8],
            &[4, 0, 0, 0, 5, 0, 0, 0],
            &[6, 0, 0, 0, 0, 0, 0, 0],
            &[8, 0, 0, 0, 0, 0, 0, 0],
            &[9, 0, 0, 0, 0, 0, 0, 0],
            &[3, 1, 0, 0, 0, 0, 0, 0],
            &[4, 0, 0, 0],
            &[7, 0, 0, 0],
            &[0xff; 8],
            &[11, 0, 0, 0, 0, 0, 0, 0],
            &[10, 0, 0, 0, 0, 0, 0, 0],
            &[8, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(bytes, golden);
        let (read, written) = (decode(&bytes).unwrap(), with_transactions());
        assert_eq!(read.by_id, written.by_id);
        assert_eq!(read.unstable, written.unstable);
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err(), "prefix of {len}");
        }
    }

    #[test]
    fn transaction_state_expires_with_the_producer() {
        let mut producers = with_transactions();
        let marker = TransactionMarker {
            producer: ProducerId(0x0102),
            epoch: ProducerEpoch(3),
            result: TransactionResult::Abort,
            coordinator_epoch: CoordinatorEpoch(7),
        };
        let aborted = producers.apply_marker(&marker, Offset(11), Timestamp(12));
        assert_eq!(aborted.map(|aborted| aborted.first), Some(Offset(6)));
        producers.commit(Offset(12));
        producers.expire(Timestamp(13), 0);
        let mut bytes = Vec::new();
        encode(&producers, &mut bytes);
        assert_eq!(bytes, [0; 4], "the form of a log without transactions");
    }
}
