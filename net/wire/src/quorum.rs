//! Quorum streams, which carry the messages of the metadata quorum.
//!
//! A broker keeps one stream open to each peer that it talks to. It sends [`QuorumOpen`], then
//! length-prefixed messages. The stream is one-way: responses travel on the peer's own stream.
//! Messages may be lost when a stream breaks, which the quorum tolerates.

use bytes::{BufMut, Bytes, BytesMut};
use millrace_model::{BrokerId, ClusterId};
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::codec::{from_archive, to_archive};
use crate::{ChunkQueue, DecodeError, EncodeError, MAX_MESSAGE_LEN};

/// Length of [`QuorumOpen::founding`].
pub const FOUNDING_LEN: usize = 32;

/// Opens a quorum stream. The connection's certificate must match the cluster and broker.
///
/// On the wire, `founding` precedes an archive of the other fields. An archive is read from its
/// end, so older versions skip `founding`; they send only the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumOpen {
    /// The sender's cluster. A different cluster is rejected.
    pub cluster: ClusterId,
    /// The sender.
    pub broker: BrokerId,
    /// The sender's view of its cluster's founding, in the quorum's own encoding. It applies to all
    /// messages on the stream. `None` from older versions.
    pub founding: Option<[u8; FOUNDING_LEN]>,
}

/// The fields that every version reads.
#[derive(Archive, Serialize, Deserialize)]
struct Sender {
    cluster: ClusterId,
    broker: BrokerId,
}

impl QuorumOpen {
    pub(crate) fn to_bytes(self) -> Result<AlignedVec, EncodeError> {
        let Self {
            cluster, broker, ..
        } = self;
        let sender = to_archive(&Sender { cluster, broker })?;
        let mut bytes = AlignedVec::with_capacity(FOUNDING_LEN + sender.len());
        if let Some(founding_id) = self.founding {
            bytes.extend_from_slice(&founding_id);
        }
        bytes.extend_from_slice(&sender);
        Ok(bytes)
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Sender { cluster, broker } = from_archive(bytes)?;
        let founding_id = match bytes.len() >= FOUNDING_LEN + size_of::<ArchivedSender>() {
            true => bytes.first_chunk().copied(),
            false => None,
        };
        Ok(Self {
            cluster,
            broker,
            founding: founding_id,
        })
    }
}

/// Size of a message's little-endian length prefix.
const LEN_BYTES: usize = 4;

/// Appends a length-prefixed message to `out`. The content is opaque to this crate.
///
/// # Panics
/// If the message exceeds [`MAX_MESSAGE_LEN`]. The quorum's own limit is lower.
pub fn put_quorum_message(out: &mut BytesMut, message: &[u8]) {
    assert!(
        message.len() <= MAX_MESSAGE_LEN,
        "a message of {} bytes",
        message.len()
    );
    out.reserve(LEN_BYTES + message.len());
    out.put_u32_le(u32::try_from(message.len()).expect("the limit fits in u32"));
    out.put_slice(message);
}

/// Reads the messages of a quorum stream from chunks of any size. The reader buffers everything
/// pushed, so the caller must take the messages before pushing more.
#[derive(Debug, Default)]
pub struct QuorumReader {
    chunks: ChunkQueue,
    /// Length of the message that comes next, once it is known.
    next_len: Option<usize>,
}

impl QuorumReader {
    /// Creates a reader that starts with another reader's leftover bytes.
    #[must_use]
    pub fn new(chunks: ChunkQueue) -> Self {
        Self {
            chunks,
            next_len: None,
        }
    }

    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
    }

    /// Returns the next message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`DecodeError::MessageLength`] as soon as a length over [`MAX_MESSAGE_LEN`] has arrived. The
    /// rest of the stream is then unreadable.
    pub fn next_message(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let Some(len) = self.message_len()? else {
            return Ok(None);
        };
        let Some(chunks) = self.chunks.take(len) else {
            return Ok(None);
        };
        self.next_len = None;
        Ok(Some(match <[Bytes; 1]>::try_from(chunks) {
            Ok([chunk]) => chunk,
            Err(pieces) => pieces.concat().into(),
        }))
    }

    /// Returns whether a partial message is buffered.
    #[must_use]
    pub fn is_within_message(&self) -> bool {
        self.next_len.is_some() || !self.chunks.is_empty()
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.chunks.len()
    }

    fn message_len(&mut self) -> Result<Option<usize>, DecodeError> {
        if self.next_len.is_none() {
            let mut bytes = [0; LEN_BYTES];
            if self.chunks.copy_out(&mut bytes) {
                let len = u32::from_le_bytes(bytes) as usize;
                if len > MAX_MESSAGE_LEN {
                    return Err(DecodeError::MessageLength(len));
                }
                self.next_len = Some(len);
            }
        }
        Ok(self.next_len)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn earlier_versions_ignore_and_omit_the_founding_id() {
        let (cluster, broker) = (ClusterId([7; 16]), BrokerId(3));
        let open = QuorumOpen {
            cluster,
            broker,
            founding: Some([9; FOUNDING_LEN]),
        };
        let bytes = open.to_bytes().unwrap();
        assert_eq!(QuorumOpen::from_bytes(&bytes).unwrap(), open);
        let Sender { cluster, broker } = from_archive(&bytes).unwrap();
        assert_eq!((cluster, broker), (open.cluster, open.broker));
        // The first release's format: the cluster id, then the broker id in four bytes.
        let mut earlier = vec![7; 16];
        earlier.extend_from_slice(&[3, 0, 0, 0]);
        let founding_id = None;
        let expected = QuorumOpen {
            founding: founding_id,
            ..open
        };
        assert_eq!(QuorumOpen::from_bytes(&earlier).unwrap(), expected);
        assert_eq!(expected.to_bytes().unwrap().as_slice(), earlier);
    }
}
