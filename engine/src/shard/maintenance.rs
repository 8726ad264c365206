//! What happens because time passes: flushes of cached writes, rolling and retention of open
//! logs, retention of logs that nobody has opened, the sweep for stalled clients, and the copies of
//! latencies from which those of the last minutes are told.
//!
//! Age and size of logs are looked at each `log.retention.check.interval.ms`, as Kafka does it: until then records can be
//! read, however old they are. Only a device that is short of space cannot wait. Then a log is trimmed when it has filled a
//! segment, whose file the next one takes over; and when the disk is full, all are.
//!
//! One timer for all open logs, set to the nearest deadline ([`Deadlines`](super::deadlines::Deadlines)); a log that gets a
//! nearer one says so. While no log is open and nobody has begun anything, only the slow round over
//! unopened logs has a timer.

use millrace_runtime::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::{LogId, Timestamp, TopicSettings};
use millrace_net::Stint;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::sleep;

use super::Shard;
use crate::clock;
use crate::file_system;
use crate::metrics::{Counter, MINUTE, Stage};
use crate::partition::Partition;
use crate::stall;

/// A log that nobody uses is opened for its retention when that is due, and at least so often, for its compaction. Opening may
/// scan a segment.
const UNOPENED_MS: i64 = 60 * 60 * 1000;

/// Milliseconds before a log whose deadline has passed is tried again: it was just maintained, so
/// trying at once would be a busy loop.
const OVERDUE_PAUSE_MS: i64 = 100;

/// Pause between two unopened logs, so that the round never takes a core.
const UNOPENED_PAUSE: Duration = Duration::from_millis(100);

/// The device is short of space when less than this part of it is free.
const SHORT_PART: u64 = 20;

/// A log that found the disk full looks for space again after so many milliseconds, and finds it when so many bytes are free.
const SPACE_PAUSE_MS: i64 = 1_000;
const SPACE_BACK: u64 = 4 << 20;

/// Keeps open logs in order, for ever.
pub(super) async fn keep_open_logs(shard: Rc<Shard>) {
    let mut next_round = millrace_runtime::now() + shard.config().log_retention_check.0;
    loop {
        let nearer = or(shard.deadlines.nearer(), shard.config.changed());
        let nearer = or(nearer, shard.rounds.asked());
        let asked = shard.rounds.begin();
        let now = millrace_runtime::now();
        let interval = shard.config().log_retention_check.0;
        // It may have become shorter meanwhile.
        next_round = next_round.min(now + interval);
        let is_round = now >= next_round;
        if is_round {
            next_round = now + interval;
        }
        let is_round = is_round || asked.is_some() || shard.has_filled_up();
        let logs = if is_round {
            shard.partitions.all_open()
        } else {
            take_due(&shard)
        };
        let mut stint = Stint::default();
        for partition in logs {
            let doing = Work::Retention.on(partition.id());
            let looking = named(doing, look_after(&shard, &partition, is_round));
            stint.awaiting(looking).await;
            stint.go_on().await;
        }
        shard.rounds.end(asked);
        match wait(&shard, next_round) {
            Some(wait) => or(sleep(wait), nearer).await,
            None => {
                nearer.await;
                // Whoever opens the first log has as much time as others.
                next_round = next_round.max(millrace_runtime::now() + interval);
            }
        }
    }
}

fn take_due(shard: &Shard) -> Vec<Rc<Partition>> {
    let now = clock::timestamp();
    let due = shard.deadlines.take_due(now).into_iter();
    let open = due.filter_map(|log| {
        let partition = shard.partitions.open(log);
        if partition.is_none() {
            shard.deadlines.looked_at(log, None, now);
        }
        partition
    });
    open.collect()
}

/// How long until something is due; `None` while no log is open.
fn wait(shard: &Shard, next_round: Instant) -> Option<Duration> {
    if !shard.partitions.has_open() {
        return None;
    }
    let until_round = next_round.saturating_duration_since(millrace_runtime::now());
    let Some(nearest) = shard.deadlines.nearest() else {
        return Some(until_round);
    };
    let until_nearest = clock::until(nearest).unwrap_or(until_round);
    Some(until_nearest.min(until_round))
}

/// Maintains a log, if that is due or it is time for a round of retention, and notes when it is to be looked at again.
async fn look_after(shard: &Rc<Shard>, partition: &Rc<Partition>, is_round: bool) {
    let log = partition.log();
    let deadline = log.next_deadline();
    let was_full = log.lacks_space();
    if is_round || log.is_outgrown() && shard.is_short_of_space() {
        maintain(shard, partition).await;
    } else if deadline.is_some_and(|deadline| deadline <= clock::timestamp()) {
        log.maintain_due(clock::timestamp()).await;
        partition.settle();
        partition.write();
    }
    let is_full = log.lacks_space();
    if is_full && shard.free_space().is_none_or(|free| free >= SPACE_BACK) {
        log.space_is_back();
        partition.settle();
        partition.write();
    }
    if was_full || is_full {
        // It has left the line of those that the journal has something for, and takes no more while too much of that waits.
        partition.note_held();
    }
    partition.see_to_damage();
    shard.to_compact.consider(partition);
    let now = clock::timestamp();
    let look = Timestamp(now.0.saturating_add(SPACE_PAUSE_MS));
    let look = log.lacks_space().then_some(look);
    let deadline = log.next_deadline().into_iter().chain(look).min();
    let not_before = match deadline {
        Some(deadline) if deadline <= now => Timestamp(now.0.saturating_add(OVERDUE_PAUSE_MS)),
        _ => now,
    };
    shard
        .deadlines
        .looked_at(partition.id(), deadline, not_before);
}

/// A round of retention for one log.
async fn maintain(shard: &Shard, partition: &Rc<Partition>) {
    let maintained = partition.log().maintain(clock::timestamp()).await;
    if maintained.records > 0 {
        let start = partition.log().log_start();
        tracing::info!(
            partition = partition.name(),
            from = start.0 - maintained.records,
            to = start.0 - 1,
            records = maintained.records,
            why = maintained.why.text(),
            "records are removed"
        );
    }
    shard
        .metrics
        .add(Counter::SegmentsRemoved, maintained.removed as u64);
    // The log tells of a transaction that is open for too long.
    let _ = partition
        .held_back(shard.config().transaction_max_timeout.0)
        .await;
    partition.settle();
    partition.write();
}

/// Removes what deleted topics left, then goes round the unopened logs, for ever.
pub(super) async fn keep_unopened_logs(shard: Rc<Shard>) {
    // Before that, the image may lack topics that exist, whose logs would be taken for left over.
    shard.joined().wait().await;
    shard.remove_directories().await;
    let mut known: HashMap<LogId, Closed> = HashMap::default();
    loop {
        pass_interval(&shard).await;
        let found = match shard.storage.directories().await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "retention could not list the logs");
                continue;
            }
        };
        let mut before = std::mem::take(&mut known);
        for id in found.into_iter().filter(|id| shard.owns(*id)) {
            if shard.partitions.is_in_use(id) || !shard.metadata.is_held(id) {
                continue;
            }
            let Ok(settings) = shard.metadata.settings(id) else {
                continue;
            };
            let is_known = |closed: &Closed| {
                clock::timestamp() < closed.due && Rc::ptr_eq(&closed.settings, &settings)
            };
            if let Some(closed) = before.remove(&id).filter(is_known) {
                known.insert(id, closed);
                continue;
            }
            let due = keep_unopened(&shard, id).await;
            known.insert(id, Closed { due, settings });
            sleep(UNOPENED_PAUSE).await;
        }
    }
}

/// Sleeps for `log.retention.check.interval.ms`, which may change meanwhile.
async fn pass_interval(shard: &Shard) {
    let begun = millrace_runtime::now();
    loop {
        let changed = shard.config.changed();
        let end = begun + shard.config().log_retention_check.0;
        let left = end.saturating_duration_since(millrace_runtime::now());
        if left.is_zero() {
            return;
        }
        or(sleep(left), changed).await;
    }
}

/// What is known of a log that is closed.
struct Closed {
    /// When it is to be looked at again, as long as its topic has these settings.
    due: Timestamp,
    settings: Rc<TopicSettings>,
}

/// Opens a log for a round of retention. Returns when the next is due.
async fn keep_unopened(shard: &Rc<Shard>, id: LogId) -> Timestamp {
    let at_last = Timestamp(clock::timestamp().0.saturating_add(UNOPENED_MS));
    // What cannot be opened was logged.
    let Ok(partition) = shard.replica(id).await else {
        return at_last;
    };
    maintain(shard, &partition).await;
    let due = partition.log().retention_due();
    // What is known of a log in trouble goes with it.
    if !shard.to_compact.consider(&partition) && !partition.is_in_trouble() {
        shard.partitions.close_unused(&partition);
    }
    due.map_or(at_last, |due| due.min(at_last))
}

impl Shard {
    /// Bytes that are free for logs, if the file system says so.
    fn free_space(&self) -> Option<u64> {
        let space = file_system::space(&self.config().data_dir).ok()?;
        Some(space.usable)
    }

    fn is_short_of_space(&self) -> bool {
        let space = file_system::space(&self.config().data_dir);
        space.is_ok_and(|space| space.usable < space.total / SHORT_PART)
    }

    /// Whether a log has found the disk full since this was last asked.
    fn has_filled_up(&self) -> bool {
        let host = self.replicas.get();
        host.is_some_and(|host| host.troubles.has_filled_up())
    }
}

/// Ends slow clients as far as others need what they hold, for ever.
pub(super) async fn sweep_stalled(shard: Rc<Shard>) {
    loop {
        shard.stalls.something_begun().await;
        sleep(stall::SWEEP_INTERVAL).await;
        let memory = stall::Memory {
            budget: shard.budget.limit(),
            awaited_responses: (shard.responses.waiters() > 0).then(|| shard.responses.limit()),
            is_awaited: shard.budget.waiters() > 0
                || shard.services.iter().any(|service| service.awaits_memory()),
        };
        shard.stalls.sweep(millrace_runtime::now(), memory);
    }
}

/// Copies the latencies a minute after something was recorded, and again while something is, for ever.
pub(super) async fn keep_minutes(shard: Rc<Shard>) {
    let mut stint = Stint::default();
    loop {
        shard.metrics.fresh().await;
        sleep(MINUTE).await;
        shard.metrics.begin_copy();
        for service in shard.services.iter() {
            service.minute_over().await;
        }
        let mut stages = std::array::from_fn(|_| Default::default());
        for (stage, copy) in Stage::ALL.iter().zip(&mut stages) {
            *copy = shard.metrics.counts(*stage);
            stint.go_on().await;
        }
        shard.metrics.turn_minute(millrace_runtime::now(), stages);
    }
}
