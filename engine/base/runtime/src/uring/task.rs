//! A handle to a glommio task that avoids two defects of glommio 0.9.
//!
//! - Another thread that drops a task's last waker decrements the reference count and then uses the task again. If the
//!   task's handle is dropped in between, it finds a count of zero and frees the task.
//! - Cancelling a task that is not scheduled takes one reference too many, so the task is never freed.
//!
//! **Invariant:** from a task's first poll until its glommio handle is gone, the shard holds one of its wakers.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::Ring;
use super::executor::queue;
use crate::shard_runtime::{Backend, current};
use crate::task::Class;

/// Cancels its task when it is dropped.
#[derive(Debug)]
pub(crate) struct Task<T> {
    /// `None` once detached. Fields are dropped in order, and this one must go first.
    handle: Option<glommio::Task<T>>,
    /// Holds one of glommio's wakers from the first poll on.
    waker: Waker,
}

/// Spawns a task. An executor not created by this crate has no class queues, so the task joins the
/// caller's queue.
pub(crate) fn spawn<T: 'static>(
    ring: &Ring,
    class: Class,
    task: Pin<Box<dyn Future<Output = T>>>,
) -> Task<T> {
    let task = ring.ready.track(task);
    let waker = task.waker();
    let handle = Some(match queue(class) {
        Some(queue) => glommio::spawn_local_into(task, queue)
            .expect("the queues live as long as their executor"),
        None => glommio::spawn_local(task),
    });
    Task { handle, waker }
}

/// Prepares an executor's main task. glommio holds its handle, so one waker is leaked to keep the
/// invariant.
pub(super) fn main_task<F: Future + Unpin>(future: F) -> impl Future<Output = F::Output> {
    let runtime = current();
    let Backend::Uring(ring) = &runtime.backend else {
        unreachable!("a glommio executor has a ring");
    };
    let task = ring.ready.track(future);
    std::mem::forget(task.waker());
    task
}

impl<T: 'static> Task<T> {
    pub(crate) fn detach(mut self) {
        drop(self.handle.take().map(glommio::Task::detach));
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let handle = self.handle.as_mut().expect("`detach` consumes the task");
        Pin::new(handle).poll(cx)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if self.handle.is_some() {
            // Schedules the task, so that cancelling it takes no reference. It is not polled again.
            self.waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};

    use super::*;
    use crate::yield_to_all;

    /// A count that stayed above zero would keep the driver from sleeping.
    #[test]
    fn a_task_that_has_ended_does_not_count_as_ready() {
        let test = async {
            let runtime = current();
            let Backend::Uring(ring) = &runtime.backend else {
                unreachable!("the test runs on io_uring");
            };
            let cancelled = crate::spawn(Class::Foreground, pending::<()>());
            assert!(!ring.ready.is_empty());
            drop(crate::spawn(Class::Foreground, pending::<()>()));
            let wakes_itself = poll_fn(|cx| {
                cx.waker().wake_by_ref();
                Poll::Ready(cx.waker().clone())
            });
            crate::spawn(Class::Foreground, wakes_itself).await.wake();
            drop(cancelled);
            for _ in 0..1_000_000 {
                if ring.ready.is_empty() {
                    return;
                }
                yield_to_all().await;
            }
            panic!("a task still counts as ready");
        };
        super::super::run(test).expect("an executor");
    }
}
