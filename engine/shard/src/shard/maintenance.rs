//! Periodic work: flushing cached writes, rolling and retention of open logs, retention of unopened
//! logs, disconnecting stalled clients, and per-minute snapshots of latencies.
//!
//! As in Kafka, log age and size are checked every `log.retention.check.interval.ms`; until then,
//! expired records stay readable. Only a device that is low on space cannot wait. In that case a
//! log is trimmed whenever it fills a segment, so that the next segment reuses the file; if the
//! disk is full, all logs are trimmed.
//!
//! All open logs share one timer, set to the earliest deadline
//! ([`Deadlines`]); a log reports when it gets an earlier one. While
//! no log is open and no client transfer is in progress, only the slow scan of unopened logs has a
//! timer.

use millrace_runtime::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_latency::history::STEP_MS;
use millrace_model::{LogId, ShardId, Timestamp, TopicSettings};
use millrace_net::TimeSlice;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::sleep;

use super::Shard;
use super::compaction::CompactionSchedule;
use super::deadlines::Deadlines;
use super::rounds::Rounds;
use crate::clock;
use crate::metrics::{Counter, MINUTE};
use crate::partition::{Directory, Partition};
use crate::stall;

/// An unused log is opened when its retention is due, and at least this often for compaction.
/// Opening may scan a segment.
const UNOPENED_CHECK_INTERVAL_MS: i64 = 60 * 60 * 1000;

/// Retry delay in milliseconds for a log that is still overdue after maintenance. An immediate
/// retry would be a busy loop.
const OVERDUE_RETRY_MS: i64 = 100;

/// Average pause between two unopened logs of a shard, so that the scans never saturate a core.
const UNOPENED_PAUSE: Duration = Duration::from_millis(100);

/// The device is low on space when less than its size divided by this is free.
const LOW_SPACE_DIVISOR: u64 = 20;

/// With segments of this size, retention runs after each roll, so that the next segment reuses the
/// deleted file. Smaller ones would spend more on the deletion than their writes gain.
const MIN_REUSED_SEGMENT_BYTES: u64 = 16 << 20;

/// A log that hit a full disk rechecks at this interval, and resumes when `RESUME_FREE_BYTES` bytes are
/// free.
const SPACE_CHECK_INTERVAL_MS: i64 = 1_000;
const RESUME_FREE_BYTES: u64 = 4 << 20;

/// The maintenance work that is due on a shard.
#[derive(Default)]
pub struct MaintenanceSchedule {
    /// The deadlines of the open logs.
    deadlines: Deadlines,
    /// Requests for a full round.
    rounds: Rounds,
    compactions: CompactionSchedule,
}

impl MaintenanceSchedule {
    /// Schedules a check of a log at `deadline`, unless an earlier one is scheduled.
    pub fn record_deadline(&self, log: LogId, deadline: Timestamp) {
        self.deadlines.record(log, deadline);
    }

    /// Requests a full round, and waits until it has ended.
    pub async fn run_round(&self) {
        self.rounds.run_round().await;
    }

    /// Returns the logs that are due for compaction.
    pub(super) fn due_for_compaction(&self) -> &CompactionSchedule {
        &self.compactions
    }
}

/// Maintains the open logs. Never returns.
pub(super) async fn maintain_open_logs(shard: Rc<Shard>) {
    let mut next_round = millrace_runtime::now() + shard.config().log_retention_check.0;
    loop {
        let earlier_deadline = or(
            shard.maintenance.deadlines.earlier_deadline(),
            shard.config.changed(),
        );
        let earlier_deadline = or(earlier_deadline, shard.maintenance.rounds.requested());
        let requested = shard.maintenance.rounds.begin();
        let now = millrace_runtime::now();
        let interval = shard.config().log_retention_check.0;
        // The interval may have been shortened.
        next_round = next_round.min(now + interval);
        let is_round = now >= next_round;
        if is_round {
            next_round = now + interval;
        }
        let is_round = is_round || requested.is_some() || take_disk_full(&shard);
        let logs = if is_round {
            shard.partitions.all_open()
        } else {
            take_due(&shard)
        };
        let mut time_slice = TimeSlice::default();
        for partition in logs {
            let activity = Work::Retention.on(partition.id());
            let task = named(
                activity,
                maintain_unless_stalled(&shard, &partition, is_round),
            );
            time_slice.wait_for(task).await;
            time_slice.proceed().await;
        }
        shard.maintenance.rounds.end(requested);
        match time_until_due(&shard, next_round) {
            Some(wait) => or(sleep(wait), earlier_deadline).await,
            None => {
                // The deadline of a closed log would suppress the wake-up for the next open one.
                shard.maintenance.deadlines.clear();
                earlier_deadline.await;
                // The first log to be opened also gets a full interval.
                next_round = next_round.max(millrace_runtime::now() + interval);
            }
        }
    }
}

fn take_due(shard: &Shard) -> Vec<Rc<Partition>> {
    // Reading all clocks detects a backward step, after which no deadline would be due.
    let now = shard.clock.now().wall;
    let due = shard.maintenance.deadlines.take_due(now).into_iter();
    let open = due.filter_map(|log| {
        let partition = shard.partitions.open(log);
        if partition.is_none() {
            shard
                .maintenance
                .deadlines
                .record_next_deadline(log, None, now);
        }
        partition
    });
    open.collect()
}

/// Returns the time until the next deadline or round, or `None` if no log is open.
fn time_until_due(shard: &Shard, next_round: Instant) -> Option<Duration> {
    if !shard.partitions.has_open() {
        return None;
    }
    let until_round = next_round.saturating_duration_since(millrace_runtime::now());
    let Some(nearest) = shard.maintenance.deadlines.earliest() else {
        return Some(until_round);
    };
    let until_nearest = clock::until(nearest).unwrap_or(until_round);
    Some(until_nearest.min(until_round))
}

/// Like [`maintain_if_due`], but a stalled disk does not delay the logs on the others.
async fn maintain_unless_stalled(shard: &Rc<Shard>, partition: &Rc<Partition>, is_round: bool) {
    if !shard.directories().has_multiple() {
        return maintain_if_due(shard, partition, is_round).await;
    }
    let (owner, owned) = (Rc::clone(shard), Rc::clone(partition));
    let work = Box::pin(async move { maintain_if_due(&owner, &owned, is_round).await });
    if partition.directory().is_stalled()
        || shard
            .directories()
            .unless_stalled(partition, work)
            .await
            .is_none()
    {
        let retry = Timestamp(clock::timestamp().0.saturating_add(SPACE_CHECK_INTERVAL_MS));
        let deadlines = &shard.maintenance.deadlines;
        deadlines.record_next_deadline(partition.id(), Some(retry), retry);
    }
}

/// Maintains a log if its deadline has passed or this is a retention round, and records its next
/// deadline.
async fn maintain_if_due(shard: &Rc<Shard>, partition: &Rc<Partition>, is_round: bool) {
    let log = partition.log();
    let space = || partition.directory().state().space();
    let tiering = &shard.storage_services.tiering;
    tiering.start_uploads(shard, partition);
    let deadline = log.next_deadline();
    let was_full = log.is_out_of_space();
    let needs_space = || {
        log.settings().segment_bytes >= MIN_REUSED_SEGMENT_BYTES
            || space().is_some_and(|it| it.usable < it.total / LOW_SPACE_DIVISOR)
    };
    if is_round || log.exceeds_retention_size() && needs_space() {
        maintain(shard, partition).await;
    } else if deadline.is_some_and(|deadline| deadline <= clock::timestamp()) {
        partition
            .writer()
            .settle_during(log.maintain_due(clock::timestamp()))
            .await;
        partition.settle();
        partition.writer().write();
    }
    let is_full = log.is_out_of_space();
    let recycled_bytes = || partition.directory().storage().stats().recycled_bytes;
    if is_full
        || is_round
            && recycled_bytes() > 0
            && space().is_some_and(|it| it.usable < recycled_bytes())
    {
        super::spare_files::release_all(shard);
    }
    if is_full && space().is_none_or(|it| it.usable >= RESUME_FREE_BYTES) {
        log.on_space_available();
        partition.settle();
        partition.writer().write();
    }
    if was_full || is_full {
        // Requeue it for destaging: it has left the journal's queue, and accepts no writes while
        // the journal holds too much of its data.
        partition.journal().queue_if_journaled();
    }
    partition.repair().start_if_needed();
    tiering.start_verification(shard, partition);
    shard.maintenance.compactions.schedule_if_due(partition);
    let now = clock::timestamp();
    let check = Timestamp(now.0.saturating_add(SPACE_CHECK_INTERVAL_MS));
    let check = log.is_out_of_space().then_some(check);
    let deadline = log.next_deadline().into_iter().chain(check).min();
    let not_before = match deadline {
        Some(deadline) if deadline <= now => Timestamp(now.0.saturating_add(OVERDUE_RETRY_MS)),
        _ => now,
    };
    shard
        .maintenance
        .deadlines
        .record_next_deadline(partition.id(), deadline, not_before);
}

/// Applies retention to one log.
async fn maintain(shard: &Shard, partition: &Rc<Partition>) {
    let (log, now) = (partition.log(), clock::timestamp());
    let tiering = &shard.storage_services.tiering;
    let maintained = match log.settings().tiers() && tiering.evicts_early(shard, partition.id()) {
        true => {
            partition
                .writer()
                .settle_during(log.evict_uploaded(now))
                .await
        }
        false => partition.writer().settle_during(log.maintain(now)).await,
    };
    partition.tier().check_remote_retention();
    if maintained.records > 0 {
        let start = partition.log().log_start();
        millrace_log::info!(
            partition = partition.name(),
            from = start.0 - maintained.records,
            to = start.0 - 1,
            records = maintained.records,
            why = maintained.cause.text(),
            "records removed"
        );
    }
    shard
        .metrics
        .add(Counter::SegmentsRemoved, maintained.removed as u64);
    // Called for its side effect: it logs a transaction that has been open too long.
    let _ = partition
        .blocking_transaction(
            shard.config().transaction_max_timeout.0,
            shard.clock.expiry(),
        )
        .await;
    partition.settle();
    partition.writer().write();
}

/// Removes the leftovers of deleted topics from a directory, then periodically applies retention to
/// its unopened logs until it fails.
pub(super) async fn maintain_unopened_logs(shard: Rc<Shard>, directory: Rc<Directory>) {
    // Before joining, the image may lack existing topics, whose logs would be mistaken for
    // leftovers.
    shard.joined().wait().await;
    shard.deleted_logs().remove_leftovers(&directory).await;
    let mut closed_logs: HashMap<LogId, ClosedLogSchedule> = HashMap::default();
    let pause = UNOPENED_PAUSE * shard.directories().all().len() as u32;
    let is_in_directory = |id| {
        shard
            .directories()
            .of(id)
            .is_none_or(|it| it.index() == directory.index())
    };
    while directory.is_online() {
        reserve_for_eviction(&shard, &directory).await;
        sleep_check_interval(&shard).await;
        let on_disk = match directory.storage().directories().await {
            Ok(on_disk) => on_disk,
            Err(error) => {
                millrace_log::warn!(%error, "retention could not list the logs");
                continue;
            }
        };
        let mut before = std::mem::take(&mut closed_logs);
        for id in on_disk
            .into_iter()
            .filter(|id| shard.owns(*id) && is_in_directory(*id))
        {
            if shard.partitions.is_in_use(id) || !shard.metadata.has_replica(id) {
                continue;
            }
            let Ok(settings) = shard.metadata.settings(id) else {
                continue;
            };
            let evicts_early =
                settings.tiers() && shard.storage_services.tiering.evicts_early(&shard, id);
            let is_known = |closed: &ClosedLogSchedule| {
                closed.is_pending(shard.clock.expiry())
                    && Rc::ptr_eq(&closed.settings, &settings)
                    && (closed.evicts_early || !evicts_early)
            };
            if let Some(closed) = before.remove(&id).filter(is_known) {
                closed_logs.insert(id, closed);
                continue;
            }
            let due = maintain_unopened(&shard, id).await;
            closed_logs.insert(
                id,
                ClosedLogSchedule {
                    due,
                    settings,
                    evicts_early,
                },
            );
            sleep(pause).await;
        }
    }
}

/// Creates or renews the reserve of a directory, if this broker has a store.
async fn reserve_for_eviction(shard: &Rc<Shard>, directory: &Rc<Directory>) {
    if shard.id() == ShardId(0)
        && shard.storage_services.tiering.has_bucket()
        && directory
            .state()
            .space()
            .is_none_or(|it| it.usable >= RESUME_FREE_BYTES)
        && shard.directories().check_mounted(directory).await.is_ok()
        && let Err(error) = directory.storage().reserve_for_eviction().await
    {
        millrace_log::debug!(%error, "cannot reserve space for eviction");
    }
}

/// Sleeps for `log.retention.check.interval.ms`, following changes to that setting.
async fn sleep_check_interval(shard: &Shard) {
    let started_at = millrace_runtime::now();
    loop {
        let changed = shard.config.changed();
        let end = started_at + shard.config().log_retention_check.0;
        let remaining = end.saturating_duration_since(millrace_runtime::now());
        if remaining.is_zero() {
            return;
        }
        or(sleep(remaining), changed).await;
    }
}

/// The retention schedule of a closed log.
struct ClosedLogSchedule {
    /// The expiry time at which to check the log again, unless its topic's settings change.
    due: Timestamp,
    settings: Rc<TopicSettings>,
    /// Whether the last check evicted all uploaded segments.
    evicts_early: bool,
}

impl ClosedLogSchedule {
    /// A check is never scheduled further ahead than the interval, unless the clock was set back.
    fn is_pending(&self, expiry: Timestamp) -> bool {
        (1..=UNOPENED_CHECK_INTERVAL_MS).contains(&self.due.0.saturating_sub(expiry.0))
    }
}

/// Opens a log to apply retention. Returns the expiry time at which it is next due.
pub async fn maintain_unopened(shard: &Rc<Shard>, id: LogId) -> Timestamp {
    let latest_check = Timestamp(
        shard
            .clock
            .expiry()
            .0
            .saturating_add(UNOPENED_CHECK_INTERVAL_MS),
    );
    // The error is already logged, and the next check tries again.
    let Ok(partition) = shard.replica(id).await else {
        return shard.clock.expiry();
    };
    let tiering = &shard.storage_services.tiering;
    tiering.start_uploads(shard, &partition);
    maintain(shard, &partition).await;
    let uploads = tiering.next_due(shard, &partition);
    let has_uploads = uploads.is_some_and(|due| due <= shard.clock.expiry());
    let due = partition
        .log()
        .retention_due()
        .into_iter()
        .chain(uploads)
        .min();
    // Keep a log with a fault open, because closing it would discard the fault's record.
    if !shard.maintenance.compactions.schedule_if_due(&partition)
        && !partition.has_problem()
        && !has_uploads
        && partition.log().unconfirmed_eviction().is_none()
    {
        partition.log().release_spares().await;
        shard.partitions.close_unused(&partition);
    }
    due.map_or(latest_check, |due| due.min(latest_check))
}

/// Returns whether a log has hit a full disk since the last call.
fn take_disk_full(shard: &Shard) -> bool {
    let context = shard.replicas.get();
    context.is_some_and(|context| context.problems.take_disk_full())
}

/// Disconnects slow clients when other tasks need their memory. Never returns.
pub(super) async fn sweep_stalled(shard: Rc<Shard>) {
    loop {
        shard.stalls().transfer_started().await;
        sleep(stall::SWEEP_INTERVAL).await;
        let awaits_memory = || shard.services.iter().any(|service| service.awaits_memory());
        shard.budgets.sweep_stalled(awaits_memory);
    }
}

/// Takes a snapshot of the latencies every minute while there is activity. Never returns.
pub(super) async fn snapshot_every_minute(shard: Rc<Shard>) {
    let latencies = shard.metrics.latencies();
    loop {
        latencies.wait_for_new_values().await;
        sleep(MINUTE).await;
        latencies.rotate_minute(millrace_runtime::now()).await;
        for service in shard.services.iter() {
            service.minute_ended().await;
        }
    }
}

/// Completes each step of the history in which there was activity. Never returns.
pub(super) async fn record_history(shard: Rc<Shard>) {
    let latencies = shard.metrics.latencies();
    loop {
        let end_ms = latencies.open_step(clock::system_ms).await;
        let remaining_ms = end_ms.saturating_sub(clock::system_ms());
        sleep(Duration::from_millis(remaining_ms.min(STEP_MS))).await;
        latencies.close_step();
        super::high_watermarks::store_all(&shard);
        for service in shard.services.iter() {
            service.step_ended(&shard, end_ms);
        }
        shard.statistics().forget_deleted_topics().await;
    }
}
