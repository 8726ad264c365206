//! Reacts to steps of the wall clock, and keeps the broker's clock across restarts.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::config::Config;
use millrace_model::ShardId;
use millrace_runtime::sleep;
use millrace_storage::Storage;
use millrace_storage::disk::ShardDisk;

use super::Shard;
use super::rounds;
use crate::clock::BrokerClock;
use crate::metrics::{Counter, Gauge};
use crate::tasks;

/// The interval at which the clock is stored. It adds to the apparent downtime after a crash.
const STORE_INTERVAL: Duration = Duration::from_secs(600);

/// The same during a hold, whose progress a crash would lose, and after a failure.
const SHORT_STORE_INTERVAL: Duration = Duration::from_secs(60);

/// Continues the clock of the previous run. It must be called before any log is opened.
pub async fn restore_clock(
    clock: &BrokerClock,
    config: &Config,
    storage: &Storage<ShardDisk>,
    is_standalone: bool,
) {
    let stored = storage.load_clock_file().await;
    let mut clock = clock.start(config.clock_step_hold.0);
    match stored.map(|bytes| serde_json::from_slice(&bytes)) {
        Some(Ok(report)) => clock.restore(&report),
        Some(Err(error)) => millrace_log::warn!(%error, "ignoring a damaged clock file"),
        None => {}
    }
    if is_standalone {
        clock.end_start();
    }
    for problem in clock.problems() {
        millrace_log::warn!(problem, "the broker starts with a clock that may be wrong");
    }
}

/// The supervision of the broker's clock.
#[derive(Clone, Copy)]
pub(super) struct ClockWatch<'a> {
    pub(super) shard: &'a Shard,
}

impl ClockWatch<'_> {
    pub(super) fn start(self) {
        tasks::foreground(announce_steps(self.shard.to_rc()));
        if self.shard.id() == ShardId(0) {
            tasks::background(store_periodically(self.shard.to_rc()));
        }
    }

    /// Stores the clock for the next start. Returns whether that has succeeded.
    pub(super) async fn store(self) -> bool {
        let directories = self.shard.directories();
        let directory = &directories.all()[0];
        if directory.is_stalled() || directories.check_mounted(directory).await.is_err() {
            return false;
        }
        let report = self.shard.clock.with(|clock| clock.stored_report());
        let bytes = serde_json::to_vec(&report).expect("a report has no map");
        let stored = directory.storage().store_clock_file(&bytes).await;
        stored
            .inspect_err(|error| millrace_log::debug!(%error, "cannot store the clock"))
            .is_ok()
    }

    pub(super) fn gather(self) {
        if self.shard.id() == ShardId(0) {
            let (lag_ms, skew_ms) = self.shard.clock.with(|it| (it.lag_ms(), it.skew_ms()));
            self.shard
                .metrics
                .set(Gauge::ExpiryLag, lag_ms.unsigned_abs());
            self.shard.metrics.set(Gauge::ClockSkew, skew_ms);
        }
    }
}

/// Makes all shards review the deadlines that they have computed from the wall clock.
async fn announce_steps(shard: Rc<Shard>) {
    loop {
        let step_ms = shard.clock.next_step().await;
        shard.metrics.count(Counter::ClockSteps);
        let expiry_lag_ms = shard.clock.with(|clock| clock.lag_ms());
        millrace_log::warn!(step_ms, expiry_lag_ms, "the wall clock has stepped");
        let review = async |shard: Rc<Shard>| {
            shard.clock.notify_changed();
            // A round can wait for a disk, and must not delay the next step.
            tasks::background(async move { rounds::review_deadlines(&shard).await });
        };
        shard.on_all(review).await;
    }
}

async fn store_periodically(shard: Rc<Shard>) {
    while shard.draining().raised().is_none() {
        let changed = shard.clock.changed();
        let interval = match shard.clock_watch().store().await {
            true if !shard.clock.with(|clock| clock.has_holds()) => STORE_INTERVAL,
            _ => SHORT_STORE_INTERVAL,
        };
        or(changed, sleep(interval)).await;
    }
}
