//! Encoding of the quorum log's records and snapshot.
//!
//! A record value is a kind (u8: 1 for the hard state, 2 for an entry) followed by the same
//! encoding as in a quorum message. A snapshot is the hard state (12 bytes), the length of the
//! snapshot metadata (u32, little-endian), that metadata, and the state machine's data.

use bytes::{BufMut, Bytes, BytesMut};
use millrace_replication::quorum::{Entry, HardState, Snapshot, SnapshotMeta};

use super::MetadataLogError;

const HARD_STATE: u8 = 1;
const ENTRY: u8 = 2;

/// Encoded size of a hard state in bytes.
const HARD_STATE_LEN: usize = 12;

/// A record of the quorum log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// The new term and vote.
    HardState(HardState),
    /// An entry, which replaces all entries from its index on.
    Entry(Entry),
}

impl Record {
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::HardState(hard) => {
                out.put_u8(HARD_STATE);
                out.put_slice(&hard.to_bytes());
            }
            Self::Entry(entry) => {
                out.put_u8(ENTRY);
                out.put_slice(&entry.to_bytes());
            }
        }
        out.freeze()
    }

    pub(super) fn from_bytes(bytes: &Bytes) -> Result<Self, MetadataLogError> {
        let Some(kind) = bytes.first() else {
            return Err(MetadataLogError::Damaged("an empty record".to_owned()));
        };
        let body = bytes.slice(1..);
        match *kind {
            HARD_STATE => Ok(Self::HardState(HardState::from_bytes(&body)?)),
            ENTRY => Ok(Self::Entry(Entry::from_bytes(&body)?)),
            kind => Err(MetadataLogError::Damaged(format!(
                "unknown record kind {kind}"
            ))),
        }
    }
}

/// A snapshot and the hard state at the time it was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredSnapshot {
    pub(super) hard_state: HardState,
    pub(super) snapshot: Snapshot,
}

impl StoredSnapshot {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let meta = self.snapshot.meta.to_bytes();
        let len = u32::try_from(meta.len()).expect("the number of members is limited");
        let mut out =
            Vec::with_capacity(HARD_STATE_LEN + 4 + meta.len() + self.snapshot.data.len());
        out.extend_from_slice(&self.hard_state.to_bytes());
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(&meta);
        out.extend_from_slice(&self.snapshot.data);
        out
    }

    pub(super) fn from_bytes(bytes: &Bytes) -> Result<Self, MetadataLogError> {
        let short = || MetadataLogError::Damaged("the snapshot is too short".to_owned());
        let (hard, rest) = bytes.split_at_checked(HARD_STATE_LEN).ok_or_else(short)?;
        let len = rest.first_chunk::<4>().ok_or_else(short)?;
        let len = usize::try_from(u32::from_le_bytes(*len)).map_err(|_| short())?;
        let start = HARD_STATE_LEN + 4;
        let end = start.checked_add(len).filter(|end| *end <= bytes.len());
        let end = end.ok_or_else(short)?;
        Ok(Self {
            hard_state: HardState::from_bytes(hard)?,
            snapshot: Snapshot {
                meta: SnapshotMeta::from_bytes(&bytes.slice(start..end))?,
                data: bytes.slice(end..),
            },
        })
    }
}
