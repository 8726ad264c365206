//! Encodes and decodes the `log-start` file, which holds the log start offset and the state that
//! would be lost with deleted segments. The log replaces the file atomically.
//!
//! The file contains two block-aligned copies, so that corruption of one is harmless. It does not
//! exist until the log start offset first moves, or the log is tiered.

use crate::decoder::{DecodeError, Decoder};
use crate::disk::BLOCK_LEN;
use crate::footer::{check_seal, epoch_start, put_epochs, seal};
use crate::producers::ProducerSnapshot;
use bytes::Bytes;
use millrace_model::LeaderEpochs;
use millrace_model::{Offset, TierState};

/// First bytes of each copy: `MRS1`.
pub(crate) const START_MAGIC: u32 = u32::from_le_bytes(*b"MRS1");

/// First bytes of each copy in a tiered log: `MRS2`. Such a copy ends with a [`StoredTier`].
const TIERED_MAGIC: u32 = u32::from_le_bytes(*b"MRS2");

/// First bytes of each copy while eviction is suspended: `MRS3`. Such a copy has one more field.
const SUSPENDED_MAGIC: u32 = u32::from_le_bytes(*b"MRS3");

/// The encoding of an absent offset.
const NO_OFFSET: u64 = u64::MAX;

/// Bytes of one copy without epochs and producers.
const FIXED_LEN: usize = 48;

/// The maximum file size that is read: 256 MiB, enough for half a million producers with open
/// transactions, which never expire.
pub(crate) const MAX_START_FILE_LEN: u64 = 256 << 20;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartFile {
    /// Log start offset.
    pub(crate) log_start: Offset,
    /// A truncation to this offset was begun and must be finished.
    pub(crate) truncate_to: Option<Offset>,
    /// The end of the deleted segments and the state there, for when no sealed segment is left to
    /// provide it.
    pub(crate) deleted: Option<DeletedSegmentsState>,
    /// The log's [generation](crate::log::generation). Both 0 and 1 stand for the initial one.
    pub(crate) generation: u32,
    /// Present once the log has been tiered.
    pub(crate) tier: Option<StoredTier>,
}

/// The stored state of a tiered log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredTier {
    /// The local start, unless the log start offset is higher.
    pub(crate) evicted_to: Offset,
    /// See [`crate::Log::precompacted_end`].
    pub(crate) precompacted_end: Offset,
    pub(crate) head: TierState,
    /// See [`crate::Log::set_eviction_suspended`].
    pub(crate) is_suspended: bool,
}

impl StoredTier {
    fn decode(decoder: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let (evicted_to, precompacted_end) = (Offset(decoder.u64()?), Offset(decoder.u64()?));
        let head = decoder.bytes(TierState::LEN)?.first_chunk();
        Ok(Self {
            evicted_to,
            precompacted_end,
            head: TierState::decode(head.ok_or(DecodeError::Truncated)?),
            is_suspended: decoder.remaining() > 0 && decoder.u64()? != 0,
        })
    }
}

/// State of the log at the end of its deleted segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeletedSegmentsState {
    /// Offset after the last deleted record.
    pub(crate) end: Offset,
    pub(crate) epochs: LeaderEpochs,
    /// Producer state, encoded.
    pub(crate) producers: Bytes,
}

/// The state of a log that restarts at the snapshot's offset.
impl From<ProducerSnapshot> for DeletedSegmentsState {
    fn from(snapshot: ProducerSnapshot) -> Self {
        Self {
            end: snapshot.offset,
            epochs: LeaderEpochs::default(),
            producers: snapshot.bytes,
        }
    }
}

impl StartFile {
    /// Returns the first offset that the segments serve.
    pub(crate) fn local_start(&self) -> Offset {
        let evicted_to = self.tier.map_or(Offset::ZERO, |tier| tier.evicted_to);
        evicted_to.max(self.log_start)
    }

    /// Encodes the whole file.
    pub(crate) fn encode(&self, seed: u32) -> Vec<u8> {
        let mut out = self.encode_copy(seed);
        out.resize(out.len().next_multiple_of(BLOCK_LEN), 0);
        out.extend_from_within(..);
        out
    }

    fn encode_copy(&self, seed: u32) -> Vec<u8> {
        let optional = |offset: Option<Offset>| offset.map_or(NO_OFFSET, |o| o.0);
        let empty = DeletedSegmentsState::default();
        let deleted = self.deleted.as_ref().unwrap_or(&empty);
        let count = |n: usize| u32::try_from(n).expect("the state of a log is below 4 GiB");
        let mut out = vec![0; 12];
        out.extend(self.generation.to_le_bytes());
        out.extend(self.log_start.0.to_le_bytes());
        out.extend(optional(self.truncate_to).to_le_bytes());
        out.extend(optional(self.deleted.as_ref().map(|d| d.end)).to_le_bytes());
        out.extend(count(deleted.epochs.starts().len()).to_le_bytes());
        out.extend(count(deleted.producers.len()).to_le_bytes());
        put_epochs(&mut out, &deleted.epochs);
        out.extend_from_slice(&deleted.producers);
        if let Some(tier) = &self.tier {
            out.extend(tier.evicted_to.0.to_le_bytes());
            out.extend(tier.precompacted_end.0.to_le_bytes());
            out.extend(tier.head.encode());
            if tier.is_suspended {
                out.extend(1_u64.to_le_bytes());
            }
        }
        let len = count(out.len());
        out[8..12].copy_from_slice(&len.to_le_bytes());
        seal(&mut out, self.magic(), seed);
        out
    }

    const fn magic(&self) -> u32 {
        match self.tier {
            None => START_MAGIC,
            Some(tier) if tier.is_suspended => SUSPENDED_MAGIC,
            Some(_) => TIERED_MAGIC,
        }
    }

    /// Decodes the file from the first valid copy.
    ///
    /// # Errors
    /// The first copy's [`DecodeError`] if neither is valid.
    pub(crate) fn decode(bytes: &[u8], seed: u32) -> Result<Self, DecodeError> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        Self::decode_copy(first, seed)
            .or_else(|error| Self::decode_copy(second, seed).map_err(|_| error))
    }

    fn decode_copy(bytes: &[u8], seed: u32) -> Result<Self, DecodeError> {
        let len = Decoder::new(bytes.get(8..).ok_or(DecodeError::Truncated)?).u32()? as usize;
        let copy = bytes
            .get(..len)
            .filter(|b| b.len() >= FIXED_LEN)
            .ok_or(DecodeError::Truncated)?;
        let magic = Decoder::new(copy).u32()?;
        let is_tiered = matches!(magic, TIERED_MAGIC | SUSPENDED_MAGIC);
        check_seal(copy, if is_tiered { magic } else { START_MAGIC }, seed)?;
        let mut decoder = Decoder::new(&copy[12..]);
        let generation = decoder.u32()?;
        let optional = |value: u64| (value != NO_OFFSET).then_some(Offset(value));
        let log_start = Offset(decoder.u64()?);
        let truncate_to = optional(decoder.u64()?);
        let end = optional(decoder.u64()?);
        let (epochs, producers) = (decoder.u32()? as usize, decoder.u32()? as usize);
        if epochs > decoder.remaining() {
            return Err(DecodeError::Truncated);
        }
        let starts = (0..epochs)
            .map(|_| epoch_start(&mut decoder))
            .collect::<Result<_, _>>()?;
        let epochs = LeaderEpochs::from_starts(starts)
            .ok_or(DecodeError::Content("the epochs are out of order"))?;
        let producers = Bytes::copy_from_slice(decoder.bytes(producers)?);
        let deleted = end.map(|end| DeletedSegmentsState {
            end,
            epochs,
            producers,
        });
        let file = Self {
            log_start,
            truncate_to,
            deleted,
            generation,
            tier: is_tiered
                .then(|| StoredTier::decode(&mut decoder))
                .transpose()?,
        };
        // The checksum does not cover the magic, and the versions differ by single bits.
        match file.magic() == magic && decoder.remaining() == 0 {
            true => Ok(file),
            false => Err(DecodeError::Magic),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::LeaderEpoch;

    const SEED: u32 = 77;

    fn file() -> StartFile {
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(1), Offset(2));
        let deleted = DeletedSegmentsState {
            end: Offset(9),
            epochs,
            producers: vec![0, 0, 0, 0].into(),
        };
        StartFile {
            log_start: Offset(5),
            truncate_to: None,
            deleted: Some(deleted),
            generation: 0,
            tier: None,
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = file().encode(SEED);
        let golden = [
            b"MRS1".as_slice(),
            &bytes[4..8],
            &[68, 0, 0, 0, 0, 0, 0, 0],
            &[5, 0, 0, 0, 0, 0, 0, 0],
            &[0xff; 8],
            &[9, 0, 0, 0, 0, 0, 0, 0],
            &[1, 0, 0, 0, 4, 0, 0, 0],
            &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
            &[0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(&bytes[..68], golden);
        assert_eq!(bytes.len(), 2 * BLOCK_LEN);
        assert_eq!(bytes[..BLOCK_LEN], bytes[BLOCK_LEN..]);
        assert_eq!(StartFile::decode(&bytes, SEED), Ok(file()));
    }

    #[test]
    fn the_generation_occupies_formerly_zero_bytes() {
        let (before, with_generation) = (
            file(),
            StartFile {
                generation: 0x0403_0201,
                ..file()
            },
        );
        let (mut old, new) = (before.encode(SEED), with_generation.encode(SEED));
        for at in [12, BLOCK_LEN + 12] {
            assert_eq!(old[at..at + 4], [0; 4]);
            assert_eq!(new[at..at + 4], [1, 2, 3, 4]);
        }
        assert_eq!(StartFile::decode(&new, SEED), Ok(with_generation));
        // Everything else is unchanged, except for the checksums.
        for at in [0, BLOCK_LEN] {
            old[at + 4..at + 16].copy_from_slice(&new[at + 4..at + 16]);
        }
        assert_eq!(old, new);
    }

    #[test]
    fn corruption_of_one_copy_is_tolerated() {
        let bytes = file().encode(SEED);
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 0x40;
            assert_eq!(StartFile::decode(&corrupted, SEED), Ok(file()), "byte {at}");
        }
    }

    #[test]
    fn a_corrupt_version_is_not_read_as_another_version() {
        let tier = |is_suspended| StoredTier {
            evicted_to: Offset(9),
            precompacted_end: Offset::ZERO,
            head: TierState::default(),
            is_suspended,
        };
        for (tier, magic) in [
            (None, b"MRS1"),
            (Some(tier(false)), b"MRS2"),
            (Some(tier(true)), b"MRS3"),
        ] {
            let file = StartFile { tier, ..file() };
            let mut bytes = file.encode(SEED);
            assert!(bytes.starts_with(magic));
            for version in *b"1234" {
                bytes[3] = version;
                assert_eq!(StartFile::decode(&bytes, SEED).as_ref(), Ok(&file));
            }
        }
    }

    #[test]
    fn a_wrong_log_id_or_short_input_is_rejected() {
        let bytes = file().encode(SEED);
        assert!(StartFile::decode(&bytes, SEED + 1).is_err());
        for len in [0, 1, 7, 47, 60] {
            assert!(
                StartFile::decode(&bytes[..len], SEED).is_err(),
                "{len} bytes"
            );
        }
    }

    #[test]
    fn a_pending_truncation_is_persisted() {
        let file = StartFile {
            truncate_to: Some(Offset(3)),
            ..StartFile::default()
        };
        assert_eq!(StartFile::decode(&file.encode(SEED), SEED), Ok(file));
    }
}
