//! Isolates one of a shard's several disks from the others.
//!
//! The queue limits the operations in flight, so that a hung disk cannot take all I/O threads. When
//! the disk is declared failed, every operation returns an error, including those that hang.
//! The owner advances the queue's clock, so a paused process does not count as a hung disk.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use millrace_runtime::{BLOCKING_THREADS, FILE_THREADS};

/// The operations of one shard on one disk. Clones refer to the same queue.
#[derive(Clone, Debug, Default)]
pub struct IoQueue(Rc<QueueState>);

/// The kind of an operation. Each kind has its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoKind {
    /// A read, write, sync or open, which a healthy disk completes quickly.
    Transfer,
    /// Work on a blocking thread. It is not timed, because removing a large log can take minutes.
    Blocking,
}

/// How long a disk has kept its transfers waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoDelay {
    /// The age of the oldest transfer in flight.
    pub oldest: Duration,
    /// The time for which that transfer has been the oldest. Later ones are no sign of progress,
    /// because the kernel completes some from its caches.
    pub stalled: Duration,
}

#[derive(Debug, Default)]
struct QueueState {
    operations: [RefCell<Operations>; 2],
    next_ticket: Cell<u64>,
    now: Cell<Duration>,
    has_failed: Cell<bool>,
}

/// The operations of one kind, by ticket.
#[derive(Debug, Default)]
struct Operations {
    /// Each has its start time.
    running: BTreeMap<u64, (Duration, Waker)>,
    waiting: BTreeMap<u64, Waker>,
    /// When the oldest running operation last completed.
    completed_at: Duration,
}

/// An operation's place in the queue, which it leaves when dropped.
struct Ticket<'a> {
    state: &'a QueueState,
    kind: IoKind,
    number: u64,
}

impl IoQueue {
    /// Advances the clock by `step` and returns the current delays.
    pub fn tick(&self, step: Duration) -> IoDelay {
        let now = self.0.now.replace(self.0.now.get() + step);
        let transfers = self.0.operations[IoKind::Transfer as usize].borrow();
        let oldest = transfers.running.values().next();
        oldest.map_or_else(IoDelay::default, |(since, _)| IoDelay {
            oldest: now - *since,
            stalled: now - transfers.completed_at.max(*since),
        })
    }

    /// Fails all pending and future operations.
    pub fn fail(&self) {
        self.0.has_failed.set(true);
        for operations in &self.0.operations {
            let operations = operations.take();
            let running = operations.running.into_values().map(|(_, waker)| waker);
            running
                .chain(operations.waiting.into_values())
                .for_each(Waker::wake);
        }
    }

    /// Runs `operation` in its turn, or directly if there is no queue. The operation must not start
    /// before it is polled.
    ///
    /// # Errors
    /// The operation's error, or the disk has failed. The operation may then still take effect.
    pub fn run<'a, T>(
        queue: Option<&'a Self>,
        kind: IoKind,
        mut operation: Pin<&'a mut impl Future<Output = io::Result<T>>>,
    ) -> impl Future<Output = io::Result<T>> {
        let ticket = queue.map(|Self(state)| Ticket {
            state,
            kind,
            number: state.next_ticket.replace(state.next_ticket.get() + 1),
        });
        poll_fn(move |cx| match &ticket {
            Some(ticket) if ticket.state.has_failed.get() => {
                Poll::Ready(Err(io::Error::other("the data directory is offline")))
            }
            Some(ticket) if !ticket.has_turn(cx.waker()) => Poll::Pending,
            _ => operation.as_mut().poll(cx),
        })
    }
}

impl Ticket<'_> {
    fn has_turn(&self, waker: &Waker) -> bool {
        let mut operations = self.state.operations[self.kind as usize].borrow_mut();
        if let Some((_, stored_waker)) = operations.running.get_mut(&self.number) {
            stored_waker.clone_from(waker);
            return true;
        }
        let limit = match self.kind {
            IoKind::Transfer => FILE_THREADS,
            IoKind::Blocking => BLOCKING_THREADS,
        };
        if operations.running.len() >= limit {
            operations.waiting.insert(self.number, waker.clone());
            return false;
        }
        operations
            .running
            .insert(self.number, (self.state.now.get(), waker.clone()));
        true
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut operations = self.state.operations[self.kind as usize].borrow_mut();
        if operations.running.remove(&self.number).is_none() {
            operations.waiting.remove(&self.number);
            return;
        }
        let now = self.state.now.get();
        if operations.running.range(..self.number).next().is_none() {
            operations.completed_at = now;
        }
        if let Some((next, waker)) = operations.waiting.pop_first() {
            operations.running.insert(next, (now, waker.clone()));
            drop(operations);
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    #[test]
    fn hung_operations_are_limited_timed_and_failed() {
        let (queue, started) = (IoQueue::default(), Cell::new(0));
        let hang = async || {
            let operation = pin!(async {
                started.set(started.get() + 1);
                pending::<io::Result<()>>().await
            });
            IoQueue::run(Some(&queue), IoKind::Transfer, operation).await
        };
        let mut operations: Vec<_> = (0..2 * FILE_THREADS).map(|_| Box::pin(hang())).collect();
        let cx = &mut Context::from_waker(Waker::noop());
        assert!(
            operations
                .iter_mut()
                .all(|it| it.as_mut().poll(cx).is_pending())
        );
        assert_eq!(started.get(), FILE_THREADS);

        let step = Duration::from_secs(1);
        assert_eq!(queue.tick(step), IoDelay::default());
        assert_eq!(queue.tick(step).stalled, step);
        drop(operations.remove(0));
        assert!(
            operations
                .iter_mut()
                .all(|it| it.as_mut().poll(cx).is_pending())
        );
        assert_eq!(started.get(), FILE_THREADS + 1);
        let delay = queue.tick(step);
        assert_eq!((delay.oldest, delay.stalled), (2 * step, Duration::ZERO));

        queue.fail();
        assert!(
            operations
                .iter_mut()
                .all(|it| matches!(it.as_mut().poll(cx), Poll::Ready(Err(_))))
        );
        assert_eq!(started.get(), FILE_THREADS + 1);
    }
}
