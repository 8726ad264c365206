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

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use futures_lite::future::BoxedLocal;
use millrace_model::{LogId, Offset, Timestamp};
use millrace_shard::notice::Notify;
use millrace_shard::partition::{Partition, RemoteTier};
use millrace_shard::shard::Shard;
use millrace_tier::{Bucket, BucketError, TierError};

use catalog::Catalog;
use demand::Demand;
use memory::Memory;
use range::CachedRange;
pub use reader::{Access, RecordLocation};
pub use search::time_of;
use source::SourcePoll;

use crate::ShardServices;

/// The remote reads of one shard.
#[derive(Default)]
pub(crate) struct RemoteReads {
    shard: Weak<Shard>,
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
    pub(crate) fn new(shard: Weak<Shard>) -> Self {
        Self {
            shard,
            ..Self::default()
        }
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
                .ok()
                .map(|_| log.source_poll.current_failure())?;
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

    /// Returns a read-only store, or the cluster's own.
    fn bucket(&self, source: Option<&str>) -> Option<Rc<dyn Bucket>> {
        match source {
            Some(name) => self.shard.upgrade()?.tiering().source_bucket(name),
            None => self.shard.upgrade()?.tiering().bucket(),
        }
    }

    /// Waits until the fetch quota allows a read of this size.
    async fn quota(&self, bytes: u64) {
        if let Some(shard) = self.shard.upgrade() {
            shard.tiering().fetch_quota(bytes).await;
        }
    }

    fn read_timeout(&self) -> Duration {
        self.shard
            .upgrade()
            .map_or(Duration::ZERO, |it| it.tiering().settings().read_timeout)
    }

    fn poll_interval(&self) -> Duration {
        self.shard
            .upgrade()
            .map_or(Duration::ZERO, |it| it.tiering().settings().poll_interval)
    }
}

impl RemoteTier for RemoteReads {
    fn poll_source(&self, partition: &Partition) {
        RemoteReader::new(partition).poll_source();
    }

    fn first_unstored(
        &self,
        log: LogId,
        offsets: Range<Offset>,
    ) -> BoxedLocal<Option<(Offset, String)>> {
        let shard = self.shard.upgrade();
        Box::pin(async move {
            let Some(shard) = shard else {
                return std::future::pending().await;
            };
            let (offset, error) = shard.uploads().first_unstored(log, offsets).await?;
            Some((offset, error.to_string()))
        })
    }
}

/// The cached ranges and the loads of one partition.
struct RemoteLog {
    id: LogId,
    partition: Weak<Partition>,
    shard: Rc<RemoteReads>,
    catalog: Catalog,
    source_poll: SourcePoll,
    /// The ranges may overlap.
    ranges: RefCell<Vec<Rc<CachedRange>>>,
    demands: RefCell<BTreeMap<Offset, Rc<Demand>>>,
    /// The timestamps at groups' committed offsets. `None` while a lookup is in progress.
    lag_times: RefCell<BTreeMap<Offset, Option<Timestamp>>>,
    /// The time of the last use, while [`Memory`] lists this log.
    used_at: Cell<Option<Instant>>,
    changed: Notify,
}

/// Reads a partition's records from its object store. [`crate::TieredPartition::remote`] returns it.
#[derive(Clone, Copy)]
pub struct RemoteReader<'a> {
    partition: &'a Partition,
}

impl<'a> RemoteReader<'a> {
    #[inline]
    pub(crate) fn new(partition: &'a Partition) -> Self {
        Self { partition }
    }

    /// Returns the state of remote reads, if there has been one.
    #[inline]
    fn existing_state(self) -> Option<&'a Rc<RemoteLog>> {
        self.partition.remote_state().get()?.downcast_ref()
    }

    /// Returns the state of remote reads, and marks it as used.
    fn state(self) -> &'a Rc<RemoteLog> {
        self.partition.remote_state().get_or_init(|| {
            let shard: Rc<dyn Any> = Rc::clone(self.partition.remote_tier()) as _;
            Box::new(Rc::new(RemoteLog {
                id: self.partition.id(),
                partition: self.partition.downgrade(),
                shard: shard
                    .downcast()
                    .expect("this crate provides the remote tier"),
                catalog: Catalog::default(),
                source_poll: SourcePoll::default(),
                ranges: RefCell::default(),
                demands: RefCell::default(),
                lag_times: RefCell::default(),
                used_at: Cell::new(None),
                changed: Notify::default(),
            }))
        });
        let remote = self
            .existing_state()
            .expect("only this module sets the state");
        if remote
            .used_at
            .replace(Some(millrace_runtime::now()))
            .is_none()
        {
            remote.shard.memory.register(remote, self.partition.log());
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
        let settings = self.partition()?.log().settings();
        let bucket = self.shard.bucket(settings.remote_storage_source.as_deref());
        bucket.ok_or_else(|| unavailable("it is not configured on this broker"))
    }

    /// Makes all waiting readers read again.
    fn wake(&self) {
        self.changed.notify();
        if let Ok(partition) = self.partition() {
            partition.wake_readers();
        }
    }
}

fn unavailable(reason: impl Into<String>) -> TierError {
    BucketError::Unavailable(reason.into()).into()
}
