//! Progress on standard error: a bar on a terminal, and otherwise a line at intervals.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::AbortHandle;

use crate::window::{Clock, Window};

/// The redraw interval.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

/// Records that have completed since the warm-up, across all clients.
#[derive(Debug, Default)]
pub(crate) struct LiveCounters {
    acked: AtomicU64,
    delivered: AtomicU64,
    lag: AtomicU64,
    /// The highest acknowledgement latency since the last progress line.
    slowest_micros: AtomicU64,
}

impl LiveCounters {
    pub(crate) fn add_acked(&self, records: u64) {
        self.acked.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn add_delivered(&self, records: u64) {
        self.delivered.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn record_latency(&self, latency: Duration) {
        self.slowest_micros
            .fetch_max(latency.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, acked: u64, delivered: u64, lag: u64) {
        // The totals do not fall when a worker fails.
        self.acked.fetch_max(acked, Ordering::Relaxed);
        self.delivered.fetch_max(delivered, Ordering::Relaxed);
        self.lag.store(lag, Ordering::Relaxed);
    }

    /// Returns the larger of the two counts, so that no record counts twice.
    pub(crate) fn records(&self) -> u64 {
        let counts = [&self.acked, &self.delivered].map(|counter| counter.load(Ordering::Relaxed));
        counts[0].max(counts[1])
    }
}

/// The condition that ends a run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    /// The end of the measurement window.
    Time,
    /// A number of records.
    Records(u64),
}

/// A progress bar that updates until it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
    draw_task: Option<AbortHandle>,
}

impl Progress {
    /// Starts showing the progress of a run.
    pub(crate) fn start(
        clock: Clock,
        window: Window,
        goal: Goal,
        live: Arc<LiveCounters>,
        interval: Duration,
    ) -> Self {
        let (total, unit) = match (goal, window.to) {
            (Goal::Time, Some(to)) => (millis(to), Goal::Time),
            (Goal::Records(count), _) => (count, goal),
            (Goal::Time, None) => (0, Goal::Time),
        };
        let bar = bar(total, "{elapsed_precise} {bar:30} {percent:>3} %  {msg}");
        if bar.is_hidden() {
            let draw_task = (!interval.is_zero())
                .then(|| tokio::spawn(print_lines(clock, window, live, interval)).abort_handle());
            return Self { bar, draw_task };
        }
        let task_bar = bar.clone();
        let draw_task = tokio::spawn(async move {
            let mut before = 0;
            loop {
                tokio::time::sleep(REDRAW_INTERVAL).await;
                let records = live.records();
                let rate = (records - before) as f64 / REDRAW_INTERVAL.as_secs_f64();
                before = records;
                task_bar.set_position(match unit {
                    Goal::Time => millis(clock.now()).min(total),
                    Goal::Records(_) => records.min(total),
                });
                task_bar.set_message(match clock.now() < window.from {
                    true => "warming up".to_owned(),
                    false => format!("{rate:.0} records/s"),
                });
            }
        });
        Self {
            bar,
            draw_task: Some(draw_task.abort_handle()),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(draw_task) = &self.draw_task {
            draw_task.abort();
        }
        self.bar.finish_and_clear();
    }
}

/// Prints the rates of each interval.
async fn print_lines(clock: Clock, window: Window, live: Arc<LiveCounters>, interval: Duration) {
    while clock.now() + interval < window.from {
        tokio::time::sleep(interval).await;
        eprintln!(
            "warming up, {:.0} s left",
            window.from.saturating_sub(clock.now()).as_secs_f64()
        );
    }
    tokio::time::sleep_until(clock.at(window.from).into()).await;
    live.slowest_micros.store(0, Ordering::Relaxed);
    let (mut since, mut before) = (window.from, [0, 0]);
    loop {
        tokio::time::sleep(interval).await;
        let now = clock.now();
        let counts = [&live.acked, &live.delivered].map(|count| count.load(Ordering::Relaxed));
        let rate =
            |index: usize| (counts[index] - before[index]) as f64 / (now - since).as_secs_f64();
        let (slowest, lag) = (
            live.slowest_micros.swap(0, Ordering::Relaxed),
            live.lag.load(Ordering::Relaxed),
        );
        let parts = [
            (counts[0] > 0 || counts[1] == 0).then(|| format!("{:.0} records/s produced", rate(0))),
            (slowest > 0).then(|| format!("max ack latency {:.1} ms", slowest as f64 / 1e3)),
            (counts[1] > 0).then(|| format!("{:.0} records/s consumed", rate(1))),
            (lag > 0).then(|| format!("lag {lag}")),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        eprintln!(
            "{:>7.1} s: {}",
            (now - window.from).as_secs_f64(),
            parts.join(", ")
        );
        (since, before) = (now, counts);
    }
}

/// Returns a bar for filling the topics before the run, counted in bytes.
pub(crate) fn fill_bar(bytes: u64) -> ProgressBar {
    bar(
        bytes,
        "filling {bar:30} {bytes} of {total_bytes}  {binary_bytes_per_sec}",
    )
}

pub(crate) fn bar(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well formed");
    ProgressBar::new(total).with_style(style)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
