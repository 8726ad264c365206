//! Delayed delivery: runs the schedule of `millrace-delays` for each delaying partition that this
//! shard leads. A *mover* starts with the leadership and needs no request.
//!
//! | file | purpose |
//! | --- | --- |
//! | `mover` | loads a schedule and delivers its due records |
//! | `checkpoints` | writes runs and checkpoints, and frees space |
//! | `reading` | reads the three logs |
//! | `output` | appends to the visible log and the schedule log |
//! | `memory` | divides the shard's memory among its movers |

mod checkpoints;
mod memory;
mod mover;
mod output;
mod reading;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{Companion, ErrorCode, LeaderEpoch, LogId, Timestamp};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::clock;
use millrace_shard::metrics::{Counter, Gauge};
use millrace_shard::notice::Signal;
use millrace_shard::partition::partition_name;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::{
    BlockedClients, Service, ServiceFuture, UnavailablePartition,
};

use memory::MemoryPool;
use mover::Mover;

/// Delay before a failed mover is loaded again. It doubles with each failure, up to the maximum.
const RELOAD_BACKOFF: Duration = Duration::from_millis(20);
const MAX_RELOAD_BACKOFF: Duration = Duration::from_secs(5);

/// The movers of a shard.
#[derive(Default)]
pub struct Movers {
    terms: RefCell<BTreeMap<LogId, Rc<Term>>>,
    memory: Rc<MemoryPool>,
}

/// This broker's leadership of a partition in one epoch.
struct Term {
    epoch: LeaderEpoch,
    ended: Signal<()>,
    mover: RefCell<Weak<Mover>>,
    /// The error that ended the last mover.
    failure: RefCell<Option<Rejection>>,
    /// When the partition was first reported as blocked.
    blocked_since: Cell<Option<Timestamp>>,
}

impl Service for Movers {
    fn companion_leadership(&self, shard: &Rc<Shard>, log: LogId, epoch: Option<LeaderEpoch>) {
        if log.companion_kind() == Some(Companion::Waiting) {
            self.follow_leadership(shard, log.parent(), epoch);
        }
    }

    fn clock_advanced(&self) {
        for mover in self.loaded() {
            mover.wake.notify();
        }
    }

    fn blocked(&self) -> Vec<UnavailablePartition> {
        self.terms
            .borrow()
            .iter()
            .filter_map(|(log, term)| term.blocked(*log))
            .collect()
    }

    fn gather<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, ()> {
        Box::pin(async {
            let (statistics, metrics) = (self.statistics(shard).await, shard.metrics());
            let values = |value: fn(&Statistics) -> u64| statistics.iter().map(value);
            metrics.set(Gauge::DelayedRecords, values(|it| it.records).sum());
            metrics.set(Gauge::DelayedBytes, values(|it| it.bytes).sum());
            metrics.set(Gauge::DelayedFull, values(|it| u64::from(it.is_full)).sum());
            metrics.set(
                Gauge::DelayedLate,
                values(|it| it.late_ms).max().unwrap_or(0),
            );
            metrics.set(Gauge::DelayedMemory, self.memory.used() as u64);
        })
    }
}

/// The waiting records of a partition.
pub(crate) struct Statistics {
    pub(crate) log: LogId,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    pub(crate) late_ms: u64,
    pub(crate) next_due_ms: Option<i64>,
    is_full: bool,
}

impl Movers {
    /// Returns the statistics of the partitions whose mover is loaded.
    pub(crate) async fn statistics(&self, shard: &Shard) -> Vec<Statistics> {
        let movers = self.loaded();
        shard.pace().map(movers, |mover| mover.statistics()).await
    }

    /// Takes memory back from the movers that exceed their share, including idle ones.
    fn reclaim_memory(&self) {
        if self.memory.take_reclaim() {
            self.loaded().iter().for_each(|mover| mover.shrink());
        }
    }

    fn loaded(&self) -> Vec<Rc<Mover>> {
        let terms = self.terms.borrow();
        let movers = terms.values().filter_map(|it| it.mover.borrow().upgrade());
        movers.collect()
    }

    /// Stops a partition's mover, and starts another if this broker leads in a new epoch.
    fn follow_leadership(&self, shard: &Rc<Shard>, log: LogId, leader_epoch: Option<LeaderEpoch>) {
        if let Some(term) = self.terms.borrow_mut().remove(&log) {
            term.ended.raise(());
        }
        let Some(epoch) = leader_epoch else { return };
        let term = Rc::new(Term {
            epoch,
            ended: Signal::default(),
            mover: RefCell::default(),
            failure: RefCell::default(),
            blocked_since: Cell::default(),
        });
        self.terms.borrow_mut().insert(log, Rc::clone(&term));
        let task_shard = Rc::clone(shard);
        shard.spawn(async move {
            let ended = or(term.ended.wait(), task_shard.draining().wait());
            or(ended, term.serve(&task_shard, log)).await;
        });
    }
}

impl Term {
    fn blocked(&self, log: LogId) -> Option<UnavailablePartition> {
        let since = self.blocked_since.take();
        let message = match &*self.failure.borrow() {
            Some(rejection) => format!("delayed delivery fails: {rejection}"),
            None if self.mover.borrow().upgrade()?.is_full() => {
                "it rejects records because the delayed ones have reached delivery.delay.max.bytes; raise that setting".to_owned()
            }
            None => return None,
        };
        let since = since.unwrap_or_else(clock::timestamp);
        self.blocked_since.set(Some(since));
        Some(UnavailablePartition {
            log,
            clients: BlockedClients::Queues,
            since,
            message,
        })
    }

    /// Runs a mover, and loads it again after each failure. Never returns.
    async fn serve(&self, shard: &Rc<Shard>, log: LogId) {
        shard.joined().wait().await;
        let mut pause = RELOAD_BACKOFF;
        loop {
            let started_at = millrace_runtime::now();
            let Err(rejection) = self.run(shard, log).await;
            if rejection.code != ErrorCode::NotLeaderOrFollower {
                let name = partition_name(&shard.metadata().name(log.topic), log);
                millrace_log::error!(partition = %name, refusal = %rejection, "delayed delivery has failed and will be retried");
                shard.metrics().count(Counter::DelayedFailures);
                self.failure.replace(Some(rejection));
            }
            if millrace_runtime::elapsed(started_at) > MAX_RELOAD_BACKOFF {
                pause = RELOAD_BACKOFF;
            }
            sleep(pause).await;
            pause = (pause * 2).min(MAX_RELOAD_BACKOFF);
        }
    }

    async fn run(&self, shard: &Rc<Shard>, log: LogId) -> Result<Infallible, Rejection> {
        let memory = shard
            .service::<Movers>()
            .memory
            .join(shard.budget().limit());
        let (mover, checkpoints) = Mover::load(shard, log, self.epoch, memory).await?;
        let mover = Rc::new(mover);
        self.failure.take();
        self.mover.replace(Rc::downgrade(&mover));
        or(
            mover.run(shard),
            or(checkpoints.run(&mover), mover.watch_blocked()),
        )
        .await
    }
}

fn storage_error(error: impl ToString) -> Rejection {
    Rejection::new(ErrorCode::KafkaStorageError, error.to_string())
}
