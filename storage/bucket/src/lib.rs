//! Implementations of [`millrace_tier::Bucket`] for object stores and directories.
//!
//! Requests run on [`StoreThreads`], so the caller only polls a channel. A request waits for the
//! back-off (`health`) and for a slot (`slots`), and then reaches a `service` or a `directory`.
//! Nothing is written to a store before it has passed the `probe`.

mod checksums;
mod credentials;
mod directory;
mod directory_lock;
mod health;
mod options;
mod probe;
mod providers;
mod renewal;
mod requests;
mod service;
mod slots;
mod store;
mod write_pacing;

pub use bytes::Bytes;
pub use options::{Credentials, Encryption, OpenError, StoreOptions};
pub use store::{Store, StoreThreads};

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Returns a random number that is not suitable for secrets.
fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0)
}
