//! Parses the untrusted frames that a follower receives from its leader in stream chunks.
//!
//! A [`ReplicaRun`] validates only the frame headers: each must belong to this log, have valid
//! lengths and follow its predecessor. The batches are validated when they are stored, by
//! [`crate::Log::append_replica`].

use crate::AppendError;
use bytes::Bytes;
use millrace_model::{
    EpochStart, ErrorCode, FRAME_HEADER_LEN, FrameError, FrameHeader, LeaderEpoch, LogId,
    MAX_FRAME_LEN, Offset,
};

/// The reason why a leader's frames are rejected.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// A frame is corrupt or belongs to another log.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The run is empty or too long.
    #[error("a run of {0} bytes is too short or too long")]
    Length(usize),
    /// A frame does not start at the end of the previous frame or of the log.
    #[error("a frame begins at offset {found}, expected {expected}")]
    Gap {
        /// The expected offset.
        expected: Offset,
        /// The frame's base offset.
        found: Offset,
    },
    /// A frame has an older epoch than its predecessor.
    #[error("a frame of epoch {epoch} follows one of epoch {latest}")]
    Epoch {
        /// The frame's epoch.
        epoch: LeaderEpoch,
        /// The preceding epoch.
        latest: LeaderEpoch,
    },
    /// The log rejects appends.
    #[error(transparent)]
    Rejected(#[from] AppendError),
}

impl ReplicaError {
    /// Returns the Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Frame(error) => error.code(),
            Self::Length(_) | Self::Gap { .. } | Self::Epoch { .. } => ErrorCode::CorruptMessage,
            Self::Rejected(error) => error.code(),
        }
    }
}

/// Consecutive whole frames from a leader, with validated headers.
#[derive(Clone, Debug)]
pub struct ReplicaRun {
    chunks: Vec<Bytes>,
    len: usize,
    base: Offset,
    end: Offset,
    epochs: Vec<EpochStart>,
}

impl ReplicaRun {
    /// Parses the frames of the log `id` from chunks that contain nothing else.
    ///
    /// # Errors
    /// [`ReplicaError`] if the run is empty or too long, a header is invalid, or the frames are not
    /// consecutive.
    pub fn check(id: LogId, chunks: Vec<Bytes>) -> Result<Self, ReplicaError> {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        if !(FRAME_HEADER_LEN..=MAX_FRAME_LEN).contains(&len) {
            return Err(ReplicaError::Length(len));
        }
        let (seed, mut epochs) = (id.checksum_seed(), Vec::<EpochStart>::new());
        let mut bounds: Option<(Offset, Offset)> = None;
        let mut frames = FrameCursor::new(&chunks, len);
        while frames.remaining > 0 {
            let header = frames.header(seed)?;
            if header.len() > frames.remaining {
                let needed = header.len();
                return Err(FrameError::TooShort { needed }.into());
            }
            let (epoch, start) = (header.leader_epoch, header.base_offset);
            let (base, expected) = bounds.unwrap_or((start, start));
            if start != expected {
                return Err(ReplicaError::Gap {
                    expected,
                    found: start,
                });
            }
            match epochs.last().map(|last| last.epoch) {
                Some(latest) if epoch < latest => {
                    return Err(ReplicaError::Epoch { epoch, latest });
                }
                Some(latest) if epoch == latest => {}
                _ => epochs.push(EpochStart { epoch, start }),
            }
            bounds = Some((base, header.next_offset()));
            frames.advance(header.len());
        }
        let (base, end) = bounds.ok_or(ReplicaError::Length(len))?;
        Ok(Self {
            chunks,
            len,
            base,
            end,
            epochs,
        })
    }

    /// Returns the total size of the frames in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Always `false`, because a run has at least one frame.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Offset of the first record.
    #[must_use]
    pub fn base(&self) -> Offset {
        self.base
    }

    /// Offset after the last record.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns the frames' epochs, each with its first offset in this run.
    #[must_use]
    pub fn epochs(&self) -> &[EpochStart] {
        &self.epochs
    }

    /// Returns a cursor over the frames.
    pub(crate) fn frames(&self) -> FrameCursor<'_> {
        FrameCursor::new(&self.chunks, self.len)
    }
}

/// A cursor over chunks that contain frames.
pub(crate) struct FrameCursor<'a> {
    chunks: &'a [Bytes],
    /// Bytes consumed from the first chunk.
    consumed: usize,
    /// Bytes remaining.
    remaining: usize,
}

impl<'a> FrameCursor<'a> {
    fn new(chunks: &'a [Bytes], remaining: usize) -> Self {
        let consumed = 0;
        Self {
            chunks,
            consumed,
            remaining,
        }
    }

    /// Returns the size of the next frame from its validated header, or `None` after the last
    /// frame.
    pub(crate) fn next_len(&self) -> Option<usize> {
        if self.remaining == 0 {
            return None;
        }
        let mut header = [0; FRAME_HEADER_LEN];
        self.copy(&mut header);
        Some(crate::frames::len_of(&header))
    }

    /// Fills `buffer` from the current position without advancing. Enough bytes must remain.
    pub(crate) fn copy(&self, buffer: &mut [u8]) {
        let (mut at, mut skip) = (0, self.consumed);
        for chunk in self.chunks {
            let take = (chunk.len() - skip).min(buffer.len() - at);
            buffer[at..at + take].copy_from_slice(&chunk[skip..skip + take]);
            (at, skip) = (at + take, 0);
            if at == buffer.len() {
                return;
            }
        }
    }

    /// Advances by `len` bytes.
    pub(crate) fn advance(&mut self, len: usize) {
        self.remaining -= len;
        self.consumed += len;
        while let Some(first) = self.chunks.first()
            && first.len() <= self.consumed
        {
            self.consumed -= first.len();
            self.chunks = &self.chunks[1..];
        }
    }

    fn header(&self, seed: u32) -> Result<FrameHeader, FrameError> {
        let mut header = [0; FRAME_HEADER_LEN];
        if self.remaining < header.len() {
            let needed = header.len();
            return Err(FrameError::TooShort { needed });
        }
        self.copy(&mut header);
        FrameHeader::parse(&header, seed)
    }
}
