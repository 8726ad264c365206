//! Wraps non-`Send` values for quinn's traits, which require `Send`.

use std::fmt;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

use millrace_runtime::{ExecutorId, executor_id};

/// A value that only its creating thread may access.
///
/// quinn requires `Send + Sync` for the parts of its runtime, but a shard never moves a task to
/// another thread. This type implements both traits and asserts the thread on each access. A value
/// dropped on another thread is leaked, and an error is logged.
pub(crate) struct ThreadBound<T> {
    owner: ExecutorId,
    value: ManuallyDrop<T>,
}

impl<T> ThreadBound<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            owner: executor_id(),
            value: ManuallyDrop::new(value),
        }
    }

    #[inline]
    fn assert_owner(&self) {
        assert!(
            self.owner == executor_id(),
            "a shard-local value was used on another thread"
        );
    }
}

impl<T> Deref for ThreadBound<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.assert_owner();
        &self.value
    }
}

impl<T> DerefMut for ThreadBound<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.assert_owner();
        &mut self.value
    }
}

impl<T> Drop for ThreadBound<T> {
    fn drop(&mut self) {
        if self.owner == executor_id() {
            // SAFETY: this is the wrapper's drop, so the value is never used again.
            unsafe { ManuallyDrop::drop(&mut self.value) }
        } else {
            tracing::error!("leaked a shard-local value that was dropped on another thread");
        }
    }
}

impl<T> fmt::Debug for ThreadBound<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreadBound")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

// SAFETY: the value is reached only through `deref`, `deref_mut` and `drop`, and each of them
// compares the thread with the owner first.
unsafe impl<T> Send for ThreadBound<T> {}
// SAFETY: as for `Send`; references on other threads cannot reach the value.
unsafe impl<T> Sync for ThreadBound<T> {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    #[test]
    fn the_owning_thread_can_access_the_value() {
        let mut bound = ThreadBound::new(Rc::new(7));
        assert_eq!(**bound, 7);
        *bound = Rc::new(8);
        assert_eq!(**bound, 8);
    }

    #[test]
    fn access_from_another_thread_panics() {
        let bound = ThreadBound::new(Rc::new(7));
        let outcome = std::thread::spawn(move || **bound).join();
        assert!(outcome.is_err(), "another thread read the value");
    }

    #[test]
    fn a_drop_on_another_thread_leaks() {
        let value = Rc::new(7);
        let bound = ThreadBound::new(Rc::clone(&value));
        std::thread::spawn(move || drop(bound)).join().unwrap();
        assert_eq!(Rc::strong_count(&value), 2);
    }
}
