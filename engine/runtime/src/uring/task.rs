//! A handle to a glommio task that avoids two defects of glommio 0.9.
//!
//! - Another thread that drops a task's last waker decrements the reference count and then uses the task again. If the
//!   task's handle is dropped in between, it finds a count of zero and frees the task.
//! - Cancelling a task that is not scheduled takes one reference too many, so the task is never freed.
//!
//! **Invariant:** from a task's first poll until its glommio handle is gone, the shard holds one of its wakers.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::executor::queue;
use crate::task::Class;

/// Cancels its task when it is dropped.
#[derive(Debug)]
pub(crate) struct Task<T> {
    /// `None` once detached. Fields are dropped in order, and this one must go first.
    handle: Option<glommio::Task<T>>,
    waker: Rc<OnceCell<Waker>>,
}

/// Spawns a task. An executor not created by this crate has no class queues, so the task joins the
/// caller's queue.
pub(crate) fn spawn<T: 'static>(
    class: Class,
    mut task: Pin<Box<dyn Future<Output = T>>>,
) -> Task<T> {
    let waker = Rc::<OnceCell<Waker>>::default();
    let mut slot = Some(Rc::clone(&waker));
    let task = poll_fn(move |cx| {
        if let Some(slot) = slot.take() {
            slot.get_or_init(|| cx.waker().clone());
        }
        task.as_mut().poll(cx)
    });
    let handle = Some(match queue(class) {
        Some(queue) => glommio::spawn_local_into(task, queue)
            .expect("the queues live as long as their executor"),
        None => glommio::spawn_local(task),
    });
    Task { handle, waker }
}

/// Keeps the invariant for an executor's main task, whose handle glommio holds, by leaking one waker.
pub(super) async fn keep_main_task() {
    poll_fn(|cx| {
        std::mem::forget(cx.waker().clone());
        Poll::Ready(())
    })
    .await;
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
        if let (Some(_), Some(waker)) = (&self.handle, self.waker.get()) {
            // Schedules the task, so that cancelling it takes no reference. It is not polled again.
            waker.wake_by_ref();
        }
    }
}
