//! Describes the offsets that one replica cannot supply for the repair of another.

use rkyv::{Archive, Deserialize, Serialize};

use crate::Offset;

/// The offsets at the start of a requested range for which a replica has no usable frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Gap {
    /// The next offset that is worth requesting. Another gap can begin there.
    pub end: Offset,
    /// The reason why the frames are not supplied.
    pub cause: GapCause,
}

/// The reason for a [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum GapCause {
    /// The replica has lost the frames, or never had them.
    Missing,
    /// Its log is intact, but starts later or has other epochs.
    Mismatch,
    /// They may be in a block that fails with an I/O error.
    Unreadable,
    /// Another disk operation has failed.
    DiskError,
}

impl GapCause {
    /// Returns a gap with this cause.
    #[must_use]
    pub const fn until(self, end: Offset) -> Gap {
        Gap { end, cause: self }
    }
}
