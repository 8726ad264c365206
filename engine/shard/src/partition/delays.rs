//! The state of a partition's logs for delayed delivery: the waiting log measures its backlog, and
//! the visible log keeps its last cursor. `millrace-services` has the rules for producers.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::batch::Unpacked;
use millrace_model::{Companion, ErrorCode, LogId, Offset, TopicSettings};
use millrace_replication::Rejection;
use millrace_runtime::sleep;

use super::{BatchRejection, Partition, PartitionLog};
use crate::clock;

/// How long DeleteRecords waits for a checkpoint, which normally takes a second.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(10);

/// Validates the records of a topic with delayed delivery, on the shard or on another thread.
pub trait DelayValidator: std::fmt::Debug + Sync {
    /// Returns the maximum size of a batch's decompressed records.
    fn max_records_len(&self) -> usize;

    /// Checks that every record of a well-formed batch of `batch_len` bytes can be delivered.
    fn check(
        &self,
        batch: &Unpacked<'_>,
        batch_len: usize,
        limits: DelayLimits,
    ) -> Result<(), BatchRejection>;
}

/// A topic's limits on delayed records.
#[derive(Clone, Copy, Debug)]
pub struct DelayLimits {
    /// `delivery.delay.max.ms`
    pub max_delay_ms: u64,
    /// `max.message.bytes`
    pub max_message_bytes: usize,
}

/// The additional state of a log of a topic with delayed delivery.
#[derive(Default)]
pub(super) struct DelayState {
    /// In the visible log: the end that the last committed checkpoint describes.
    checkpointed_end: Cell<Offset>,
    /// In the waiting log: the size of the scheduled records, and the first unread offset.
    backlog: Cell<Option<(u64, Offset)>>,
    /// In the waiting log: whether the visible log is compacted.
    needs_key: Cell<bool>,
}

impl DelayState {
    /// Returns the state for the visible log or the waiting log of a delaying topic.
    pub(super) fn of(id: LogId, settings: &TopicSettings) -> Option<Box<Self>> {
        let is_used = matches!(id.companion_kind(), None | Some(Companion::Waiting));
        (is_used && settings.delays()).then(Box::default)
    }
}

/// The log's part in delayed delivery.
#[derive(Clone, Copy)]
pub struct Delays<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> Delays<'a> {
    /// Appends a batch of the mover, and returns the new end of the log. The batch does not count
    /// as produced, and the caller watches the log for the result.
    ///
    /// # Errors
    /// This broker is not the leader, or the log rejects appends.
    pub fn append_copy(self, batch: Bytes) -> Result<Offset, Rejection> {
        self.partition.check_leader()?;
        self.partition.fail_rolled_back();
        let appended = self.log().append_copy(clock::timestamp(), &[batch]);
        let appended = appended.map_err(|error| self.partition.rejection(error.code(), error))?;
        self.partition.settle();
        self.partition.writer().write();
        self.partition.record_deadline();
        Ok(appended.next_offset)
    }

    /// Returns whether this is the visible log or the waiting log of a topic with delayed delivery.
    pub fn is_enabled(self) -> bool {
        self.partition.delays.is_some()
    }

    /// Returns whether this is a waiting log whose visible log is compacted.
    pub(super) fn needs_key(self) -> bool {
        let delays = self.partition.delays.as_ref();
        delays.is_some_and(|it| it.needs_key.get())
    }

    /// Allows the records of a visible log before `end` to be deleted.
    pub fn set_checkpointed_end(self, end: Offset) {
        if let Some(delays) = &self.partition.delays {
            delays.checkpointed_end.set(end);
            self.partition.set_cleanup_limits();
            self.log().notify();
        }
    }

    /// Sets the size of a waiting log's undelivered records before `unread`.
    pub fn set_backlog(self, bytes: u64, unread: Offset) {
        if let Some(delays) = &self.partition.delays {
            delays.backlog.set(Some((bytes, unread)));
        }
    }

    /// Returns the size of a waiting log's undelivered records. The unread part is an estimate.
    pub fn backlog_bytes(self) -> u64 {
        let backlog = self
            .partition
            .delays
            .as_ref()
            .and_then(|it| it.backlog.get());
        backlog.map_or(0, |(bytes, unread)| {
            bytes + self.log().estimate_len(unread..self.log().accepted_end())
        })
    }

    /// Returns whether a waiting log has reached `delivery.delay.max.bytes`.
    pub fn is_backlog_full(self) -> bool {
        self.backlog_bytes() >= self.log().settings().delivery_delay_max_bytes
    }

    /// Makes a waiting log require keys if `is_compacted` says that its visible log does.
    pub(crate) fn require_keys(self, is_compacted: impl FnOnce() -> bool) {
        if let Some(delays) = &self.partition.delays {
            delays.needs_key.set(is_compacted());
        }
    }

    /// Returns the offset from which records and tombstones must be kept for their cursor.
    /// Compaction removes other records only for a later one, whose batch has a later cursor.
    pub(super) fn cursor_retention_start(self, high_watermark: Offset) -> Offset {
        match self
            .partition
            .delays
            .as_ref()
            .filter(|_| self.partition.id.companion_kind().is_none())
        {
            None => Offset(u64::MAX),
            // A follower reads no checkpoints, and is never truncated below this record.
            Some(_) if self.partition.is_follower() => Offset(high_watermark.0.saturating_sub(1)),
            Some(delays) => delays.checkpointed_end.get(),
        }
    }

    /// Waits until no cursor before `end` is needed.
    pub(super) async fn cursor_released(self, end: Offset) -> Result<(), Rejection> {
        let released = async {
            while self.cursor_retention_start(end) < end {
                self.log().changed().await;
                self.partition.check_leader()?;
            }
            Ok(())
        };
        let timeout = async {
            sleep(CHECKPOINT_WAIT).await;
            let reason = "delayed delivery has not checkpointed these records yet";
            Err(self.partition.rejection(ErrorCode::RequestTimedOut, reason))
        };
        or(released, timeout).await
    }

    fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}
