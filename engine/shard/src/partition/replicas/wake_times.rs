//! Wakes partitions at the deadlines of their state machines. A single task serves all partitions,
//! has a timer only while a deadline is set, and skips partitions that have been dropped.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::Timestamp;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, sleep, spawn};

use crate::notice::Notify;
use crate::partition::Partition;

/// The shard's replica timers.
#[derive(Default)]
pub(super) struct WakeTimes {
    set: RefCell<Option<Rc<Times>>>,
}

#[derive(Default)]
struct Times {
    due: RefCell<BTreeMap<Timestamp, Vec<Weak<Partition>>>>,
    earlier_deadline: Notify,
}

impl WakeTimes {
    /// Schedules a tick of the partition at `at`, on the clock `now`.
    pub(super) fn set(
        &self,
        at: Timestamp,
        partition: &Weak<Partition>,
        now: impl Fn() -> Timestamp + 'static,
    ) {
        let mut set = self.set.borrow_mut();
        let times = set.get_or_insert_with(|| {
            let times = Rc::<Times>::default();
            let timer_task = run_timers(Rc::clone(&times), now);
            spawn(Class::Foreground, named(Work::Foreground, timer_task)).detach();
            times
        });
        let mut due = times.due.borrow_mut();
        let is_nearer = due.first_key_value().is_none_or(|(first, _)| at < *first);
        due.entry(at).or_default().push(Weak::clone(partition));
        if is_nearer {
            times.earlier_deadline.notify();
        }
    }
}

/// Ticks partitions as their deadlines arrive. Never returns.
async fn run_timers(times: Rc<Times>, now: impl Fn() -> Timestamp) {
    loop {
        let earlier_deadline = times.earlier_deadline.notified();
        let first = {
            let due = times.due.borrow();
            due.first_key_value().map(|(at, _)| *at)
        };
        let Some(first) = first else {
            earlier_deadline.await;
            continue;
        };
        let wait = u64::try_from(first.0.saturating_sub(now().0)).unwrap_or(0);
        if wait > 0 {
            or(sleep(Duration::from_millis(wait)), earlier_deadline).await;
            continue;
        }
        let due = times.due.borrow_mut().pop_first();
        for partition in due.into_iter().flat_map(|(_, partitions)| partitions) {
            if let Some(partition) = partition.upgrade() {
                partition.tick(first);
            }
        }
    }
}
