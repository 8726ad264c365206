//! Lookups by timestamp in the store. A lookup reads the head, a page, an index and a block.

use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use std::time::Instant;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{BatchHeader, Offset, Timestamp};
use millrace_runtime::{Sleep, now, sleep};
use millrace_shard::pages::Run;
use millrace_shard::partition::Partition;
use millrace_shard::tasks;
use millrace_storage::ReadError;
use millrace_tier::{Entry, Seek, TierError};

use super::demand::Failures;
use super::{Access, RemoteLog, RemoteReader};
use crate::TieredPartition;

/// Bytes read at a time. It covers a block unless its frames are large.
const SEARCH_READ_LEN: usize = 256 << 10;

/// Maximum committed offsets of a partition whose timestamps are remembered.
const MAX_LAG_TIMES: usize = 64;

/// The start of an object or block that may contain a timestamp.
struct Candidate {
    base: Offset,
    /// Whether it spans so little time that its records need not be read.
    is_precise: bool,
}

impl RemoteReader<'_> {
    /// Searches the first block of `offsets` that may contain `time`. Returns the record, or the
    /// offset at which the search continues.
    pub(crate) async fn search(
        self,
        time: Timestamp,
        offsets: Range<Offset>,
        tolerance_ms: i64,
    ) -> Result<ControlFlow<(Offset, Timestamp), Offset>, ReadError> {
        let (from, end) = (offsets.start, offsets.end);
        let lookup = async |log: &RemoteLog| log.candidate(time, from, end, tolerance_ms).await;
        let candidate = Box::pin(self.look_up(lookup)).await?;
        let Some(candidate) = candidate.filter(|it| it.base < end) else {
            return Ok(ControlFlow::Continue(end));
        };
        let from = from.max(candidate.base).max(self.partition.log_start());
        if candidate.is_precise {
            return Ok(ControlFlow::Break((from, time)));
        }
        let runs = Box::pin(self.read_for_search(from)).await?;
        let found = self.partition.log().find_timestamp_in(&runs, time, from);
        let next = runs.last().map_or(from, |run| run.next);
        Ok(found.map_or(ControlFlow::Continue(next), ControlFlow::Break))
    }

    /// Returns the start of the block that contains `offset`, or `None` if the record has expired.
    pub(crate) async fn block_start(self, offset: Offset) -> Result<Option<Offset>, ReadError> {
        let lookup = async |log: &RemoteLog| {
            let head = log.head(offset.plus(1)).await?;
            if offset < self.partition.log_start() {
                return Ok(None);
            }
            let index = log.index(log.object_at(&head, offset).await?).await?;
            Ok(index
                .span(Seek::Offset(offset), 0)
                .map(|it| it.offsets.start.max(self.partition.log_start())))
        };
        Box::pin(self.look_up(lookup)).await
    }

    /// Returns the largest timestamp of the remote batches from the log start offset on.
    ///
    /// # Errors
    /// The store cannot be read.
    #[boxed]
    pub async fn largest_timestamp(&self) -> Result<Timestamp, ReadError> {
        let (mut from, end) = (self.partition.log_start(), self.partition.local_start());
        if from >= end {
            return Ok(Timestamp::NONE);
        }
        let (block_end, mut largest) = self
            .look_up(async |log| log.largest_after_block(from, end).await)
            .await?;
        while from < block_end.min(end) {
            let runs = self.read_for_search(from).await?;
            largest = runs
                .iter()
                .map(Run::max_timestamp)
                .fold(largest, Timestamp::max);
            from = runs
                .last()
                .map_or(from.plus(1), |run| run.next)
                .max(self.partition.log_start());
        }
        Ok(largest)
    }

    /// Returns the timestamp of a remote record, if it is known by `deadline`. The result is
    /// remembered, so monitoring the lag of a stopped group causes no further requests.
    #[boxed]
    pub async fn time_at(&self, offset: Offset, deadline: Instant) -> Option<Timestamp> {
        let cached = || {
            self.existing_state()?
                .lag_times
                .borrow()
                .get(&offset)
                .copied()
        };
        if cached().is_none() {
            start_time_lookup(self.partition.downgrade().upgrade()?, offset);
        }
        let lookup = async {
            while cached()?.is_none() {
                self.changed().await.ok()?;
            }
            cached()?
        };
        let timeout = async {
            Sleep::until(deadline).await;
            None
        };
        or(lookup, timeout).await
    }

    pub(crate) fn max_timestamp(self) -> Timestamp {
        match self.partition.source() {
            _ if self.partition.local_start() <= self.partition.log_start() => Timestamp::NONE,
            Some(source) => source.offsets().max_timestamp,
            None => self.partition.log().tier().newest,
        }
    }

    /// Returns no frames if retention has passed `from`.
    async fn read_for_search(self, from: Offset) -> Result<Vec<Run>, ReadError> {
        match self
            .partition
            .read(from..Offset(u64::MAX), SEARCH_READ_LEN, Access::Random)
            .await
        {
            Err(ReadError::OutOfRange { .. }) if from < self.partition.log_start() => {
                Ok(Vec::new())
            }
            read => Ok(read?.runs),
        }
    }

    /// Repeats a lookup in the catalog until it succeeds or its error must be reported.
    async fn look_up<T>(
        self,
        lookup: impl AsyncFn(&RemoteLog) -> Result<T, TierError>,
    ) -> Result<T, ReadError> {
        let failures = Failures::default();
        loop {
            let (remote, started_at) = (self.state(), now());
            let pause = match self.unless_closed(lookup(remote)).await? {
                Ok(found) => return Ok(found),
                Err(error) => failures.add(remote, error, started_at),
            };
            failures.check()?;
            self.unless_closed(sleep(pause)).await?;
        }
    }
}

impl RemoteLog {
    async fn candidate(
        &self,
        time: Timestamp,
        mut from: Offset,
        end: Offset,
        tolerance_ms: i64,
    ) -> Result<Option<Candidate>, TierError> {
        let is_precise =
            |before: Timestamp| (1..tolerance_ms).contains(&time.0.saturating_sub(before.0));
        let head = self.head(end).await?;
        while let Some(found) = self.locate(&head, Seek::Time { time, from }).await?
            && found.entry.base() < end
        {
            if is_precise(found.previous_time) {
                return Ok(Some(Candidate {
                    base: found.entry.base(),
                    is_precise: true,
                }));
            }
            let index = self.index(found.entry).await?;
            if let Some(span) = index.span(Seek::Time { time, from }, 0) {
                let base = span.offsets.start;
                let previous = index.blocks.iter().rfind(|it| it.base < base);
                return Ok(Some(Candidate {
                    base,
                    is_precise: previous.is_some_and(|it| is_precise(it.max_timestamp)),
                }));
            }
            from = found.entry.end;
        }
        Ok(None)
    }

    /// Returns the end of the block that contains `from`, and the largest timestamp after it.
    async fn largest_after_block(
        &self,
        from: Offset,
        end: Offset,
    ) -> Result<(Offset, Timestamp), TierError> {
        let head = self.head(end).await?;
        let from = from.max(head.log_start);
        let (mut entries, mut largest) = (Rc::<[Entry]>::from(&*head.entries), Timestamp::NONE);
        loop {
            let later = entries.iter().filter(|it| it.base() >= from);
            largest = later
                .map(|it| it.max_timestamp)
                .fold(largest, Timestamp::max);
            let Some(&first) = entries.iter().find(|it| it.base() < from && from < it.end) else {
                return Ok((from, largest));
            };
            if !first.is_page() {
                let index = self.index(first).await?;
                let later = &index.blocks[index.blocks.partition_point(|it| it.base < from)..];
                largest = later
                    .iter()
                    .map(|it| it.max_timestamp)
                    .fold(largest, Timestamp::max);
                return Ok((later.first().map_or(first.end, |it| it.base), largest));
            }
            entries = self.page(first.id).await?;
        }
    }
}

fn start_time_lookup(partition: Rc<Partition>, offset: Offset) {
    let remote = Rc::clone(partition.remote().state());
    {
        let mut times = remote.lag_times.borrow_mut();
        if times.len() >= MAX_LAG_TIMES {
            times.retain(|_, time| time.is_none());
        }
        if times.len() >= MAX_LAG_TIMES {
            return;
        }
        times.insert(offset, None);
    }
    tasks::catch_up_detached(async move {
        let read = partition
            .read(offset..Offset(u64::MAX), 0, Access::Random)
            .await;
        match read.ok().and_then(|read| time_of(&read.runs, offset)) {
            Some(time) => remote.lag_times.borrow_mut().insert(offset, Some(time)),
            None => remote.lag_times.borrow_mut().remove(&offset),
        };
        remote.changed.notify();
    });
}

/// Returns the timestamp of the record at `offset`, from the header of the first batch of `runs`.
pub fn time_of(runs: &[Run], offset: Offset) -> Option<Timestamp> {
    let run = runs.first()?;
    let header = BatchHeader::parse(&run.as_bytes()[run.batches().next()?]).ok()?;
    Some(
        match header.base_offset >= offset && !header.attributes.has_delete_horizon() {
            true => header.base_timestamp,
            false => header.max_timestamp,
        },
    )
}
