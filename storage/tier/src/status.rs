//! The counters and health of a store.

use std::time::Duration;

/// A broker's use of one store since it started. It contains no credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// The name of a read-only store, or `None` for the cluster's own.
    pub name: Option<String>,
    /// The store's URL.
    pub url: String,
    /// The number of write requests.
    pub puts: u64,
    /// The number of read requests.
    pub gets: u64,
    /// The number of listings.
    pub lists: u64,
    /// The number of delete requests, each for one or more objects.
    pub deletes: u64,
    /// The number of failed requests, excluding missing objects and failed conditions.
    pub errors: u64,
    /// The number of those that the store throttled.
    pub throttled: u64,
    /// The bytes of successful writes.
    pub bytes_written: u64,
    /// The bytes of successful reads.
    pub bytes_read: u64,
    /// The most recent error, even if the store has recovered.
    pub last_error: Option<String>,
    /// The time for which requests have been failing, or `None` if the store is healthy.
    pub failing_for: Option<Duration>,
    /// The reason that the broker does not write to the store, if it ignores conditions.
    pub rejection: Option<String>,
}
