//! Group commit between threads. A shard that needs a write takes the turn and writes for all, or
//! waits for the shard that has it. There is no writer thread, so a lone write involves no other
//! thread.
//!
//! **Invariant:** at most one [`Turn`] exists.
//! **Invariant:** the end of a turn wakes every waiter, so a write that was queued too late for
//! that turn is performed by its own shard.

use crate::sync::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::sync::PoisonError;
use std::task::{Poll, Waker};

/// The turn to write a journal, and the progress of its writes.
#[derive(Default)]
pub(crate) struct GroupCommit(Mutex<State>);

#[derive(Default)]
struct State {
    progress: Progress,
    is_taken: bool,
    waiters: Vec<Waiter>,
    next_waiter: u64,
}

/// A snapshot of a [`GroupCommit`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The serial of the last durable write.
    pub(crate) durable: u64,
    /// Whether a write has failed or was abandoned. No later write may start.
    pub(crate) has_failed: bool,
    ended_turns: u64,
}

struct Waiter {
    id: u64,
    serial: u64,
    waker: Waker,
}

/// The exclusive right to write. Dropping it without [`Turn::end`] fails the journal, because the
/// outcome of its last write is unknown.
pub(crate) struct Turn<'a> {
    commit: &'a GroupCommit,
    is_clean: bool,
}

/// Removes a cancelled waiter on its own thread.
struct Registration<'a> {
    commit: &'a GroupCommit,
    id: Option<u64>,
}

impl GroupCommit {
    /// Takes the turn. If it is taken or the journal has failed, returns the snapshot for
    /// [`GroupCommit::wait`].
    pub(crate) fn try_turn(&self) -> Result<Turn<'_>, Progress> {
        let mut state = self.lock();
        if state.is_taken || state.progress.has_failed {
            return Err(state.progress);
        }
        state.is_taken = true;
        Ok(Turn {
            commit: self,
            is_clean: false,
        })
    }

    /// Waits for the turn. Returns `None` if the journal has failed.
    pub(crate) async fn turn(&self) -> Option<Turn<'_>> {
        loop {
            match self.try_turn() {
                Ok(turn) => return Some(turn),
                Err(progress) if progress.has_failed => return None,
                Err(progress) => self.wait(progress, u64::MAX).await,
            }
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        self.lock().progress
    }

    /// Resolves when the write `serial` is durable, a turn has ended since `last_seen`, or the journal
    /// has failed.
    pub(crate) async fn wait(&self, last_seen: Progress, serial: u64) {
        let mut registration = Registration {
            commit: self,
            id: None,
        };
        poll_fn(|cx| {
            let mut state = self.lock();
            if let Some(id) = registration.id.take() {
                state.waiters.retain(|waiter| waiter.id != id);
            }
            let progress = state.progress;
            if progress.durable >= serial
                || progress.ended_turns != last_seen.ended_turns
                || progress.has_failed
            {
                return Poll::Ready(());
            }
            state.next_waiter += 1;
            let (id, waker) = (state.next_waiter, cx.waker().clone());
            state.waiters.push(Waiter { id, serial, waker });
            registration.id = Some(id);
            Poll::Pending
        })
        .await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turn<'_> {
    /// Records that all writes up to `serial` are durable.
    pub(crate) fn mark_durable(&self, serial: u64) {
        let mut state = self.commit.lock();
        state.progress.durable = serial;
        wake_up_to(state, serial);
    }

    /// Ends the turn with no write in flight.
    pub(crate) fn end(mut self) {
        self.is_clean = true;
        drop(self);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.commit.lock();
        state.is_taken = false;
        state.progress.has_failed = !self.is_clean;
        state.progress.ended_turns += 1;
        wake_up_to(state, u64::MAX);
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.commit.lock().waiters.retain(|waiter| waiter.id != id);
        }
    }
}

/// Releases the lock first, because a wake-up can be a system call.
fn wake_up_to(mut state: MutexGuard<'_, State>, serial: u64) {
    let due = state.waiters.extract_if(.., |it| it.serial <= serial);
    let due: Vec<Waker> = due.map(|waiter| waiter.waker).collect();
    drop(state);
    due.into_iter().for_each(Waker::wake);
}
