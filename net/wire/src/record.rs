//! The encoding of both directions of a replica stream: consecutive fixed-length records without a
//! preface, and the frames between them.

use bytes::{BufMut, Bytes, BytesMut};
use rkyv::api::high::to_bytes_in;
use rkyv::rancor;
use rkyv::ser::writer::Buffer;
use rkyv::util::Align;

use crate::replica::{ArchivedFollowerRecord, ArchivedLeaderRecord};
use crate::{ChunkQueue, DecodeError, FollowerRecord, LeaderRecord, MAX_RUN_LEN};

/// Size of the stack buffer into which a record is read.
const MAX_RECORD_LEN: usize = 128;

/// A fixed-length message.
pub trait Record: Sized + sealed::Sealed {
    /// The encoded length in bytes.
    const LEN: usize;

    /// Appends the encoded record to `out`.
    fn put(&self, out: &mut BytesMut);

    /// Decodes a record.
    ///
    /// # Errors
    /// [`DecodeError::Archive`] if the bytes are invalid, [`DecodeError::RunLength`] if the record
    /// announces a run of frames over the limit.
    fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError>;
}

mod sealed {
    pub trait Sealed {}
}

macro_rules! records {
    ($($record:ty = $archived:ty, $check:expr;)*) => {$(
        const _: () = assert!(size_of::<$archived>() <= MAX_RECORD_LEN);
        impl sealed::Sealed for $record {}
        impl Record for $record {
            const LEN: usize = size_of::<$archived>();

            fn put(&self, out: &mut BytesMut) {
                let mut aligned = Align([0u8; size_of::<$archived>()]);
                let archive = to_bytes_in::<_, rancor::Error>(self, Buffer::from(&mut aligned.0))
                    .expect("a record has a fixed length");
                assert_eq!(archive.len(), Self::LEN, "a record contains no references");
                out.put_slice(&archive);
            }

            fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
                let (expected, found) = (Self::LEN, bytes.len());
                if expected != found {
                    return Err(DecodeError::Length { expected, found });
                }
                let mut aligned = Align([0u8; size_of::<$archived>()]);
                aligned.0.copy_from_slice(bytes);
                let record = rkyv::from_bytes::<Self, rancor::Error>(&aligned.0)
                    .map_err(|error| DecodeError::Archive(error.to_string()))?;
                let check: fn(&Self) -> Result<(), DecodeError> = $check;
                check(&record).map(|()| record)
            }
        }
    )*};
}

records! {
    FollowerRecord = ArchivedFollowerRecord, |_| Ok(());
    LeaderRecord = ArchivedLeaderRecord, |record| match record.body.run_len() {
        len if len > MAX_RUN_LEN => Err(DecodeError::RunLength(len)),
        _ => Ok(()),
    };
}

/// Reads one direction of a replica stream: records, each optionally followed by the frames it
/// announces. The reader buffers everything pushed, so the caller must stop pushing once the next
/// item is complete.
#[derive(Debug, Default)]
pub struct RecordReader {
    chunks: ChunkQueue,
}

impl RecordReader {
    /// Creates a reader that starts with another reader's leftover bytes.
    #[must_use]
    pub fn new(chunks: ChunkQueue) -> Self {
        Self { chunks }
    }

    /// Appends a chunk received from the stream.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunks.push(chunk);
    }

    /// Returns the next record, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// See [`Record::from_bytes`]. The rest of the stream is then unreadable.
    pub fn next_record<R: Record>(&mut self) -> Result<Option<R>, DecodeError> {
        if self.chunks.len() < R::LEN {
            return Ok(None);
        }
        let bytes = &mut [0; MAX_RECORD_LEN][..R::LEN];
        let is_complete = self.chunks.copy_out(bytes);
        assert!(is_complete, "the length was just compared");
        R::from_bytes(bytes).map(Some)
    }

    /// Takes the [`crate::LeaderBody::run_len`] bytes of frames that follow a record, as slices
    /// that cover exactly those bytes. Returns `None` if more bytes are needed. Use the partition's
    /// [`crate::FrameReader`] to split them into frames.
    pub fn take_run(&mut self, len: usize) -> Option<Vec<Bytes>> {
        self.chunks.take(len)
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.chunks.len()
    }
}
