//! A single-threaded executor with a seeded task order, so that tests can explore many
//! interleavings and reproduce each one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

pub use crate::watch::yield_now;

/// The number of polls after which [`LocalTasks::block_on`] assumes a livelock.
const MAX_POLLS: u64 = 50_000_000;

/// No task is runnable, but the awaited future has not completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadlock: no task can run, and the awaited task has not finished")]
pub struct Stalled;

/// A set of tasks on one thread, run in an order determined by the seed. Clones share the tasks.
#[derive(Clone)]
pub struct LocalTasks {
    shared: Rc<Shared>,
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

struct Shared {
    tasks: RefCell<BTreeMap<u64, Task>>,
    ready: Arc<Ready>,
    next_id: Cell<u64>,
    rng: RefCell<fastrand::Rng>,
}

/// The woken tasks. Behind a mutex because wakers must be `Send`.
#[derive(Default)]
struct Ready(Mutex<Vec<u64>>);

impl LocalTasks {
    /// Creates an executor without tasks.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            shared: Rc::new(Shared {
                tasks: RefCell::default(),
                ready: Arc::default(),
                next_id: Cell::new(0),
                rng: RefCell::new(fastrand::Rng::with_seed(seed)),
            }),
        }
    }

    /// Spawns a task. It runs whether or not its result is awaited.
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        let result = Rc::new(RefCell::new(Outcome {
            value: None,
            waker: None,
        }));
        let promise = Rc::clone(&result);
        let id = self.shared.next_id.get();
        self.shared.next_id.set(id + 1);
        let task = async move {
            let value = future.await;
            let mut outcome = promise.borrow_mut();
            outcome.value = Some(value);
            if let Some(waker) = outcome.waker.take() {
                waker.wake();
            }
        };
        self.shared.tasks.borrow_mut().insert(id, Box::pin(task));
        self.shared.ready.push(id);
        JoinHandle { outcome: result }
    }

    /// Runs all tasks until `future` completes.
    ///
    /// # Errors
    /// If no task is runnable before then, for example because a disk has stopped.
    ///
    /// # Panics
    /// If the tasks livelock.
    pub fn block_on<T: 'static>(
        &self,
        future: impl Future<Output = T> + 'static,
    ) -> Result<T, Stalled> {
        let join = self.spawn(future);
        for _ in 0..MAX_POLLS {
            if let Some(value) = join.outcome.borrow_mut().value.take() {
                return Ok(value);
            }
            if !self.poll_one() {
                return Err(Stalled);
            }
        }
        panic!("not finished after {MAX_POLLS} polls");
    }

    /// Runs tasks until none is runnable. Returns whether any task ran.
    pub fn run_until_stalled(&self) -> bool {
        let has_run = self.poll_one();
        while has_run && self.poll_one() {}
        has_run
    }

    /// Drops all tasks immediately, simulating a process exit.
    pub fn kill_all(&self) {
        // Dropping a task may wake or spawn others, so the map must not be borrowed.
        while let Some((_, task)) = self.pop_task() {
            drop(task);
        }
        self.shared.ready.clear();
    }

    fn pop_task(&self) -> Option<(u64, Task)> {
        self.shared.tasks.borrow_mut().pop_first()
    }

    /// Polls one woken task. Returns `false` if no task is woken.
    fn poll_one(&self) -> bool {
        let Some(id) = self.shared.ready.pick(&mut self.shared.rng.borrow_mut()) else {
            return false;
        };
        let task = self.shared.tasks.borrow_mut().remove(&id);
        let Some(mut task) = task else {
            return true;
        };
        let waker = Waker::from(Arc::new(TaskWaker {
            id,
            ready: Arc::clone(&self.shared.ready),
        }));
        if task
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
        {
            self.shared.tasks.borrow_mut().insert(id, task);
        }
        true
    }
}

/// A future for the result of a spawned task.
pub struct JoinHandle<T> {
    outcome: Rc<RefCell<Outcome<T>>>,
}

struct Outcome<T> {
    value: Option<T>,
    waker: Option<Waker>,
}

impl<T> Future for JoinHandle<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let mut outcome = self.outcome.borrow_mut();
        if let Some(value) = outcome.value.take() {
            return Poll::Ready(value);
        }
        outcome.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

struct TaskWaker {
    id: u64,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.push(self.id);
    }
}

impl Ready {
    fn push(&self, id: u64) {
        let mut ready = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !ready.contains(&id) {
            ready.push(id);
        }
    }

    fn pick(&self, rng: &mut fastrand::Rng) -> Option<u64> {
        let mut ready = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if ready.is_empty() {
            return None;
        }
        let index = rng.usize(..ready.len());
        Some(ready.swap_remove(index))
    }

    fn clear(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(seed: u64) -> Vec<u32> {
        let tasks = LocalTasks::new(seed);
        let seen = Rc::new(RefCell::new(Vec::new()));
        for name in 0..6 {
            let seen = Rc::clone(&seen);
            tasks.spawn(async move {
                yield_now().await;
                seen.borrow_mut().push(name);
            });
        }
        tasks.run_until_stalled();
        seen.take()
    }

    #[test]
    fn the_seed_determines_the_task_order() {
        assert_eq!(order(1), order(1));
        assert!((2..20).any(|seed| order(seed) != order(1)));
    }

    #[test]
    fn joins_and_stalls() {
        let tasks = LocalTasks::new(0);
        let inner = tasks.spawn(async {
            yield_now().await;
            7
        });
        assert_eq!(tasks.block_on(async move { inner.await + 1 }), Ok(8));
        assert_eq!(tasks.block_on(std::future::pending::<()>()), Err(Stalled));
    }
}
