//! Background log compaction: one pass at a time, a directory's most urgent log first.
//!
//! The directories take turns. A pass on a stalled disk cannot be cancelled, so it gives up its turn
//! and keeps its key table.
//!
//! This module has no timer. The maintenance task checks each active log every few seconds, and all
//! open logs every `log.retention.check.interval.ms`, and marks those that are due. So an idle
//! shard stays idle, and a shard with thousands of logs checks only the active few.

use millrace_runtime::collections::HashMap;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use futures_lite::ready;
use millrace_model::LogId;
use millrace_net::TimeSlice;
use millrace_net::task_watch::{Work, named};

use super::Shard;
use super::partitions::Partitions;
use crate::budget::MemoryBudget;
use crate::metrics::{Counter, Event, SourceRef};
use crate::notice::Notify;
use crate::partition::{Directory, Partition};
use crate::{clock, tasks};

/// Retry delay after a failed compaction. The cause, corruption or a failing device, is rarely
/// transient, and every attempt reads the log.
pub const FAILURE_BACKOFF: Duration = Duration::from_secs(10 * 60);

/// Minimum size of the key table. A smaller one covers so little of a log per pass that compaction
/// would never finish.
const MIN_MEMORY: usize = 1 << 20;

/// The open logs that are due for compaction.
#[derive(Default)]
pub(super) struct CompactionSchedule {
    logs: RefCell<BTreeSet<LogId>>,
    scheduled: Notify,
}

impl CompactionSchedule {
    /// Schedules the log for compaction if it is due, and returns whether it is.
    pub(super) fn schedule_if_due(&self, partition: &Partition) -> bool {
        partition.log().compact_below(partition.high_watermark());
        let is_due = partition.log().compaction_due(clock::timestamp()).is_some();
        if is_due {
            self.logs.borrow_mut().insert(partition.id());
            self.scheduled.notify();
        }
        is_due
    }

    /// Returns a directory's most urgent log that is not in `backoffs`. Removes logs that are no
    /// longer due.
    fn most_urgent(
        &self,
        partitions: &Partitions,
        directory: &Directory,
        backoffs: &HashMap<LogId, Instant>,
    ) -> Option<Rc<Partition>> {
        let (now, mut most_urgent) = (clock::timestamp(), None);
        self.logs.borrow_mut().retain(|id| {
            let Some(partition) = partitions.open(*id) else {
                return false;
            };
            if partition.directory().index() != directory.index() {
                return true;
            }
            partition.log().compact_below(partition.high_watermark());
            let due = partition.log().compaction_due(now);
            let is_more_urgent = most_urgent.as_ref().is_none_or(|(max, _)| due > *max);
            if due.is_some() && is_more_urgent && !backoffs.contains_key(id) {
                most_urgent = Some((due, partition));
            }
            due.is_some()
        });
        most_urgent.map(|(_, partition)| partition)
    }
}

/// Starts the compaction task of each directory.
pub(super) fn start(shard: &Rc<Shard>) {
    let permits = MemoryBudget::new(1, usize::MAX);
    for directory in shard.directories().online() {
        let compacting = compact_logs(Rc::clone(shard), Rc::clone(directory), permits.clone());
        tasks::background(named(Work::Compaction, compacting));
    }
}

/// Compacts a directory's logs as they become due. Never returns.
async fn compact_logs(shard: Rc<Shard>, directory: Rc<Directory>, permits: MemoryBudget) {
    let schedule = shard.maintenance.due_for_compaction();
    let mut backoffs = HashMap::default();
    loop {
        let scheduled = schedule.scheduled.notified();
        backoffs.retain(|_, until| *until > millrace_runtime::now());
        while let Ok(permit) = permits.acquire(1).await
            && let Some(partition) = schedule.most_urgent(&shard.partitions, &directory, &backoffs)
        {
            let memory = key_memory(&shard);
            let activity = Work::Compaction.on(partition.id());
            let release_permit = async {
                shard.directories().until_stalled(&directory).await;
                drop(permit);
                pending().await
            };
            match named(
                activity,
                or(compact(&shard, &partition, memory), release_permit),
            )
            .await
            {
                PassOutcome::Done => {}
                PassOutcome::Interrupted => break,
                PassOutcome::Failed => {
                    backoffs.insert(partition.id(), millrace_runtime::now() + FAILURE_BACKOFF);
                }
            }
        }
        scheduled.await;
    }
}

/// Returns the size of the key table for one pass on this shard.
pub fn key_memory(shard: &Shard) -> usize {
    let memory = shard
        .metadata
        .broker_setting("log.cleaner.dedupe.buffer.size");
    let memory = memory.unwrap_or(shard.config().log_cleaner_buffer.as_usize());
    (memory / usize::from(shard.shards().get())).max(MIN_MEMORY)
}

/// The outcome of a compaction pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PassOutcome {
    Done,
    /// The log changed concurrently. It can be retried after the next maintenance round.
    Interrupted,
    /// A retry would fail again.
    Failed,
}

/// Runs one compaction pass over a log.
async fn compact(shard: &Shard, partition: &Partition, memory: usize) -> PassOutcome {
    let (metrics, started_at) = (&shard.metrics, millrace_runtime::now());
    let compacting = partition.log().compact(clock::timestamp(), memory);
    let result = with_yields(compacting).await;
    for service in shard.services.iter() {
        service.compacted(partition.id());
    }
    let summary = match result {
        Ok(summary) => summary,
        Err(error) => {
            metrics.count(Counter::CompactionFailures);
            millrace_log::warn!(partition = partition.name(), %error, "a log could not be compacted");
            return PassOutcome::Failed;
        }
    };
    if summary.found_corruption {
        // The log has already reported the location.
        partition.repair().start_if_needed();
        metrics.count(Counter::CompactionFailures);
        return PassOutcome::Failed;
    }
    if summary.segments_before == 0 {
        return PassOutcome::Interrupted;
    }
    metrics.count(Counter::Compactions);
    metrics.add(Counter::CompactedBytes, summary.bytes_before);
    let source = SourceRef::topic(partition.id().topic);
    metrics.attribute(Event::Compaction, "", source, summary.bytes_before);
    metrics.add(Counter::RecordsCompactedAway, summary.records_removed);
    let freed = summary.bytes_before.saturating_sub(summary.bytes_after);
    metrics.add(Counter::CompactionFreedBytes, freed);
    millrace_log::info!(
        partition = partition.name(),
        segments = %format_args!("{} to {}", summary.segments_before, summary.segments_after),
        bytes = %format_args!("{} to {}", summary.bytes_before, summary.bytes_after),
        records_removed = summary.records_removed,
        took_ms = millrace_runtime::elapsed(started_at).as_millis(),
        "compacted a log"
    );
    PassOutcome::Done
}

/// Drives a future that yields often but is always ready again, and yields to the executor after
/// each time slice.
async fn with_yields<T>(work: impl Future<Output = T>) -> T {
    let (mut work, mut time_slice) = (pin!(work), TimeSlice::default());
    poll_fn(|cx| {
        ready!(time_slice.poll_proceed(cx));
        work.as_mut().poll(cx)
    })
    .await
}
