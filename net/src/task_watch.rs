//! Records which task a shard is running, so that a watchdog can name a task that blocks it.
//!
//! A single-threaded executor makes progress only when its task yields. A task that does not yield
//! (a slow system call, an endless loop) stalls the whole shard, and the shard cannot detect this
//! itself. Each task therefore has a name ([`named`]). Each poll stores the name and the task's log
//! in the shard's [`TaskWatch`], and increments a turn counter before and after. A watchdog thread
//! samples the counter; an odd value that does not change means that a task is not yielding.
//!
//! The cost is a few plain stores per poll, because the shard is the only writer and the watchdog
//! the only other reader. No clock, timer or wake-up is involved, so an idle shard stays asleep.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use millrace_model::{LogId, PartitionId, TopicId};

use crate::pauses::Pauses;

macro_rules! works {
    ($($name:ident = $text:literal,)*) => {
        /// A kind of work, with a human-readable name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Work {
            $(#[doc = $text] $name,)*
        }

        impl Work {
            const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the human-readable name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

works! {
    Foreground = "a foreground task",
    CatchUp = "a cold read",
    Background = "a background task",
    Quic = "QUIC",
    Http = "HTTP",
    Control = "a control request",
    Produce = "a produce stream",
    Consume = "a consume stream",
    KafkaConnection = "a Kafka connection",
    KafkaRequest = "a Kafka request",
    Inbox = "messages from other shards",
    WriteLog = "writing a log",
    WriteJournal = "the shared journal",
    PrepareSpace = "preallocating log space",
    OpenLog = "opening a log",
    RemoveLog = "removing a log",
    Retention = "retention",
    Compaction = "compaction",
    Latencies = "copying latencies",
    Coordinator = "a group coordinator",
    Controller = "the controller",
    Peers = "inter-broker communication",
    Upload = "uploading to remote storage",
}

/// A task's activity: a kind of work and, if applicable, its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskActivity {
    /// The kind.
    pub work: Work,
    /// The log.
    pub log: Option<LogId>,
}

impl From<Work> for TaskActivity {
    fn from(work: Work) -> Self {
        Self { work, log: None }
    }
}

impl Work {
    /// Associates this kind of work with a log.
    #[must_use]
    pub fn on(self, log: LogId) -> TaskActivity {
        let (work, log) = (self, Some(log));
        TaskActivity { work, log }
    }
}

/// The sentinel for "no partition".
const NO_PARTITION: u32 = u32::MAX;

/// A shard's currently running task, shared with the watchdog thread.
#[derive(Debug)]
pub struct TaskWatch {
    /// Odd while a task runs.
    turn: AtomicU64,
    work: AtomicU8,
    partition: AtomicU32,
    topic: [AtomicU64; 2],
    /// Stalls that the watchdog has seen.
    stalls: AtomicU64,
    pauses: Mutex<Pauses>,
}

impl Default for TaskWatch {
    fn default() -> Self {
        Self {
            turn: AtomicU64::new(0),
            work: AtomicU8::new(0),
            partition: AtomicU32::new(NO_PARTITION),
            topic: Default::default(),
            stalls: AtomicU64::new(0),
            pauses: Mutex::default(),
        }
    }
}

impl TaskWatch {
    /// Returns the turn counter. It is odd while a task runs and changes with each poll.
    #[must_use]
    pub fn turn(&self) -> u64 {
        self.turn.load(Acquire)
    }

    /// Returns the running task's activity. The result is valid only if the turn is the same before
    /// and after the call.
    #[must_use]
    pub fn current_activity(&self) -> TaskActivity {
        self.activity().into()
    }

    /// Counts a stall detected by the watchdog.
    pub fn count_stall(&self) {
        self.stalls.fetch_add(1, Relaxed);
    }

    /// Returns the number of detected stalls.
    #[must_use]
    pub fn stalls(&self) -> u64 {
        self.stalls.load(Relaxed)
    }

    /// Locks the shard's pauses. The holder must not block.
    pub fn pauses(&self) -> MutexGuard<'_, Pauses> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, activity: EncodedActivity) {
        self.work.store(activity.work, Relaxed);
        self.partition.store(activity.partition, Relaxed);
        if activity.partition != NO_PARTITION {
            self.topic[0].store(activity.topic[0], Relaxed);
            self.topic[1].store(activity.topic[1], Relaxed);
        }
    }

    fn activity(&self) -> EncodedActivity {
        EncodedActivity {
            work: self.work.load(Relaxed),
            partition: self.partition.load(Relaxed),
            topic: [self.topic[0].load(Relaxed), self.topic[1].load(Relaxed)],
        }
    }

    fn enter(&self, activity: EncodedActivity) -> SavedActivity {
        let turn = self.turn.load(Relaxed);
        if turn % 2 == 1 {
            let outer = self.activity();
            self.set(activity);
            return SavedActivity::Nested(outer);
        }
        self.set(activity);
        self.turn.store(turn + 1, Release);
        SavedActivity::TopLevel(turn + 2)
    }

    fn leave(&self, saved: SavedActivity) {
        match saved {
            SavedActivity::TopLevel(next) => self.turn.store(next, Release),
            SavedActivity::Nested(outer) => self.set(outer),
        }
    }
}

/// The state to restore when a poll ends.
enum SavedActivity {
    /// A top-level poll, with the turn to store afterwards.
    TopLevel(u64),
    /// A nested poll, with the outer task's activity.
    Nested(EncodedActivity),
}

/// [`TaskActivity`] in the form that the task watch stores.
#[derive(Clone, Copy, Debug)]
struct EncodedActivity {
    work: u8,
    partition: u32,
    topic: [u64; 2],
}

impl From<TaskActivity> for EncodedActivity {
    fn from(TaskActivity { work, log }: TaskActivity) -> Self {
        let log = log.unwrap_or(LogId {
            topic: TopicId([0; 16]),
            partition: PartitionId(NO_PARTITION),
        });
        let (first, second) = log.topic.0.split_at(8);
        let half = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("half of 16"));
        Self {
            work: work as u8,
            partition: log.partition.0,
            topic: [half(first), half(second)],
        }
    }
}

impl From<EncodedActivity> for TaskActivity {
    fn from(encoded: EncodedActivity) -> Self {
        let log = (encoded.partition != NO_PARTITION).then(|| {
            let mut topic = [0; 16];
            topic[..8].copy_from_slice(&encoded.topic[0].to_le_bytes());
            topic[8..].copy_from_slice(&encoded.topic[1].to_le_bytes());
            LogId {
                topic: TopicId(topic),
                partition: PartitionId(encoded.partition),
            }
        });
        let work = Work::ALL[usize::from(encoded.work)];
        Self { work, log }
    }
}

thread_local! {
    static TASK_WATCH: RefCell<Option<Arc<TaskWatch>>> = const { RefCell::new(None) };
}

/// Installs the task watch for tasks subsequently created on this thread.
pub fn install(task_watch: Arc<TaskWatch>) {
    TASK_WATCH.set(Some(task_watch));
}

/// Names a task for the current thread's task watch. Without a task watch, the wrapper just polls
/// the task.
pub fn named<F: Future>(activity: impl Into<TaskActivity>, task: F) -> Named<F> {
    Named {
        task_watch: TASK_WATCH.with_borrow(Option::clone),
        activity: EncodedActivity::from(activity.into()),
        task,
    }
}

/// The future returned by [`named`].
#[derive(Debug)]
#[must_use = "a future does nothing unless it is polled"]
pub struct Named<F> {
    task_watch: Option<Arc<TaskWatch>>,
    activity: EncodedActivity,
    task: F,
}

impl<F: Future> Future for Named<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // SAFETY: `task` is structurally pinned: nothing moves it out, there is no `Drop` impl, and
        // `Named` is `Unpin` only if `task` is. The other fields are never pinned.
        let (task_watch, activity, task) = unsafe {
            let this = self.get_unchecked_mut();
            (
                &this.task_watch,
                this.activity,
                Pin::new_unchecked(&mut this.task),
            )
        };
        let Some(task_watch) = task_watch else {
            return task.poll(cx);
        };
        let saved = task_watch.enter(activity);
        let outcome = task.poll(cx);
        task_watch.leave(saved);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, yield_now};

    const LOG: LogId = LogId {
        topic: TopicId([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16]),
        partition: PartitionId(7),
    };

    #[test]
    fn the_task_watch_names_a_task_only_while_it_runs() {
        let task_watch = Arc::new(TaskWatch::default());
        install(Arc::clone(&task_watch));
        let observer = Arc::clone(&task_watch);
        let task = named(Work::Produce.on(LOG), async move {
            assert_eq!(observer.turn(), 1);
            assert_eq!(observer.current_activity(), Work::Produce.on(LOG));
            yield_now().await;
            assert_eq!(observer.turn(), 3, "each poll starts a new turn");
        });
        block_on(task);
        assert_eq!(task_watch.turn(), 4);
    }

    #[test]
    fn a_nested_task_reports_its_own_name() {
        let task_watch = Arc::new(TaskWatch::default());
        install(Arc::clone(&task_watch));
        let observer = Arc::clone(&task_watch);
        block_on(named(Work::Foreground, async {
            named(Work::WriteLog.on(LOG), async {
                assert_eq!(observer.current_activity(), Work::WriteLog.on(LOG));
            })
            .await;
            assert_eq!(observer.current_activity(), Work::Foreground.into());
            assert_eq!(observer.turn(), 1, "the turn is unchanged");
        }));
        assert_eq!(task_watch.turn(), 2);
    }

    #[test]
    fn work_discriminants_match_their_indexes() {
        for (at, work) in Work::ALL.iter().enumerate() {
            assert_eq!(*work as usize, at);
        }
    }
}
