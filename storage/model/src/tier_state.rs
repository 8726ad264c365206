//! A summary of the part of a partition that is in an object store.

use crate::{Offset, Timestamp};

/// The encoding of an absent time.
const NEVER: i64 = i64::MAX;

/// What a replica knows about its partition's head in the bucket. It suffices to decide, without a
/// request, whether records can be evicted or are due to expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierState {
    /// The serial number of the head, which never decreases. It is 0 if no head is known.
    pub serial: u64,
    /// The log start offset in the head.
    pub start: Offset,
    /// The offset after the last uploaded record. It decreases only if tiering is switched off.
    pub end: Offset,
    /// The bucket is compacted below this offset, so local copies must not be served.
    pub compacted_to: Offset,
    /// The size of all objects.
    pub bytes: u64,
    /// A lower bound on the size of the first object.
    pub oldest_bytes: u64,
    /// A lower bound on the largest timestamp in the first object.
    pub oldest: Timestamp,
    /// The largest timestamp in any object.
    pub newest: Timestamp,
    /// When the oldest object that awaits deletion was moved to the trash.
    pub trash_since: Option<Timestamp>,
    /// The size of the objects that compaction has not covered.
    pub dirty_bytes: u64,
    /// The append time of the first record in those objects.
    pub dirty_since: Timestamp,
}

impl TierState {
    /// The length of the encoding.
    pub const LEN: usize = 88;

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8; Self::LEN]) -> Self {
        let field = |n: usize| std::array::from_fn(|at| bytes[8 * n + at]);
        let number = |n| u64::from_le_bytes(field(n));
        let time = |n| Timestamp(i64::from_le_bytes(field(n)));
        Self {
            serial: number(0),
            start: Offset(number(1)),
            end: Offset(number(2)),
            compacted_to: Offset(number(3)),
            bytes: number(4),
            oldest_bytes: number(5),
            oldest: time(6),
            newest: time(7),
            trash_since: Some(time(8)).filter(|since| since.0 != NEVER),
            dirty_bytes: number(9),
            dirty_since: time(10),
        }
    }

    /// Encodes the fields in order, each as eight little-endian bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        let fields = [
            self.serial.to_le_bytes(),
            self.start.0.to_le_bytes(),
            self.end.0.to_le_bytes(),
            self.compacted_to.0.to_le_bytes(),
            self.bytes.to_le_bytes(),
            self.oldest_bytes.to_le_bytes(),
            self.oldest.0.to_le_bytes(),
            self.newest.0.to_le_bytes(),
            self.trash_since.map_or(NEVER, |at| at.0).to_le_bytes(),
            self.dirty_bytes.to_le_bytes(),
            self.dirty_since.0.to_le_bytes(),
        ];
        std::array::from_fn(|at| fields[at / 8][at % 8])
    }

    /// Returns whether the bucket holds any offset of the partition.
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.start < self.end
    }
}
