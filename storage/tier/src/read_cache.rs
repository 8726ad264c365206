//! Lets consecutive steps on one partition share their reads of its head and its listing.

use std::cell::RefCell;
use std::future::ready;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use millrace_model::LogId;

use crate::{Bucket, Condition, Head, Listing, Object, Pending, Priority, Version, keys};

/// A bucket that repeats a partition's intact head and its listing until the next change.
///
/// It is meant for one claim or takeover. An outdated head is harmless there, because it makes the
/// conditional write fail.
pub struct ReadCache<'a> {
    bucket: &'a dyn Bucket,
    log: LogId,
    cached: Rc<RefCell<(Option<Object>, Option<Listing>)>>,
}

impl<'a> ReadCache<'a> {
    /// Creates an empty cache for `log`.
    #[must_use]
    pub fn new(bucket: &'a dyn Bucket, log: LogId) -> Self {
        Self {
            bucket,
            log,
            cached: Rc::default(),
        }
    }
}

impl Bucket for ReadCache<'_> {
    fn put(&self, key: &str, parts: Vec<Bytes>, condition: Condition) -> Pending<Version> {
        self.cached.take();
        self.bucket.put(key, parts, condition)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, priority: Priority) -> Pending<Object> {
        if range.is_some() || key != keys::head(self.log) {
            return self.bucket.get(key, range, priority);
        }
        if let Some(head) = self.cached.borrow().0.clone() {
            return Box::pin(ready(Ok(head)));
        }
        let read = self.bucket.get(key, None, priority);
        let (cached, log) = (Rc::clone(&self.cached), self.log);
        Box::pin(async move {
            let object = read.await?;
            // Damage in transit must not look like damage in the store.
            if Head::decode(&object.bytes, log).is_ok() {
                cached.borrow_mut().0 = Some(object.clone());
            }
            Ok(object)
        })
    }

    fn list(&self, directory: &str) -> Pending<Listing> {
        if directory != keys::partition_directory(self.log) {
            return self.bucket.list(directory);
        }
        if let Some(listed) = self.cached.borrow().1.clone() {
            return Box::pin(ready(Ok(listed)));
        }
        let (listing, cached) = (self.bucket.list(directory), Rc::clone(&self.cached));
        Box::pin(async move {
            let listed = listing.await?;
            cached.borrow_mut().1 = Some(listed.clone());
            Ok(listed)
        })
    }

    fn delete(&self, keys: Vec<String>) -> Pending<()> {
        self.cached.take();
        self.bucket.delete(keys)
    }
}
