//! Detects the pauses of a shard with a timer that runs only while there is traffic.
//!
//! A late timer is a pause. The watchdog attributes it, and also covers idle shards.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_net::pauses::{MIN_PAUSE, Pause, PauseTotals};
use millrace_runtime::{Sleep, yield_to_all};

use super::Shard;
use crate::metrics::SchedulerStats;

/// The timer's period under load, which is also the precision of a pause's length.
const TICK: Duration = Duration::from_millis(25);

/// Without traffic the period doubles, and the timer stops beyond this one.
const MAX_TICK: Duration = Duration::from_millis(400);

/// The time after a pause in which a shard may still not have read its sockets.
const CATCH_UP_TIME: Duration = Duration::from_millis(10);

/// Maximum pauses that wait for the watchdog.
const MAX_PENDING: usize = 1024;

/// A broker counts as throttled for this long after a pause, which covers the disk probe's window.
const THROTTLED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct PauseTimer {
    deadline: Cell<Option<Instant>>,
    last_delay: RefCell<Option<Range<Instant>>>,
}

/// Never returns.
pub(super) async fn run(shard: Rc<Shard>) {
    let (timer, latencies) = (&shard.pause_timer, shard.metrics.latencies());
    loop {
        latencies.wait_for_traffic().await;
        latencies.take_traffic();
        shard.task_watch.pauses().has_timer = true;
        let scheduler = SchedulerStats::open();
        let (mut tick, mut before, mut now) = (TICK, scheduler.read(), millrace_runtime::now());
        while tick <= MAX_TICK {
            let deadline = now + tick;
            timer.deadline.set(Some(deadline));
            Sleep::until(deadline).await;
            now = millrace_runtime::now();
            let after = scheduler.read();
            if now >= deadline + MIN_PAUSE {
                let pending = &mut shard.task_watch.pauses().pending;
                pending.truncate(MAX_PENDING - 1);
                pending.push(Pause {
                    span: deadline..now,
                    running: after.running.saturating_sub(before.running),
                    waiting: after.waiting.saturating_sub(before.waiting),
                });
            }
            if now >= deadline + TICK {
                // TCP segments keep being merged until the readers have been woken and have run.
                yield_to_all().await;
                yield_to_all().await;
                timer
                    .last_delay
                    .replace(Some(deadline..millrace_runtime::now()));
            }
            before = after;
            tick = if latencies.take_traffic() {
                TICK
            } else {
                2 * tick
            };
        }
        timer.deadline.set(None);
        shard.task_watch.pauses().has_timer = false;
    }
}

impl Shard {
    /// Returns the start of the pause in which data arrived, or `None` if the shard was running.
    pub fn pause_start(&self, arrival: Instant, now: Instant) -> Option<Instant> {
        let last = self.pause_timer.last_delay.borrow();
        let last = last.as_ref().filter(|it| arrival <= it.end + CATCH_UP_TIME);
        // The reader may run before the timer's task does.
        let overdue = self
            .pause_timer
            .deadline
            .get()
            .filter(|it| now >= *it + TICK);
        let deadline = last.map(|it| it.start).or(overdue)?;
        deadline.checked_sub(TICK).filter(|start| *start < arrival)
    }

    /// Returns the pauses since the start.
    pub fn pauses(&self) -> PauseTotals {
        self.task_watch.pauses().totals
    }

    /// Returns whether a CPU quota has recently paused the shard.
    pub fn is_cpu_throttled(&self) -> bool {
        let last = self.task_watch.pauses().throttled_at;
        last.is_some_and(|at| millrace_runtime::elapsed(at) < THROTTLED_FOR)
    }
}
