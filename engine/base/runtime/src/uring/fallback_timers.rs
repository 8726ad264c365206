//! glommio timers that end a sleep that glommio should not have started.
//!
//! If a completion arrives on its latency ring just before it runs tasks, glommio 0.9 concludes
//! that no task can run. If that completion wakes no task, glommio sleeps although tasks, including
//! the driver, are ready, and only another thread can wake it. The trigger is its own preemption
//! timer, which it cancels in every round. The kernel reports that cancellation late if another
//! core completes an operation on the shard's ring at the same moment, because all rings of a
//! thread share one task-work list.
//!
//! A pending timer costs no system call until glommio sleeps, and then bounds the sleep.
//!
//! **Invariant:** one of these timers is set whenever the driver is not parked. While it is parked,
//! none is set; glommio watches the ring instead, and a completion there sets the timers before it
//! wakes the driver.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use crate::shard_runtime::{Backend, existing};

/// The first timer ends nearly every such sleep. The others cover tasks that run, or a thread that
/// is descheduled, for longer.
const TIMES: [Duration; 3] = [
    Duration::from_millis(1),
    Duration::from_millis(30),
    Duration::from_secs(2),
];

/// The timers that bound an erroneous sleep of glommio.
#[derive(Default)]
pub(super) struct FallbackTimers(RefCell<[Option<ArmedTimer>; TIMES.len()]>);

/// A timer that stays registered with glommio until it is dropped.
struct ArmedTimer {
    _timer: Timer,
    /// The timer's halfway point, after which it is renewed.
    renew_at: Instant,
}

impl FallbackTimers {
    /// Sets or renews the timers before control returns to glommio.
    pub(super) fn set(&self, now: Instant) {
        for (set, time) in self.0.borrow_mut().iter_mut().zip(TIMES) {
            if set.as_ref().is_some_and(|set| now < set.renew_at) {
                continue;
            }
            let mut timer = Timer::new(time);
            // No waker is needed, because the ready tasks are already queued.
            let _ = Pin::new(&mut timer).poll(&mut Context::from_waker(Waker::noop()));
            *set = Some(ArmedTimer {
                _timer: timer,
                renew_at: now + time / 2,
            });
        }
    }

    /// Clears the timers, so that an idle shard has none.
    pub(super) fn clear(&self) {
        self.0.take();
    }
}

/// Awaits a future that completes on glommio's rings, and sets the fallback timer as soon as it is woken.
pub(super) async fn set_on_wake<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut awaiting = None;
    poll_fn(|cx| {
        let task = awaiting.insert(Arc::new(cx.waker().clone()));
        let waker = Waker::from(Arc::new(ArmingWaker(Arc::downgrade(task))));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

/// A waker that sets the fallback timer. It does nothing after the wait has ended, because the shard may
/// be idle again.
struct ArmingWaker(Weak<Waker>);

impl Wake for ArmingWaker {
    fn wake(self: Arc<Self>) {
        let Some(task) = self.0.upgrade() else { return };
        if let Some(runtime) = existing()
            && let Backend::Uring(ring) = &runtime.backend
            && ring.belongs_to_current_executor()
        {
            ring.fallback_timers.set(Instant::now());
        }
        task.wake_by_ref();
    }
}
