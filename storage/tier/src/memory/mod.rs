//! A bucket in memory with seeded faults, for tests and simulators.

mod audit;
mod store;

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::{Bucket, BucketError, Condition, Listing, Object, Pending, Priority, Version};
use store::Store;

pub use audit::Audit;

type Sleep = dyn Fn(Duration) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync;

/// A handle to a bucket in memory. Clones share the objects, faults and counters.
#[derive(Clone)]
pub struct MemoryBucket {
    store: Arc<Mutex<Store>>,
    sleep: Option<Arc<Sleep>>,
}

/// The faults of a bucket. Numbers are probabilities for each request. The default has no faults.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// The duration of a request, which takes effect halfway. Needs [`MemoryBucket::with_sleep`].
    pub latency: Range<Duration>,
    /// A request fails without effect.
    pub rejected: f64,
    /// A write, or part of a deletion, takes effect but reports an error.
    pub lost_responses: f64,
    /// A write or deletion times out and takes effect during a later request.
    pub late_writes: f64,
    /// A read returns truncated or altered bytes.
    pub damaged_reads: f64,
    /// Every request fails.
    pub is_unavailable: bool,
    /// Conditional writes always succeed.
    pub ignores_conditions: bool,
}

impl Faults {
    /// All transient faults, at rates that still allow progress.
    #[must_use]
    pub fn hostile() -> Self {
        Self {
            latency: Duration::from_millis(1)..Duration::from_millis(200),
            rejected: 0.05,
            lost_responses: 0.05,
            late_writes: 0.05,
            damaged_reads: 0.03,
            ..Self::default()
        }
    }
}

/// The number of requests, including failed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// Writes.
    pub puts: u64,
    /// Reads.
    pub gets: u64,
    /// Listings.
    pub lists: u64,
    /// Deletions, each of any number of keys.
    pub deletes: u64,
}

impl MemoryBucket {
    /// Creates an empty bucket without faults. The seed determines all later faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            store: Arc::new(Mutex::new(Store::new(seed))),
            sleep: None,
        }
    }

    /// Returns a handle whose requests spend their latency in `sleep`.
    #[must_use]
    pub fn with_sleep(
        &self,
        sleep: impl Fn(Duration) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store: Arc::clone(&self.store),
            sleep: Some(Arc::new(sleep)),
        }
    }

    /// Replaces the faults.
    pub fn set_faults(&self, faults: Faults) {
        self.store().faults = faults;
    }

    /// Applies all writes and deletions that have timed out and are still under way.
    pub fn apply_late_writes(&self) {
        while self.store().apply_late_write() {}
    }

    /// Stores or removes an object without a request.
    pub fn set_object(&self, key: &str, bytes: Option<Bytes>) {
        let objects = &mut self.store().objects;
        match bytes {
            Some(bytes) => objects.insert(key.to_owned(), store::versioned(bytes)),
            None => objects.remove(key),
        };
    }

    /// Returns an object without a request.
    #[must_use]
    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.store()
            .objects
            .get(key)
            .map(|object| object.bytes.clone())
    }

    /// Returns all keys in order, without a request.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        self.store().objects.keys().cloned().collect()
    }

    /// Returns the number of requests so far.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.store().requests
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request<T: 'static>(
        &self,
        serve: impl FnOnce(&mut Store) -> Result<T, BucketError> + 'static,
    ) -> Pending<T> {
        let bucket = self.clone();
        Box::pin(async move {
            let one_way = bucket.store().latency() / 2;
            bucket.wait(one_way).await;
            let result = serve(&mut bucket.store());
            bucket.wait(one_way).await;
            result
        })
    }

    async fn wait(&self, duration: Duration) {
        if let Some(sleep) = &self.sleep {
            sleep(duration).await;
        }
    }
}

impl Bucket for MemoryBucket {
    fn put(&self, key: &str, parts: Vec<Bytes>, condition: Condition) -> Pending<Version> {
        let key = key.to_owned();
        self.request(move |store| store.put(key, parts.concat().into(), condition))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, _: Priority) -> Pending<Object> {
        let key = key.to_owned();
        self.request(move |store| store.get(&key, range))
    }

    fn list(&self, directory: &str) -> Pending<Listing> {
        let directory = directory.to_owned();
        self.request(move |store| store.list(&directory))
    }

    fn delete(&self, keys: Vec<String>) -> Pending<()> {
        self.request(move |store| store.delete(keys))
    }
}

impl fmt::Debug for MemoryBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBucket").finish_non_exhaustive()
    }
}
