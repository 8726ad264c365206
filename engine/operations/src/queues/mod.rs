//! The partition leader's side of share groups: the I/O around `millrace-queues`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `session` | a consumer's partitions, shared between its shard and theirs |
//! | `fetch` | collects records from several shards within one budget, and waits |
//! | `read` | acquires and reads the records of one partition |
//! | `batches` | finds the deliverable records of a read, and builds the response's bytes |
//! | `requests` | acknowledgements, state changes and statistics |
//! | `start_offset` | finds the offset at which a group starts |
//! | `lag` | scans a backlog for offsets that have nothing to deliver |
//! | `queue` | the loaded state of one partition, with its timer and waiting consumers |
//! | `share_log` | replays and writes the companion log |
//! | `letter`, `dead_letters`, `letter_log` | build, send and append dead letters |
//! | `batch_limit` | compresses a record that would not fit its topic |
//!
//! Every led partition with a share log is loaded without waiting for a request, because it may
//! have dead letters to write. Callers are authorized in [`crate::operations::queues`].

mod batch_limit;
mod batches;
mod dead_letters;
mod fetch;
mod lag;
mod letter;
mod letter_log;
mod queue;
mod read;
mod requests;
mod session;
mod share_log;
mod start_offset;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{Companion, ErrorCode, LeaderEpoch, LogId, ProducerEpoch, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::Changed;
use millrace_runtime::sleep;
use millrace_services::group_settings;
use millrace_shard::clock;
use millrace_shard::metrics::Gauge;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::partition::partition_name;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::{
    BlockedClients, Service, ServiceFuture, UnavailablePartition,
};

pub(crate) use batch_limit::BatchLimit;
pub(crate) use fetch::collect;
pub use fetch::{Delivery, FetchLimits, PartitionRecords};
pub use letter_log::{LETTERS_COMMITTED, append_dead_letters, append_letters};
pub use millrace_queues::{
    AcknowledgeType, Acknowledgement, AcquireMode, AcquiredRange, StateEpoch,
};
use queue::Queue;
pub use requests::{StateChange, Statistics, change_state, statistics};
pub(crate) use requests::{apply_acknowledgements, largest_lags};
use session::Consumers;

pub use session::ShareSession;

/// The first and the longest pause before a failed load or write is repeated.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Marks the batches of a redrive. A producer that reaches this epoch only has its batches divided
/// among more fetches.
pub(crate) const REDRIVE_EPOCH: ProducerEpoch = ProducerEpoch(32_766);

type Work = Box<dyn FnOnce(&Rc<Shard>)>;

/// The partitions with a share log that a shard leads.
#[derive(Default)]
pub struct Queues {
    slots: RefCell<BTreeMap<LogId, Rc<Slot>>>,
    slot_added: Notify,
    /// The attempts to restore lost state, by group and first partition.
    pub(crate) restoring: RefCell<BTreeSet<(String, LogId)>>,
    letter_writers: dead_letters::Writers,
    lag_readers: lag::Readers,
    deferred: RefCell<Vec<Work>>,
    work_deferred: Notify,
}

/// One partition during one leader epoch.
struct Slot {
    epoch: LeaderEpoch,
    created_at: Timestamp,
    /// `None` during the first load.
    queue: RefCell<Option<Result<Rc<Queue>, Rejection>>>,
    /// The consumers that wait for the first load.
    early_consumers: RefCell<Consumers>,
    changed: Notify,
    retired: Signal<()>,
}

/// Starts the task that runs deferred work.
pub fn start(shard: &Rc<Shard>) {
    let task = Rc::clone(shard);
    shard.spawn(async move {
        let queues = task.service::<Queues>();
        loop {
            let added = queues.work_deferred.notified();
            queues
                .deferred
                .take()
                .into_iter()
                .for_each(|work| work(&task));
            added.await;
        }
    });
}

/// Returns the duration of a group's acquisition locks.
pub fn lock_ms(shard: &Shard, group: &str) -> u32 {
    group_settings::share_settings(shard, group).record_lock_duration_ms
}

impl Service for Queues {
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let is_relevant = |it: &Changed| {
            matches!(
                it,
                Changed::BrokerConfigs(_)
                    | Changed::NamedConfigs(_)
                    | Changed::TopicConfigs(_)
                    | Changed::Acls
            )
        };
        if changes.iter().any(is_relevant) {
            self.config_reloaded(shard);
        }
    }

    fn companion_leadership(&self, shard: &Rc<Shard>, log: LogId, epoch: Option<LeaderEpoch>) {
        if log.companion_kind() == Some(Companion::ShareState) {
            match epoch {
                Some(_) => drop(self.slot(shard, log.parent())),
                None => self.retire(log.parent()),
            }
        }
    }

    fn config_reloaded(&self, _: &Rc<Shard>) {
        self.all_loaded()
            .iter()
            .for_each(|queue| queue.reconfigure());
    }

    fn compacted(&self, log: LogId) {
        for group in self.loaded(log).iter().flat_map(|queue| queue.groups()) {
            group.backlog.counts.borrow_mut().mark_outdated();
        }
    }

    fn clock_advanced(&self) {
        self.all_loaded().iter().for_each(|queue| queue.review());
    }

    fn blocked(&self) -> Vec<UnavailablePartition> {
        let blocked = |(&log, slot): (&LogId, &Rc<Slot>)| {
            let (since, message) = match slot.queue()? {
                Ok(queue) => queue.blocker()?,
                Err(rejection) if rejection.code == ErrorCode::NotLeaderOrFollower => return None,
                Err(rejection) => (
                    slot.created_at,
                    format!("its share groups cannot be loaded: {rejection}"),
                ),
            };
            Some(UnavailablePartition {
                log,
                clients: BlockedClients::Queues,
                since,
                message,
            })
        };
        self.slots.borrow().iter().filter_map(blocked).collect()
    }

    fn gather<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, ()> {
        Box::pin(async move {
            let statistics = requests::statistics_of_shard(shard).await;
            let set = |gauge, value_of: fn(&Statistics) -> u64| {
                shard
                    .metrics()
                    .set(gauge, statistics.iter().map(value_of).sum());
            };
            set(Gauge::SharePartitions, |_| 1);
            set(Gauge::ShareRecordsWaiting, |it| it.waiting);
            set(Gauge::ShareRecordsInFlight, |it| it.in_flight);
            set(Gauge::ShareRecordsRetried, |it| it.retried);
            set(Gauge::ShareDeadLettersPending, |it| it.pending_dead_letters);
        })
    }
}

impl Queues {
    /// Returns the slot of a led partition, or `None` if it has no share log.
    fn slot(&self, shard: &Rc<Shard>, log: LogId) -> Result<Option<Rc<Slot>>, Rejection> {
        if log.companion_kind().is_some() {
            let message = "there is no such partition";
            return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        let epoch = shard
            .metadata()
            .leading_epoch(log)
            .inspect_err(|_| self.retire(log))?;
        if let Some(slot) = self.slots.borrow().get(&log).filter(|it| it.epoch == epoch) {
            return Ok(Some(Rc::clone(slot)));
        }
        self.retire(log);
        if !share_log::exists(shard, log.topic) {
            return Ok(None);
        }
        let slot = Rc::new(Slot {
            epoch,
            created_at: clock::timestamp(),
            queue: RefCell::default(),
            early_consumers: RefCell::default(),
            changed: Notify::default(),
            retired: Signal::default(),
        });
        self.slots.borrow_mut().insert(log, Rc::clone(&slot));
        self.slot_added.notify();
        let (task, served) = (Rc::clone(shard), Rc::clone(&slot));
        shard.spawn(async move { or(served.retired.wait(), served.serve(&task, log)).await });
        Ok(Some(slot))
    }

    fn loaded(&self, log: LogId) -> Option<Rc<Queue>> {
        self.slots.borrow().get(&log)?.queue()?.ok()
    }

    fn all_loaded(&self) -> Vec<Rc<Queue>> {
        let slots = self.slots.borrow();
        slots
            .values()
            .filter_map(|slot| slot.queue()?.ok())
            .collect()
    }

    /// Runs `work` soon. Destructors use this, because they may run while the executor ends, when
    /// no task can be spawned.
    fn defer(&self, work: Work) {
        self.deferred.borrow_mut().push(work);
        self.work_deferred.notify();
    }

    fn retire(&self, log: LogId) {
        let slot = self.slots.borrow_mut().remove(&log);
        if let Some(slot) = slot {
            slot.retired.raise(());
            slot.set(log, Err(not_leader()));
        }
    }
}

impl Slot {
    fn queue(&self) -> Option<Result<Rc<Queue>, Rejection>> {
        let queue = self.queue.borrow().clone()?;
        Some(queue.and_then(|queue| queue.check_leader().map(|()| queue)))
    }

    async fn wait_until_loaded(&self) -> Result<Rc<Queue>, Rejection> {
        loop {
            match self.queue() {
                Some(queue) => return queue,
                None => self.changed.notified().await,
            }
        }
    }

    fn set(&self, log: LogId, queue: Result<Rc<Queue>, Rejection>) {
        if let Some(Ok(previous)) = self.queue.replace(Some(queue)) {
            previous.end();
        }
        self.early_consumers.take().wake_all(log);
        self.changed.notify();
    }

    /// Loads and runs the partition's queue, and loads it again if a log is reopened.
    async fn serve(&self, shard: &Rc<Shard>, log: LogId) {
        let (mut retry, mut reported) = (Backoff::default(), None);
        while shard.draining().raised().is_none() {
            let loading = Box::pin(share_log::load(Rc::clone(shard), log, self.epoch));
            let rejection = match shard.spawn_catch_up(loading).await {
                Ok(queue) => {
                    self.set(log, Ok(Rc::clone(&queue)));
                    queue.run(shard).await;
                    not_leader()
                }
                Err(rejection) => rejection,
            };
            if rejection.code != ErrorCode::NotLeaderOrFollower
                && reported.replace(rejection.code) != Some(rejection.code)
            {
                let name = partition_name(&shard.metadata().name(log.topic), log);
                millrace_log::error!(partition = %name, refusal = %rejection, "share state cannot be loaded");
            }
            self.set(log, Err(rejection));
            retry.pause().await;
        }
    }
}

/// Exponentially growing pauses between attempts.
#[derive(Default)]
struct Backoff(Duration);

impl Backoff {
    fn is_first(&self) -> bool {
        self.0.is_zero()
    }

    async fn pause(&mut self) {
        self.0 = (self.0 * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
        sleep(self.0).await;
    }
}

fn not_leader() -> Rejection {
    let message = "this broker does not lead the share-partition";
    Rejection::new(ErrorCode::NotLeaderOrFollower, message)
}

/// Fails with `REQUEST_TIMED_OUT` unless `work` completes within `limit`.
async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    let timed_out = async {
        sleep(limit).await;
        let message = "the partition's replicas did not respond in time; the outcome is unknown";
        Err(Rejection::new(ErrorCode::RequestTimedOut, message))
    };
    or(work, timed_out).await
}
