//! The 16 bytes that open a stream.

/// Length of a [`Preface`] in bytes.
pub const PREFACE_LEN: usize = 16;

const MAGIC: [u8; 4] = *b"MRQ1";

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum StreamKind {
    /// One request, one response.
    Control = 1,
    /// Frames for one partition, answered by acknowledgements.
    Produce = 2,
    /// Frames of one partition, pushed as they become readable.
    Consume = 3,
    /// Frames of many partitions to a follower, answered by its progress.
    Replicate = 4,
    /// Messages of the metadata quorum, one way.
    Quorum = 5,
    /// Like [`Self::Consume`], from any in-sync replica.
    ConsumeReplica = 6,
    /// Like [`Self::Produce`], for a transactional producer.
    ProduceInTransaction = 7,
    /// Like [`Self::Consume`], including the records of open and aborted transactions.
    ConsumeUncommitted = 8,
    /// Like [`Self::ConsumeReplica`], including the records of open and aborted transactions.
    ConsumeReplicaUncommitted = 9,
    /// A share session: records are acquired and acknowledged.
    Queue = 10,
    /// Selects a shard of the leader, and then continues as [`Self::Replicate`].
    ReplicaRoute = 11,
    /// One request from another broker, one response.
    InterBroker = 12,
    /// Frames for many partitions, answered by acknowledgements.
    ProduceChannels = 13,
    /// Frames of many partitions, pushed as they become readable.
    ConsumeChannels = 14,
}

/// The header that opens each stream in each direction. The layout is little-endian:
///
/// | offset | bytes | field |
/// | --- | --- | --- |
/// | 0 | 4 | `MRQ1` |
/// | 4 | 2 | version, [`crate::VERSION`] |
/// | 6 | 2 | [`StreamKind`] |
/// | 8 | 4 | length of the message that follows |
/// | 12 | 4 | zero |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preface {
    /// The purpose of the stream.
    pub kind: StreamKind,
    /// Length of the message that follows, at most [`crate::MAX_MESSAGE_LEN`].
    pub message_len: u32,
}

/// The reason a stream's first 16 bytes are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefaceError {
    /// The magic bytes are wrong.
    #[error("a native protocol stream must start with MRQ1")]
    Magic,
    /// The protocol version is not supported.
    #[error("version {0} is not supported; the supported version is {only}", only = crate::VERSION)]
    Version(u16),
    /// The stream kind is unknown.
    #[error("unknown stream kind {0}")]
    Kind(u16),
    /// The message is too long.
    #[error("a message of {0} bytes is over the limit of {limit}", limit = crate::MAX_MESSAGE_LEN)]
    Length(u32),
    /// The last four bytes are not zero.
    #[error("the reserved bytes of the preface are not zero")]
    Reserved,
}

impl Preface {
    /// Encodes the preface.
    #[must_use]
    pub fn to_bytes(self) -> [u8; PREFACE_LEN] {
        let mut bytes = [0; PREFACE_LEN];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&crate::VERSION.to_le_bytes());
        bytes[6..8].copy_from_slice(&(self.kind as u16).to_le_bytes());
        bytes[8..12].copy_from_slice(&self.message_len.to_le_bytes());
        bytes
    }

    /// Decodes a preface.
    ///
    /// # Errors
    /// The error for the first invalid field, in layout order.
    pub fn from_bytes(bytes: &[u8; PREFACE_LEN]) -> Result<Self, PrefaceError> {
        let u16_at = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let message_len = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
        if bytes[0..4] != MAGIC {
            return Err(PrefaceError::Magic);
        }
        if u16_at(4) != crate::VERSION {
            return Err(PrefaceError::Version(u16_at(4)));
        }
        let kind = match u16_at(6) {
            1 => StreamKind::Control,
            2 => StreamKind::Produce,
            3 => StreamKind::Consume,
            4 => StreamKind::Replicate,
            5 => StreamKind::Quorum,
            6 => StreamKind::ConsumeReplica,
            7 => StreamKind::ProduceInTransaction,
            8 => StreamKind::ConsumeUncommitted,
            9 => StreamKind::ConsumeReplicaUncommitted,
            10 => StreamKind::Queue,
            11 => StreamKind::ReplicaRoute,
            12 => StreamKind::InterBroker,
            13 => StreamKind::ProduceChannels,
            14 => StreamKind::ConsumeChannels,
            other => return Err(PrefaceError::Kind(other)),
        };
        if message_len as usize > crate::MAX_MESSAGE_LEN {
            return Err(PrefaceError::Length(message_len));
        }
        if bytes[12..16] != [0; 4] {
            return Err(PrefaceError::Reserved);
        }
        Ok(Self { kind, message_len })
    }
}
