//! The driver: the task that submits to the shard's ring, collects its completions, and naps or
//! parks when idle.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use glommio::timer::Timer;
use glommio::{Latency, Shares};

use super::{Ring, is_own_executor};
use crate::shard_runtime::{Backend, ShardRuntime};
use crate::spin::SpinState;

/// Maximum delay for glommio's own rings, timers and cross-thread wake-ups while the executor naps.
/// A shard does not depend on them, and each check costs several system calls. A nap needs a limit
/// because glommio counts it as run time, and its accounting overflows after 73 minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Replaces [`POLL_INTERVAL`] in an application's executor, which may depend on them, and after a shard's
/// main task has ended.
pub(crate) const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long the executor keeps napping after its last event before it parks, where
/// [`SHORT_POLL_INTERVAL`] applies. Parking costs about 17 system calls.
const PARK_DELAY: Duration = Duration::from_millis(10);

/// The delay of a timer that makes glommio run one loop iteration without sleeping, because it
/// expires during that iteration. See [`round`].
const ROUND_DELAY: Duration = Duration::from_nanos(500);

/// Starts the driver of a ring on the current executor.
pub(crate) fn start(runtime: &Rc<ShardRuntime>) {
    let executor = glommio::executor();
    let queue = executor.create_task_queue(Shares::Static(1), Latency::NotImportant, "ring");
    let driver = drive(Rc::clone(runtime));
    glommio::spawn_local_into(driver, queue)
        .expect("the queue was just created")
        .detach();
}

/// The driver's next action after it has collected all events.
enum Next {
    /// Let the woken tasks run.
    Yield,
    /// Let glommio poll its own rings and timers.
    Poll,
    /// Let glommio sleep, because an application's executor is idle or a task waits on glommio's rings.
    Park,
}

struct Driver {
    /// When glommio last polled its own rings.
    polled_at: Instant,
    /// The time of the last event.
    last_event_at: Instant,
    spin_state: SpinState,
    /// A reusable buffer for the wakers that other threads post.
    posted: Vec<Waker>,
}

async fn drive(runtime: Rc<ShardRuntime>) {
    let Backend::Uring(ring) = &runtime.backend else {
        return;
    };
    let now = Instant::now();
    let mut driver = Driver {
        polled_at: now,
        last_event_at: now,
        spin_state: SpinState::default(),
        posted: Vec::new(),
    };
    loop {
        let (next, now) = driver.step(&runtime, ring, Instant::now());
        ring.submit();
        ring.fallback_timers.set(now);
        match next {
            Next::Yield => yield_to_ready().await,
            Next::Poll => {
                round(ROUND_DELAY).await;
                driver.polled_at = Instant::now();
            }
            Next::Park => {
                let next = runtime.timers().next();
                if runtime.doorbell.begin_nap() {
                    ring.park(next).await;
                }
                runtime.doorbell.end_nap();
                yield_to_ready().await;
                driver.polled_at = Instant::now();
            }
        }
    }
}

/// Yields to all ready tasks. This is also needed after a wake-up by glommio: queues activated in
/// the same iteration rank equally, whatever their shares, and the first one woken runs first.
async fn yield_to_ready() {
    glommio::executor().yield_task_queue_now().await;
}

/// Lets all other tasks run and glommio poll its own rings once. `time` is about the time it takes
/// to set a timer.
async fn round(mut time: Duration) {
    let mut timer = Timer::new(time);
    let mut is_set = false;
    poll_fn(|cx| {
        while Pin::new(&mut timer).poll(cx).is_ready() {
            if is_set {
                return Poll::Ready(());
            }
            // A timer that expires before it is registered, as on a core that just woke up, does
            // not make glommio iterate. Retry with a longer one.
            time *= 2;
            timer = Timer::new(time);
        }
        is_set = true;
        Poll::Pending
    })
    .await;
    yield_to_ready().await;
}

impl Driver {
    /// Returns the next action and the current time. Called after all other tasks have run.
    fn step(&mut self, runtime: &ShardRuntime, ring: &Ring, mut now: Instant) -> (Next, Instant) {
        let (poll_at, park_at) = match is_own_executor() {
            true => (self.polled_at + POLL_INTERVAL, None),
            false => (
                self.polled_at + SHORT_POLL_INTERVAL,
                Some(self.last_event_at + PARK_DELAY),
            ),
        };
        ring.defers_writes.set(false);
        if runtime.is_turn_awaited() {
            // No nap will submit the entries, and their events must precede the task that yielded.
            ring.submit();
        }
        loop {
            let was_rung = runtime.doorbell.take_rung();
            if was_rung {
                runtime.doorbell.wake_posted(&mut self.posted);
            }
            let has_woken = ring.collect(runtime, now) || was_rung;
            if has_woken {
                self.last_event_at = now;
            }
            if now >= poll_at {
                return (Next::Poll, now);
            }
            if has_woken || !ring.ready.is_empty() {
                return (Next::Yield, now);
            }
            let is_idle = park_at.is_some_and(|park_at| now >= park_at);
            if ring.has_glommio_waiters() || is_idle || !ring.can_nap {
                return (Next::Park, now);
            }
            let until = park_at.map_or(poll_at, |park_at| park_at.min(poll_at));
            let until = runtime
                .timers()
                .next()
                .map_or(until, |next| next.min(until));
            match runtime.awake_until(now) {
                Some(awake_until) if self.spin_state.may_spin(now) => {
                    ring.submit();
                    let has_events = || ring.has_completions() || runtime.doorbell.is_rung();
                    self.spin_state
                        .spin(now, awake_until.min(until), has_events);
                }
                _ => ring.nap(runtime, until.saturating_duration_since(now)),
            }
            let before = std::mem::replace(&mut now, Instant::now());
            runtime.count(|stats| stats.wait_time += now - before);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use glommio::LocalExecutorBuilder;

    use super::*;

    /// Creates an executor like a shard's, whose preemption timer never fires.
    fn executor() -> glommio::LocalExecutor {
        let builder = LocalExecutorBuilder::default().io_memory(64 << 10);
        let builder = builder.preempt_timer(super::super::PREEMPTION_TIMER);
        builder.make().expect("an executor")
    }

    #[test]
    fn tasks_woken_with_the_driver_run_before_it_continues() {
        let executor = executor();
        executor.run(async {
            let executor = glommio::executor();
            let queue = |shares| {
                let shares = Shares::Static(shares);
                executor.create_task_queue(shares, Latency::NotImportant, "")
            };
            let (drivers, others) = (queue(1), queue(100));
            let driver = async move {
                for _ in 0..100 {
                    let ran = Rc::<Cell<bool>>::default();
                    let other = Rc::clone(&ran);
                    let waiter = async move {
                        Timer::new(Duration::from_micros(50)).await;
                        other.set(true);
                    };
                    // Runs during the round, so that both timers have expired when glommio polls
                    // them.
                    let worker = async { std::thread::sleep(Duration::from_micros(100)) };
                    glommio::spawn_local_into(waiter, others)
                        .expect("the queue was just created")
                        .detach();
                    glommio::executor().yield_task_queue_now().await;
                    glommio::spawn_local_into(worker, others)
                        .expect("the queue was just created")
                        .detach();
                    round(ROUND_DELAY).await;
                    assert!(ran.get(), "the driver resumed before the worker ran");
                }
            };
            glommio::spawn_local_into(driver, drivers)
                .expect("the queue was just created")
                .await;
        });
    }

    #[test]
    fn slow_timer_setup_does_not_starve_other_tasks() {
        let executor = executor();
        let ran = Rc::<Cell<u32>>::default();
        executor.run(async {
            for done in 0..1000 {
                let other = Rc::clone(&ran);
                let other = async move {
                    // glommio runs a task up to this point when it is spawned.
                    futures_lite::future::yield_now().await;
                    other.set(other.get() + 1);
                };
                glommio::spawn_local(other).detach();
                round(Duration::from_nanos(1)).await;
                assert_eq!(
                    ran.get(),
                    done + 1,
                    "the other tasks did not run in this round"
                );
            }
        });
    }
}
