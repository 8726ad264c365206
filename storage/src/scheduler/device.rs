//! The scheduler that a device's shards share, and each shard's handle on it.
//!
//! Background operations take its lock when they start and when they end. The write path only
//! stores to counters that belong to its shard.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use millrace_model::CleanupPolicy;
use millrace_runtime::{Sleep, now};

use super::admission::{Admission, OPERATION_BYTES, Ticket};
use super::window::WriteTotals;
use super::{IoClass, MaxSlowdowns};
use crate::sync::{Mutex, MutexGuard};

/// A shard's moving average covers about this many waits.
const RECENT_WAITS: u64 = 256;

/// The scheduler of one device.
#[derive(Debug)]
pub struct DeviceScheduler {
    shards: Box<[ShardTotals]>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    max_slowdowns: MaxSlowdowns,
    /// Created by a shard, because it needs the runtime's clock.
    admission: Option<Admission<Waker>>,
}

/// A shard's part of the [`WriteTotals`], on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ShardTotals {
    waits: AtomicU64,
    wait_nanos: AtomicU64,
    recent_wait_nanos: AtomicU64,
    written_bytes: AtomicU64,
    compactable_bytes: AtomicU64,
}

/// A shard's handle on a scheduler. It delays nothing until it is [attached](IoScheduler::attach).
#[derive(Default)]
pub struct IoScheduler(OnceCell<Attachment>);

struct Attachment {
    device: Arc<DeviceScheduler>,
    shard: usize,
    on_start: Rc<dyn Fn(IoClass, usize, Duration)>,
}

/// The permission for one background operation, which ends when this is dropped.
#[derive(Debug)]
pub struct Permit {
    device: Arc<DeviceScheduler>,
    ticket: Ticket,
    started_at: Instant,
}

impl DeviceScheduler {
    /// Creates the scheduler of a device that `shards` shards use.
    #[must_use]
    pub fn new(shards: usize, max_slowdowns: MaxSlowdowns) -> Self {
        Self {
            shards: (0..shards).map(|_| ShardTotals::default()).collect(),
            state: Mutex::new(State {
                max_slowdowns,
                admission: None,
            }),
        }
    }

    /// Replaces the limits for later operations.
    pub fn set_max_slowdowns(&self, max_slowdowns: MaxSlowdowns) {
        self.state().max_slowdowns = max_slowdowns;
    }

    /// Calls `change` at the time `now`, and then wakes the tasks that it has collected.
    fn update<T>(
        &self,
        now: Instant,
        change: impl FnOnce(&mut Admission<Waker>, MaxSlowdowns, &mut Vec<Waker>) -> T,
    ) -> T {
        let (mut state, mut woken) = (self.state(), Vec::new());
        let max_slowdowns = state.max_slowdowns;
        let new = || Admission::new(now, self.totals());
        let admission = state.admission.get_or_insert_with(new);
        admission.advance(now, || self.totals());
        let result = change(admission, max_slowdowns, &mut woken);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        result
    }

    fn totals(&self) -> WriteTotals {
        let sum = |field: fn(&ShardTotals) -> &AtomicU64| {
            let values = self.shards.iter().map(|it| field(it).load(Relaxed));
            values.fold(0, u64::wrapping_add)
        };
        let has_waited = |it: &&ShardTotals| it.waits.load(Relaxed) > 0;
        let shards = self.shards.iter().filter(has_waited).count().max(1);
        WriteTotals {
            recent_wait_nanos: sum(|it| &it.recent_wait_nanos) / shards as u64,
            waits: sum(|it| &it.waits),
            wait_nanos: sum(|it| &it.wait_nanos),
            written_bytes: sum(|it| &it.written_bytes),
            compactable_bytes: sum(|it| &it.compactable_bytes),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = self.state.lock();
        state.unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl IoScheduler {
    /// Makes this the handle of `shard`. `on_start` receives the class, the length and the wait of
    /// each background operation.
    ///
    /// # Panics
    /// If it is attached already.
    pub fn attach(
        &self,
        device: Arc<DeviceScheduler>,
        shard: usize,
        on_start: Rc<dyn Fn(IoClass, usize, Duration)>,
    ) {
        let attachment = Attachment {
            device,
            shard,
            on_start,
        };
        assert!(self.0.set(attachment).is_ok(), "a handle has one device");
    }

    /// Records that a producer or an in-sync follower has waited for the device.
    pub fn record_wait(&self, wait: Duration) {
        if let Some(totals) = self.totals() {
            let (nanos, recent) = (wait.as_nanos() as u64, &totals.recent_wait_nanos);
            let mean = match recent.load(Relaxed) {
                0 => nanos,
                mean => mean - mean / RECENT_WAITS + nanos / RECENT_WAITS,
            };
            recent.store(mean, Relaxed);
            add(&totals.waits, 1);
            add(&totals.wait_nanos, nanos);
        }
    }

    /// Records new bytes of a log that is not catching up.
    pub(crate) fn record_written(&self, len: usize, policy: CleanupPolicy) {
        if let Some(totals) = self.totals() {
            add(&totals.written_bytes, len as u64);
            if policy.compacts() {
                add(&totals.compactable_bytes, len as u64);
            }
        }
    }

    /// Waits until one transfer of `len` bytes may start. Returns `None` if its class is exempt.
    pub async fn admit(&self, class: IoClass, len: usize) -> Option<Permit> {
        self.admit_operations(class, len, 1).await
    }

    /// Like [`IoScheduler::admit`], for work that takes several operations of the device.
    pub async fn admit_operations(
        &self,
        class: IoClass,
        len: usize,
        operations: u64,
    ) -> Option<Permit> {
        let attachment = self.0.get().filter(|_| class != IoClass::Urgent)?;
        let (device, requested_at) = (&attachment.device, now());
        let request = device.update(requested_at, |admission, max_slowdowns, _| {
            let cost = len as u64 + operations * OPERATION_BYTES;
            let ticket = admission.request(class, cost, max_slowdowns.of(class)?.get());
            Some((ticket, admission.wait(ticket, Waker::noop()).is_some()))
        });
        let mut permit = request.map(|(ticket, _)| Permit {
            device: Arc::clone(device),
            ticket,
            started_at: requested_at,
        });
        if let (Some(permit), Some((_, true))) = (&mut permit, request) {
            // Most operations do not wait, and their futures need no room for this.
            permit.started_at = Box::pin(device.turn_of(permit.ticket)).await;
        }
        let started_at = permit.as_ref().map_or(requested_at, |it| it.started_at);
        (attachment.on_start)(class, len, started_at - requested_at);
        permit
    }

    fn totals(&self) -> Option<&ShardTotals> {
        self.0.get().map(|it| &it.device.shards[it.shard])
    }
}

impl DeviceScheduler {
    /// Waits until an operation has been started, and returns the time.
    fn turn_of(&self, ticket: Ticket) -> impl Future<Output = Instant> {
        let mut timer: Option<Sleep> = None;
        poll_fn(move |cx| {
            let now = now();
            let until = self.update(now, |admission, _, woken| {
                // This task is awake already.
                admission.wait(ticket, Waker::noop())?;
                admission.dispatch(woken);
                admission.wait(ticket, cx.waker())
            });
            let Some(until) = until else {
                return Poll::Ready(now);
            };
            let timer = timer.insert(Sleep::until(until));
            if Pin::new(timer).poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let now = now();
        let duration = now.saturating_duration_since(self.started_at);
        let finish = |admission: &mut Admission<Waker>, _, woken: &mut _| {
            admission.finish(self.ticket, duration, woken);
        };
        self.device.update(now, finish);
    }
}

/// Only one thread writes a counter, so it needs no atomic addition.
fn add(counter: &AtomicU64, amount: u64) {
    counter.store(counter.load(Relaxed).wrapping_add(amount), Relaxed);
}
