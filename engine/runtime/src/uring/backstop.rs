//! Timers of glommio's that end a sleep which it should not have begun.
//!
//! glommio 0.9 takes a completion on its latency ring, just before it would run tasks, for "nothing can be run". If that completion wakes
//! nobody, it sleeps on tasks that can run, the driver among them, and only another thread ends that. Such a completion is that of its own
//! preemption timer, which it cancels in each round: the kernel reports it late when another core completes something for the shard's ring
//! at the same moment, for all rings of a thread share one list of such work.
//!
//! A timer that is set costs no system call until glommio sleeps, and is the latest time at which it wakes.
//!
//! **Invariant:** while the driver is not parked, one of these is set. While it is, none: the ring is watched instead, and what completes
//! there sets them before it wakes the driver.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use crate::home::{Backend, existing};

/// The first ends nearly every such sleep. The others are for when tasks have run, or the thread has not, for longer than that.
const TIMES: [Duration; 3] = [
    Duration::from_millis(1),
    Duration::from_millis(30),
    Duration::from_secs(2),
];

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Backstop(RefCell<[Option<Set>; TIMES.len()]>);

/// A timer that glommio knows of until this is dropped.
struct Set {
    _timer: Timer,
    /// Half of its time is over then.
    again: Instant,
}

impl Backstop {
    /// glommio is about to have its way.
    pub(super) fn set(&self, now: Instant) {
        for (set, time) in self.0.borrow_mut().iter_mut().zip(TIMES) {
            if set.as_ref().is_some_and(|set| now < set.again) {
                continue;
            }
            let mut timer = Timer::new(time);
            // Nobody has to be woken: whoever can run is in a queue already.
            let _ = Pin::new(&mut timer).poll(&mut Context::from_waker(Waker::noop()));
            *set = Some(Set {
                _timer: timer,
                again: now + time / 2,
            });
        }
    }

    /// The shard is idle, and is to have no timer.
    pub(super) fn clear(&self) {
        self.0.take();
    }
}

/// Awaits what glommio's rings bring. The backstop is set as soon as they do.
pub(super) async fn set_by<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut awaiting = None;
    poll_fn(|cx| {
        let task = awaiting.insert(Arc::new(cx.waker().clone()));
        let waker = Waker::from(Arc::new(Setting(Arc::downgrade(task))));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

/// Does nothing once nobody waits any more, when the shard may be idle again.
struct Setting(Weak<Waker>);

impl Wake for Setting {
    fn wake(self: Arc<Self>) {
        let Some(task) = self.0.upgrade() else { return };
        if let Some(home) = existing()
            && let Backend::Uring(ring) = &home.backend
            && ring.is_of_this_executor()
        {
            ring.backstop.set(Instant::now());
        }
        task.wake_by_ref();
    }
}
