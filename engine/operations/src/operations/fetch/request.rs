//! Single reads of a partition, for consumers that poll.

use std::ops::Range;
use std::rc::Rc;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use millrace_net::TimeSlice;
use millrace_services::TieredPartition;
use millrace_services::mirror::end_offset_for_client_epoch;
use millrace_services::remote::RecordLocation;
use millrace_shard::pages::{Run, records_in};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::{AbortedTransaction, Backlog};

use super::check_offset;
use super::nearest::{ConsumerLocation, preferred_read_replica};
use crate::log_io::{Source, aborted_in, read_error_code, try_read};
use crate::operations::readers::Isolation;
use crate::operations::records::check_epoch;

/// A consumer's read request for one partition.
#[derive(Clone, Copy, Debug)]
pub struct Fetch<'a> {
    /// `None` if the requested offset is invalid for any log.
    pub offset: Option<Offset>,
    /// The end of the records that the request already has. The read continues there.
    pub resume_at: Option<Offset>,
    pub isolation: Isolation,
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    /// The consumer's current leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of its last fetched record.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// The leader redirects the consumer to a replica at this location.
    pub location: Option<&'a ConsumerLocation>,
    /// Identifies the consumer, so that lost records are reported once to each.
    pub reader: u64,
}

/// The result of a read.
pub struct FetchOutcome {
    pub log_start: Offset,
    /// Never above the high watermark.
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
    /// The readable end at the time of the request.
    pub end: Offset,
    pub portion: Portion,
}

/// Records, or a redirection.
pub enum Portion {
    /// There are no new records, or the limit is zero.
    Empty,
    /// The next frame has this size, which exceeds the limit.
    TooLarge(usize),
    /// The records are being loaded from the object store or from a stalled disk.
    Loading,
    /// A read-only partition waits for its first head, or a restarted leader for its followers.
    OffsetsUnknown,
    /// Frames. If compaction has emptied all of them, no records can be read after them now.
    Frames {
        runs: Vec<Run>,
        /// Aborted transactions, for `read_committed` consumers.
        aborted: Vec<AbortedTransaction>,
    },
    /// The consumer's log has diverged (KIP-320): the last common epoch and its end offset.
    Diverging(LeaderEpoch, Offset),
    /// Another replica is nearer (KIP-392).
    PreferredReplica(BrokerId),
}

impl Portion {
    /// Returns the offset after its frames, if it has any.
    pub fn end(&self) -> Option<Offset> {
        match self {
            Self::Frames { runs, .. } => runs.last().map(|run| run.next),
            _ => None,
        }
    }
}

/// Describes the frames in `range` of a partition, without I/O.
pub fn backlog(partition: &Partition, range: Range<Offset>) -> Backlog {
    let len = if range.is_empty() {
        // Only a read reports the damage at the end of a log.
        usize::from(partition.is_damaged())
    } else if partition.reads_remotely(range.start) {
        usize::MAX
    } else {
        return partition.log().backlog(range);
    };
    Backlog {
        len,
        ..Backlog::default()
    }
}

/// Returns whether a read at `offset` is certain not to start with a device read or read-ahead.
pub fn needs_no_device(partition: &Partition, offset: Offset) -> bool {
    partition.log().is_in_tail(offset) || partition.reads_remotely(offset)
}

/// Reads the available records without waiting for new ones, and counts them as consumed.
///
/// # Errors
/// The leader epoch does not match, the partition is gone, the offset is out of range, or the log
/// cannot be read there.
pub async fn fetch(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    requested: Fetch<'_>,
) -> Result<FetchOutcome, ErrorCode> {
    check_epoch(partition, requested.leader_epoch)?;
    if let Some(code) = partition.close_reason() {
        return Err(code);
    }
    let ends = || {
        let (end, high_watermark) = (
            requested.isolation.end(partition),
            partition.high_watermark(),
        );
        let stable = partition.log().last_stable_offset(high_watermark);
        (end, high_watermark, stable)
    };
    let before = ends();
    let portion = portion(shard, partition, requested, before.0).await?;
    if let Portion::Frames { runs, .. } = &portion {
        runs.iter().for_each(|run| partition.count_consumed(run));
    }
    // A long read can include records that were committed after it began.
    let (end, high_watermark, last_stable_offset) = match portion.end() > Some(before.0) {
        true => ends(),
        false => before,
    };
    Ok(FetchOutcome {
        log_start: partition.log_start(),
        last_stable_offset,
        high_watermark,
        end,
        portion,
    })
}

async fn portion(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    requested: Fetch<'_>,
    end: Offset,
) -> Result<Portion, ErrorCode> {
    let offset = requested.offset.ok_or(ErrorCode::OffsetOutOfRange)?;
    if !partition
        .remote()
        .knows_offsets()
        .map_err(|error| read_error_code(partition, &error))?
    {
        return Ok(Portion::OffsetsUnknown);
    }
    // The leader's high watermark may be ahead of a follower's. Data above the follower's may still
    // be truncated.
    let is_ahead = partition.is_follower() && offset > partition.high_watermark();
    if !is_ahead
        && !partition.is_read_only()
        && let Some(last_fetched) = requested.last_fetched_epoch
        && let Some(diverging) = diverging(partition, last_fetched, offset)
    {
        return Ok(diverging);
    }
    check_offset(partition, offset, partition.log().accepted_end()).map_err(|it| it.code)?;
    // Otherwise a consumer that reads to the end would stop before committed records.
    if end <= offset && partition.advertised_end().is_none() {
        return Ok(Portion::OffsetsUnknown);
    }
    if is_ahead {
        return Ok(Portion::Empty);
    }
    if let Some(location) = requested.location
        && let Some(preferred_replica) = preferred_read_replica(shard, partition, location, offset)
    {
        return Ok(Portion::PreferredReplica(preferred_replica));
    }
    let offset = match requested.resume_at {
        // The next request reports the loss or waits for the store.
        Some(at) if partition.is_lost_at(at) || partition.reads_remotely(at) => {
            return Ok(Portion::Empty);
        }
        at => at.unwrap_or(offset),
    };
    if partition
        .remote()
        .prepare_read(offset)
        .map_err(|error| read_error_code(partition, &error))?
        == RecordLocation::Loading
    {
        return Ok(Portion::Loading);
    }
    // Reading past the damage in a damaged log reports the error.
    if offset >= end && !partition.is_damaged()
        || requested.max_bytes == 0 && !requested.at_least_one
    {
        return Ok(Portion::Empty);
    }
    if partition.should_report_loss(offset, requested.reader) {
        return Err(ErrorCode::CorruptMessage);
    }
    match frames_unless_stalled(shard, partition, offset, requested).await {
        // The records before the error are delivered, and the next request reports it.
        Err(_) if requested.resume_at.is_some() => Ok(Portion::Empty),
        read => read,
    }
}

async fn frames_unless_stalled(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    offset: Offset,
    requested: Fetch<'_>,
) -> Result<Portion, ErrorCode> {
    if !shard.directories().has_multiple() || partition.log().is_in_tail(offset) {
        return frames(shard, partition, offset, requested).await;
    }
    // The request may also have partitions on healthy disks.
    let (owner, owned) = (Rc::clone(shard), Rc::clone(partition));
    let requested = Fetch {
        location: None,
        ..requested
    };
    let pending_read = Box::pin(async move { frames(&owner, &owned, offset, requested).await });
    let read = shard
        .directories()
        .unless_stalled(partition, pending_read)
        .await;
    read.unwrap_or(Ok(Portion::Loading))
}

/// Reads the next frames that have records. Frames emptied by compaction are skipped, unless
/// nothing can be read after them now.
async fn frames(
    shard: &Shard,
    partition: &Rc<Partition>,
    mut from: Offset,
    requested: Fetch<'_>,
) -> Result<Portion, ErrorCode> {
    let (mut time_slice, mut skipped) = (TimeSlice::default(), None);
    loop {
        let range = from..requested.isolation.end(partition);
        let Some((read, _)) =
            try_read(shard, partition, range, requested.max_bytes, Source::Memory).await?
        else {
            // Otherwise the consumer would advance only if all emptied objects were cached at once.
            return Ok(skipped.map_or(Portion::Loading, |runs| Portion::Frames {
                runs,
                aborted: Vec::new(),
            }));
        };
        let (len, runs) = (frames_len(&read.runs), &read.runs);
        let next = match runs.last() {
            Some(last) if len <= requested.max_bytes || requested.at_least_one => last.next,
            Some(_) => return Ok(Portion::TooLarge(len)),
            None => return Ok(Portion::Empty),
        };
        if runs.iter().any(has_records) || next >= requested.isolation.end(partition) {
            let aborted = match requested.isolation {
                Isolation::Committed => aborted_in(partition, &read).await?,
                Isolation::Uncommitted => Some(Vec::new()),
            };
            if let Some(aborted) = aborted {
                return Ok(Portion::Frames {
                    runs: read.runs,
                    aborted,
                });
            }
        } else {
            (from, skipped) = (next, Some(read.runs));
        }
        time_slice.proceed().await;
    }
}

fn frames_len(runs: &[Run]) -> usize {
    runs.iter().map(|run| run.as_bytes().len()).sum()
}

fn has_records(run: &Run) -> bool {
    let bytes = run.as_bytes();
    run.batches().any(|batch| records_in(&bytes[batch]) > 0)
}

/// Returns where the consumer's log diverges from this one, if it does.
fn diverging(partition: &Partition, last_fetched: LeaderEpoch, offset: Offset) -> Option<Portion> {
    let log = partition.log();
    let (epoch, end) = match last_fetched == partition.leader_epoch() {
        // The log knows an epoch only once it has records from it.
        true => (last_fetched, log.accepted_end()),
        false => end_offset_for_client_epoch(partition, last_fetched),
    };
    (epoch < last_fetched || end < offset).then_some(Portion::Diverging(epoch, end))
}
