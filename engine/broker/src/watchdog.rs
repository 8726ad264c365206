//! Detects a shard that does not yield and reports the running task.
//!
//! A dedicated thread polls each shard's task watch several times per `shard.stall.ms`. A turn
//! counter that is odd and unchanged for that long indicates a stall. The stall is counted and
//! logged with the task's name and log, once when it is detected and once when it ends. A stall
//! only slightly longer than the limit may end between two polls and go undetected.

mod pauses;

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::ShardId;
use millrace_net::pauses::MIN_PAUSE;
use millrace_net::task_watch::{TaskActivity, TaskWatch};

use pauses::PauseMonitor;

/// Number of polls per stall limit.
const POLLS_PER_LIMIT: u32 = 4;

/// Minimum polling interval, so that the watchdog does not itself cause load.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A handle to the watchdog thread. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct Watchdog {
    /// Dropped to stop the thread.
    _stop: flume::Sender<()>,
}

/// An event reported by the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StallEvent {
    /// A task has been running for this long without yielding.
    Stalled(ShardId, TaskActivity, Duration),
    /// The stalled task yielded after approximately this long.
    Resumed(ShardId, TaskActivity, Duration),
}

/// A shard's state from earlier polls.
#[derive(Clone, Copy, Debug)]
struct ShardState {
    turn: u64,
    since: Instant,
    /// The task that was running when the stall was detected.
    stalled: Option<TaskActivity>,
}

impl Watchdog {
    /// Starts watching the shards, given in ID order, and passes events to `notify`.
    pub(crate) fn start(
        task_watches: Vec<Arc<TaskWatch>>,
        stall_limit: Duration,
        mut notify: impl FnMut(StallEvent) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = flume::bounded::<()>(0);
        let poll_interval = (stall_limit / POLLS_PER_LIMIT).max(MIN_POLL_INTERVAL);
        for task_watch in &task_watches {
            task_watch.pauses().has_watchdog = true;
        }
        let watch = move || {
            let mut monitor = PauseMonitor::new(&task_watches, poll_interval);
            let mut due = Instant::now() + poll_interval;
            let mut states: Vec<Option<ShardState>> = vec![None; task_watches.len()];
            // Nothing is ever sent: the channel disconnects when the watchdog is dropped.
            while stopped.recv_timeout(poll_interval) == Err(flume::RecvTimeoutError::Timeout) {
                let now = Instant::now();
                monitor.poll(due..now);
                if now - due >= MIN_PAUSE {
                    // A pause of the whole process is not the running task's fault.
                    states
                        .iter_mut()
                        .flatten()
                        .for_each(|it| it.since += now - due);
                }
                for ((shard, task_watch), states) in (0..).zip(&task_watches).zip(&mut states) {
                    if let Some(event) =
                        poll_shard(ShardId(shard), task_watch, states, now, stall_limit)
                    {
                        notify(event);
                    }
                }
                due = Instant::now() + poll_interval;
            }
        };
        let thread = std::thread::Builder::new().name("watchdog".to_owned());
        // The thread is not joined: it exits within one interval and borrows nothing from the
        // broker.
        thread.spawn(watch)?;
        Ok(Self { _stop: stop })
    }
}

/// Polls one shard.
fn poll_shard(
    shard: ShardId,
    task_watch: &TaskWatch,
    state: &mut Option<ShardState>,
    now: Instant,
    stall_limit: Duration,
) -> Option<StallEvent> {
    let (turn, activity) = (task_watch.turn(), task_watch.current_activity());
    let is_running = turn % 2 == 1 && task_watch.turn() == turn;
    if let Some(unchanged) = state.as_mut().filter(|state| state.turn == turn) {
        let duration = now.saturating_duration_since(unchanged.since);
        if !is_running || unchanged.stalled.is_some() || duration < stall_limit {
            return None;
        }
        unchanged.stalled = Some(activity);
        task_watch.count_stall();
        return Some(StallEvent::Stalled(shard, activity, duration));
    }
    let before = state.replace(ShardState {
        turn,
        since: now,
        stalled: None,
    });
    let before = before?;
    let lasted = now.saturating_duration_since(before.since);
    before
        .stalled
        .map(|activity| StallEvent::Resumed(shard, activity, lasted))
}

/// Logs a watchdog event.
pub(crate) fn log(event: StallEvent) {
    let field = tracing::field::display;
    match event {
        StallEvent::Stalled(shard, activity, duration) => tracing::warn!(
            %shard,
            task = activity.work.name(),
            log = activity.log.map(field),
            stalled_ms = duration.as_millis(),
            "a task is blocking its shard without yielding"
        ),
        StallEvent::Resumed(shard, activity, lasted) => tracing::warn!(
            %shard,
            task = activity.work.name(),
            log = activity.log.map(field),
            stalled_ms = lasted.as_millis(),
            "the task has yielded and its shard continues"
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_model::{LogId, PartitionId, TopicId};
    use millrace_net::task_watch::{self, Work, named};
    use millrace_runtime::{Class, Kind, StartOptions, spawn};

    const STALL_LIMIT: Duration = Duration::from_millis(40);
    const LOG: LogId = LogId {
        topic: TopicId([5; 16]),
        partition: PartitionId(3),
    };

    /// A timeout that only a broken run reaches.
    const TIMEOUT: Duration = Duration::from_secs(20);

    /// One shard blocks in a system call until the watchdog reports it, while a second shard
    /// sleeps.
    #[test]
    fn a_task_that_does_not_yield_is_reported() {
        let task_watches = vec![
            Arc::new(TaskWatch::default()),
            Arc::new(TaskWatch::default()),
        ];
        let (sender, events) = flume::unbounded();
        let (noticed, notice) = flume::bounded::<()>(1);
        let sender = move |event| sender.send(event).unwrap();
        let _watchdog = Watchdog::start(task_watches.clone(), STALL_LIMIT, sender).unwrap();
        let mut task_watches = task_watches.into_iter();
        let (idle, stalling) = (task_watches.next().unwrap(), task_watches.next().unwrap());
        let (wake, woken) = flume::bounded::<()>(0);
        let options = StartOptions {
            name: "shard".to_owned(),
            core: None,
            kind: Kind::Uring,
        };
        let sleeper = millrace_runtime::start(&options, || async move {
            task_watch::install(idle);
            named(
                Work::Foreground,
                async move { woken.recv_async().await.ok() },
            )
            .await;
        });
        let stalled_watch = Arc::clone(&stalling);
        let staller = millrace_runtime::start(&options, || async move {
            task_watch::install(stalling);
            let stall = async move { notice.recv_timeout(TIMEOUT).unwrap() };
            spawn(Class::Foreground, named(Work::RemoveLog.on(LOG), stall)).await;
        });
        let StallEvent::Stalled(shard, activity, duration) = events.recv_timeout(TIMEOUT).unwrap()
        else {
            panic!("expected a stall event first");
        };
        assert_eq!((shard, activity), (ShardId(1), Work::RemoveLog.on(LOG)));
        assert!(duration >= STALL_LIMIT);
        noticed.send(()).unwrap();
        let StallEvent::Resumed(shard, activity, _) = events.recv_timeout(TIMEOUT).unwrap() else {
            panic!("a stall is reported once");
        };
        assert_eq!((shard, activity), (ShardId(1), Work::RemoveLog.on(LOG)));
        assert_eq!(stalled_watch.stalls(), 1);
        drop(wake);
        staller.unwrap().join().unwrap();
        sleeper.unwrap().join().unwrap();
        assert!(events.is_empty(), "a sleeping shard is not stalled");
    }
}
