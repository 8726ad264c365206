//! Encodes and decodes the end of a sealed segment: a footer with the metadata that reads and
//! recovery need, and a trailer block that locates the footer.
//!
//! Both have a checksum seeded with the log's id, which detects bit rot and leftovers from another
//! log in a recycled file. See `storage/FORMAT.md` for the layout.

use crate::aborted::SegmentTransactions;
use crate::decoder::{DecodeError, Decoder};
use crate::disk::BLOCK_LEN;
use crate::index::{Index, IndexEntry};
use crate::position::Position;
use crate::producers::{self, Producers};
use millrace_model::{EpochStart, LeaderEpochs};
use millrace_model::{LeaderEpoch, Offset, Timestamp};

/// First bytes of a footer: `MRX1`.
pub(crate) const FOOTER_MAGIC: u32 = u32::from_le_bytes(*b"MRX1");

/// First bytes of a footer with transaction data: `MRX2`. Segments without transactions use `MRX1`.
pub(crate) const TRANSACTIONS_MAGIC: u32 = u32::from_le_bytes(*b"MRX2");

/// First bytes of a trailer block: `MRT1`.
pub(crate) const TRAILER_MAGIC: u32 = u32::from_le_bytes(*b"MRT1");

/// The position where the checksummed part of a footer or trailer begins.
const CHECKSUMMED_FROM: usize = 8;

/// The longest footer that is read: 256 MiB, above what any legal segment needs.
pub(crate) const MAX_FOOTER_LEN: u32 = 256 << 20;

/// The size of a footer's fixed part in bytes.
const FIXED_LEN: usize = 48;

const INDEX_ENTRY_LEN: usize = 24;
const EPOCH_LEN: usize = 16;

/// The contents of a sealed segment's footer.
#[derive(Debug)]
pub(crate) struct Footer {
    /// Offset of the segment's first record. It distinguishes this footer from an older segment's
    /// footer in a recycled file.
    pub(crate) base: Offset,
    /// Offset after its last record.
    pub(crate) next: Offset,
    pub(crate) index: Index,
    /// All epochs of the log up to the segment's end, not only those of the segment.
    pub(crate) epochs: LeaderEpochs,
    /// Producer state at the segment's end, encoded.
    pub(crate) producers: Vec<u8>,
}

impl Footer {
    /// Encodes the footer, padded with zeros to whole device blocks.
    pub(crate) fn encode(&self, seed: u32) -> Vec<u8> {
        let (mut out, transactions) = (vec![0; 16], &self.index.transactions);
        put_count(&mut out, self.index.entries().len());
        put_count(&mut out, self.epochs.starts().len());
        put_count(&mut out, self.producers.len());
        put_count(&mut out, transactions.len());
        out.extend(self.base.0.to_le_bytes());
        out.extend(self.next.0.to_le_bytes());
        self.index
            .entries()
            .iter()
            .for_each(|entry| put_index_entry(&mut out, entry));
        put_epochs(&mut out, &self.epochs);
        out.extend(&self.producers);
        let magic = match transactions.is_empty() {
            true => FOOTER_MAGIC,
            false => {
                transactions.encode(&mut out);
                TRANSACTIONS_MAGIC
            }
        };
        let len = u32::try_from(out.len()).expect("a footer is far below 4 GiB");
        out[8..12].copy_from_slice(&len.to_le_bytes());
        seal(&mut out, magic, seed);
        out.resize(out.len().next_multiple_of(BLOCK_LEN), 0);
        out
    }

    /// Decodes the output of [`Footer::encode`] for the segment `base..next`.
    ///
    /// # Errors
    /// [`DecodeError`] if the footer is corrupt or belongs to another log or segment.
    pub(crate) fn decode(
        bytes: &[u8],
        seed: u32,
        base: Offset,
        next: Offset,
    ) -> Result<Self, DecodeError> {
        let len = Decoder::new(bytes.get(8..).ok_or(DecodeError::Truncated)?).u32()? as usize;
        let magic = Decoder::new(bytes).u32()?;
        if ![FOOTER_MAGIC, TRANSACTIONS_MAGIC].contains(&magic) {
            return Err(DecodeError::Magic);
        }
        let body = bytes
            .get(..len)
            .filter(|b| b.len() >= FIXED_LEN)
            .ok_or(DecodeError::Truncated)?;
        check_seal(body, magic, seed)?;
        if bytes[len..].iter().any(|&byte| byte != 0) {
            return Err(DecodeError::Content("the footer's padding is not zero"));
        }
        let has_transactions = magic == TRANSACTIONS_MAGIC;
        let footer = Self::decode_body(&mut Decoder::new(&body[16..]), has_transactions)?;
        match footer.base == base && footer.next == next {
            true => Ok(footer),
            false => Err(DecodeError::Content(
                "the footer belongs to another segment",
            )),
        }
    }

    fn decode_body(decoder: &mut Decoder<'_>, has_transactions: bool) -> Result<Self, DecodeError> {
        let counts = [
            decoder.u32()?,
            decoder.u32()?,
            decoder.u32()?,
            decoder.u32()?,
        ];
        let [index, epochs, producers, aborted] = counts.map(|count| count as usize);
        let (base, next) = (Offset(decoder.u64()?), Offset(decoder.u64()?));
        let fits = index.saturating_mul(INDEX_ENTRY_LEN) <= decoder.remaining()
            && epochs.saturating_mul(EPOCH_LEN) <= decoder.remaining();
        if !fits {
            return Err(DecodeError::Truncated);
        }
        let entries = (0..index)
            .map(|_| index_entry(decoder))
            .collect::<Result<_, _>>()?;
        let starts = (0..epochs)
            .map(|_| epoch_start(decoder))
            .collect::<Result<_, _>>()?;
        let producers = decoder.bytes(producers)?.to_vec();
        let transactions = match has_transactions {
            true => SegmentTransactions::decode(decoder, aborted)?,
            false => SegmentTransactions::default(),
        };
        if decoder.remaining() != 0 {
            return Err(DecodeError::Content("trailing bytes after the last part"));
        }
        let index = Index::from_entries(entries);
        let index = index.ok_or(DecodeError::Content("the index is out of order"))?;
        Ok(Self {
            base,
            next,
            index: index.with_transactions(transactions),
            epochs: LeaderEpochs::from_starts(starts)
                .ok_or(DecodeError::Content("the epochs are out of order"))?,
            producers,
        })
    }

    /// Producer state at the segment's end.
    pub(crate) fn producers(&self) -> Result<Producers, DecodeError> {
        producers::decode(&self.producers)
    }
}

/// The last block of a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// Offset of the segment's first record, as in its file name.
    pub(crate) base: Offset,
    /// Offset after its last record.
    pub(crate) next: Offset,
    /// The position after the last frame.
    pub(crate) data_end: Position,
    /// Where the footer begins.
    pub(crate) footer_at: Position,
    /// The size of the footer in bytes, including padding.
    pub(crate) footer_len: u32,
    /// The latest leader epoch in the log at the segment's end.
    pub(crate) last_epoch: LeaderEpoch,
    /// No record of the segment has a larger timestamp.
    pub(crate) max_timestamp: Timestamp,
    /// The broker's clock when the segment was sealed.
    pub(crate) sealed_at: Timestamp,
    /// Everything below this offset has been compacted. Zero if nothing has.
    pub(crate) compacted_to: Offset,
    /// The broker's clock when the segment's first record was appended.
    pub(crate) created: Timestamp,
}

impl Trailer {
    /// Returns the position of the footer from a trailer that has not been validated.
    pub(crate) fn footer_position(block: &[u8; BLOCK_LEN]) -> u64 {
        u64::from_le_bytes(
            *block[32..]
                .first_chunk()
                .expect("the field is within the block"),
        )
    }

    /// Encodes the trailer as one device block.
    pub(crate) fn encode(&self, seed: u32) -> Vec<u8> {
        let mut out = vec![0; CHECKSUMMED_FROM];
        out.extend(self.base.0.to_le_bytes());
        out.extend(self.next.0.to_le_bytes());
        out.extend(self.data_end.0.to_le_bytes());
        out.extend(self.footer_at.0.to_le_bytes());
        out.extend(self.footer_len.to_le_bytes());
        out.extend(self.last_epoch.0.to_le_bytes());
        out.extend(self.max_timestamp.0.to_le_bytes());
        out.extend(self.sealed_at.0.to_le_bytes());
        out.extend(self.compacted_to.0.to_le_bytes());
        out.extend(self.created.0.to_le_bytes());
        out.resize(BLOCK_LEN, 0);
        seal(&mut out, TRAILER_MAGIC, seed);
        out
    }

    /// Decodes the last block of the segment file for `base`, which has `file_len` bytes.
    ///
    /// # Errors
    /// [`DecodeError`] if the file does not end with this segment's trailer.
    pub(crate) fn decode(
        block: &[u8],
        seed: u32,
        base: Offset,
        file_len: u64,
    ) -> Result<Self, DecodeError> {
        if block.len() != BLOCK_LEN {
            return Err(DecodeError::Truncated);
        }
        check_seal(block, TRAILER_MAGIC, seed)?;
        let mut decoder = Decoder::new(&block[CHECKSUMMED_FROM..]);
        let trailer = Self {
            base: Offset(decoder.u64()?),
            next: Offset(decoder.u64()?),
            data_end: Position(decoder.u64()?),
            footer_at: Position(decoder.u64()?),
            footer_len: decoder.u32()?,
            last_epoch: LeaderEpoch(decoder.u32()?),
            max_timestamp: Timestamp(decoder.i64()?),
            sealed_at: Timestamp(decoder.i64()?),
            compacted_to: Offset(decoder.u64()?),
            created: Timestamp(decoder.i64()?),
        };
        let padding = &block[BLOCK_LEN - decoder.remaining()..];
        if padding.iter().any(|&byte| byte != 0) {
            return Err(DecodeError::Content("the trailer's padding is not zero"));
        }
        trailer.check(base, file_len)?;
        Ok(trailer)
    }

    fn check(&self, base: Offset, file_len: u64) -> Result<(), DecodeError> {
        if self.base != base {
            return Err(DecodeError::Content("the trailer names another segment"));
        }
        let block = BLOCK_LEN as u64;
        let (data_end, at) = (self.data_end.0, self.footer_at.0);
        let end = at
            .checked_add(u64::from(self.footer_len))
            .and_then(|e| e.checked_add(block));
        let fits_file = at % block == 0
            && data_end <= at
            && at - data_end < block
            && self.footer_len <= MAX_FOOTER_LEN
            && end == Some(file_len);
        if !fits_file {
            return Err(DecodeError::Content("the trailer does not fit the file"));
        }
        if self.next < self.base {
            return Err(DecodeError::Content("the segment ends before it begins"));
        }
        if self.compacted_to > self.next {
            return Err(DecodeError::Content(
                "the compacted offset is beyond the segment end",
            ));
        }
        Ok(())
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count).expect("the parts of a footer are far below 4 GiB");
    out.extend(count.to_le_bytes());
}

fn put_index_entry(out: &mut Vec<u8>, entry: &IndexEntry) {
    out.extend(entry.offset.0.to_le_bytes());
    out.extend(entry.position.0.to_le_bytes());
    out.extend(entry.max_timestamp.0.to_le_bytes());
}

fn index_entry(decoder: &mut Decoder<'_>) -> Result<IndexEntry, DecodeError> {
    Ok(IndexEntry {
        offset: Offset(decoder.u64()?),
        position: Position(decoder.u64()?),
        max_timestamp: Timestamp(decoder.i64()?),
    })
}

/// Encodes leader epochs in the format shared by the footer and the log-start file.
pub(crate) fn put_epochs(out: &mut Vec<u8>, epochs: &LeaderEpochs) {
    for start in epochs.starts() {
        out.extend(start.epoch.0.to_le_bytes());
        out.extend(0_u32.to_le_bytes());
        out.extend(start.start.0.to_le_bytes());
    }
}

/// Reads one epoch that [`put_epochs`] wrote.
pub(crate) fn epoch_start(decoder: &mut Decoder<'_>) -> Result<EpochStart, DecodeError> {
    let epoch = LeaderEpoch(decoder.u32()?);
    decoder.u32()?;
    Ok(EpochStart {
        epoch,
        start: Offset(decoder.u64()?),
    })
}

/// Writes magic and checksum into the first eight bytes.
pub(crate) fn seal(bytes: &mut [u8], magic: u32, seed: u32) {
    let checksum = crc32c::crc32c_append(seed, &bytes[CHECKSUMMED_FROM..]);
    bytes[..4].copy_from_slice(&magic.to_le_bytes());
    bytes[4..CHECKSUMMED_FROM].copy_from_slice(&checksum.to_le_bytes());
}

/// Verifies the magic and checksum written by [`seal`].
pub(crate) fn check_seal(bytes: &[u8], magic: u32, seed: u32) -> Result<(), DecodeError> {
    let mut decoder = Decoder::new(bytes);
    if decoder.u32()? != magic {
        return Err(DecodeError::Magic);
    }
    let checksum = decoder.u32()?;
    match crc32c::crc32c_append(seed, &bytes[CHECKSUMMED_FROM..]) == checksum {
        true => Ok(()),
        false => Err(DecodeError::Checksum),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aborted::AbortedTransaction;
    use millrace_model::ProducerId;

    const SEED: u32 = 0x1234_5678;

    fn footer() -> Footer {
        let mut index = Index::default();
        index.record_boundary(Position::ZERO, Offset(5));
        index.record_timestamp(Timestamp(77));
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(2), Offset(5));
        Footer {
            base: Offset(5),
            next: Offset(9),
            index,
            epochs,
            producers: vec![0, 0, 0, 0],
        }
    }

    fn trailer() -> Trailer {
        Trailer {
            base: Offset(5),
            next: Offset(9),
            data_end: Position(4000),
            footer_at: Position(4096),
            footer_len: 4096,
            last_epoch: LeaderEpoch(2),
            max_timestamp: Timestamp(77),
            sealed_at: Timestamp(99),
            compacted_to: Offset(7),
            created: Timestamp(55),
        }
    }

    #[test]
    fn golden_footer() {
        let bytes = footer().encode(SEED);
        let golden = [
            b"MRX1".as_slice(),
            &bytes[4..8],
            &[92, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0],
            &[5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
            &[
                5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 77, 0, 0, 0, 0, 0, 0, 0,
            ],
            &[2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(&bytes[..92], golden);
        assert_eq!(bytes.len(), BLOCK_LEN);
        let crc = crc32c::crc32c_append(SEED, &golden[8..]);
        assert_eq!(bytes[4..8], crc.to_le_bytes());
        let read = Footer::decode(&bytes, SEED, Offset(5), Offset(9)).unwrap();
        assert_eq!((read.index, read.epochs), (footer().index, footer().epochs));
    }

    #[test]
    fn golden_footer_with_transactions() {
        let mut footer = footer();
        footer.index.transactions.push(AbortedTransaction {
            producer: ProducerId(0x0102),
            first: Offset(3),
            marker: Offset(7),
        });
        footer.index.transactions.close(Some(Offset(4)));
        let bytes = footer.encode(SEED);
        let golden = [
            b"MRX2".as_slice(),
            &bytes[4..8],
            &[124, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 1, 0, 0, 0],
            &[5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
            &[
                5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 77, 0, 0, 0, 0, 0, 0, 0,
            ],
            &[2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0],
            &[4, 0, 0, 0, 0, 0, 0, 0],
            &[
                2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0,
            ],
        ]
        .concat();
        assert_eq!(&bytes[..124], golden);
        let read = Footer::decode(&bytes, SEED, Offset(5), Offset(9)).unwrap();
        assert_eq!(read.index, footer.index);
        for at in 0..BLOCK_LEN {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 0x10;
            let read = Footer::decode(&corrupted, SEED, Offset(5), Offset(9));
            assert!(read.is_err(), "byte {at}");
        }
    }

    #[test]
    fn golden_trailer() {
        let bytes = trailer().encode(SEED);
        let golden = [
            b"MRT1".as_slice(),
            &bytes[4..8],
            &[5, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0],
            &[0xa0, 0x0f, 0, 0, 0, 0, 0, 0, 0, 0x10, 0, 0, 0, 0, 0, 0],
            &[0, 0x10, 0, 0, 2, 0, 0, 0],
            &[77, 0, 0, 0, 0, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0],
            &[7, 0, 0, 0, 0, 0, 0, 0, 55, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(&bytes[..80], golden);
        let read = Trailer::decode(&bytes, SEED, Offset(5), 3 * 4096);
        assert_eq!(read, Ok(trailer()));
    }

    #[test]
    fn any_flipped_byte_is_detected() {
        let (footer, trailer) = (footer().encode(SEED), trailer().encode(SEED));
        for at in 0..BLOCK_LEN {
            let (mut f, mut t) = (footer.clone(), trailer.clone());
            f[at] ^= 0x10;
            t[at] ^= 0x10;
            assert!(
                Footer::decode(&f, SEED, Offset(5), Offset(9)).is_err(),
                "footer byte {at}"
            );
            assert!(
                Trailer::decode(&t, SEED, Offset(5), 3 * 4096).is_err(),
                "trailer byte {at}"
            );
        }
    }

    #[test]
    fn other_logs_segments_and_files_are_rejected() {
        let bytes = trailer().encode(SEED);
        assert!(Trailer::decode(&bytes, SEED + 1, Offset(5), 3 * 4096).is_err());
        assert!(Trailer::decode(&bytes, SEED, Offset(6), 3 * 4096).is_err());
        assert!(Trailer::decode(&bytes, SEED, Offset(5), 4 * 4096).is_err());
        assert!(Footer::decode(&footer().encode(SEED), SEED + 1, Offset(5), Offset(9)).is_err());
    }
}
