//! A progress bar with the current rate. Nothing is shown unless standard error is a terminal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::AbortHandle;

use crate::window::{Clock, Window};

/// The redraw interval.
const DRAW: Duration = Duration::from_millis(250);

/// Records measured so far, across all clients.
#[derive(Debug, Default)]
pub(crate) struct Live {
    acked: AtomicU64,
    delivered: AtomicU64,
}

impl Live {
    pub(crate) fn acked(&self, records: u64) {
        self.acked.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn delivered(&self, records: u64) {
        self.delivered.fetch_add(records, Ordering::Relaxed);
    }

    /// Returns the larger of the two counts, so that no record counts twice.
    pub(crate) fn records(&self) -> u64 {
        let both = [&self.acked, &self.delivered].map(|of| of.load(Ordering::Relaxed));
        both[0].max(both[1])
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
    drawing: Option<AbortHandle>,
}

impl Progress {
    /// Starts showing the progress of a run.
    pub(crate) fn start(clock: Clock, window: Window, goal: Goal, live: Arc<Live>) -> Self {
        let (whole, unit) = match (goal, window.to) {
            (Goal::Time, Some(to)) => (millis(to), Goal::Time),
            (Goal::Records(count), _) => (count, goal),
            (Goal::Time, None) => (0, Goal::Time),
        };
        let bar = bar(whole, "{elapsed_precise} {bar:30} {percent:>3} %  {msg}");
        if bar.is_hidden() {
            return Self { bar, drawing: None };
        }
        let drawn = bar.clone();
        let drawing = tokio::spawn(async move {
            let mut before = 0;
            loop {
                tokio::time::sleep(DRAW).await;
                let records = live.records();
                let rate = (records - before) as f64 / DRAW.as_secs_f64();
                before = records;
                drawn.set_position(match unit {
                    Goal::Time => millis(clock.now()).min(whole),
                    Goal::Records(_) => records.min(whole),
                });
                drawn.set_message(match clock.now() < window.from {
                    true => "warming up".to_owned(),
                    false => format!("{rate:.0} records/s"),
                });
            }
        });
        Self {
            bar,
            drawing: Some(drawing.abort_handle()),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(drawing) = &self.drawing {
            drawing.abort();
        }
        self.bar.finish_and_clear();
    }
}

/// Returns a bar for filling the topics before the run, counted in bytes.
pub(crate) fn filling(bytes: u64) -> ProgressBar {
    bar(
        bytes,
        "filling {bar:30} {bytes} of {total_bytes}  {binary_bytes_per_sec}",
    )
}

fn bar(whole: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well formed");
    ProgressBar::new(whole).with_style(style)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
