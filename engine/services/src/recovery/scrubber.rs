//! Reads all stored records periodically, so that damage is repaired while other copies exist.
//!
//! Progress is not stored. Each pass begins at a random log, so that a broker that restarts often
//! still covers all of them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_config::config::Unlimited;
use millrace_model::{LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, random, sleep};
use millrace_shard::metrics::Counter;
use millrace_shard::notice::Notify;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_wire::ScrubProgress;

use super::differences;
use crate::ShardServices;

/// The first pass leaves the disk to log recovery and catch-up for this long.
const START_DELAY: Duration = Duration::from_secs(10 * 60);

/// The size of a periodic pass's reads, which a producer's write may wait for in the device. A
/// smaller read is paced as if it had this size, which limits the operations per second.
const READ_LEN: usize = 128 << 10;

/// How long a pass waits for the repair of a log, and how often it checks.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
const REPAIR_INTERVAL: Duration = Duration::from_millis(50);

/// The state of a shard's passes.
#[derive(Default)]
pub(crate) struct Scrubber {
    progress: Cell<ScrubProgress>,
    /// Whether an operator has requested a pass that has not started yet.
    is_requested: Cell<bool>,
    requested: Notify,
}

/// Returns the progress of all shards. With `start`, they first start over.
pub(super) async fn progress(shard: &Rc<Shard>, start: bool) -> Result<ScrubProgress, Rejection> {
    let shard_progress = async move |shard: Rc<Shard>| {
        let scrubber = &shard.recovery().scrubber;
        if start {
            scrubber.is_requested.set(true);
            scrubber.requested.notify();
        }
        match scrubber.is_requested.get() {
            true => running(),
            false => scrubber.progress.get(),
        }
    };
    let mut total = ScrubProgress::default();
    for progress in shard.on_all(shard_progress).await {
        let progress = progress?;
        total.is_running |= progress.is_running;
        total.logs += progress.logs;
        total.finished += progress.finished;
        total.bytes += progress.bytes;
        total.repaired += progress.repaired;
        total.damaged += progress.damaged;
    }
    Ok(total)
}

/// Runs the passes that are due or requested, until the broker shuts down.
pub(crate) async fn run(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let (scrubber, mut last, mut max_interval) = (&shard.recovery().scrubber, now(), START_DELAY);
    while shard.draining().raised().is_none() {
        let changed = or(scrubber.requested.notified(), shard.config_changed());
        let is_requested = scrubber.is_requested.take();
        match interval(&shard).map(|it| it.min(max_interval).saturating_sub(elapsed(last))) {
            Some(remaining) if !is_requested && !remaining.is_zero() => {
                or(changed, sleep(remaining)).await
            }
            None if !is_requested => changed.await,
            _ => {
                Box::pin(
                    Pass {
                        shard: &shard,
                        is_requested,
                    }
                    .run(),
                )
                .await;
                (last, max_interval) = (now(), Duration::MAX);
            }
        }
    }
}

fn interval(shard: &Shard) -> Option<Duration> {
    match shard.config().log_scrub_interval {
        Unlimited::Unlimited => None,
        Unlimited::Limit(period) => Some(period.0),
    }
}

fn running() -> ScrubProgress {
    ScrubProgress {
        is_running: true,
        ..ScrubProgress::default()
    }
}

/// One pass over a shard's logs.
struct Pass<'a> {
    shard: &'a Rc<Shard>,
    /// A requested pass also compares the replicas. It is throttled like a follower that catches up.
    is_requested: bool,
}

impl Pass<'_> {
    async fn run(self) {
        let shard = self.shard;
        shard.recovery().scrubber.progress.set(running());
        let mut logs = Vec::new();
        for directory in shard.directories().online() {
            match directory.storage().directories().await {
                Ok(on_disk) => logs.extend(
                    on_disk
                        .into_iter()
                        .filter(|it| shard.owns(*it) && shard.metadata().has_replica(*it)),
                ),
                Err(error) => {
                    millrace_log::error!(%error, "the scrubber cannot list the logs");
                    self.count(|it| it.damaged += 1);
                }
            }
        }
        let first = random() as usize % logs.len().max(1);
        logs.rotate_left(first);
        self.count(|it| it.logs = logs.len() as u64);
        for log in logs.into_iter().take_while(|_| self.should_continue()) {
            self.scrub(log).await;
            self.count(|it| it.finished += 1);
        }
        self.count(|it| it.is_running = false);
    }

    async fn scrub(&self, log: LogId) {
        let shard = self.shard;
        let was_open = shard.partitions().is_in_use(log);
        if !shard.metadata().has_replica(log) {
            return;
        }
        // The error is already logged.
        let Ok(partition) = shard.replica(log).await else {
            return self.count(|it| it.damaged += u64::from(shard.metadata().has_replica(log)));
        };
        let (mut next, end) = (Offset::ZERO, partition.log().written_end());
        let (mut failed_at, mut is_stuck) = (None, false);
        let len = if self.is_requested {
            usize::MAX
        } else {
            READ_LEN
        };
        while next < end
            && !is_stuck
            && self.should_continue()
            && partition.close_reason().is_none()
        {
            match partition.log().scrub(next, len).await {
                Ok(Some((reached, bytes))) => {
                    // An unreadable footer is damage, but does not fail the read.
                    if partition.log().has_damage() {
                        partition.repair().start_if_needed();
                    }
                    next = reached;
                    shard.metrics().add(Counter::Scrubbed, bytes as u64);
                    self.count(|it| it.bytes += bytes as u64);
                    self.pace(&partition, bytes).await;
                }
                Ok(None) => break,
                Err(error) => {
                    millrace_log::error!(partition = partition.name(), %error, "the scrubber cannot read stored records");
                    partition.read_failed(&error);
                    is_stuck = failed_at.replace(next) == Some(next)
                        || !is_repaired(&partition, now()).await;
                }
            }
        }
        let mut is_damaged =
            is_stuck || partition.log().has_damage() || !partition.log().lost().is_empty();
        if self.is_requested && !is_damaged {
            match differences::compare(shard, &partition, || self.should_continue()).await {
                Ok(false) => {}
                Ok(true) => failed_at = Some(next),
                Err(mismatch) => {
                    millrace_log::error!(partition = partition.name(), %mismatch, "the comparison of replicas failed");
                    (failed_at, is_damaged) = (Some(next), true);
                }
            }
        }
        shard
            .metrics()
            .add(Counter::ScrubFindings, u64::from(failed_at.is_some()));
        match is_damaged {
            true => self.count(|it| it.damaged += 1),
            false => self.count(|it| it.repaired += u64::from(failed_at.is_some())),
        }
        if !was_open && !partition.has_problem() {
            shard.partitions().close_unused(&partition);
        }
    }

    async fn pace(&self, partition: &Partition, bytes: usize) {
        let shard = self.shard;
        if self.is_requested {
            return shard.replicas().throttle_reader(bytes).await;
        }
        let rate = shard.config().log_scrub_rate.0.max(1) as f64 / f64::from(shard.shards().get());
        let pause = sleep(Duration::from_secs_f64(bytes.max(READ_LEN) as f64 / rate));
        let changed = or(
            shard.recovery().scrubber.requested.notified(),
            shard.config_changed(),
        );
        let ended = async {
            partition.closed().await;
        };
        if self.should_continue() {
            or(pause, or(changed, ended)).await;
        }
    }

    fn should_continue(&self) -> bool {
        let is_enabled = self.is_requested || interval(self.shard).is_some();
        is_enabled
            && !self.shard.recovery().scrubber.is_requested.get()
            && self.shard.draining().raised().is_none()
    }

    fn count(&self, change: impl FnOnce(&mut ScrubProgress)) {
        let mut progress = self.shard.recovery().scrubber.progress.get();
        change(&mut progress);
        self.shard.recovery().scrubber.progress.set(progress);
    }
}

/// Waits for the repair of a log whose damage was found at `found_at`.
async fn is_repaired(partition: &Partition, found_at: Instant) -> bool {
    while partition.log().has_damage()
        && elapsed(found_at) < REPAIR_TIMEOUT
        && partition.close_reason().is_none()
    {
        sleep(REPAIR_INTERVAL).await;
    }
    !partition.log().has_damage()
}
