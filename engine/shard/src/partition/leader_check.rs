//! Reads the leader's copy of the records that a follower is about to remove and replicate again.
//!
//! The leader may have damage that it has not found or repaired yet. These reads make it find the
//! damage, and the follower remains a source for the repair.

use std::ops::Range;
use std::time::{Duration, Instant};

use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, Frame, FrameHeader, GapCause, LeaderEpoch, Offset};
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::{ChangeError, CopyRequest};

use super::{OtherReplicas, Partition, RESTART_TIMEOUT};
use crate::planted::{Planted, is_planted};

/// Exceeds the sum of the leader's timeouts: in a rebuild, for an out-of-sync replica, and in a skip.
const REPAIR_TIMEOUT: Duration = RESTART_TIMEOUT.saturating_mul(4);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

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

/// The result of the last check.
#[derive(Clone, Copy)]
pub(super) struct LastCheck {
    key: (LeaderEpoch, Offset, Offset),
    ended_at: Instant,
    result: LeaderCopy,
}

/// A range of this log that begins with a record or an I/O error.
struct LocalRange {
    offsets: Range<Offset>,
    /// The base offsets of its batches, which are unknown after an I/O error.
    batches: Vec<Offset>,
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

impl Partition {
    /// Checks the leader's copy of the records from `from` on, and waits while it repairs them.
    /// Returns `None` if the leader changes, or the check is no longer needed.
    #[boxed]
    pub(super) async fn check_leader_copy(
        &self,
        from: Offset,
        is_needed: &dyn Fn() -> bool,
    ) -> Result<Option<LeaderCopy>, ChangeError> {
        let replicas = self.context.other_replicas.get();
        let Some(replicas) = replicas.filter(|_| !is_planted(Planted::LeaderCopyNotChecked)) else {
            return Ok(Some(LeaderCopy::Readable { start: from }));
        };
        let last = self.log.last_record(Offset(u64::MAX)).await?;
        // Unreadable blocks can hide the last records.
        let end = last
            .map_or(from, |(it, _)| it.plus(1))
            .max(self.committed_end());
        let key = (self.leader_epoch(), from, end);
        if let Some(last) = self.repair.last_check.get()
            && last.key == key
            && elapsed(last.ended_at) < RESULT_LIFETIME
        {
            return Ok(Some(last.result));
        }
        let result = self.probe_all(&**replicas, from..end, is_needed).await;
        self.repair.last_check.set(result.map(|result| LastCheck {
            key,
            ended_at: now(),
            result,
        }));
        Ok(result)
    }

    async fn probe_all(
        &self,
        replicas: &dyn OtherReplicas,
        offsets: Range<Offset>,
        is_needed: &dyn Fn() -> bool,
    ) -> Option<LeaderCopy> {
        let current_leader = || {
            Some(
                replicas
                    .of(self.id)
                    .into_iter()
                    .find(|it| it.is_leader)?
                    .broker,
            )
        };
        let leader = current_leader();
        let is_needed =
            || is_needed() && self.closed.raised().is_none() && current_leader() == leader;
        let (mut start, mut has_loss) = (offsets.start, false);
        let mut next = start.max(self.log.local_start()).max(self.log.log_start());
        while let Some(local) = self.next_local_range(next..offsets.end).await {
            next = match self.probe(replicas, leader?, &local, &is_needed).await? {
                Probe::Readable(end) => end,
                Probe::BeforeStart(end) => {
                    start = end.min(offsets.end);
                    end
                }
                // The leader may need later records for another repair.
                Probe::Lost(end) => {
                    has_loss |= !local.batches.is_empty();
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

    async fn next_local_range(&self, mut offsets: Range<Offset>) -> Option<LocalRange> {
        while !offsets.is_empty() {
            let (mut batches, mut end, mut has_error) = (Vec::new(), offsets.start.plus(1), false);
            match self.log.read_copy(&unanchored(&offsets)).await {
                Ok(frames) => {
                    for header in self.headers(&frames) {
                        batches.extend((header.record_count > 0).then_some(header.base_offset));
                        end = end.max(header.next_offset());
                    }
                }
                Err(gap) => {
                    has_error = matches!(gap.cause, GapCause::Unreadable | GapCause::DiskError);
                    end = end.max(gap.end);
                }
            }
            if has_error || !batches.is_empty() {
                let start = batches
                    .first()
                    .map_or(offsets.start, |it| offsets.start.max(*it));
                return Some(LocalRange {
                    offsets: start..end,
                    batches,
                });
            }
            offsets.start = end;
        }
        None
    }

    /// Repeats a read from the leader until the result is final.
    async fn probe(
        &self,
        replicas: &dyn OtherReplicas,
        leader: BrokerId,
        local: &LocalRange,
        is_needed: &dyn Fn() -> bool,
    ) -> Option<Probe> {
        let (offset, started_at, mut backoff) = (local.offsets.start, now(), MIN_BACKOFF);
        let (mut was_intact, mut has_warned) = (false, false);
        while is_needed() {
            let mut is_intact = false;
            match replicas
                .read(leader, self.id, unanchored(&local.offsets))
                .await
            {
                Ok(Ok(frames)) => {
                    self.context.throttle_reader(frames.len()).await;
                    if let Some(probe) = self.compare_copy(local, &frames) {
                        return Some(probe);
                    }
                }
                Ok(Err(gap)) => match replicas.describe(leader, self.id).await {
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
            if elapsed(started_at) >= REPAIR_TIMEOUT {
                return Some(Probe::TimedOut);
            }
            if backoff == MAX_BACKOFF && !std::mem::replace(&mut has_warned, true) {
                millrace_log::warn!(partition = self.name(), %offset, "the replica keeps its log and stays out of sync, because its leader cannot supply records that it has");
            }
            sleep(backoff).await;
            (was_intact, backoff) = (is_intact, MAX_BACKOFF.min(backoff * 2));
        }
        None
    }

    /// Returns `None` if the leader's frames are invalid.
    fn compare_copy(&self, local: &LocalRange, frames: &[u8]) -> Option<Probe> {
        // Without compaction, an empty frame replaces records that an earlier leader has lost.
        let is_compacted = self.log.settings().cleanup_policy.compacts()
            || self.log.compacted_end() > Offset::ZERO;
        let batches_below = |offset| local.batches.partition_point(|it| *it < offset);
        let (mut end, mut lacks_batch) = (Offset::ZERO, false);
        for header in self.headers(frames) {
            end = header.next_offset().min(local.offsets.end);
            lacks_batch |=
                header.record_count == 0 && batches_below(header.base_offset) < batches_below(end);
        }
        (end > local.offsets.start).then_some(match lacks_batch && !is_compacted {
            true => Probe::Lost(end),
            false => Probe::Readable(end),
        })
    }

    fn headers(&self, frames: &[u8]) -> impl Iterator<Item = FrameHeader> {
        Frame::iter_stored(frames, self.id.checksum_seed()).map(|it| *it.header())
    }
}

fn unanchored(offsets: &Range<Offset>) -> CopyRequest {
    CopyRequest {
        offsets: offsets.clone(),
        anchor: None,
    }
}
