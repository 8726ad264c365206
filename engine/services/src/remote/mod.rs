//! Reads the records of a partition that are only in an object store.
//!
//! | file | purpose |
//! | --- | --- |
//! | `reader` | serves reads from the cached ranges |
//! | `search` | lookups by timestamp |
//! | `source` | polls the head of a read-only partition |
//! | `demand` | loads that a reader waits for, and their retries |
//! | `read_ahead` | read-ahead |
//! | `range` | downloads and validates consecutive blocks of an object |
//! | `catalog` | caches heads, pages and indexes |
//! | `memory` | admits loads and evicts ranges |
//!
//! **Invariant:** loads are tasks of the shard. They outlive requests, and hold no partition while
//! they wait for the store.
//! **Invariant:** a store's error is never reported as an offset out of range or as local damage.

mod catalog;
mod demand;
mod memory;
mod range;
mod read_ahead;
mod reader;
mod search;
mod source;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::{LogId, Offset, Timestamp};
use millrace_tier::{Bucket, BucketError, TierError};

use super::Partition;
use crate::notice::Notify;
use catalog::Catalog;
use demand::Demand;
use memory::Memory;
use range::CachedRange;
pub use reader::{Access, LogRead, RecordLocation};
pub use search::time_of;
pub(super) use source::Source;

/// The result of [`RemoteStores::first_unstored`].
pub(crate) type PendingCheck = Pin<Box<dyn Future<Output = Option<(Offset, TierError)>>>>;

/// The shard's stores, settings and quota.
pub(crate) trait RemoteStores {
    /// Returns a read-only store, or the cluster's own.
    fn bucket(&self, source: Option<&str>) -> Option<Rc<dyn Bucket>>;

    /// Waits until the fetch quota allows a read of this size.
    fn quota(&self, bytes: u64) -> Pin<Box<dyn Future<Output = ()>>>;

    /// Returns the first of `offsets` without an intact copy in the cluster's store, and the reason.
    fn first_unstored(&self, log: LogId, offsets: Range<Offset>) -> PendingCheck;

    /// `remote.storage.read.timeout.ms`
    fn read_timeout(&self) -> Duration;

    /// `remote.storage.poll.interval.ms`
    fn poll_interval(&self) -> Duration;
}

/// The remote reads of one shard.
#[derive(Default)]
pub(crate) struct RemoteReads {
    stores: OnceCell<Box<dyn RemoteStores>>,
    memory: Rc<Memory>,
    hits: Cell<u64>,
    misses: Cell<u64>,
    failed_loads: Cell<u64>,
}

/// A shard's totals of remote reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemoteReadStats {
    /// The memory in use, including that of loads in progress.
    pub cache_bytes: u64,
    /// Reads that were served from cached ranges.
    pub hits: u64,
    /// Reads that had to start a load.
    pub misses: u64,
    pub failed_loads: u64,
}

/// A partition that has readers but cannot be read from its store.
#[derive(Clone, Debug)]
pub struct RemoteReadFailure {
    pub log: LogId,
    pub message: String,
    pub since: Timestamp,
}

impl RemoteReads {
    /// Sets the stores. Only the first call takes effect.
    pub(crate) fn connect(&self, stores: impl RemoteStores + 'static) {
        let _ = self.stores.set(Box::new(stores));
    }

    pub(crate) fn stats(&self) -> RemoteReadStats {
        RemoteReadStats {
            cache_bytes: self.memory.bytes() as u64,
            hits: self.hits.get(),
            misses: self.misses.get(),
            failed_loads: self.failed_loads.get(),
        }
    }

    pub(crate) fn failures(&self) -> Vec<RemoteReadFailure> {
        let failure_of = |log: &Rc<RemoteLog>| {
            let source_failure = log
                .partition()
                .ok()?
                .source
                .as_ref()
                .and_then(|it| it.current_failure());
            let failure = source_failure.or_else(|| {
                log.demands
                    .borrow()
                    .values()
                    .find_map(|it| it.failure.get())
            })?;
            Some(RemoteReadFailure {
                log: log.id,
                message: failure.error.to_string(),
                since: failure.since,
            })
        };
        self.memory.logs().iter().filter_map(failure_of).collect()
    }

    pub(super) fn stores(&self) -> &dyn RemoteStores {
        &**self
            .stores
            .get()
            .expect("the shard sets its stores before it opens a partition")
    }
}

/// The cached ranges and the loads of one partition.
pub(super) struct RemoteLog {
    id: LogId,
    partition: Weak<Partition>,
    shard: Rc<RemoteReads>,
    catalog: Catalog,
    /// The ranges may overlap.
    ranges: RefCell<Vec<Rc<CachedRange>>>,
    demands: RefCell<BTreeMap<Offset, Rc<Demand>>>,
    /// The timestamps at groups' committed offsets. `None` while a lookup is in progress.
    lag_times: RefCell<BTreeMap<Offset, Option<Timestamp>>>,
    /// The time of the last use, while [`Memory`] lists this log.
    used_at: Cell<Option<Instant>>,
    changed: Notify,
}

/// Reads a partition's records from its object store. [`Partition::remote`] returns it.
#[derive(Clone, Copy)]
pub struct RemoteReader<'a> {
    partition: &'a Partition,
}

impl<'a> RemoteReader<'a> {
    pub(super) fn new(partition: &'a Partition) -> Self {
        Self { partition }
    }

    /// Returns the state of remote reads, and marks it as used.
    fn state(self) -> &'a Rc<RemoteLog> {
        let remote = self.partition.remote.get_or_init(|| {
            Rc::new(RemoteLog {
                id: self.partition.id,
                partition: Weak::clone(&self.partition.weak_self),
                shard: Rc::clone(&self.partition.context.remote),
                catalog: Catalog::default(),
                ranges: RefCell::default(),
                demands: RefCell::default(),
                lag_times: RefCell::default(),
                used_at: Cell::new(None),
                changed: Notify::default(),
            })
        });
        if remote
            .used_at
            .replace(Some(millrace_runtime::now()))
            .is_none()
        {
            remote.shard.memory.register(remote, &self.partition.log);
        }
        remote
    }
}

impl RemoteLog {
    fn partition(&self) -> Result<Rc<Partition>, TierError> {
        let open = self
            .partition
            .upgrade()
            .filter(|it| it.close_reason().is_none());
        open.ok_or_else(|| unavailable("the partition is closed"))
    }

    fn bucket(&self) -> Result<Rc<dyn Bucket>, TierError> {
        let settings = self.partition()?.log.settings();
        let bucket = self
            .shard
            .stores()
            .bucket(settings.remote_storage_source.as_deref());
        bucket.ok_or_else(|| unavailable("it is not configured on this broker"))
    }

    /// Makes all waiting readers read again.
    fn wake(&self) {
        self.changed.notify();
        if let Ok(partition) = self.partition() {
            partition.watchers.notify_all(self.id);
            partition.log.notify();
        }
    }
}

fn unavailable(reason: impl Into<String>) -> TierError {
    BucketError::Unavailable(reason.into()).into()
}
