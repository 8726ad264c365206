//! Routes a partition's reads and lookups to the tier that has the records.

use std::ops::{ControlFlow, Range};

use millrace_macros::boxed;
use millrace_model::{Offset, Timestamp};
use millrace_storage::{AbortedTransaction, ReadError};

use super::{Access, LogRead, Partition};

impl Partition {
    /// Returns whether the records come from another cluster's store.
    pub fn is_read_only(&self) -> bool {
        self.source.is_some()
    }

    /// Returns the log end offset that clients see.
    pub fn log_end(&self) -> Offset {
        self.source_end().unwrap_or_else(|| self.log.accepted_end())
    }

    /// Returns the first offset that is served from the disk.
    pub fn local_start(&self) -> Offset {
        let (stored, stale) = (self.log.local_start(), self.log.stale_end());
        self.source_end().unwrap_or_else(|| {
            // The disk may have the only copy of the records that compaction has replaced.
            match stored < stale && !self.tier().is_eviction_stopped() {
                true => stale,
                false => stored,
            }
        })
    }

    /// Returns whether `offset` is in the log and must be read from the store.
    pub fn is_remote(&self, offset: Offset) -> bool {
        offset < self.local_start() && offset >= self.log_start()
    }

    /// Returns whether a read at `offset` must use [`super::RemoteReader::try_read`].
    pub fn reads_remotely(&self, offset: Offset) -> bool {
        self.is_read_only() || self.is_remote(offset)
    }

    /// Reads at least one frame and otherwise at most `max_bytes`, waiting for the store if necessary.
    ///
    /// # Errors
    /// The offset is out of range, or the disk or the store cannot be read there.
    #[boxed]
    pub async fn read(
        &self,
        range: Range<Offset>,
        max_bytes: usize,
        access: Access,
    ) -> Result<LogRead, ReadError> {
        loop {
            if !self.reads_remotely(range.start) {
                match Box::pin(self.log.read(range.start, max_bytes, range.end)).await {
                    Err(ReadError::Evicted { .. }) => {}
                    runs => return runs.map(LogRead::local),
                }
            }
            match self.remote().try_read(range.clone(), max_bytes, access)? {
                Some(read) => return Ok(read),
                None => self.remote().changed().await?,
            }
        }
    }

    /// Returns the aborted transactions of a read, or `None` if its frames have been evicted since
    /// and must be read again.
    ///
    /// # Errors
    /// The local index cannot be read.
    pub async fn aborted_in(
        &self,
        read: &LogRead,
    ) -> Result<Option<Vec<AbortedTransaction>>, ReadError> {
        let (None, Some(first), Some(last)) =
            (&read.remote_aborted, read.runs.first(), read.runs.last())
        else {
            return Ok(Some(read.remote_aborted.clone().unwrap_or_default()));
        };
        match self.log.aborted_transactions(first.base..last.next).await {
            Err(ReadError::Evicted { .. }) => Ok(None),
            aborted => aborted.map(Some),
        }
    }

    /// Returns the offset and timestamp of the first record with a timestamp of at least `time`.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    #[boxed]
    pub async fn find_timestamp(
        &self,
        time: Timestamp,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        self.find_timestamp_within(time, 0).await
    }

    /// Like [`Self::find_timestamp`], but saves requests if a remote record that is less than
    /// `tolerance_ms` too old will do. The returned timestamp is then `time`.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    #[boxed]
    pub async fn find_timestamp_within(
        &self,
        time: Timestamp,
        tolerance_ms: i64,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let mut from = Offset::ZERO;
        loop {
            from = from.max(self.log_start());
            let end = self.local_start();
            if from >= end || time > self.remote().max_timestamp() {
                match Box::pin(self.log.find_timestamp(time)).await {
                    Err(ReadError::Evicted { .. }) => continue,
                    result => return result,
                }
            }
            match self.remote().search(time, from..end, tolerance_ms).await? {
                ControlFlow::Break(result) => return Ok(Some(result)),
                ControlFlow::Continue(next) => from = next,
            }
        }
    }

    /// Returns the largest timestamp in both tiers. Its record may not be readable.
    pub fn max_timestamp(&self) -> Timestamp {
        self.log.max_timestamp().max(self.remote().max_timestamp())
    }

    /// Returns the start of the block that contains the record before `end`, or `None` at the log
    /// start offset.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    #[boxed]
    pub async fn block_start_before(&self, end: Offset) -> Result<Option<Offset>, ReadError> {
        let Some(last) = end.0.checked_sub(1).map(Offset) else {
            return Ok(None);
        };
        if !self.reads_remotely(last) {
            match self.log.block_before(end).await {
                Err(ReadError::Evicted { .. }) => {}
                block => return Ok(block?.map(|it| it.base)),
            }
        }
        self.remote().block_start(last).await
    }

    pub(super) fn source_end(&self) -> Option<Offset> {
        self.source.as_ref().map(|it| it.end().unwrap_or_default())
    }
}
