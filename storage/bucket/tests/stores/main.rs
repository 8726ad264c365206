//! Tests the stores on a temporary directory and against a mock server on loopback.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod directory;
mod mock;
mod services;

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use millrace_bucket::{Store, StoreOptions, StoreThreads};
use millrace_tier::{Bucket, BucketError, Condition, Object, Priority, Version};

fn open(options: StoreOptions) -> (StoreThreads, Store) {
    let threads = StoreThreads::start(1).unwrap();
    let store = threads.open(options).unwrap();
    (threads, store)
}

fn put(store: &Store, key: &str, text: &str, condition: Condition) -> Result<Version, BucketError> {
    block_on(store.put(key, vec![text.to_owned().into()], condition))
}

fn get(store: &Store, key: &str) -> Result<Object, BucketError> {
    block_on(store.get(key, None, Priority::Read))
}

#[track_caller]
fn wait_until(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Checks the conditions and ranges that all stores have in common.
fn assert_contract(store: &Store) {
    let failed = Err(BucketError::ConditionFailed);
    assert_eq!(get(store, "a/b").unwrap_err(), BucketError::NotFound);
    let first = put(store, "a/b", "one", Condition::Absent).unwrap();
    assert_eq!(put(store, "a/b", "six", Condition::Absent), failed);
    let first = Condition::Matches(first);
    let second = put(store, "a/b", "two", first.clone()).unwrap();
    assert_eq!(put(store, "a/b", "six", first.clone()), failed);
    assert_eq!(put(store, "a/c", "six", first), failed);
    for (range, text) in [
        (None, "two"),
        (Some(1..2), "w"),
        (Some(1..9), "wo"),
        (Some(5..9), ""),
    ] {
        let object = block_on(store.get("a/b", range, Priority::Read)).unwrap();
        assert_eq!(
            (&*object.bytes, &object.version),
            (text.as_bytes(), &second)
        );
    }
    for key in ["../b", "/a/b", "a//b", ""] {
        assert!(matches!(get(store, key), Err(BucketError::Denied(_))));
    }
}
