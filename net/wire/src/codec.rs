//! Message encoding and decoding. A received message is validated completely before it is decoded,
//! so a receiver never sees a partial message.

use std::alloc::Layout;
use std::any::type_name;

use bytes::{Bytes, BytesMut};
use millrace_model::ErrorCode;
use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    ChannelsOpened, ConsumeChannelsOpen, ConsumeOpen, ConsumeOpened, InterBrokerRequest,
    MAX_MESSAGE_LEN, PREFACE_LEN, Preface, PrefaceError, ProduceChannelsOpen, ProduceOpen,
    ProduceOpened, QueueCommand, QueueEvent, QueueOpen, QuorumOpen, ReplicaOpen, ReplicaOpened,
    ReplicaRoute, Request, Response, StreamKind, TransactionalProduceOpen,
};

/// A message that follows a [`Preface`].
pub trait Message: Sized + sealed::Sealed {
    /// Serializes the message to at most [`MAX_MESSAGE_LEN`] bytes.
    ///
    /// # Errors
    /// [`EncodeError`] if it would be longer.
    fn to_archive(&self) -> Result<AlignedVec, EncodeError>;

    /// Deserializes a message. The bytes need not be aligned.
    ///
    /// # Errors
    /// [`DecodeError::Archive`] if they are not a valid message of this type.
    fn from_archive(bytes: &[u8]) -> Result<Self, DecodeError>;
}

mod sealed {
    pub trait Sealed {}
}

macro_rules! messages {
    ($($message:ty),*) => {$(
        impl sealed::Sealed for $message {}
        impl Message for $message {
            fn to_archive(&self) -> Result<AlignedVec, EncodeError> {
                to_archive(self)
            }
            fn from_archive(bytes: &[u8]) -> Result<Self, DecodeError> {
                from_archive::<Self>(bytes)
            }
        }
    )*};
}

messages!(
    Request,
    Response,
    InterBrokerRequest,
    ProduceOpen,
    ProduceOpened,
    ConsumeOpen,
    ConsumeOpened,
    QueueOpen,
    QueueCommand,
    QueueEvent,
    ReplicaOpen,
    ReplicaOpened,
    ReplicaRoute,
    TransactionalProduceOpen
);

/// Implements [`Message`] for types with a layout of their own.
macro_rules! plain_messages {
    ($($message:ty),*) => {$(
        impl sealed::Sealed for $message {}
        impl Message for $message {
            fn to_archive(&self) -> Result<AlignedVec, EncodeError> {
                let mut archive = AlignedVec::new();
                archive.extend_from_slice(&self.to_bytes());
                within_limit(archive)
            }
            fn from_archive(bytes: &[u8]) -> Result<Self, DecodeError> {
                Self::from_bytes(bytes)
            }
        }
    )*};
}

plain_messages!(ProduceChannelsOpen, ConsumeChannelsOpen, ChannelsOpened);

impl sealed::Sealed for QuorumOpen {}
impl Message for QuorumOpen {
    fn to_archive(&self) -> Result<AlignedVec, EncodeError> {
        self.to_bytes()
    }
    fn from_archive(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::from_bytes(bytes)
    }
}

/// The error for a message that exceeds the length limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of {len} bytes is over the limit of {limit}", limit = MAX_MESSAGE_LEN)]
pub struct EncodeError {
    /// The encoded length of the message.
    pub len: usize,
}

/// An error from decoding a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The preface is invalid.
    #[error(transparent)]
    Preface(#[from] PrefaceError),
    /// The stream has an unexpected kind.
    #[error("found a {found:?} stream, expected a {expected:?} stream")]
    Kind {
        /// The expected kind.
        expected: StreamKind,
        /// The received kind.
        found: StreamKind,
    },
    /// The message failed validation.
    #[error("the message is malformed: {0}")]
    Archive(String),
    /// The announced run of frames exceeds the limit.
    #[error("a run of {0} bytes of frames is over the limit of {limit}", limit = crate::MAX_RUN_LEN)]
    RunLength(usize),
    /// The announced quorum message exceeds the limit.
    #[error("a message of {0} bytes is over the limit of {limit}", limit = MAX_MESSAGE_LEN)]
    MessageLength(usize),
    /// The input is truncated or has trailing bytes.
    #[error("found {found} bytes, but the message has {expected}")]
    Length {
        /// The length of the preface and message.
        expected: usize,
        /// The received length.
        found: usize,
    },
}

impl DecodeError {
    /// Returns the error code to send back.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Preface(PrefaceError::Version(_)) => ErrorCode::UnsupportedVersion,
            Self::Preface(_)
            | Self::Kind { .. }
            | Self::Archive(_)
            | Self::RunLength(_)
            | Self::MessageLength(_)
            | Self::Length { .. } => ErrorCode::InvalidRequest,
        }
    }
}

/// Encodes a preface and a message.
///
/// # Errors
/// [`EncodeError`] if the message exceeds [`MAX_MESSAGE_LEN`].
pub fn encode<M: Message>(kind: StreamKind, message: &M) -> Result<Bytes, EncodeError> {
    let archive = message.to_archive()?;
    let message_len = u32::try_from(archive.len()).expect("the limit of a message fits in u32");
    let mut bytes = BytesMut::with_capacity(PREFACE_LEN + archive.len());
    bytes.extend_from_slice(&Preface { kind, message_len }.to_bytes());
    bytes.extend_from_slice(&archive);
    Ok(bytes.freeze())
}

/// Decodes the complete output of [`encode`], and returns the stream kind and the message.
///
/// # Errors
/// See [`DecodeError`].
pub fn decode<M: Message>(bytes: &[u8]) -> Result<(StreamKind, M), DecodeError> {
    let (preface, message) = bytes.split_first_chunk().ok_or(DecodeError::Length {
        expected: PREFACE_LEN,
        found: bytes.len(),
    })?;
    let preface = Preface::from_bytes(preface)?;
    if message.len() != preface.message_len as usize {
        let expected = PREFACE_LEN + preface.message_len as usize;
        return Err(DecodeError::Length {
            expected,
            found: bytes.len(),
        });
    }
    Ok((preface.kind, M::from_archive(message)?))
}

pub(crate) fn to_archive<M>(message: &M) -> Result<AlignedVec, EncodeError>
where
    M: for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, rancor::Error>>,
{
    // The only way to fail is a message beyond the reach of a 32-bit relative pointer.
    let archive =
        rkyv::to_bytes::<rancor::Error>(message).map_err(|_| EncodeError { len: usize::MAX })?;
    within_limit(archive)
}

fn within_limit(archive: AlignedVec) -> Result<AlignedVec, EncodeError> {
    if archive.len() > MAX_MESSAGE_LEN {
        return Err(EncodeError { len: archive.len() });
    }
    Ok(archive)
}

pub(crate) fn from_archive<M>(bytes: &[u8]) -> Result<M, DecodeError>
where
    M: Archive,
    M::Archived: for<'a> CheckBytes<HighValidator<'a, rancor::Error>>
        + Deserialize<M, HighDeserializer<rancor::Error>>,
{
    // An archive is read in place and network chunks are unaligned, so copy first.
    let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
    aligned.extend_from_slice(bytes);
    rkyv::from_bytes::<M, rancor::Error>(&aligned)
        .map_err(|_| explain(type_name::<M>(), Layout::new::<M::Archived>(), bytes.len()))
}

/// Describes what a message of `len` bytes should have looked like. rkyv's own text is not passed on,
/// because it has addresses of the heap.
fn explain(path: &str, root: Layout, len: usize) -> DecodeError {
    let name = path.rsplit("::").next().unwrap_or(path);
    let (size, align) = (root.size(), root.align());
    DecodeError::Archive(match len < size || !len.is_multiple_of(align) {
        true => {
            format!("{name} has {len} bytes, expected a multiple of {align} and at least {size}")
        }
        false => format!(
            "expected the last {size} of its {len} bytes to be a {name} with valid tags, strings and relative pointers"
        ),
    })
}
