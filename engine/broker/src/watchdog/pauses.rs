//! Attributes, counts and logs the pauses of shards.
//!
//! A shard with traffic reports its own pauses. For an idle shard, the watchdog's lateness stands
//! in, if its cause affects the whole process.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_config::checks::kernel::Kernel;
use millrace_net::pauses::{MIN_PAUSE, Pause, PauseCause};
use millrace_net::task_watch::TaskWatch;
use millrace_shard::metrics::{SchedulerStats, ThreadTimes};

/// The time between readings of the host's counters under traffic. Steal time and throttling since
/// the last reading before a pause count as part of it, so that reading must be recent.
const BASELINE_INTERVAL: Duration = Duration::from_millis(500);

/// The same without traffic.
const IDLE_BASELINE_INTERVAL: Duration = Duration::from_secs(5);

/// The readings that are kept, which cover a pause of ten seconds in one shard.
const BASELINES: usize = 20;

/// A shard logs one pause in this time, and any that is twice as long as the last one logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct PauseMonitor {
    shards: Vec<ShardState>,
    scheduler: SchedulerStats,
    /// The watchdog's own times at the newest baseline or its last delay.
    times: ThreadTimes,
    /// The watchdog's last delay.
    delay: Option<Range<Instant>>,
    /// At least one reading, the newest first.
    baselines: VecDeque<HostTimes>,
    interval: Duration,
}

struct ShardState {
    watch: Arc<TaskWatch>,
    had_timer: bool,
    counted_until: Instant,
    logged: Option<Pause>,
}

struct HostTimes {
    at: Instant,
    throttled: Duration,
    stolen: Vec<Duration>,
}

/// What happened outside a shard around the time of its pause.
#[derive(Clone, Copy, Default)]
struct PauseContext {
    throttled: Duration,
    stolen: Duration,
    was_watchdog_late: bool,
    watchdog_interval: Duration,
}

impl HostTimes {
    fn read(at: Instant) -> Self {
        let kernel = Kernel::current();
        Self {
            at,
            throttled: kernel.throttled_time(),
            stolen: kernel.steal_times(),
        }
    }
}

impl PauseMonitor {
    /// Must be called on the watchdog's thread, which polls once in each `interval`.
    pub(super) fn new(watches: &[Arc<TaskWatch>], interval: Duration) -> Self {
        let (scheduler, host) = (SchedulerStats::open(), HostTimes::read(Instant::now()));
        let shards = watches.iter().map(|watch| ShardState {
            watch: Arc::clone(watch),
            had_timer: false,
            counted_until: host.at,
            logged: None,
        });
        Self {
            shards: shards.collect(),
            times: scheduler.read(),
            scheduler,
            delay: None,
            baselines: VecDeque::from([host]),
            interval,
        }
    }

    /// Handles a poll that was due at the start of `span` and happened at its end.
    pub(super) fn poll(&mut self, span: Range<Instant>) {
        let now = span.end;
        let watchdog_pause = (now - span.start >= MIN_PAUSE).then(|| self.watchdog_pause(span));
        let mut host = None;
        for shard in 0..self.shards.len() {
            let state = &mut self.shards[shard];
            let was_idle = !state.had_timer;
            let reported = state.take_pending();
            let mut cause_of = |monitor: &Self, pause: &Pause| {
                let host = host.get_or_insert_with(|| HostTimes::read(now));
                attribute(pause, monitor.pause_context(pause, host))
            };
            for pause in reported {
                let cause = cause_of(self, &pause);
                self.shards[shard].count(shard, pause, cause);
            }
            if let Some(pause) = watchdog_pause.clone().filter(|_| was_idle)
                && let cause @ (PauseCause::CpuQuota | PauseCause::Steal | PauseCause::Stopped) =
                    cause_of(self, &pause)
            {
                self.shards[shard].count(shard, pause, cause);
            }
        }
        let interval = match self.shards.iter().any(|it| it.had_timer) {
            true => BASELINE_INTERVAL,
            false => IDLE_BASELINE_INTERVAL,
        };
        if now - self.baselines[0].at >= interval {
            self.baselines.truncate(BASELINES - 1);
            self.baselines
                .push_front(host.unwrap_or_else(|| HostTimes::read(now)));
            self.times = self.scheduler.read();
        }
    }

    fn watchdog_pause(&mut self, span: Range<Instant>) -> Pause {
        let before = std::mem::replace(&mut self.times, self.scheduler.read());
        self.delay = Some(span.clone());
        Pause {
            span,
            running: Duration::ZERO,
            waiting: self.times.waiting.saturating_sub(before.waiting),
        }
    }

    fn pause_context(&self, pause: &Pause, host: &HostTimes) -> PauseContext {
        let baseline = self
            .baselines
            .iter()
            .find(|it| it.at + MIN_PAUSE < pause.span.start)
            .or(self.baselines.back())
            .expect("there is always a reading");
        let stolen = host.stolen.iter().zip(&baseline.stolen);
        let overlaps = |it: &Range<Instant>| it.start < pause.span.end && pause.span.start < it.end;
        PauseContext {
            throttled: host.throttled.saturating_sub(baseline.throttled),
            stolen: stolen
                .map(|(now, baseline_time)| now.saturating_sub(*baseline_time))
                .max()
                .unwrap_or_default(),
            was_watchdog_late: self.delay.as_ref().is_some_and(overlaps),
            watchdog_interval: self.interval,
        }
    }
}

impl ShardState {
    fn take_pending(&mut self) -> Vec<Pause> {
        let mut shared = self.watch.pauses();
        self.had_timer = shared.has_timer;
        std::mem::take(&mut shared.pending)
    }

    fn count(&mut self, shard: usize, pause: Pause, cause: PauseCause) {
        // Both threads detect a pause just after the shard has started its timer.
        if pause.span.start < self.counted_until {
            return;
        }
        self.counted_until = pause.span.end;
        let mut shared = self.watch.pauses();
        shared.totals[cause as usize].count += 1;
        shared.totals[cause as usize].time += pause.duration();
        if cause == PauseCause::CpuQuota {
            shared.throttled_at = Some(pause.span.end);
        }
        drop(shared);
        let is_new = |last: &Pause| {
            pause.span.end >= last.span.end + LOG_INTERVAL
                || pause.duration() >= 2 * last.duration()
        };
        if self.logged.as_ref().is_none_or(is_new) {
            tracing::warn!(
                shard,
                cause = cause.name(),
                paused_ms = pause.duration().as_millis(),
                "the shard was paused"
            );
            self.logged = Some(pause);
        }
    }
}

/// Returns the cause that accounts for most of a pause.
fn attribute(pause: &Pause, context: PauseContext) -> PauseCause {
    let half = pause.duration() / 2;
    let was_runnable = pause.running + pause.waiting >= half;
    if was_runnable && pause.running > pause.waiting {
        PauseCause::Task
    } else if context.throttled >= half {
        PauseCause::CpuQuota
    } else if was_runnable {
        PauseCause::RunQueue
    } else if context.stolen >= half {
        PauseCause::Steal
    } else if context.was_watchdog_late {
        PauseCause::Stopped
    } else if pause.duration() > context.watchdog_interval + MIN_PAUSE {
        PauseCause::Task
    } else {
        PauseCause::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_the_cause_that_accounts_for_most_of_it() {
        let start = Instant::now();
        for (millis, was_watchdog_late, expected) in [
            ([90, 5, 85, 300, 0], true, PauseCause::CpuQuota),
            ([90, 5, 85, 10, 0], true, PauseCause::RunQueue),
            ([900, 0, 0, 0, 880], true, PauseCause::Steal),
            ([900, 890, 10, 0, 0], false, PauseCause::Task),
            ([900, 0, 0, 0, 0], false, PauseCause::Task),
            ([900, 5, 20, 0, 10], true, PauseCause::Stopped),
            ([90, 0, 0, 0, 0], false, PauseCause::Unknown),
        ] {
            let [length, running, waiting, throttled, stolen] = millis.map(Duration::from_millis);
            let pause = Pause {
                span: start..start + length,
                running,
                waiting,
            };
            let context = PauseContext {
                throttled,
                stolen,
                was_watchdog_late,
                watchdog_interval: Duration::from_millis(125),
            };
            assert_eq!(attribute(&pause, context), expected, "{millis:?}");
        }
    }

    #[test]
    fn steady_steal_time_does_not_explain_a_stop() {
        let watch = Arc::new(TaskWatch::default());
        watch.pauses().has_timer = true;
        let mut monitor = PauseMonitor::new(&[watch], Duration::from_millis(125));
        let start = monitor.baselines[0].at;
        let at = |ms: u64| start + Duration::from_millis(ms);
        for ms in (125..=4000).step_by(125) {
            monitor.poll(at(ms)..at(ms));
        }
        // A tenth of the time is stolen.
        let reading = |at: Instant| HostTimes {
            at,
            throttled: Duration::ZERO,
            stolen: vec![(at - start) / 10],
        };
        for baseline in &mut monitor.baselines {
            *baseline = reading(baseline.at);
        }
        let pause = Pause {
            span: at(4010)..at(4410),
            running: Duration::ZERO,
            waiting: Duration::ZERO,
        };
        monitor.delay = Some(pause.span.clone());
        let context = monitor.pause_context(&pause, &reading(pause.span.end));
        assert_eq!(attribute(&pause, context), PauseCause::Stopped);
    }
}
