//! Loads the range at an offset for as long as readers ask for it, and decides when they get an
//! error.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{Offset, Timestamp};
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::{clock, tasks};
use millrace_storage::ReadError;
use millrace_tier::TierError;

use super::RemoteLog;
use super::memory::Charge;

/// The released logger name of this module.
const LOGGER: &str = "millrace_engine::partition::remote::demand";

/// Maximum offsets of a partition that are loaded at once. Further readers wait.
const MAX_DEMANDS: usize = 64;

/// A load ends if no reader has asked for it in this time.
pub(super) const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// An offset that readers wait for.
pub(super) struct Demand {
    pub(super) requested_at: Cell<Instant>,
    pub(super) failure: Failures,
}

/// The consecutive failures of an operation.
#[derive(Default)]
pub(super) struct Failures(RefCell<Option<Failure>>);

#[derive(Clone)]
pub(super) struct Failure {
    pub(super) error: TierError,
    pub(super) since: Timestamp,
    /// The start of the first failed attempt.
    first_attempt_at: Instant,
    backoff: Duration,
    /// Whether readers get the error instead of waiting.
    is_reported: bool,
}

impl Demand {
    pub(super) fn is_abandoned(&self) -> bool {
        elapsed(self.requested_at.get()) >= ABANDON_TIMEOUT
    }
}

impl Failures {
    pub(super) fn get(&self) -> Option<Failure> {
        self.0.borrow().clone()
    }

    pub(super) fn clear(&self) {
        self.0.take();
    }

    /// Records the failure of an attempt that started at `started_at`. Returns the pause before the
    /// next.
    pub(super) fn add(&self, log: &RemoteLog, error: TierError, started_at: Instant) -> Duration {
        log.shard.failed_loads.update(|it| it + 1);
        let is_object_error = !matches!(error, TierError::Bucket(_));
        if is_object_error {
            // Compaction or retention may have replaced the object.
            log.catalog.forget_head();
        }
        let previous = self.0.take();
        let is_confirmed = is_object_error && previous.as_ref().is_some_and(|it| it.error == error);
        let mut failure = match previous {
            Some(previous) => Failure {
                error,
                backoff: MAX_BACKOFF.min(2 * previous.backoff),
                ..previous
            },
            None => Failure {
                error,
                since: clock::timestamp(),
                first_attempt_at: started_at,
                backoff: MIN_BACKOFF,
                is_reported: false,
            },
        };
        if !failure.is_reported
            && (is_confirmed || elapsed(failure.first_attempt_at) >= log.shard.read_timeout())
        {
            failure.is_reported = true;
            if let Ok(partition) = log.partition() {
                millrace_log::tracing::error!(target: LOGGER, partition = partition.name(), error = %failure.error, "cannot read from remote storage");
            }
        }
        self.0.borrow_mut().insert(failure).backoff
    }

    /// Returns the error for readers, if they should no longer wait.
    pub(super) fn check(&self) -> Result<(), ReadError> {
        match &*self.0.borrow() {
            Some(_) if is_planted(Planted::StoreErrorOutOfRange) => Err(ReadError::OutOfRange {
                offset: Offset::ZERO,
                start: Offset::ZERO,
                end: Offset::ZERO,
            }),
            Some(failure) if failure.is_reported => {
                Err(ReadError::Remote(failure.error.to_string()))
            }
            _ => Ok(()),
        }
    }
}

impl RemoteLog {
    /// Keeps the load at `from` alive, and returns whether there is one.
    pub(super) fn renew_demand(&self, from: Offset) -> Result<bool, ReadError> {
        if let Some(demand) = self.demands.borrow().get(&from) {
            demand.requested_at.set(now());
            return demand.failure.check().map(|()| true);
        }
        Ok(self.range_at(from).is_some_and(|it| !it.is_loaded())
            || self.demands.borrow().len() >= MAX_DEMANDS)
    }

    /// Starts a load at `from`, unless there is one.
    pub(super) fn demand(self: &Rc<Self>, from: Offset, max_bytes: usize) -> Result<(), ReadError> {
        if self.renew_demand(from)? {
            return Ok(());
        }
        self.shard.misses.update(|it| it + 1);
        let demand = Rc::new(Demand {
            requested_at: Cell::new(now()),
            failure: Failures::default(),
        });
        self.demands.borrow_mut().insert(from, Rc::clone(&demand));
        let log = Rc::clone(self);
        tasks::catch_up_detached(async move {
            log.serve(&demand, from, max_bytes).await;
            log.demands.borrow_mut().remove(&from);
            log.shard.memory.admit();
            log.wake();
        });
        Ok(())
    }

    async fn serve(&self, demand: &Rc<Demand>, from: Offset, max_bytes: usize) {
        let is_needed =
            || !demand.is_abandoned() && self.partition().is_ok_and(|it| it.is_remote(from));
        while is_needed() {
            let mut started_at = now();
            let Some(error) = self
                .attempt(demand, from, max_bytes, &mut started_at)
                .await
                .err()
            else {
                return;
            };
            if !self.partition().is_ok_and(|it| it.is_remote(from)) {
                return;
            }
            let pause = demand.failure.add(self, error, started_at);
            self.shard.memory.admit();
            self.wake();
            sleep(pause).await;
            while demand.requested_at.get() < started_at && is_needed() {
                sleep(MAX_BACKOFF / 4).await;
            }
        }
    }

    /// Advances `started_at` past a wait for memory, which does not count as a failure of the
    /// store.
    async fn attempt(
        &self,
        demand: &Rc<Demand>,
        from: Offset,
        max_bytes: usize,
        started_at: &mut Instant,
    ) -> Result<(), TierError> {
        let (memory, mut granted) = (&self.shard.memory, None::<Charge>);
        let range = loop {
            let plan = self.plan(from, max_bytes).await?;
            self.ranges
                .borrow_mut()
                .retain(|it| it.object == plan.entry.id || !it.offsets().contains(&from));
            if let Some(range) = self.range_at(from) {
                break range;
            }
            let bytes = plan.bytes();
            if let Some(charge) = granted
                .take()
                .filter(|it| it.bytes >= bytes)
                .or_else(|| memory.try_acquire(bytes))
            {
                let range = self.insert(&plan, charge);
                self.load(plan, &range).await?;
                break range;
            }
            drop(plan);
            granted = memory.acquire(demand, bytes).await;
            *started_at = now();
            if granted.is_none() {
                return Ok(());
            }
        };
        // Ignoring the commits since the plan lets readers advance however frequent commits are.
        range.serial.update(|it| it.max(self.required_serial()));
        Ok(())
    }
}
