//! Lets a flush wait for the batches that were started before it, without a list of them.
//!
//! Each flush ends a *period*, and each batch is counted in the period in which it was started.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The incomplete batches of a producer.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    periods: Mutex<Periods>,
    period_completed: Notify,
}

#[derive(Debug, Default)]
struct Periods {
    /// The number of periods whose batches, and those of all earlier ones, are complete.
    completed: u64,
    /// The incomplete batches of each later period that has ended.
    ended: VecDeque<usize>,
    current: usize,
}

/// Counts a batch as incomplete until it is dropped.
#[derive(Debug)]
pub(super) struct Incomplete {
    flushes: Arc<Flushes>,
    period: u64,
}

impl Flushes {
    pub(super) fn start_batch(self: &Arc<Self>) -> Incomplete {
        let mut periods = self.periods();
        periods.current += 1;
        Incomplete {
            flushes: Arc::clone(self),
            period: periods.current_number(),
        }
    }

    /// Returns a future that waits for the batches that were started before this call.
    pub(super) fn begin(&self) -> impl Future<Output = ()> {
        let mut periods = self.periods();
        if periods.current > 0 {
            let batches = std::mem::take(&mut periods.current);
            periods.ended.push_back(batches);
        }
        let end = periods.current_number();
        drop(periods);
        async move {
            loop {
                let completed = self.period_completed.notified();
                if self.periods().completed >= end {
                    return;
                }
                completed.await;
            }
        }
    }

    /// No code can panic while holding this lock.
    fn periods(&self) -> MutexGuard<'_, Periods> {
        self.periods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Periods {
    fn current_number(&self) -> u64 {
        self.completed + self.ended.len() as u64
    }
}

impl Drop for Incomplete {
    fn drop(&mut self) {
        let mut periods = self.flushes.periods();
        let before = periods.completed;
        match periods.ended.get_mut((self.period - before) as usize) {
            Some(batches) => *batches -= 1,
            None => periods.current -= 1,
        }
        while periods.ended.pop_front_if(|it| *it == 0).is_some() {
            periods.completed += 1;
        }
        if periods.completed > before {
            drop(periods);
            self.flushes.period_completed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(flush: Pin<&mut impl Future<Output = ()>>) -> bool {
        flush
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    #[test]
    fn a_flush_waits_for_all_earlier_batches_and_no_later_one() {
        let flushes = Arc::<Flushes>::default();
        assert!(is_ready(pin!(flushes.begin())));

        let first = flushes.start_batch();
        let mut first_flush = pin!(flushes.begin());
        let mut repeated_flush = pin!(flushes.begin());
        let second = flushes.start_batch();
        let mut second_flush = pin!(flushes.begin());
        let third = flushes.start_batch();
        let mut third_flush = pin!(flushes.begin());
        let _later = flushes.start_batch();

        drop(second);
        assert!(!is_ready(first_flush.as_mut()) && !is_ready(repeated_flush.as_mut()));
        assert!(!is_ready(second_flush.as_mut()));
        drop(first);
        assert!(is_ready(first_flush) && is_ready(repeated_flush) && is_ready(second_flush));
        assert!(!is_ready(third_flush.as_mut()));
        drop(third);
        assert!(is_ready(third_flush));
    }
}
