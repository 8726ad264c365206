//! Sends frames to a consumer within the shard's response budget, under a memory limit.
//!
//! A consumer has one stream per partition, and may stop reading any of them for any length of time.
//! A stream therefore acquires memory before each read, and releases it if the client does not
//! accept the data. It keeps only the header of the interrupted frame, and reads that frame again
//! when the client continues.
//!
//! **Invariant:** no stream holds memory for longer than one read plus twice [`MAX_HOLD`].

use std::slice;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{ErrorCode, FRAME_HEADER_LEN, FrameHeader, LogId};
use millrace_net::transport::SendStream;
use millrace_operations::operations::fetch::Cursor;
use millrace_runtime::sleep;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::pages::local_page::share;
use millrace_shard::pages::{Frames, Run};
use millrace_shard::shard::Shard;

use super::consume::RUN_LEN;
use super::quotas::QuotaMeter;
use super::stream::AbortReason;

/// One connection may hold the response budget divided by this, so that a consumer of many
/// partitions does not fill the queue ahead of all others.
const CONNECTION_SHARE: usize = 4;

/// How long a blocked stream initially keeps memory that another stream waits for.
const MIN_HOLD: Duration = Duration::from_millis(10);

/// How long a blocked stream keeps its memory in any case.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(1);

/// Bytes copied at a time while memory is short. An unacknowledged slice would keep its whole page
/// alive outside the budget.
const COPY_LEN: usize = 32 << 10;

/// Creates a connection's share of the response budget, if the broker has a memory limit.
pub(super) fn connection_budget(shard: &Shard) -> Option<MemoryBudget> {
    let share = shard.responses().limit() / CONNECTION_SHARE;
    let is_limited = shard.config().budgets.buffers.is_some();
    is_limited.then(|| MemoryBudget::new(share, usize::MAX))
}

/// The state of one consume stream between reads.
pub(super) struct Delivery {
    /// The budgets of the connection and of the shard, in the order of acquisition.
    budgets: [MemoryBudget; 2],
    checksum_seed: u32,
    /// The bytes to acquire for the next read.
    expected: usize,
    /// Grows on a slow link, where the same frames would otherwise be read many times.
    hold_time: Duration,
    partial: Option<PartialFrame>,
}

/// A frame of which the client has only the first bytes.
struct PartialFrame {
    header: FrameHeader,
    sent: usize,
}

impl Delivery {
    pub(super) fn new(shard: &Shard, connection_memory: MemoryBudget, log: LogId) -> Self {
        Self {
            budgets: [connection_memory, shard.responses().clone()],
            checksum_seed: log.checksum_seed(),
            expected: RUN_LEN,
            hold_time: MIN_HOLD,
            partial: None,
        }
    }

    /// Reads the next frames and sends as much of them as the client accepts in time.
    pub(super) async fn send_next(
        &mut self,
        cursor: &mut Cursor<'_>,
        send: &mut SendStream,
        quota: &QuotaMeter,
    ) -> Result<(), AbortReason> {
        let [connection_memory, shard_memory] = &self.budgets;
        let mut memory = [
            connection_memory.reserve(self.expected).await,
            shard_memory.reserve(self.expected).await,
        ];
        let runs = cursor.next(RUN_LEN).await.map_err(AbortReason::Reset)?;
        let len: usize = runs.iter().map(|run| run.range.len()).sum();
        self.expected = len.max(RUN_LEN);
        for permit in &mut memory {
            permit.resize(self.expected);
        }
        let start = self.resume_position(&runs)?;
        let end = self.write(&runs, start, send).await?;
        quota.spend(end - start);
        self.hold_time = match end < len && end - start < RUN_LEN / 2 {
            true => MAX_HOLD.min(2 * self.hold_time),
            false => MIN_HOLD,
        };
        let Some((run, at)) = locate(&runs, end) else {
            return Ok(());
        };
        let frames = run.batches().map(|batch| batch.start - FRAME_HEADER_LEN);
        let frame = frames.take_while(|frame| *frame <= at).last();
        let frame = frame.expect("a run starts with a frame");
        let (header, sent) = (self.header(run, frame)?, at + 1 - frame);
        cursor.rewind(header.base_offset);
        self.partial = Some(PartialFrame { header, sent });
        // Writing one more byte waits until the client accepts data again.
        let byte = Bytes::copy_from_slice(&run.as_bytes()[at..=at]);
        drop((runs, memory));
        Ok(send.write_chunk(byte).await?)
    }

    /// Returns the number of bytes at the start of `runs` that the client already has.
    fn resume_position(&mut self, runs: &[Run]) -> Result<usize, AbortReason> {
        match (self.partial.take(), runs.first()) {
            (None, _) => Ok(0),
            (Some(partial), Some(run)) if self.header(run, 0)? == partial.header => {
                Ok(partial.sent)
            }
            // Compaction has changed the frame. The client reopens the stream at its position.
            (Some(_), _) => Err(AbortReason::Reset(ErrorCode::RequestTimedOut)),
        }
    }

    /// Writes `runs` from byte `position` on, and returns the position that was reached.
    async fn write(
        &self,
        runs: &[Run],
        mut position: usize,
        send: &mut SendStream,
    ) -> Result<usize, AbortReason> {
        let started_at = millrace_runtime::now();
        let (mut remaining, mut at) = (runs, position);
        while let [run, later_runs @ ..] = remaining {
            if at >= run.range.len() {
                (remaining, at) = (later_runs, at - run.range.len());
                continue;
            }
            let rest = &run.as_bytes()[at..];
            let mut chunk = match self.is_memory_awaited() {
                true => Bytes::copy_from_slice(&rest[..rest.len().min(COPY_LEN)]),
                false => share(Frames(run.clone())).slice(at..),
            };
            let len = chunk.len();
            let timeout = async {
                sleep(self.hold_time).await;
                Ok(())
            };
            // A cancelled write leaves the unwritten bytes in `chunk`.
            or(send.write_all_chunks(slice::from_mut(&mut chunk)), timeout).await?;
            let written = len - chunk.len();
            (position, at) = (position + written, at + written);
            let is_blocking_others = written == 0 && self.is_memory_awaited();
            if is_blocking_others || millrace_runtime::elapsed(started_at) >= MAX_HOLD {
                break;
            }
        }
        Ok(position)
    }

    fn is_memory_awaited(&self) -> bool {
        self.budgets.iter().any(|budget| budget.waiters() > 0)
    }

    fn header(&self, run: &Run, at: usize) -> Result<FrameHeader, AbortReason> {
        FrameHeader::parse(&run.as_bytes()[at..], self.checksum_seed)
            .map_err(|error| AbortReason::Reset(error.code()))
    }
}

/// Returns the run that contains byte `position` of all runs, and the position within that run.
fn locate(runs: &[Run], mut position: usize) -> Option<(&Run, usize)> {
    for run in runs {
        if position < run.range.len() {
            return Some((run, position));
        }
        position -= run.range.len();
    }
    None
}
