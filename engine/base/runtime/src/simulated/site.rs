//! The execution context in a simulation: which process and shard is running, and its clock and
//! randomness.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::blocking_jobs::Jobs;
use super::clock::{Clock, Moment};
use super::counts::{Cost, count};
use super::fault_points::{FaultPointHit, FaultPoints};
use super::network::Network;
use super::random_streams::RandomStreams;
use super::ready::ReadyTasks;
use super::trace::{Event, Trace};
use crate::shard_runtime::{self, Current};

/// Identifies a simulated process, across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u32);

/// Identifies a shard within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardId(pub u32);

/// Identifies a shard in one run of its process, or one of its blocking threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteId {
    pub(super) process: ProcessId,
    pub(super) shard: ShardId,
    /// A number that is unique in the simulation.
    number: u64,
}

impl SiteId {
    pub(super) fn number(self) -> u64 {
        self.number
    }
}

/// The state shared by all processes of a simulation.
pub(super) struct Shared {
    now: Cell<Moment>,
    numbers: Cell<u64>,
    pub(super) random_streams: RandomStreams,
    pub(super) trace: Trace,
    pub(super) ready: Arc<ReadyTasks>,
    pub(super) jobs: Jobs,
    pub(super) fault_points: FaultPoints,
    pub(super) network: Network,
}

impl Shared {
    pub(super) fn new(seed: u64) -> Self {
        let random_streams = RandomStreams::new(seed);
        Self {
            now: Cell::default(),
            numbers: Cell::default(),
            network: Network::new(random_streams.for_network()),
            random_streams,
            trace: Trace::default(),
            ready: Arc::new(ReadyTasks::new()),
            jobs: Jobs::default(),
            fault_points: FaultPoints::default(),
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.now.get()
    }

    pub(super) fn advance_to(&self, moment: Moment) {
        assert!(moment >= self.now(), "time must not go backwards");
        if self.now.replace(moment) < moment {
            self.trace.time_advanced();
        }
    }

    /// Returns a number that is unique in the simulation.
    pub(super) fn number(&self) -> u64 {
        self.numbers.replace(self.numbers.get() + 1)
    }
}

/// The execution context of a shard or blocking thread.
pub(super) struct Site {
    pub(super) shared: Rc<Shared>,
    pub(super) clock: Rc<Clock>,
    pub(super) site_id: SiteId,
}

thread_local! {
    /// The context of the code that is currently running on this thread.
    static CURRENT_SITE: RefCell<Option<Rc<Site>>> = const { RefCell::new(None) };
}

impl Site {
    pub(super) fn new(
        shared: &Rc<Shared>,
        clock: &Rc<Clock>,
        process: ProcessId,
        shard: ShardId,
    ) -> Rc<Self> {
        let number = shared.number();
        Rc::new(Self {
            shared: Rc::clone(shared),
            clock: Rc::clone(clock),
            site_id: SiteId {
                process,
                shard,
                number,
            },
        })
    }

    /// Creates the context for a blocking thread of this shard.
    pub(super) fn for_blocking_thread(&self) -> Rc<Self> {
        let SiteId { process, shard, .. } = self.site_id;
        Self::new(&self.shared, &self.clock, process, shard)
    }

    pub(super) fn now(&self) -> Instant {
        self.clock.now(self.shared.now())
    }

    pub(super) fn trace(&self, event: Event) {
        self.shared
            .trace
            .add(self.shared.now(), self.site_id, event);
    }

    /// Makes this the current context, with `runtime` as its runtime state, until the guard is
    /// dropped.
    pub(super) fn enter<'a>(self: &Rc<Self>, runtime: &'a Cell<Option<Current>>) -> SiteGuard<'a> {
        SiteGuard {
            previous_site: CURRENT_SITE.replace(Some(Rc::clone(self))),
            previous_runtime: shard_runtime::replace_current(runtime.take()),
            runtime,
        }
    }
}

/// The guard of [`Site::enter`], which restores the previous context.
pub(super) struct SiteGuard<'a> {
    previous_site: Option<Rc<Site>>,
    previous_runtime: Option<Current>,
    runtime: &'a Cell<Option<Current>>,
}

impl Drop for SiteGuard<'_> {
    fn drop(&mut self) {
        self.runtime
            .set(shard_runtime::replace_current(self.previous_runtime.take()));
        let exited = CURRENT_SITE.replace(self.previous_site.take());
        drop(exited);
    }
}

/// Calls `query` with the current context. Returns `None` outside of a simulation.
fn with_current_site<T>(query: impl FnOnce(&Site) -> T) -> Option<T> {
    let response = CURRENT_SITE.try_with(|current| current.borrow().as_deref().map(query));
    response.ok().flatten()
}

/// Returns whether the caller runs in a simulation.
#[must_use]
pub fn is_in_simulation() -> bool {
    with_current_site(|_| ()).is_some()
}

/// Returns the shared state of the current simulation, if any.
pub(super) fn try_shared() -> Option<Rc<Shared>> {
    with_current_site(|site| Rc::clone(&site.shared))
}

/// Returns the shared state of the current simulation.
///
/// # Panics
/// If called outside of a simulation.
pub(super) fn shared() -> Rc<Shared> {
    try_shared().expect("only simulated processes can use the simulated network")
}

pub(crate) fn now() -> Option<Instant> {
    count(Cost::ClockRead);
    with_current_site(|site| {
        site.shared.trace.count_clock_read(site.site_id);
        site.now()
    })
}

pub(crate) fn wall() -> Option<Duration> {
    count(Cost::ClockRead);
    with_current_site(|site| site.clock.wall(site.shared.now()))
}

pub(crate) fn random() -> Option<u64> {
    with_current_site(|site| site.shared.random_streams.value())
}

pub(crate) fn current_site_id() -> Option<SiteId> {
    with_current_site(|site| site.site_id)
}

/// Returns the delay for a task that reaches this fault point, if any.
pub(crate) fn fault_point(name: &'static str) -> Option<Duration> {
    with_current_site(|site| {
        let (shared, process) = (&site.shared, site.site_id.process);
        shared
            .fault_points
            .record_hit(FaultPointHit { process, name }, &shared.random_streams)
    })?
}

/// Returns whether [`crate::is_over`] should return true regardless of the time.
pub(crate) fn should_yield() -> bool {
    with_current_site(|site| site.shared.random_streams.should_yield()).unwrap_or_default()
}
