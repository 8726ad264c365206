//! Encoding of quorum messages, entries and stored state.
//!
//! A message is `MRQM`, the version (u16), the kind (u8), a zero byte, the sender and receiver (u32
//! each), the term (u64), and the kind's fields in the order of [`Body`]. Entries, the hard state
//! and snapshot metadata have the same encoding in messages and on disk. Integers are
//! little-endian. A list is a count (u32) followed by its items, and a byte string is a length
//! (u32) followed by its bytes.
//!
//! Trailing bytes are an error. So is a count or length that exceeds the remaining input, so that a
//! peer cannot trigger a large allocation. `tests/golden_files.rs` pins the format.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use millrace_model::BrokerId;

use super::limits::{MAX_MESSAGE_ENTRIES, NO_BROKER};
use super::{
    AppendOutcome, Body, Entry, HardState, Index, MAX_COMMAND_LEN, MAX_MEMBERS, MAX_MESSAGE_LEN,
    Membership, Message, Payload, SnapshotMeta, Term,
};

const MAGIC: [u8; 4] = *b"MRQM";
const VERSION: u16 = 1;

/// An error from decoding a message, entry or state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The magic is wrong.
    #[error("a metadata quorum message must start with MRQM")]
    Magic,
    /// A later version of Millrace sent the message.
    #[error("metadata quorum message of version {0}, but this broker supports up to {VERSION}")]
    Version(u16),
    /// A kind or flag has an unknown value.
    #[error("{0} is not a known message, entry or response type")]
    Kind(u8),
    /// The input is truncated.
    #[error("{missing} bytes are missing")]
    Truncated {
        /// The number of missing bytes.
        missing: usize,
    },
    /// The input has trailing bytes.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// A count or length exceeds its limit.
    #[error("a count or length of {found} is over the limit of {limit}")]
    TooMany {
        /// The value found.
        found: usize,
        /// The limit.
        limit: usize,
    },
    /// A list of members is not in order.
    #[error("members must be sorted and unique")]
    Unsorted,
}

impl Message {
    /// Encodes the message.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_slice(&MAGIC);
        out.put_u16_le(VERSION);
        out.put_u8(self.body.kind());
        out.put_u8(0);
        out.put_u32_le(self.from.0);
        out.put_u32_le(self.to.0);
        out.put_u64_le(self.term.0);
        self.body.put(&mut out);
        out.freeze()
    }

    /// Decodes a message. Commands and snapshot chunks share the input buffer.
    ///
    /// # Errors
    /// The bytes are malformed or have a later version.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, WireError> {
        if bytes.len() > MAX_MESSAGE_LEN {
            return Err(WireError::TooMany {
                found: bytes.len(),
                limit: MAX_MESSAGE_LEN,
            });
        }
        let mut reader = Reader(bytes.clone());
        if reader.take(4).map_err(|_| WireError::Magic)? != MAGIC[..] {
            return Err(WireError::Magic);
        }
        let version = reader.u16()?;
        if version != VERSION {
            return Err(WireError::Version(version));
        }
        let kind = reader.u8()?;
        reader.zero()?;
        let message = Self {
            from: BrokerId(reader.u32()?),
            to: BrokerId(reader.u32()?),
            term: Term(reader.u64()?),
            body: Body::take(kind, &mut reader)?,
        };
        reader.end()?;
        Ok(message)
    }
}

impl Entry {
    /// Encodes the entry for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }

    /// Decodes an entry.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader(bytes.clone());
        let entry = Self::take(&mut reader)?;
        reader.end()?;
        Ok(entry)
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.index.0);
        out.put_u64_le(self.term.0);
        match &self.payload {
            Payload::Noop => out.put_u8(0),
            Payload::Command(command) => {
                out.put_u8(1);
                put_bytes(out, command);
            }
            Payload::Membership(membership) => {
                out.put_u8(2);
                put_membership(out, membership);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, WireError> {
        Ok(Self {
            index: Index(reader.u64()?),
            term: Term(reader.u64()?),
            payload: match reader.u8()? {
                0 => Payload::Noop,
                1 => Payload::Command(reader.bytes(MAX_COMMAND_LEN)?),
                2 => Payload::Membership(reader.membership()?),
                kind => return Err(WireError::Kind(kind)),
            },
        })
    }
}

impl HardState {
    /// Encodes the hard state for storage.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 12] {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.vote.unwrap_or(NO_BROKER).0.to_le_bytes());
        bytes
    }

    /// Decodes a hard state.
    ///
    /// # Errors
    /// The input does not have exactly 12 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader(Bytes::copy_from_slice(bytes));
        let term = Term(reader.u64()?);
        let vote = BrokerId(reader.u32()?);
        reader.end()?;
        let vote = (vote != NO_BROKER).then_some(vote);
        Ok(Self { term, vote })
    }
}

impl SnapshotMeta {
    /// Encodes the snapshot metadata for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_meta(&mut out, self);
        out.freeze()
    }

    /// Decodes snapshot metadata.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader(bytes.clone());
        let meta = reader.meta()?;
        reader.end()?;
        Ok(meta)
    }
}

impl Body {
    fn kind(&self) -> u8 {
        match self {
            Self::PreVote { .. } => 1,
            Self::PreVoteResponse { .. } => 2,
            Self::Vote { .. } => 3,
            Self::VoteResponse { .. } => 4,
            Self::Append { .. } => 5,
            Self::AppendResponse(AppendOutcome::Matched(_)) => 6,
            Self::AppendResponse(AppendOutcome::Mismatch { .. }) => 7,
            Self::SnapshotPart { .. } => 8,
            Self::SnapshotResponse { .. } => 9,
            Self::CampaignNow => 10,
        }
    }

    fn put(&self, out: &mut BytesMut) {
        let mut put_position = |index: &Index, term: &Term| {
            out.put_u64_le(index.0);
            out.put_u64_le(term.0);
        };
        match self {
            Self::PreVote {
                last_index,
                last_term,
            } => put_position(last_index, last_term),
            Self::PreVoteResponse { granted } | Self::VoteResponse { granted } => {
                out.put_u8(u8::from(*granted));
            }
            Self::Vote {
                last_index,
                last_term,
                is_transfer,
            } => {
                put_position(last_index, last_term);
                out.put_u8(u8::from(*is_transfer));
            }
            Self::Append {
                previous,
                previous_term,
                commit,
                entries,
            } => {
                put_position(previous, previous_term);
                out.put_u64_le(commit.0);
                put_count(out, entries.len());
                entries.iter().for_each(|entry| entry.put(out));
            }
            Self::AppendResponse(AppendOutcome::Matched(index)) => out.put_u64_le(index.0),
            Self::AppendResponse(AppendOutcome::Mismatch {
                previous,
                hint,
                hint_term,
            }) => {
                put_position(hint, hint_term);
                out.put_u64_le(previous.0);
            }
            Self::SnapshotPart {
                meta,
                total,
                offset,
                data,
            } => {
                put_meta(out, meta);
                out.put_u64_le(*total);
                out.put_u64_le(*offset);
                put_bytes(out, data);
            }
            Self::SnapshotResponse { index, received } => {
                out.put_u64_le(index.0);
                out.put_u64_le(*received);
            }
            Self::CampaignNow => {}
        }
    }

    fn take(kind: u8, reader: &mut Reader) -> Result<Self, WireError> {
        Ok(match kind {
            1 => Self::PreVote {
                last_index: Index(reader.u64()?),
                last_term: Term(reader.u64()?),
            },
            2 => Self::PreVoteResponse {
                granted: reader.flag()?,
            },
            3 => Self::Vote {
                last_index: Index(reader.u64()?),
                last_term: Term(reader.u64()?),
                is_transfer: reader.flag()?,
            },
            4 => Self::VoteResponse {
                granted: reader.flag()?,
            },
            5 => Self::Append {
                previous: Index(reader.u64()?),
                previous_term: Term(reader.u64()?),
                commit: Index(reader.u64()?),
                entries: reader.entries()?,
            },
            6 => Self::AppendResponse(AppendOutcome::Matched(Index(reader.u64()?))),
            7 => {
                let (hint, hint_term) = (Index(reader.u64()?), Term(reader.u64()?));
                Self::AppendResponse(AppendOutcome::Mismatch {
                    previous: Index(reader.u64()?),
                    hint,
                    hint_term,
                })
            }
            8 => Self::SnapshotPart {
                meta: reader.meta()?,
                total: reader.u64()?,
                offset: reader.u64()?,
                data: reader.bytes(MAX_MESSAGE_LEN)?,
            },
            9 => Self::SnapshotResponse {
                index: Index(reader.u64()?),
                received: reader.u64()?,
            },
            10 => Self::CampaignNow,
            kind => return Err(WireError::Kind(kind)),
        })
    }
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("every count has a limit below 2^32"));
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

fn put_membership(out: &mut BytesMut, membership: &Membership) {
    for members in [&membership.voters, &membership.learners] {
        put_count(out, members.len());
        members.iter().for_each(|member| out.put_u32_le(member.0));
    }
}

fn put_meta(out: &mut BytesMut, meta: &SnapshotMeta) {
    out.put_u64_le(meta.index.0);
    out.put_u64_le(meta.term.0);
    put_membership(out, &meta.membership);
}

/// Reads fields from the front of a buffer, with bounds checks.
struct Reader(Bytes);

impl Reader {
    fn take(&mut self, len: usize) -> Result<Bytes, WireError> {
        match len.checked_sub(self.0.len()) {
            None | Some(0) => Ok(self.0.split_to(len)),
            Some(missing) => Err(WireError::Truncated { missing }),
        }
    }

    fn u8(&mut self) -> Result<u8, WireError> {
        Ok(self.take(1)?.get_u8())
    }

    fn u16(&mut self) -> Result<u16, WireError> {
        Ok(self.take(2)?.get_u16_le())
    }

    fn u32(&mut self) -> Result<u32, WireError> {
        Ok(self.take(4)?.get_u32_le())
    }

    fn u64(&mut self) -> Result<u64, WireError> {
        Ok(self.take(8)?.get_u64_le())
    }

    fn zero(&mut self) -> Result<(), WireError> {
        match self.u8()? {
            0 => Ok(()),
            other => Err(WireError::Kind(other)),
        }
    }

    fn flag(&mut self) -> Result<bool, WireError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(WireError::Kind(other)),
        }
    }

    /// Reads the count of a list whose items take at least `item` bytes each.
    fn count(&mut self, item: usize, limit: usize) -> Result<usize, WireError> {
        let found = usize::try_from(self.u32()?).unwrap_or(usize::MAX);
        if found > limit {
            return Err(WireError::TooMany { found, limit });
        }
        match (found * item).checked_sub(self.0.len()) {
            None | Some(0) => Ok(found),
            Some(missing) => Err(WireError::Truncated { missing }),
        }
    }

    fn bytes(&mut self, limit: usize) -> Result<Bytes, WireError> {
        let len = self.count(1, limit)?;
        self.take(len)
    }

    fn members(&mut self) -> Result<BTreeSet<BrokerId>, WireError> {
        let count = self.count(4, MAX_MEMBERS)?;
        let mut members = BTreeSet::new();
        for _ in 0..count {
            let member = BrokerId(self.u32()?);
            if members.last().is_some_and(|last| *last >= member) {
                return Err(WireError::Unsorted);
            }
            members.insert(member);
        }
        Ok(members)
    }

    fn membership(&mut self) -> Result<Membership, WireError> {
        Ok(Membership {
            voters: self.members()?,
            learners: self.members()?,
        })
    }

    fn meta(&mut self) -> Result<SnapshotMeta, WireError> {
        Ok(SnapshotMeta {
            index: Index(self.u64()?),
            term: Term(self.u64()?),
            membership: self.membership()?,
        })
    }

    fn entries(&mut self) -> Result<Vec<Entry>, WireError> {
        // Index, term and kind.
        let count = self.count(17, MAX_MESSAGE_ENTRIES)?;
        (0..count).map(|_| Entry::take(self)).collect()
    }

    fn end(self) -> Result<(), WireError> {
        match self.0.len() {
            0 => Ok(()),
            remaining => Err(WireError::Trailing(remaining)),
        }
    }
}
