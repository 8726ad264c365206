//! Producer state in the form in which one replica sends it to another.

use super::{Producer, Producers, decode, encode};
use crate::decoder::DecodeError;
use bytes::Bytes;
use millrace_model::{Offset, ProducerEpoch, ProducerId};

/// The producers and open transactions that result from all batches before an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSnapshot {
    pub(crate) offset: Offset,
    pub(crate) bytes: Bytes,
}

impl ProducerSnapshot {
    /// Validates the [bytes](Self::bytes) of another replica's snapshot.
    ///
    /// # Errors
    /// [`DecodeError`] if they are malformed, or describe a batch at or after `offset`.
    pub fn check(offset: Offset, bytes: Bytes) -> Result<Self, DecodeError> {
        let producers = decode(&bytes)?;
        let entries = || producers.by_id.values();
        let mut batches = entries().flat_map(|producer| producer.batches());
        let open = entries().filter_map(|producer| producer.transaction.open);
        let markers = producers.unstable.ended().iter().map(|ended| ended.marker);
        if batches.any(|batch| batch.next > offset) || open.chain(markers).any(|at| at >= offset) {
            return Err(DecodeError::Content("a batch after the snapshot's offset"));
        }
        Ok(Self { offset, bytes })
    }

    /// Returns a snapshot without producers.
    #[must_use]
    pub fn empty(offset: Offset) -> Self {
        Self::from_producers(offset, &Producers::default())
    }

    pub(crate) fn from_producers(offset: Offset, producers: &Producers) -> Self {
        let mut bytes = Vec::new();
        encode(producers, &mut bytes);
        let bytes = bytes.into();
        Self { offset, bytes }
    }

    /// Creates a state without batches, in which each of these distinct producers has a transaction
    /// open from the given offset.
    #[must_use]
    pub fn with_open_transactions(
        offset: Offset,
        open: impl IntoIterator<Item = (ProducerId, Offset)>,
    ) -> Self {
        let mut producers = Producers::default();
        for (id, first) in open {
            let mut producer = Producer::new(ProducerEpoch(0));
            producer.transaction.open = Some(first);
            producers.unstable.begin(first);
            producers.insert(id, producer);
        }
        Self::from_producers(offset, &producers)
    }

    /// Returns the offset of the first batch that the snapshot does not include.
    #[must_use]
    pub const fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns the state in its stored format.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}
