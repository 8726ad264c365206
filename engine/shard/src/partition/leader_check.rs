//! Reads the leader's copy of the records that a follower is about to remove and replicate again.
//!
//! The leader may have damage that it has not found or repaired yet. These reads make it find the
//! damage, and the follower remains a source for the repair.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, Frame, FrameHeader, GapCause, LeaderEpoch, Offset};
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::{ChangeError, CopyRequest};

use super::repair::while_needed;
use super::{OtherReplicas, Partition, PartitionLog, RESTART_TIMEOUT};
use crate::budget::{MemoryBudget, Permit};

/// Exceeds the sum of the leader's timeouts: in a rebuild, for an out-of-sync replica, and in a skip.
const REPAIR_TIMEOUT: Duration = RESTART_TIMEOUT.saturating_mul(4);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Concurrent reads of a shard from one leader. As many more can be retries.
const MAX_CONCURRENT_READS: usize = 2;

/// Limits the memory of a check that waits.
const MAX_RECORD_RANGES: usize = 256;

/// A truncation that is postponed, or retried on a full disk, reuses a result for this long.
const RESULT_LIFETIME: Duration = Duration::from_secs(60);

/// The state of the leader's copy of this replica's records.
#[derive(Clone, Copy)]
pub(super) enum LeaderCopy {
    /// It can read those from `start` to the end of its log, and has deleted or evicted earlier ones.
    Readable { start: Offset },
    /// It has lost some, or has not supplied them in time.
    Incomplete,
}

/// The result of the last check, until records are removed.
#[derive(Default)]
pub(super) struct CheckCache(Cell<Option<LastCheck>>);

impl CheckCache {
    pub(super) fn clear(&self) {
        self.0.set(None);
    }
}

#[derive(Clone, Copy)]
struct LastCheck {
    key: (LeaderEpoch, Offset, Offset),
    ended_at: Instant,
    result: LeaderCopy,
}

/// A range of this log that begins with a record or an I/O error.
struct LocalRange {
    offsets: Range<Offset>,
    /// The parts that have records, or may have them behind an I/O error.
    records: Vec<Range<Offset>>,
}

/// The state of the leader's records at the start of a range, and the offset at which it ends.
enum Probe {
    Readable(Offset),
    BeforeStart(Offset),
    Lost(Offset),
    /// Its log ends here, or it is of a release without these reads.
    End,
    TimedOut,
}

/// The queries about the leader's copy of this replica's records.
#[derive(Clone, Copy)]
pub(super) struct LeaderCheck<'a> {
    pub(super) partition: &'a Partition,
}

impl<'a> LeaderCheck<'a> {
    /// Checks the leader's copy of the records from `from` on, and waits while it repairs them.
    /// Returns `None` if the leader changes, or the check is no longer needed.
    #[boxed]
    pub(super) async fn check_copy(
        self,
        from: Offset,
        is_needed: &dyn Fn() -> bool,
    ) -> Result<Option<LeaderCopy>, ChangeError> {
        let Some(replicas) = self.partition.context.other_replicas.get() else {
            return Ok(Some(LeaderCopy::Readable { start: from }));
        };
        // Only a partly recovered log must be read for this.
        let permit = match self.partition.is_damaged() {
            true => Some(self.partition.directory().checks.reserve(1).await),
            false => None,
        };
        let last = self.log().last_record(Offset(u64::MAX)).await?;
        drop(permit);
        // Unreadable blocks can hide the last records.
        let end = last
            .map_or(from, |(it, _)| it.plus(1))
            .max(self.partition.committed_end());
        let key = (self.partition.leader_epoch(), from, end);
        if let Some(last) = self.partition.last_check.0.get()
            && last.key == key
            && elapsed(last.ended_at) < RESULT_LIFETIME
        {
            return Ok(Some(last.result));
        }
        let result = self.probe_all(&**replicas, from..end, is_needed).await;
        self.partition
            .last_check
            .0
            .set(result.map(|result| LastCheck {
                key,
                ended_at: now(),
                result,
            }));
        Ok(result)
    }

    async fn probe_all(
        self,
        replicas: &dyn OtherReplicas,
        offsets: Range<Offset>,
        is_needed: &dyn Fn() -> bool,
    ) -> Option<LeaderCopy> {
        let leader = replicas.leader(self.partition.id);
        let is_needed = || {
            is_needed()
                && self.partition.closed.raised().is_none()
                && replicas.leader(self.partition.id) == leader
        };
        let (mut start, mut has_loss) = (offsets.start, false);
        let mut next = start.max(self.log().local_start());
        while let Some(local) = self.next_local_range(next..offsets.end).await {
            next = match self.probe(replicas, leader?, &local, &is_needed).await? {
                Probe::Readable(end) => end,
                Probe::BeforeStart(end) => {
                    start = end.min(offsets.end);
                    end
                }
                // The leader may need later records for another repair.
                Probe::Lost(end) => {
                    has_loss = true;
                    end.min(local.offsets.end)
                }
                Probe::End => break,
                Probe::TimedOut => return Some(LeaderCopy::Incomplete),
            };
        }
        Some(match has_loss {
            true => LeaderCopy::Incomplete,
            false => LeaderCopy::Readable { start },
        })
    }

    async fn next_local_range(self, mut offsets: Range<Offset>) -> Option<LocalRange> {
        while !offsets.is_empty() {
            let _permit = self.partition.directory().checks.reserve(1).await;
            let (mut records, mut end) = (Vec::<Range<Offset>>::new(), offsets.start.plus(1));
            match self.log().read_copy(&unanchored(&offsets)).await {
                Ok(frames) => {
                    for header in self.headers(&frames) {
                        end = end.max(header.next_offset());
                        match records.last_mut() {
                            _ if header.record_count == 0 => {}
                            Some(last) if last.end == header.base_offset => last.end = end,
                            _ => records.push(header.base_offset.max(offsets.start)..end),
                        }
                        if records.len() == MAX_RECORD_RANGES {
                            break;
                        }
                    }
                }
                Err(gap) => {
                    end = end.max(gap.end);
                    if matches!(gap.cause, GapCause::Unreadable | GapCause::DiskError) {
                        records.push(offsets.start..end);
                    }
                }
            }
            if let Some(first) = records.first() {
                let offsets = first.start..end;
                return Some(LocalRange { offsets, records });
            }
            offsets.start = end;
        }
        None
    }

    /// Repeats a read from the leader until the result is final.
    async fn probe(
        self,
        replicas: &dyn OtherReplicas,
        leader: BrokerId,
        local: &LocalRange,
        is_needed: &dyn Fn() -> bool,
    ) -> Option<Probe> {
        let (offset, mut failed_at, mut backoff) = (local.offsets.start, None, MIN_BACKOFF);
        let (mut was_intact, mut has_warned) = (false, false);
        while let Some(permit) =
            while_needed(is_needed, self.read_permit(leader, failed_at.is_some())).await
        {
            let mut is_intact = false;
            match replicas
                .read(leader, self.partition.id, unanchored(&local.offsets))
                .await
            {
                Ok(Ok(frames)) => {
                    self.partition.context.throttle_reader(frames.len()).await;
                    if let Some(probe) = self.compare_copy(local, &frames) {
                        return Some(probe);
                    }
                }
                Ok(Err(gap)) => match replicas.describe(leader, self.partition.id).await {
                    Some(log) if offset < log.start => return Some(Probe::BeforeStart(log.start)),
                    Some(log) if log.is_faulty => {}
                    Some(log) if offset >= log.end => return Some(Probe::End),
                    Some(_) if matches!(gap.cause, GapCause::Missing | GapCause::Mismatch) => {
                        if was_intact {
                            // An earlier release does not report where a gap ends.
                            let end = Some(gap.end).filter(|it| *it > offset);
                            return Some(Probe::Lost(end.unwrap_or(local.offsets.end)));
                        }
                        // A repair may have ended since the read.
                        is_intact = true;
                    }
                    _ => {}
                },
                Err(rejection) if rejection.code == ErrorCode::InvalidRequest => {
                    return Some(Probe::End);
                }
                Err(_) => {}
            }
            drop(permit);
            if elapsed(*failed_at.get_or_insert_with(now)) >= REPAIR_TIMEOUT {
                return Some(Probe::TimedOut);
            }
            if backoff == MAX_BACKOFF && !std::mem::replace(&mut has_warned, true) {
                millrace_log::warn!(partition = self.partition.name(), %offset, "the replica keeps its log and stays out of sync, because its leader cannot supply records that it has");
            }
            sleep(backoff).await;
            (was_intact, backoff) = (is_intact, MAX_BACKOFF.min(backoff * 2));
        }
        None
    }

    async fn read_permit(self, leader: BrokerId, is_retry: bool) -> Permit {
        let new = || MemoryBudget::new(MAX_CONCURRENT_READS, usize::MAX);
        let permits = self
            .partition
            .context
            .leader_reads
            .borrow_mut()
            .entry((leader, is_retry))
            .or_insert_with(new)
            .clone();
        permits.reserve(1).await
    }

    /// Returns `None` if the leader's frames are invalid.
    fn compare_copy(self, local: &LocalRange, frames: &[u8]) -> Option<Probe> {
        // Without compaction, an empty frame replaces records that an earlier leader has lost.
        let is_compacted = self.log().settings().cleanup_policy.compacts()
            || self.log().compacted_end() > Offset::ZERO;
        let (mut end, mut lacks_batch) = (Offset::ZERO, false);
        for header in self.headers(frames) {
            end = header.next_offset().min(local.offsets.end);
            let next = local
                .records
                .partition_point(|it| it.end <= header.base_offset);
            lacks_batch |= header.record_count == 0
                && local.records.get(next).is_some_and(|it| it.start < end);
        }
        (end > local.offsets.start).then_some(match lacks_batch && !is_compacted {
            true => Probe::Lost(end),
            false => Probe::Readable(end),
        })
    }

    fn headers(self, frames: &[u8]) -> impl Iterator<Item = FrameHeader> {
        Frame::iter_stored(frames, self.partition.id.checksum_seed()).map(|it| *it.header())
    }

    /// Returns the start of the leader's local log, or `None` if it cannot be asked.
    pub(super) async fn leader_start(self) -> Option<Offset> {
        let replicas = self.partition.context.other_replicas.get()?;
        let log = replicas
            .describe(replicas.leader(self.partition.id)?, self.partition.id)
            .await?;
        Some(log.start)
    }

    /// Returns whether the leader has the record of `epoch` at `offset`, or `None` if it cannot be
    /// asked. An earlier release is trusted.
    pub(super) async fn leader_has_in(self, offset: Offset, epoch: LeaderEpoch) -> Option<bool> {
        let Some(replicas) = self.partition.context.other_replicas.get() else {
            return Some(true);
        };
        let leader = replicas.leader(self.partition.id)?;
        let request = CopyRequest {
            offsets: offset..offset.plus(1),
            anchor: Some((offset, epoch)),
        };
        match replicas.read(leader, self.partition.id, request).await {
            Ok(copy) => Some(copy.is_ok()),
            Err(rejection) => (rejection.code == ErrorCode::InvalidRequest).then_some(true),
        }
    }

    fn log(self) -> &'a PartitionLog {
        &self.partition.log
    }
}

fn unanchored(offsets: &Range<Offset>) -> CopyRequest {
    CopyRequest {
        offsets: offsets.clone(),
        anchor: None,
    }
}
