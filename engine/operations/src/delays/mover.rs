//! Moves a partition's records from its waiting log to its visible log when they are due.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, pending};
use millrace_delays::{Checkpoint, Delivery, Limits, Schedule, WaitingRecord};
use millrace_model::{
    BatchSpec, Companion, Compression, CompressionType, LeaderEpoch, LogId, Offset, Timestamp,
};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_runtime::{blocking, sleep};
use millrace_shard::metrics::{Counter, ShardMetrics};
use millrace_shard::notice::Notify;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_shard::{clock, join};

use super::checkpoints::Checkpoints;
use super::memory::MemoryShare;
use super::output::{OutputLog, check_epoch};
use super::{Movers, Statistics, reading, storage_error};

/// Maximum bytes that one step reads or delivers, unless a single batch or record is larger.
const STEP_BYTES: usize = 256 << 10;

/// A mover with at most this many unread records, in at most one step, reads without a permit. A
/// bulk load on another partition then does not delay it.
const FEW_RECORDS: u64 = 256;

/// Maximum size of a batch that is compressed on the shard instead of another thread.
const MAX_COMPRESSED_ON_SHARD: usize = 16 << 10;

/// Timers do not follow the wall clock, so a forward jump is noticed after at most this long.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// How long a transaction is open before the records behind it are searched for due ones, and the
/// pause between searches.
const BLOCKED_SCAN_DELAY: Duration = Duration::from_secs(2);

/// Covers the error of a log's size estimate beyond one segment.
const ESTIMATE_ERROR: u64 = 1 << 20;

/// A partition's schedule with its three logs.
pub(super) struct Mover {
    pub(super) schedule: RefCell<Schedule>,
    pub(super) waiting: Rc<Partition>,
    pub(super) visible: OutputLog,
    /// The schedule log.
    pub(super) schedule_log: OutputLog,
    pub(super) memory: MemoryShare,
    /// The end of the visible log, including a batch that is still being built.
    pub(super) delivered_end: Cell<Offset>,
    /// The total weight of the delivered records.
    pub(super) delivered_bytes: Cell<u64>,
    /// Notified when delivery may have new work that no log reports.
    pub(super) wake: Notify,
    /// Notified after each step of delivery.
    pub(super) stepped: Notify,
    /// The earliest known due time of the records that an open transaction holds back.
    blocked_due: Cell<Option<Timestamp>>,
}

/// A delivered batch that may not be committed yet.
struct InFlight {
    end: Offset,
    /// [`Mover::delivered_bytes`] before the batch.
    position: u64,
}

impl Mover {
    /// Loads the state that the previous leader left.
    pub(super) async fn load(
        shard: &Rc<Shard>,
        log: LogId,
        epoch: LeaderEpoch,
        memory: MemoryShare,
    ) -> Result<(Self, Checkpoints), Rejection> {
        let waiting = open(shard, log.companion(Companion::Waiting), epoch).await?;
        let schedule_log = open(shard, log.companion(Companion::Schedule), epoch).await?;
        let schedule_log = OutputLog::new(schedule_log, epoch);
        let visible = OutputLog::new(open(shard, log, epoch).await?, epoch);
        schedule_log
            .wait_until_committed(schedule_log.end())
            .await?;
        visible.wait_until_committed(visible.end()).await?;
        // After an unclean election, later epochs may have given the same tickets to other records.
        let end_of = |epoch| waiting.log().end_offset_for_epoch(epoch).1;
        let mut checkpoint = Checkpoint::default();
        if let Some((last, epoch)) = reading::last_checkpoint(&schedule_log.partition).await? {
            checkpoint = last;
            checkpoint.truncate(end_of(epoch));
            let (_, visible_end) = visible.partition.log().end_offset_for_epoch(epoch);
            checkpoint.visible_end = checkpoint.visible_end.min(visible_end);
        }
        let last = reading::last_cursor(&visible.partition, checkpoint.visible_end).await?;
        if let Some((cursor, epoch)) = last {
            checkpoint.cursor.merge(&cursor, end_of(epoch));
        }
        visible
            .partition
            .delays()
            .set_checkpointed_end(checkpoint.visible_end);
        let checkpoints = Checkpoints::new(&checkpoint, &schedule_log);
        let mover = Self {
            schedule: RefCell::new(Schedule::new(checkpoint)),
            delivered_end: Cell::new(visible.end()),
            delivered_bytes: Cell::new(0),
            wake: Notify::default(),
            stepped: Notify::default(),
            blocked_due: Cell::default(),
            waiting,
            visible,
            schedule_log,
            memory,
        };
        mover.report();
        Ok((mover, checkpoints))
    }

    /// Delivers records until a log fails or the leadership ends.
    pub(super) async fn run(&self, shard: &Shard) -> Result<Infallible, Rejection> {
        let (movers, metrics) = (shard.service::<Movers>(), shard.metrics());
        let (mut in_flight, mut time_slice) = (VecDeque::new(), TimeSlice::default());
        loop {
            let changed = or(self.waiting.changed(), self.wake.notified());
            let has_pages = self.read_pages().await?;
            let has_delivered = self.deliver(&mut in_flight, metrics).await?;
            let has_input = self.read_input().await?;
            self.report();
            movers.reclaim_memory();
            match has_pages || has_delivered || has_input {
                true => time_slice.proceed().await,
                false => {
                    time_slice
                        .wait_for(or(changed, self.wait_for_deadline()))
                        .await
                }
            }
        }
    }

    /// Finds the due times behind long transactions, which the schedule does not see.
    pub(super) async fn watch_blocked(&self) -> Result<Infallible, Rejection> {
        loop {
            let stable = self.waiting.stable_end();
            if stable >= self.waiting.readable_end() {
                self.waiting.changed().await;
                continue;
            }
            sleep(BLOCKED_SCAN_DELAY).await;
            let (mut next, mut time_slice) = (stable, TimeSlice::default());
            while self.waiting.stable_end() == stable {
                let (end, known_due) = (self.waiting.readable_end(), self.blocked_due.get());
                if next >= end || known_due.is_some_and(|due| due <= clock::timestamp()) {
                    sleep(BLOCKED_SCAN_DELAY).await;
                    continue;
                }
                let _permit = self.memory.read_permit().await;
                if self.waiting.stable_end() != stable {
                    break;
                }
                let input = reading::input(&self.waiting, next..end, self.step_bytes()).await?;
                let due = input
                    .records
                    .iter()
                    .map(|it| it.key().due.max(input.append_time));
                self.blocked_due.set(due.chain(known_due).min());
                next = input.end;
                time_slice.proceed().await;
            }
            self.blocked_due.set(None);
        }
    }

    /// Drops the pages beyond this mover's limit, and requests a spill if one is needed.
    pub(super) fn shrink(&self) {
        let (limits, mut schedule) = (self.limits(), self.schedule.borrow_mut());
        schedule.evict_pages(&limits);
        self.memory.set_used(schedule.memory());
        if schedule.needs_spill(&limits, 0) {
            self.stepped.notify();
        }
    }

    pub(super) fn limits(&self) -> Limits {
        Limits {
            memory: self.memory.limit(),
            run_bytes: self.memory.run_bytes(),
            slack_bytes: self.schedule_log.partition.log().settings().segment_bytes
                + ESTIMATE_ERROR,
        }
    }

    pub(super) fn statistics(&self) -> Statistics {
        let schedule = self.schedule.borrow();
        let (backlog, end) = (schedule.backlog(), self.waiting.high_watermark());
        let next_due_ms = backlog
            .next_due
            .into_iter()
            .chain(self.blocked_due.get())
            .min()
            .map(|due| due.0);
        let overdue_ms = next_due_ms.map_or(0, |due| clock::timestamp().0.saturating_sub(due));
        Statistics {
            log: self.visible.partition.id(),
            records: backlog.records + end.0.saturating_sub(schedule.next_ticket().0),
            bytes: self.waiting.delays().backlog_bytes(),
            late_ms: u64::try_from(overdue_ms).unwrap_or(0),
            next_due_ms,
            is_full: self.is_full(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.delays().is_backlog_full()
    }

    fn report(&self) {
        let schedule = self.schedule.borrow();
        self.memory.set_used(schedule.memory());
        self.waiting
            .delays()
            .set_backlog(schedule.backlog().bytes, schedule.next_ticket());
        self.stepped.notify();
    }

    async fn wait_for_deadline(&self) {
        let deadline = self.schedule.borrow().deadline();
        match deadline.and_then(clock::until) {
            Some(wait) => sleep(wait.min(MAX_SLEEP)).await,
            None => pending().await,
        }
    }

    fn step_bytes(&self) -> usize {
        STEP_BYTES.min(self.memory.in_flight_limit())
    }

    async fn read_input(&self) -> Result<bool, Rejection> {
        let from = self.schedule.borrow().next_ticket();
        let stop = self.schedule.borrow().wants_input(&self.limits());
        let end = stop.map_or(from, |stop| stop.min(self.waiting.stable_end()));
        if end <= from {
            return Ok(false);
        }
        let is_small = end.0 - from.0 <= FEW_RECORDS
            && self.waiting.log().estimate_len(from..end) <= STEP_BYTES as u64;
        let _permit = match is_small {
            true => None,
            false => {
                self.report();
                Some(self.memory.read_permit().await)
            }
        };
        let input = reading::input(&self.waiting, from..end, self.step_bytes()).await?;
        self.schedule.borrow_mut().add(input);
        Ok(true)
    }

    async fn read_pages(&self) -> Result<bool, Rejection> {
        let runs = self
            .schedule
            .borrow()
            .pages_to_load(clock::timestamp(), &self.limits());
        let reads = runs
            .iter()
            .map(|run| reading::page(&self.schedule_log.partition, run.page));
        for (run, page) in runs.iter().zip(join::all(reads, runs.len()).await) {
            self.schedule
                .borrow_mut()
                .add_page(*run, page?, &self.limits());
        }
        Ok(!runs.is_empty())
    }

    async fn deliver(
        &self,
        in_flight: &mut VecDeque<InFlight>,
        metrics: &ShardMetrics,
    ) -> Result<bool, Rejection> {
        let position = self.delivered_bytes.get();
        let must_commit = |batch: &mut InFlight| {
            batch.end <= self.visible.partition.high_watermark()
                || position - batch.position >= self.memory.in_flight_limit() as u64
        };
        while let Some(oldest) = in_flight.pop_front_if(must_commit) {
            self.visible.wait_until_committed(oldest.end).await?;
        }
        let deadline = self.schedule.borrow().deadline();
        if deadline.is_some_and(|deadline| deadline <= clock::timestamp()) {
            self.visible.wait_for_min_isr().await;
        }
        let max_message_bytes = self.visible.partition.log().settings().max_message_bytes as usize;
        let max_bytes = self.step_bytes().min(max_message_bytes);
        let delivery = self
            .schedule
            .borrow_mut()
            .deliver(clock::timestamp(), max_bytes);
        let Some(delivery) = delivery else {
            return Ok(false);
        };
        let count = delivery.records().len() as u64;
        let weight: usize = delivery.records().iter().map(WaitingRecord::weight).sum();
        let end = self.visible.end().plus(count);
        self.delivered_end.set(end);
        self.delivered_bytes.set(position + weight as u64);
        self.visible
            .append(self.build(delivery, weight).await?)
            .await?;
        in_flight.push_back(InFlight { end, position });
        metrics.add(Counter::DelayedDelivered, count);
        Ok(true)
    }

    async fn build(&self, delivery: Delivery, weight: usize) -> Result<Vec<u8>, Rejection> {
        let settings = self.visible.partition.log().settings();
        let (compression, level) = match settings.compression_type {
            CompressionType::Producer => (delivery.codec(), None),
            CompressionType::Codec(codec) => (codec, settings.compression_levels.of(codec)),
        };
        let spec = BatchSpec {
            compression,
            level,
            producer: None,
        };
        let max_on_shard = match compression {
            Compression::None => STEP_BYTES,
            _ => MAX_COMPRESSED_ON_SHARD,
        };
        let build = move || delivery.build(&spec).map_err(storage_error);
        match weight <= max_on_shard {
            true => build(),
            false => blocking(build).await,
        }
    }
}

/// Opens one of the partition's logs as its leader.
async fn open(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: LeaderEpoch,
) -> Result<Rc<Partition>, Rejection> {
    let partition = shard.partition(log).await?;
    partition.leadership().await;
    check_epoch(&partition, epoch)?;
    match partition.is_damaged() {
        true => Err(storage_error(format!(
            "the log {} is damaged",
            partition.name()
        ))),
        false => Ok(partition),
    }
}
