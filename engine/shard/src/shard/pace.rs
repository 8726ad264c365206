//! Keeps work that grows with the number of topics, partitions, groups or transactions from
//! blocking a shard.
//!
//! A loop over such items uses a [`Pace`], which yields after each *slice*. An indivisible step,
//! such as sorting, encoding or freeing a large response, runs on another thread ([`offload`]).
//!
//! **Invariant:** one paused task resumes per executor round, so any number of listings delay a
//! producer no more than one does.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_lite::future::{or, pending};
use millrace_runtime::{blocking, sleep, yield_to_all};

use super::Shard;
use crate::budget::MemoryBudget;
use crate::metrics::{Counter, ShardMetrics};
use crate::tasks;

/// Items in one slice.
const SLICE_ITEMS: usize = 1024;

/// A slice of expensive items ends after this time.
const SLICE_TIME: Duration = Duration::from_micros(500);

/// The clock is read once per this many items. A request with fewer never pauses.
const CLOCK_ITEMS: usize = 16;

/// Indivisible work on fewer items takes at most about a millisecond, and stays on the shard.
const MIN_OFFLOAD_ITEMS: usize = 4096;

/// How long work waits for a thread before it runs on the shard. The threads also open files, and a
/// hung disk must not block metadata requests.
const THREAD_WAIT: Duration = Duration::from_secs(1);

/// The progress of one task through its current slice.
pub struct Pace<'a> {
    permits: &'a MemoryBudget,
    metrics: &'a ShardMetrics,
    items: usize,
    started_at: Option<Instant>,
}

impl Shard {
    /// Creates a `Pace` for a task on this shard.
    pub fn pace(&self) -> Pace<'_> {
        Pace::new(self.budgets.slice_permits(), &self.metrics)
    }
}

impl<'a> Pace<'a> {
    fn new(permits: &'a MemoryBudget, metrics: &'a ShardMetrics) -> Self {
        Self {
            permits,
            metrics,
            items: 0,
            started_at: None,
        }
    }

    /// Counts one item, and pauses if that ends the slice.
    pub async fn step(&mut self) {
        self.steps(1).await;
    }

    /// Counts several items, and pauses if they end the slice.
    pub async fn steps(&mut self, items: usize) {
        if !self.ends_slice(items) {
            return;
        }
        self.metrics.count(Counter::ListingPauses);
        let permit = self.permits.acquire(1).await;
        yield_to_all().await;
        drop(permit);
        (self.items, self.started_at) = (0, None);
    }

    /// Calls `visit` with each item.
    pub async fn for_each<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut visit: impl FnMut(T),
    ) {
        for item in items {
            visit(item);
            self.step().await;
        }
    }

    /// Like [`Iterator::map`], collected into a vector.
    pub async fn map<T, U>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut convert: impl FnMut(T) -> U,
    ) -> Vec<U> {
        let items = items.into_iter();
        let mut results = Vec::with_capacity(items.size_hint().0);
        self.for_each(items, |item| results.push(convert(item)))
            .await;
        results
    }

    /// Like [`Iterator::filter_map`], collected into a vector. Dropped items count towards the
    /// slice, unlike with a filter before [`Pace::map`].
    pub async fn filter_map<T, U>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut convert: impl FnMut(T) -> Option<U>,
    ) -> Vec<U> {
        let mut results = Vec::new();
        self.for_each(items, |item| results.extend(convert(item)))
            .await;
        results
    }

    fn ends_slice(&mut self, items: usize) -> bool {
        let before = self.items;
        self.items += items;
        if self.items / CLOCK_ITEMS == before / CLOCK_ITEMS {
            return false;
        }
        let started_at = *self.started_at.get_or_insert_with(millrace_runtime::now);
        self.items >= SLICE_ITEMS || millrace_runtime::is_over(started_at, SLICE_TIME)
    }
}

/// Runs `work` on another thread, or inline if `items`, its approximate item count, is small.
pub async fn offload<T: Send + 'static>(
    items: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if items < MIN_OFFLOAD_ITEMS {
        return work();
    }
    let slot = Arc::new(Mutex::new(Some(work)));
    let claim = move || {
        let work = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        work.map(|work| work())
    };
    let on_thread = blocking(claim.clone());
    let on_shard = async {
        sleep(THREAD_WAIT).await;
        match claim() {
            Some(outcome) => Some(outcome),
            None => pending().await,
        }
    };
    let outcome = or(on_thread, on_shard).await;
    outcome.expect("the thread that claims the work returns its outcome")
}

/// Drops `value` on another thread, or inline if `items`, its approximate allocation count, is
/// small.
pub fn discard(items: usize, value: impl Send + 'static) {
    if items >= MIN_OFFLOAD_ITEMS {
        tasks::background(offload(items, move || drop(value)));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::cell::Cell;
    use std::rc::Rc;

    use millrace_model::ShardId;
    use millrace_runtime::{Kind, StartOptions};

    use super::*;

    fn run<F: Future<Output = ()> + 'static>(test: impl FnOnce() -> F + Send + 'static) {
        let options = StartOptions {
            name: "pace".to_owned(),
            core: None,
            kind: Kind::Portable,
        };
        millrace_runtime::start(&options, test)
            .unwrap()
            .join()
            .unwrap();
    }

    #[test]
    fn concurrent_listings_yield_to_producers() {
        const LISTINGS: usize = 20;
        const ITEMS: usize = 20 * SLICE_ITEMS;
        run(|| async {
            let (permits, handled) = (MemoryBudget::new(1, usize::MAX), Rc::new(Cell::new(0)));
            for _ in 0..LISTINGS {
                let (permits, handled) = (permits.clone(), Rc::clone(&handled));
                tasks::foreground(async move {
                    let metrics = ShardMetrics::new(ShardId(0));
                    let count = |_| handled.set(handled.get() + 1);
                    Pace::new(&permits, &metrics)
                        .for_each(0..ITEMS, count)
                        .await;
                });
            }
            // The first slice of each listing needs no permit.
            while handled.get() < LISTINGS * SLICE_ITEMS {
                yield_to_all().await;
            }
            while handled.get() < LISTINGS * ITEMS {
                let before = handled.get();
                yield_to_all().await;
                assert!(handled.get() - before <= 2 * SLICE_ITEMS);
            }
        });
    }

    #[test]
    fn only_large_work_leaves_the_shard() {
        run(|| async {
            let thread = || std::thread::current().id();
            assert_eq!(offload(MIN_OFFLOAD_ITEMS - 1, thread).await, thread());
            let on_shard = thread();
            let started_at = Instant::now();
            let is_offloaded = offload(MIN_OFFLOAD_ITEMS, thread).await != on_shard;
            assert!(is_offloaded || started_at.elapsed() >= THREAD_WAIT);
        });
    }
}
