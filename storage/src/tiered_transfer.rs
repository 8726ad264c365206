//! The encoding in which a leader sends a [`TieredStart`] to a follower.
//!
//! It consists of the first local offset, the log start offset, the tier state, the number of leader
//! epochs, the epochs as in a footer, and the producer state.

use crate::decoder::{DecodeError, Decoder};
use crate::footer::{epoch_start, put_epochs};
use crate::{ProducerSnapshot, TieredStart};
use bytes::Bytes;
use millrace_model::{LeaderEpochs, Offset, TierState};

/// The size of an encoded leader epoch.
const EPOCH_LEN: usize = 16;

impl TieredStart {
    /// Validates the result of [`Self::encode`] on another replica.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are malformed, or leave a gap between the two tiers.
    pub fn check(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut decoder = Decoder::new(bytes);
        let (offset, log_start) = (Offset(decoder.u64()?), Offset(decoder.u64()?));
        let tier = decoder.bytes(TierState::LEN)?.first_chunk();
        let tier = TierState::decode(tier.ok_or(DecodeError::Truncated)?);
        if offset < log_start || tier.serial > 0 && offset > tier.end {
            return Err(DecodeError::Content("the offset is not in the bucket"));
        }
        let starts = (0..decoder.count(EPOCH_LEN)?).map(|_| epoch_start(&mut decoder));
        let mut epochs = LeaderEpochs::from_starts(starts.collect::<Result<_, _>>()?)
            .ok_or(DecodeError::Content("the epochs are out of order"))?;
        epochs.truncate_end(offset);
        let producers = bytes.slice(bytes.len() - decoder.remaining()..);
        Ok(Self {
            log_start,
            tier,
            epochs,
            producers: ProducerSnapshot::check(offset, producers)?,
        })
    }

    /// Encodes the state for another replica.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.extend(self.producers.offset().0.to_le_bytes());
        out.extend(self.log_start.0.to_le_bytes());
        out.extend(self.tier.encode());
        out.extend((self.epochs.starts().len() as u32).to_le_bytes());
        put_epochs(&mut out, &self.epochs);
        out.extend_from_slice(self.producers.bytes());
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{LeaderEpoch, ProducerId};

    fn start(offset: u64) -> TieredStart {
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(3), Offset(2));
        let open = [(ProducerId(7), Offset(0))];
        TieredStart {
            log_start: Offset(2),
            tier: TierState {
                serial: 1,
                end: Offset(9),
                ..TierState::default()
            },
            epochs,
            producers: ProducerSnapshot::with_open_transactions(Offset(offset), open),
        }
    }

    #[test]
    fn golden_bytes() {
        let start = start(5);
        let golden = [
            [5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0].as_slice(),
            &start.tier.encode(),
            &[1, 0, 0, 0],
            &[3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0],
            start.producers.bytes(),
        ]
        .concat();
        assert_eq!(start.encode(), golden);
        assert_eq!(
            TieredStart::check(&start.encode()).unwrap().encode(),
            golden
        );
    }

    #[test]
    fn short_input_and_offsets_outside_the_bucket_are_rejected() {
        let bytes = start(9).encode();
        assert!(TieredStart::check(&bytes).is_ok());
        for len in 0..bytes.len() {
            assert!(TieredStart::check(&bytes.slice(..len)).is_err(), "{len}");
        }
        for offset in [1, 10] {
            assert!(TieredStart::check(&start(offset).encode()).is_err());
        }
    }
}
