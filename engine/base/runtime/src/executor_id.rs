//! Identifies the shard that owns a value.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// The identity of a thread and of the shard that runs on it. Identities are never reused. In a
/// simulation, each shard has its own and gets a new one when its process restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutorId(Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Thread(u64),
    #[cfg(feature = "simulated")]
    Simulated(crate::simulated::SiteId),
}

/// Returns the caller's identity. Values that must stay on their shard use it as a check.
#[inline]
#[must_use]
pub fn executor_id() -> ExecutorId {
    #[cfg(feature = "simulated")]
    if let Some(site_id) = crate::simulated::current_site_id() {
        return ExecutorId(Kind::Simulated(site_id));
    }
    ExecutorId(Kind::Thread(this_thread()))
}

/// Returns a thread number that is never reused in this process.
#[inline]
fn this_thread() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    thread_local! {
        static NUMBER: Cell<u64> = const { Cell::new(0) };
    }
    NUMBER.with(|number| {
        if number.get() == 0 {
            number.set(NEXT.fetch_add(1, Ordering::Relaxed));
        }
        number.get()
    })
}
