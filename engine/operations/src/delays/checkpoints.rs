//! Writes a mover's schedule log concurrently with delivery, and deletes what a committed
//! checkpoint no longer needs.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_delays::{Checkpoint, Page, SortedSpill};
use millrace_model::{BatchBuilder, BatchSpec, Compression, Offset};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_runtime::{blocking, sleep};
use millrace_shard::clock;
use millrace_shard::partition::Partition;
use millrace_shard::shard::pace::discard;

use super::mover::Mover;
use super::output::OutputLog;
use super::{reading, storage_error};

/// A checkpoint follows a change after this long, or after this many delivered bytes. Both bound
/// the pages that a new leader reads in vain.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_BYTES: u64 = 8 << 20;

/// The size of a page. Larger pages need fewer reads, but more memory for each run.
const PAGE_BYTES: usize = 24 << 10;

/// A spill waits for the disk after this many bytes, so that other writes do not queue behind it.
const WRITE_BYTES: usize = 1 << 20;

/// Advancing a log start offset costs a write on every replica, so it is done only after this
/// long, to free this many bytes, or after the last run.
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const TRIM_BYTES: u64 = 16 << 20;

/// The writer of a schedule log, with the state at its last checkpoint.
pub(super) struct Checkpoints {
    visible_end: Offset,
    replay_from: Offset,
    /// The size of the schedule log from its first needed page.
    log_bytes: u64,
    /// Alternates, so that spilling memory and moving old runs cannot starve each other.
    prefers_memory: bool,
    trimmed_at: Instant,
}

impl Checkpoints {
    pub(super) fn new(checkpoint: &Checkpoint, schedule_log: &OutputLog) -> Self {
        let mut checkpoints = Self {
            visible_end: Offset::ZERO,
            replay_from: Offset::ZERO,
            log_bytes: 0,
            prefers_memory: false,
            trimmed_at: millrace_runtime::now(),
        };
        checkpoints.record_commit(checkpoint, schedule_log);
        checkpoints
    }

    /// Runs until a log fails or the leadership ends.
    pub(super) async fn run(mut self, mover: &Mover) -> Result<Infallible, Rejection> {
        loop {
            // The limits may have risen since reading was paused, so that no spill follows.
            mover.wake.notify();
            self.wait_until_due(mover).await;
            mover.schedule_log.wait_for_min_isr().await;
            if self.needs_spill(mover) {
                self.spill(mover).await?;
            }
            let checkpoint = mover
                .schedule
                .borrow()
                .checkpoint(mover.delivered_end.get());
            mover
                .visible
                .wait_until_committed(checkpoint.visible_end)
                .await?;
            let offset = mover.schedule_log.end();
            let batch = batch(Checkpoint::KEY, &checkpoint.encode(), Compression::None)?;
            mover.schedule_log.append(batch).await?;
            mover
                .schedule_log
                .wait_until_committed(mover.schedule_log.end())
                .await?;
            self.release(mover, &checkpoint, offset);
            self.record_commit(&checkpoint, &mover.schedule_log);
        }
    }

    fn record_commit(&mut self, checkpoint: &Checkpoint, schedule_log: &OutputLog) {
        let first = checkpoint.first_page().unwrap_or(schedule_log.end());
        self.visible_end = checkpoint.visible_end;
        self.replay_from = checkpoint.replay_from;
        self.log_bytes = schedule_log
            .partition
            .log()
            .estimate_len(first..schedule_log.end());
        self.prefers_memory = !self.prefers_memory;
    }

    async fn spill(&self, mover: &Mover) -> Result<(), Rejection> {
        let _permit = mover.memory.spill_permit().await;
        let limits = mover.limits();
        let begin = |log_bytes| mover.schedule.borrow().begin_spill(&limits, log_bytes);
        let memory_spill = self.prefers_memory.then(|| begin(0)).flatten();
        let Some(mut spill) = memory_spill.or_else(|| begin(self.log_bytes)) else {
            return Ok(());
        };
        let (sources, mut time_slice) = (spill.sources().to_vec(), TimeSlice::default());
        for offset in sources.iter().flat_map(|run| run.page.0..run.end.0) {
            if let Some(page) = reading::page(&mover.schedule_log.partition, Offset(offset)).await?
            {
                spill.add(page);
            }
            time_slice.proceed().await;
        }
        let spill = blocking(move || spill.sort(PAGE_BYTES)).await;
        let first_page = mover.schedule_log.end();
        write_pages(&mover.schedule_log, &spill).await?;
        mover.schedule.borrow_mut().finish_spill(&spill, first_page);
        mover.memory.set_used(mover.schedule.borrow().memory());
        mover.wake.notify();
        discard(spill.record_count(), spill);
        Ok(())
    }

    /// Releases what the committed checkpoint at `offset` no longer needs.
    fn release(&mut self, mover: &Mover, checkpoint: &Checkpoint, offset: Offset) {
        mover
            .visible
            .partition
            .delays()
            .set_checkpointed_end(checkpoint.visible_end);
        let has_emptied = self.log_bytes > 0 && checkpoint.runs.is_empty();
        let is_due = has_emptied || millrace_runtime::elapsed(self.trimmed_at) >= TRIM_INTERVAL;
        if is_due {
            self.trimmed_at = millrace_runtime::now();
        }
        let trim = |partition: &Partition, to| {
            let log = partition.log();
            let freed = log.estimate_len(log.log_start()..to);
            if is_due || freed >= TRIM_BYTES.min(log.settings().segment_bytes) {
                partition.truncator().advance_start(to);
            }
        };
        // One committed record remains, so that replicas can compare its epoch. A replica that
        // diverges at its log start offset would reset its log and lose its producer state.
        trim(
            &mover.waiting,
            Offset(checkpoint.replay_from.0.saturating_sub(1)),
        );
        trim(
            &mover.schedule_log.partition,
            checkpoint.first_page().unwrap_or(offset),
        );
    }

    /// Waits until a checkpoint is due. Has no timer while nothing changes.
    async fn wait_until_due(&self, mover: &Mover) {
        let due_at = mover.delivered_bytes.get() + INTERVAL_BYTES;
        let is_urgent = || self.needs_spill(mover) || mover.delivered_bytes.get() >= due_at;
        let has_changed = || {
            mover.delivered_end.get() != self.visible_end
                || mover.schedule.borrow().replay_from() != self.replay_from
        };
        let interval = async {
            wait_until(mover, has_changed).await;
            sleep(INTERVAL).await;
        };
        or(wait_until(mover, is_urgent), interval).await;
    }

    fn needs_spill(&self, mover: &Mover) -> bool {
        mover
            .schedule
            .borrow()
            .needs_spill(&mover.limits(), self.log_bytes)
    }
}

async fn wait_until(mover: &Mover, is_done: impl Fn() -> bool) {
    while !is_done() {
        mover.stepped.notified().await;
    }
}

/// Appends a spill's pages. It does not wait for followers, because a slow one would then block the
/// spills of other partitions.
async fn write_pages(schedule_log: &OutputLog, spill: &SortedSpill) -> Result<(), Rejection> {
    let mut time_slice = TimeSlice::default();
    for page in spill.pages() {
        schedule_log
            .append(batch(Page::KEY, &page, spill.codec())?)
            .await?;
        if schedule_log.partition.log().pending_bytes() >= WRITE_BYTES {
            time_slice
                .wait_for(schedule_log.wait_until_durable())
                .await?;
        }
        time_slice.proceed().await;
    }
    schedule_log.wait_until_durable().await
}

fn batch(key: &[u8], value: &[u8], compression: Compression) -> Result<Vec<u8>, Rejection> {
    let spec = BatchSpec {
        compression,
        ..BatchSpec::default()
    };
    let mut builder = BatchBuilder::new();
    let appended = builder.append(Some(key), Some(value), [], clock::timestamp());
    appended
        .and_then(|()| builder.build(&spec))
        .map_err(storage_error)
}
