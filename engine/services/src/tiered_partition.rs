//! Routes a partition's reads and lookups to the tier that has the records.

use std::ops::{ControlFlow, Range};

use millrace_macros::boxed;
use millrace_model::{Offset, Timestamp};
use millrace_shard::partition::{LogRead, Partition};
use millrace_shard::shard::services::ServiceFuture;
use millrace_storage::ReadError;

use crate::remote::{Access, RemoteReader};
use crate::tiering::status::PartitionUpload;

/// The methods of a [`Partition`] that may involve an object store.
pub trait TieredPartition {
    /// Returns the reader of the records that are only in an object store.
    fn remote(&self) -> RemoteReader<'_>;

    /// Returns the state of the partition's uploads.
    fn upload(&self) -> PartitionUpload<'_>;

    /// Reads at least one frame and otherwise at most `max_bytes`, waiting for the store if necessary.
    ///
    /// # Errors
    /// The offset is out of range, or the disk or the store cannot be read there.
    fn read(
        &self,
        range: Range<Offset>,
        max_bytes: usize,
        access: Access,
    ) -> ServiceFuture<'_, Result<LogRead, ReadError>>;

    /// Returns the offset and timestamp of the first record with a timestamp of at least `time`.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    fn find_timestamp(
        &self,
        time: Timestamp,
    ) -> ServiceFuture<'_, Result<Option<(Offset, Timestamp)>, ReadError>>;

    /// Like [`Self::find_timestamp`], but saves requests if a remote record that is less than
    /// `tolerance_ms` too old will do. The returned timestamp is then `time`.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    fn find_timestamp_within(
        &self,
        time: Timestamp,
        tolerance_ms: i64,
    ) -> ServiceFuture<'_, Result<Option<(Offset, Timestamp)>, ReadError>>;

    /// Returns the largest timestamp in both tiers. Its record may not be readable.
    fn max_timestamp(&self) -> Timestamp;

    /// Returns the start of the block that contains the record before `end`, or `None` at the log
    /// start offset.
    ///
    /// # Errors
    /// The disk or the store cannot be read.
    fn block_start_before(
        &self,
        end: Offset,
    ) -> ServiceFuture<'_, Result<Option<Offset>, ReadError>>;
}

impl TieredPartition for Partition {
    #[inline]
    fn remote(&self) -> RemoteReader<'_> {
        RemoteReader::new(self)
    }

    fn upload(&self) -> PartitionUpload<'_> {
        PartitionUpload { partition: self }
    }

    #[boxed]
    async fn read(
        &self,
        range: Range<Offset>,
        max_bytes: usize,
        access: Access,
    ) -> Result<LogRead, ReadError> {
        loop {
            if !self.reads_remotely(range.start) {
                match Box::pin(self.log().read(range.start, max_bytes, range.end)).await {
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

    #[boxed]
    async fn find_timestamp(
        &self,
        time: Timestamp,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        self.find_timestamp_within(time, 0).await
    }

    #[boxed]
    async fn find_timestamp_within(
        &self,
        time: Timestamp,
        tolerance_ms: i64,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let mut from = Offset::ZERO;
        loop {
            from = from.max(self.log_start());
            let end = self.local_start();
            if from >= end || time > self.remote().max_timestamp() {
                match Box::pin(self.log().find_timestamp(time)).await {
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

    fn max_timestamp(&self) -> Timestamp {
        self.log()
            .max_timestamp()
            .max(self.remote().max_timestamp())
    }

    #[boxed]
    async fn block_start_before(&self, end: Offset) -> Result<Option<Offset>, ReadError> {
        let Some(last) = end.0.checked_sub(1).map(Offset) else {
            return Ok(None);
        };
        if !self.reads_remotely(last) {
            match self.log().block_before(end).await {
                Err(ReadError::Evicted { .. }) => {}
                block => return Ok(block?.map(|it| it.base)),
            }
        }
        self.remote().block_start(last).await
    }
}
