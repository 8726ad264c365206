//! Sequential reads of a partition, for consumers that have records pushed to them.

use std::rc::Rc;
use std::time::Instant;

use futures_lite::future::or;
use millrace_model::{ErrorCode, FRAME_HEADER_LEN, LeaderEpoch, Offset};
use millrace_replication::Rejection;
use millrace_services::TieredPartition;
use millrace_services::remote::RecordLocation;
use millrace_shard::pages::Run;
use millrace_shard::partition::{Partition, high_watermark_unknown};
use millrace_shard::shard::Shard;
use millrace_storage::AbortedTransaction;

use super::aborted::{aborted_if_any, without_aborted};
use super::check_offset;
use crate::log_io::{Source, headers, may_stall, read_error_code, refresh_offsets, try_read};
use crate::operations::readers::{ConsumeOptions, Isolation, ReadSource};
use crate::operations::records::{Position, locate};

/// The start position of a consumer and the log's range.
#[derive(Clone, Copy, Debug)]
pub struct CursorStart {
    pub start: Offset,
    pub log_start: Offset,
    /// The offset at which a consumer that reads to the current end stops.
    pub end: Offset,
}

/// Resolves a consumer's start position.
///
/// # Errors
/// The position is not in the log or can be resolved only by the leader, or a new leader does not
/// know the high watermark yet.
pub async fn open(
    partition: &Partition,
    from: Position,
    options: ConsumeOptions,
) -> Result<CursorStart, Rejection> {
    refresh_offsets(partition).await?;
    let start = match (options.source, from) {
        (ReadSource::Leader, from) => find_start(partition, from, options.isolation).await?,
        (ReadSource::InSync, Position::At(offset)) => offset,
        // Only the leader knows the authoritative start and end of the log.
        (ReadSource::InSync, _) => {
            let message =
                "reading from a follower requires an explicit offset; look it up on the leader";
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
    };
    // A lower end would reject a consumer that is further ahead, and stop a read to the end too
    // early.
    let advertised_end = partition
        .advertised_end()
        .or_else(|| {
            // The end stays unknown until a replica returns, but the committed records are readable.
            let known = partition.high_watermark();
            (partition.is_below_min_in_sync() && start < known).then(|| known.plus(1))
        })
        .ok_or_else(high_watermark_unknown)?;
    check_offset(partition, start, advertised_end)?;
    // A transaction may stay open for a long time.
    let committed = partition.high_watermark();
    let stable = partition.log().last_stable_offset(committed);
    let is_held_back = options.isolation == Isolation::Committed && stable < committed;
    Ok(CursorStart {
        start,
        log_start: partition.log_start(),
        end: if is_held_back { stable } else { advertised_end },
    })
}

/// Resolves a position to an offset. Returns the end if no record is as recent as the requested
/// timestamp.
async fn find_start(
    partition: &Partition,
    from: Position,
    isolation: Isolation,
) -> Result<Offset, Rejection> {
    partition.check_leader()?;
    let found = match locate(partition, from, isolation).await? {
        Some(found) => Some(found),
        None => locate(partition, Position::Latest, isolation).await?,
    };
    let (offset, _) = found.expect("every log has an end");
    Ok(offset)
}

/// A consumer's position in a log.
pub struct Cursor<'a> {
    shard: &'a Rc<Shard>,
    partition: &'a Rc<Partition>,
    options: ConsumeOptions,
    start: Offset,
    position: Offset,
    /// The metrics include the frames before this offset.
    counted_end: Offset,
    /// The leader epoch in which the cursor was created.
    leader_epoch: Option<LeaderEpoch>,
    /// `Device` if a read has needed the device since the consumer was last at the end.
    source: Source,
    /// Whether the last read was given up because the disk had stalled.
    is_stalled: bool,
}

impl<'a> Cursor<'a> {
    pub fn new(
        shard: &'a Rc<Shard>,
        partition: &'a Rc<Partition>,
        start: Offset,
        options: ConsumeOptions,
    ) -> Self {
        Self {
            shard,
            partition,
            options,
            start,
            position: start,
            counted_end: Offset::ZERO,
            leader_epoch: partition.leading_epoch(),
            source: Source::Memory,
            is_stalled: false,
        }
    }

    /// Waits until there is data to read. If it had to wait, returns when the data became readable.
    ///
    /// # Errors
    /// This replica may no longer be read from, or the next records are lost.
    pub async fn wait_until_readable(&mut self) -> Result<Option<Instant>, ErrorCode> {
        let mut waited = false;
        loop {
            let changed = self.partition.changed();
            self.check_replica()?;
            if self.is_stalled && self.partition.directory().is_stalled() {
                or(
                    changed,
                    self.shard
                        .directories()
                        .until_responsive(&self.partition.directory()),
                )
                .await;
                continue;
            }
            self.partition.remote().poll_source();
            // Waiting here keeps a slow store from holding the memory of a send.
            let location = self.partition.remote().prepare_read(self.position);
            if location.map_err(|error| read_error_code(self.partition, &error))?
                == RecordLocation::Loading
            {
                changed.await;
                continue;
            }
            // Reading past the damage in a damaged log reports the error.
            if self.position < self.options.isolation.end(self.partition)
                || self.partition.is_damaged()
            {
                break;
            }
            waited = true;
            self.source = Source::Memory;
            changed.await;
        }
        // A consumer that reaches lost records gets an error; one that starts there skips them.
        if self.position > self.start && self.partition.is_lost_at(self.position) {
            return Err(ErrorCode::CorruptMessage);
        }
        Ok((waited && !self.partition.is_read_only()).then(|| self.partition.readable_since()))
    }

    /// Reads the next frames: up to `limit` bytes, or a single larger frame. Returns none if the
    /// disk stalls, so that the caller releases its memory and waits in [`Self::wait_until_readable`].
    ///
    /// # Errors
    /// The log start offset has moved past the position, or the log cannot be read.
    pub async fn next(&mut self, limit: usize) -> Result<Vec<Run>, ErrorCode> {
        let (shard, partition) = (self.shard, self.partition);
        let request = ReadRequest {
            from: self.position,
            limit,
            isolation: self.options.isolation,
            source: self.source,
        };
        let read = if may_stall(shard, partition, self.position) {
            let (owner, owned) = (Rc::clone(shard), Rc::clone(partition));
            let pending_read = Box::pin(async move { request.run(&owner, &owned).await });
            shard
                .directories()
                .unless_stalled(partition, pending_read)
                .await
        } else {
            Some(request.run(shard, partition).await)
        };
        self.is_stalled = read.is_none();
        let Some((runs, aborted, source)) = read.transpose()? else {
            return Ok(Vec::new());
        };
        self.source = source;
        for run in &runs {
            self.count(run);
            self.position = run.next;
        }
        Ok(without_aborted(runs, &aborted))
    }

    /// Makes the next read start again with the frame at `base`, which the last read returned.
    pub fn rewind(&mut self, base: Offset) {
        self.position = base.max(self.start);
    }

    /// Adds the frames that are read for the first time to the metrics.
    fn count(&mut self, run: &Run) {
        if run.base >= self.counted_end {
            self.partition.count_consumed(run);
        } else if let Some((at, first)) =
            headers(run).find(|(_, it)| it.base_offset >= self.counted_end)
        {
            let rest = Run {
                range: run.range.start + at - FRAME_HEADER_LEN..run.range.end,
                base: first.base_offset,
                ..run.clone()
            };
            self.partition.count_consumed(&rest);
        }
        self.counted_end = self.counted_end.max(run.next);
    }

    fn check_replica(&self) -> Result<(), ErrorCode> {
        match self.options.source {
            ReadSource::Leader if self.partition.leading_epoch() == self.leader_epoch => Ok(()),
            ReadSource::Leader => Err(ErrorCode::NotLeaderOrFollower),
            ReadSource::InSync => {
                let in_sync = self.options.source.check(self.shard, self.partition.id());
                in_sync.map_err(|rejection| rejection.code)
            }
        }
    }
}

/// One read of a [`Cursor`]. It outlives the cursor if the disk stalls.
struct ReadRequest {
    from: Offset,
    limit: usize,
    isolation: Isolation,
    source: Source,
}

impl ReadRequest {
    /// Returns the frames, their aborted transactions, and the source for the next read.
    async fn run(
        mut self,
        shard: &Shard,
        partition: &Rc<Partition>,
    ) -> Result<(Vec<Run>, Vec<AbortedTransaction>, Source), ErrorCode> {
        loop {
            let range = self.from..self.isolation.end(partition);
            let Some((read, source)) =
                try_read(shard, partition, range, self.limit, self.source).await?
            else {
                partition
                    .remote()
                    .changed()
                    .await
                    .map_err(|error| error.code())?;
                continue;
            };
            if source == Source::Device {
                self.source = source;
            }
            let aborted = match self.isolation {
                Isolation::Committed => aborted_if_any(partition, &read).await?,
                Isolation::Uncommitted => Some(Vec::new()),
            };
            if let Some(aborted) = aborted {
                return Ok((read.runs, aborted, self.source));
            }
        }
    }
}
