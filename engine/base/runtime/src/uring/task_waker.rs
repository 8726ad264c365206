//! The waker that a task uses instead of glommio's, so that a nap never delays a ready task.
//!
//! **Invariant:** only the task's own thread calls glommio's waker. Other threads post to the doorbell.
//! **Invariant:** a task counts as ready from its creation or wake-up until it is polled or
//! dropped. glommio has scheduled it for that whole time.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};

use crate::doorbell::{Doorbell, current_thread_id, post};

/// The state that the wakers of an executor share.
#[derive(Debug)]
pub(crate) struct ReadyTasks {
    doorbell: Weak<Doorbell>,
    thread: usize,
    /// Accessed only by `thread`.
    count: AtomicUsize,
}

/// A task's future, which is polled with a [`TaskWaker`].
pub(crate) struct TrackedTask<F> {
    future: F,
    state: Arc<TaskWaker>,
    /// Refers to `state`.
    waker: Waker,
}

#[derive(Debug)]
struct TaskWaker {
    tasks: Arc<ReadyTasks>,
    /// Stays set after the task has ended. Accessed only by the task's thread.
    is_ready: AtomicBool,
    /// The executor's waker, from the first poll on.
    inner: OnceLock<Waker>,
}

impl ReadyTasks {
    pub(crate) fn new(doorbell: &Arc<Doorbell>) -> Arc<Self> {
        Arc::new(Self {
            doorbell: Arc::downgrade(doorbell),
            thread: current_thread_id(),
            count: AtomicUsize::new(0),
        })
    }

    /// Wraps the outermost future of a task. The caller must schedule or poll it at once.
    pub(crate) fn track<F>(self: &Arc<Self>, future: F) -> TrackedTask<F> {
        self.count.fetch_add(1, Relaxed);
        let state = Arc::new(TaskWaker {
            tasks: Arc::clone(self),
            is_ready: AtomicBool::new(true),
            inner: OnceLock::new(),
        });
        TrackedTask {
            future,
            waker: Waker::from(Arc::clone(&state)),
            state,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }
}

impl<F> TrackedTask<F> {
    pub(crate) fn waker(&self) -> Waker {
        self.waker.clone()
    }
}

impl<F: Future + Unpin> Future for TrackedTask<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        this.state.inner.get_or_init(|| cx.waker().clone());
        if this.state.is_ready.swap(false, Relaxed) {
            this.state.tasks.count.fetch_sub(1, Relaxed);
        }
        Pin::new(&mut this.future).poll(&mut Context::from_waker(&this.waker))
    }
}

impl<F> Drop for TrackedTask<F> {
    fn drop(&mut self) {
        if self.state.is_ready.swap(true, Relaxed) {
            self.state.tasks.count.fetch_sub(1, Relaxed);
        }
    }
}

impl TaskWaker {
    fn schedule(&self) {
        if !self.is_ready.swap(true, Relaxed) {
            self.tasks.count.fetch_add(1, Relaxed);
            let inner = self.inner.get().expect("only a poll clears `is_ready`");
            inner.wake_by_ref();
        }
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if current_thread_id() == self.tasks.thread {
            self.schedule();
        } else if let Some(doorbell) = self.tasks.doorbell.upgrade() {
            post(doorbell, Waker::from(self));
        }
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match current_thread_id() == self.tasks.thread {
            true => self.schedule(),
            false => Arc::clone(self).wake(),
        }
    }
}
