//! Decides which tier has a partition's records. `millrace-services` reads the remote one.

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::rc::Rc;

use futures_lite::future::BoxedLocal;
use millrace_model::{ErrorCode, LogId, Offset, Timestamp, TopicSettings};
use millrace_storage::{AbortedTransaction, ReadError};

use super::Partition;
use crate::pages::Run;

/// A shard's access to the records in object stores.
pub trait RemoteTier: Any {
    /// Starts to refresh the offsets of a read-only partition, if that is due.
    fn poll_source(&self, partition: &Partition);

    /// Returns the first of `offsets` without an intact copy in the cluster's store, and the reason.
    fn first_unstored(
        &self,
        log: LogId,
        offsets: Range<Offset>,
    ) -> BoxedLocal<Option<(Offset, String)>>;
}

/// The offsets of a read-only partition, which follow the head in another cluster's store.
///
/// **Invariant:** the offsets never fall.
#[derive(Default)]
pub struct Source(Cell<Option<SourceOffsets>>);

/// A summary of that head.
#[derive(Clone, Copy, Default)]
pub struct SourceOffsets {
    pub start: Offset,
    pub end: Offset,
    pub max_timestamp: Timestamp,
}

impl Source {
    pub(super) fn of(log: LogId, settings: &TopicSettings) -> Option<Box<Self>> {
        (settings.remote_storage_source.is_some() && log.companion_kind().is_none())
            .then(Box::default)
    }

    /// Records a head. Lower offsets than the known ones are ignored.
    pub fn advance(&self, head: SourceOffsets) {
        let previous = self.offsets();
        self.0.set(Some(SourceOffsets {
            start: previous.start.max(head.start),
            end: previous.end.max(head.end),
            ..head
        }));
    }

    /// Returns the offsets, which are zero until the first head is recorded.
    pub fn offsets(&self) -> SourceOffsets {
        self.0.get().unwrap_or_default()
    }

    /// Returns the end offset, or `None` until the first head is recorded.
    pub fn end(&self) -> Option<Offset> {
        self.0.get().map(|it| it.end)
    }
}

/// The frames of one read, all from the same tier.
#[derive(Default)]
pub struct LogRead {
    pub runs: Vec<Run>,
    /// Remote frames come with their aborted transactions, because compaction can replace both.
    pub remote_aborted: Option<Vec<AbortedTransaction>>,
}

impl LogRead {
    pub fn local(runs: Vec<Run>) -> Self {
        Self {
            runs,
            remote_aborted: None,
        }
    }
}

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

    /// Returns whether a read at `offset` must use the store.
    pub fn reads_remotely(&self, offset: Offset) -> bool {
        self.is_read_only() || self.is_remote(offset)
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

    /// Returns the offsets in the source's store, if the partition is read-only.
    pub fn source(&self) -> Option<&Source> {
        self.source.as_deref()
    }

    /// Returns the shard's access to object stores.
    pub fn remote_tier(&self) -> &Rc<dyn RemoteTier> {
        self.context
            .remote_tier
            .get()
            .expect("the shard sets its stores before it opens a partition")
    }

    /// Returns the place in which the [`RemoteTier`] keeps its state for this partition.
    pub fn remote_state(&self) -> &OnceCell<Box<dyn Any>> {
        &self.remote
    }

    /// Makes all waiting readers read again.
    pub fn wake_readers(&self) {
        self.watchers.notify_all(self.id);
        self.log.notify();
    }

    pub(super) fn source_end(&self) -> Option<Offset> {
        self.source.as_ref().map(|it| it.end().unwrap_or_default())
    }

    /// Handles a read error and returns the error code for the reader.
    pub fn read_failed(&self, error: &ReadError) -> ErrorCode {
        if self.log.has_damage() {
            self.repair().start_if_needed();
        }
        error.code()
    }

    /// Returns whether `offset` is in a range of lost records.
    pub fn is_lost_at(&self, offset: Offset) -> bool {
        self.log.lost_range_at(offset).is_some()
    }

    /// Returns whether to notify a consumer that the records at `offset` are lost. Each `reader` is
    /// notified once; its next request skips them.
    pub fn should_report_loss(&self, offset: Offset, reader: u64) -> bool {
        let Some(lost) = self.log.lost_range_at(offset) else {
            return false;
        };
        self.reports.record_loss(lost.from, reader)
    }
}
