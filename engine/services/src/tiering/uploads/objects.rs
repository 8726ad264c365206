//! Reads the log into objects and uploads them.
//!
//! Records come from the log's checked reads, because segment files are recycled and replaced.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{FrameHeader, Offset, Timestamp};
use millrace_net::TimeSlice;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, sleep, spawn};
use millrace_shard::budget::Permit;
use millrace_shard::clock;
use millrace_shard::partition::Partition;
use millrace_storage::IoClass;
use millrace_storage::ReadError;
use millrace_tier::{AbortedRange, Bucket, DataObject, ObjectBuilder, Writer};

use super::claim::Term;
use super::policy::{Backlog, IMMEDIATELY, UploadPolicy, before, waiting_since};
use super::task::Uploader;
use super::turn::log_failure;
use crate::ShardServices;
use crate::tiering::status::BacklogCause;

/// The number of objects that a partition uploads concurrently before others get their turn.
const OBJECTS_PER_TURN: usize = 4;

/// The bytes that are copied between two chances to yield.
const READ_BYTES: usize = 256 << 10;

/// How often an upload that waits for memory or the quota checks whether it is still wanted.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An object that is ready to be sent.
struct PreparedObject {
    object: DataObject,
    end: Offset,
    memory: Permit,
}

/// Clears a flag when it is dropped.
struct ClearOnDrop<'a>(&'a Cell<bool>);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl Uploader {
    /// Returns when the next object is due, and updates the reported age of the backlog.
    pub(super) async fn upload_due(&self, partition: &Partition) -> Option<Timestamp> {
        if !partition.log().settings().tiers() {
            return None;
        }
        let (committed, end) = (partition.tier().upload_start(), partition.readable_end());
        let since = match committed < end {
            true => self.append_time(partition, committed).await.ok(),
            false => None,
        };
        self.progress
            .oldest
            .set(since.map(|since| (committed, since)));
        if let Some(replacement) = self.term.as_ref().and_then(|it| it.replacement.as_ref()) {
            return uploadable(partition, replacement.end).map(|_| IMMEDIATELY);
        }
        let draft = self.draft(partition);
        let range = uploadable(partition, draft.end)?;
        // The turn reports the error.
        self.range_due(partition, range)
            .await
            .unwrap_or(Some(IMMEDIATELY))
    }

    /// Uploads the objects that are due, and adds them to the draft.
    pub(super) async fn upload(
        &mut self,
        partition: &Partition,
        bucket: &dyn Bucket,
        term: &mut Term,
    ) -> Result<(), BacklogCause> {
        let (mut next, mut puts, mut result) = (term.next_upload(), Vec::new(), Ok(()));
        while puts.len() < OBJECTS_PER_TURN {
            let prepared = or(self.prepare(partition, &term.writer, next), async {
                while self.may_upload(partition) {
                    sleep(CANCEL_CHECK_INTERVAL).await;
                }
                Ok(None)
            });
            let prepared = prepared.await.unwrap_or_else(|cause| {
                result = Err(cause);
                None
            });
            // A deposed leader's log may have been truncated during the read.
            let Some(prepared) = prepared.filter(|_| self.may_upload(partition)) else {
                break;
            };
            let PreparedObject {
                object,
                end,
                memory,
            } = prepared;
            (next, self.last_upload) = (end, clock::timestamp());
            // A task of its own releases the memory while this one waits for more.
            let put = term.writer.upload(bucket, object);
            let sending = async move {
                let _memory = memory;
                put.await
            };
            puts.push((spawn(Class::Background, named(Work::Upload, sending)), end));
        }
        let mut added = Ok(());
        for (put, end) in puts {
            added = match added.and(put.await) {
                Ok(uploaded) => term.add(bucket, partition.log(), uploaded, end).await,
                Err(error) => Err(error),
            };
        }
        if added.is_err() && term.replacement.is_none() {
            term.writer.discard_uploads();
        }
        added?;
        result
    }

    /// Builds the object that continues at `next`, if it is due.
    async fn prepare(
        &self,
        partition: &Partition,
        writer: &Writer,
        next: Offset,
    ) -> Result<Option<PreparedObject>, BacklogCause> {
        let log = partition.log();
        // If the log start offset has passed `next`, the head must be trimmed first.
        let Some(range) = uploadable(partition, next).filter(|range| range.start == next) else {
            return Ok(None);
        };
        let due = self.range_due(partition, range.clone()).await?;
        if next >= writer.draft().tiered_end && due.is_none_or(|due| due > clock::timestamp()) {
            return Ok(None);
        }
        let budget = &self.shard.uploads().state().memory;
        let limit = self
            .shard
            .tiering()
            .settings()
            .object_bytes
            .min(budget.limit()) as u64;
        let since = before(
            clock::timestamp(),
            Duration::from_millis(log.settings().segment_ms),
        );
        let base = writer.next_base(log.local_start(), since);
        let merged = log.estimate_len(base..range.end);
        // A damaged log must not replace an intact object.
        let is_intact = !log.has_problem() && log.lost().iter().all(|lost| lost.to <= base);
        let should_merge = next == writer.draft().tiered_end && is_intact && merged <= limit;
        let mut memory = budget.reserve(merged.min(limit) as usize).await;
        let base = if should_merge && base >= log.local_start() {
            base
        } else {
            next
        };
        let mut builder = ObjectBuilder::new(partition.id(), base);
        let filled = self
            .fill(partition, &mut builder, range, limit as usize)
            .await;
        let aborted = log.aborted_transactions(builder.offsets()).await;
        if base < log.local_start() {
            // Eviction or retention has overtaken the read, so the next turn starts later.
            return Ok(None);
        }
        let end = builder.offsets().end;
        if end <= next {
            // Otherwise, the records before the error are uploaded first.
            filled?;
            return Err(log_failure(format!(
                "the log has no batch at offset {next}"
            )));
        }
        let aborted = aborted.map_err(|error| read_failure(partition, &error))?;
        let aborted = aborted.into_iter().map(|it| AbortedRange {
            producer: it.producer,
            first: it.first,
            marker: it.marker,
        });
        memory.resize(builder.len());
        self.progress.awaits_quota.set(true);
        let _waiting = ClearOnDrop(&self.progress.awaits_quota);
        self.shard.tiering().copy_quota(builder.len() as u64).await;
        Ok(Some(PreparedObject {
            object: builder.finish(aborted),
            end,
            memory,
        }))
    }

    /// Copies frames until the object is full, `new` ends or the copy lag applies.
    pub(super) async fn fill(
        &self,
        partition: &Partition,
        builder: &mut ObjectBuilder,
        new: Range<Offset>,
        limit: usize,
    ) -> Result<(), BacklogCause> {
        let (log, policy, mut time_slice) = (
            partition.log(),
            self.policy(partition),
            TimeSlice::default(),
        );
        let (seed, now) = (partition.id().checksum_seed(), clock::timestamp());
        let is_ready = |frame: &FrameHeader| {
            let bytes = || log.estimate_len(frame.base_offset..new.end);
            frame.base_offset <= new.start || policy.admits(frame.append_timestamp, now, bytes)
        };
        loop {
            let read = log.read_for_replica(builder.offsets().end, READ_BYTES, new.end);
            let runs = time_slice
                .wait_for(IoClass::Upload.for_reads(read))
                .await
                .map_err(|error| read_failure(partition, &error))?;
            if runs.is_empty() {
                return Ok(());
            }
            for frames in runs.iter().map(|run| run.as_bytes()) {
                let mut ready = if policy.has_lag() { 0 } else { frames.len() };
                while let Some(frame) = FrameHeader::parse(&frames[ready..], seed)
                    .ok()
                    .filter(is_ready)
                {
                    ready += frame.len();
                }
                if !builder.push(&frames[..ready], limit).map_err(log_failure)?
                    || ready < frames.len()
                {
                    return Ok(());
                }
            }
            time_slice.proceed().await;
        }
    }

    async fn range_due(
        &self,
        partition: &Partition,
        range: Range<Offset>,
    ) -> Result<Option<Timestamp>, BacklogCause> {
        let appended = self.append_time(partition, range.start).await?;
        let since = waiting_since(appended, clock::timestamp());
        let bytes = partition.log().estimate_len(range);
        Ok(self
            .policy(partition)
            .due(Backlog { bytes, since }, self.last_upload))
    }

    /// Returns when the batch at `offset` was appended.
    async fn append_time(
        &self,
        partition: &Partition,
        offset: Offset,
    ) -> Result<Timestamp, BacklogCause> {
        if let Some((_, time)) = self.progress.oldest.get().filter(|(at, _)| *at == offset) {
            return Ok(time);
        }
        let _probe = self.shard.uploads().state().probes.reserve(1).await;
        let read = partition
            .log()
            .read_for_replica(offset, 1, Offset(u64::MAX));
        let runs = read
            .await
            .map_err(|error| read_failure(partition, &error))?;
        let frames = runs.first().map_or(&[][..], |run| run.as_bytes());
        let frame = FrameHeader::parse(frames, partition.id().checksum_seed());
        Ok(frame.map_err(log_failure)?.append_timestamp)
    }

    fn policy(&self, partition: &Partition) -> UploadPolicy {
        let disk = self.shard.uploads().disk_level(partition.id());
        UploadPolicy::new(
            &partition.log().settings(),
            &self.shard.tiering().settings(),
            disk,
        )
    }

    pub(super) fn may_upload(&self, partition: &Partition) -> bool {
        partition.leading_epoch() == self.epoch && partition.log().settings().uploads()
    }
}

/// Returns the offsets from `next` on that may be uploaded, if there are any.
fn uploadable(partition: &Partition, next: Offset) -> Option<Range<Offset>> {
    let log = partition.log();
    let range = next.max(log.log_start())..log.uploadable_end(partition.high_watermark());
    (log.settings().uploads() && !range.is_empty()).then_some(range)
}

fn read_failure(partition: &Partition, error: &ReadError) -> BacklogCause {
    if matches!(error, ReadError::Damaged { .. }) {
        partition.repair().start_if_needed();
    }
    log_failure(error)
}
