//! State shared by all clients of a run: the load, the clock, the live counters and the stop
//! signal.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::interrupt;
use crate::measure::{ClientResults, Track};
use crate::options::Load;
use crate::pauses::PauseDetector;
use crate::progress::{Goal, LiveCounters, Progress};
use crate::report::Measurements;
use crate::stages::{Observation, Probe};
use crate::target::{BenchTopics, Target};
use crate::usage::{Meter, Metering, Usage};
use crate::window::{Clock, Window};

/// How long a run that ends by count waits for an unresponsive broker.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for deleting the topics after a broker was lost.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which the watchdog checks for progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A client's view of the run.
#[derive(Clone, Debug)]
pub(crate) struct RunContext {
    pub(crate) load: Arc<Load>,
    pub(crate) clock: Clock,
    pub(crate) window: Window,
    /// Live counters for the watchdog and the progress bar.
    pub(crate) live: Arc<LiveCounters>,
    /// Set when the run stops waiting for outstanding records.
    pub(crate) abandoned: watch::Receiver<bool>,
}

impl RunContext {
    /// Completes when the run stops waiting.
    pub(crate) async fn until_abandoned(&self) {
        let mut abandoned = self.abandoned.clone();
        // The sender is dropped only when the run is over, which also ends the wait.
        let _ = abandoned.wait_for(|abandoned| *abandoned).await;
    }
}

/// A run in progress.
pub(crate) struct Run {
    pub(crate) context: RunContext,
    metering: Metering,
    pauses: PauseDetector,
    observation: Observation,
    watchdog: AbortHandle,
    _progress: Progress,
}

impl Run {
    /// Starts the clock. All connections should already be open.
    pub(crate) fn start(
        load: &Load,
        window: Window,
        goal: Goal,
        meter: Meter,
        probe: Probe,
    ) -> Self {
        let clock = Clock::start();
        let live = Arc::new(LiveCounters::default());
        let (sender, abandoned) = watch::channel(false);
        let watched = Arc::clone(&live);
        interrupt::set_measuring(true);
        let watchdog = tokio::spawn(async move {
            let expired = async {
                match window.deadline() {
                    Some(deadline) => tokio::time::sleep_until(clock.at(deadline).into()).await,
                    None => wait_for_stall(&watched).await,
                }
            };
            tokio::select! {
                () = expired => {}
                () = interrupt::signalled() => {}
            }
            let _ = sender.send(true);
            std::future::pending::<()>().await; // Keeps the sender alive.
        });
        Self {
            pauses: PauseDetector::start(clock.at(window.from)),
            metering: meter.start(clock.at(window.from)),
            observation: probe.start(clock.at(window.from)),
            watchdog: watchdog.abort_handle(),
            _progress: Progress::start(clock, window, goal, Arc::clone(&live), load.progress),
            context: RunContext {
                load: Arc::new(load.clone()),
                clock,
                window,
                live,
                abandoned,
            },
        }
    }

    /// Ends the run after all clients have finished. `select_track` selects the track for the headline
    /// result.
    pub(crate) async fn end(
        self,
        mut results: ClientResults,
        select_track: fn(&ClientResults) -> &Track,
    ) -> Measurements {
        self.watchdog.abort();
        results.generator_pause = self.pauses.end().await;
        let ended = self.context.clock.now();
        let usage = self.metering.end().await.unwrap_or_else(|error| {
            results.error(format!("cannot read the broker's resource usage: {error}"));
            Usage::default()
        });
        // Querying a lost broker would only wait for the timeout.
        let stages = match results.lost.broken_at {
            Some(_) => None,
            None => self.observation.end().await,
        };
        interrupt::set_measuring(false);
        let is_broken = results.lost.broken_at.is_some();
        let mut wall = self.context.window.wall(select_track(&results).until);
        let ran = ended.saturating_sub(self.context.window.from);
        if self.context.window.to.is_none() && *self.context.abandoned.borrow() {
            // The run ended in a stall, which is part of its time.
            wall = wall.max(ran);
        }
        if interrupt::is_signalled() || is_broken && self.context.load.rate.is_none() {
            // The run may have ended early. A broken open loop keeps its scheduled length.
            wall = wall.min(ran).max(select_track(&results).until);
        }
        if interrupt::is_signalled() {
            results.error("interrupted before the end of the run");
        }
        if is_broken {
            let last = results.acked.until.max(results.delivered.until);
            results.lost.last_answer_at = Some(last.as_secs_f64());
        }
        Measurements {
            results,
            wall,
            usage,
            stages,
            start: self.context.clock.wall_time(self.context.window.from),
            activity: None,
            broker_settings: None,
        }
    }
}

/// Completes when no record has been counted for `STALL_TIMEOUT`.
async fn wait_for_stall(live: &LiveCounters) {
    let (mut seen, mut stalled_for) = (live.records(), Duration::ZERO);
    while stalled_for < STALL_TIMEOUT {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = live.records();
        stalled_for = if now == seen {
            stalled_for + CHECK_INTERVAL
        } else {
            Duration::ZERO
        };
        seen = now;
    }
}

/// Waits for all clients and merges their results.
pub(crate) async fn join_clients(mut clients: JoinSet<ClientResults>) -> ClientResults {
    let mut sum = ClientResults::default();
    while let Some(results) = clients.join_next().await {
        match results {
            Ok(results) => sum.merge(&results),
            Err(error) => sum.error(error),
        }
    }
    sum
}

/// Deletes the run's topics. A failure is added to the report's errors, so that the report is still
/// produced.
pub(crate) async fn clean_up(target: &Target, topics: &BenchTopics, measured: &mut Measurements) {
    let deletion = target.delete(topics);
    if measured.results.lost.broken_at.is_some() {
        // One broker is gone, but others in its cluster may still respond.
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, deletion).await;
        return;
    }
    if let Err(error) = deletion.await {
        measured.results.error(error);
    }
}

/// Reads the brokers' settings and closes the target. A failure is added to the report's errors.
pub(crate) async fn close(target: Target, mut measured: Measurements) -> Measurements {
    // After an error, the request might only wait for its timeout.
    if measured.results.errors.is_empty() {
        measured.broker_settings = target.settings().await;
    }
    if let Err(error) = target.close().await {
        measured.results.error(error);
    }
    measured
}
