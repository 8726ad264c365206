//! Connects the partitions' remote reads to the shard's stores.

use std::ops::Range;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use millrace_model::{LogId, Offset};
use millrace_tier::Bucket;

use super::Tiering;
use crate::partition::{PendingCheck, RemoteReadFailure, RemoteReadStats, RemoteStores};
use crate::shard::Shard;

impl Tiering<'_> {
    /// Returns this shard's totals of reads from object stores.
    pub fn remote_read_stats(self) -> RemoteReadStats {
        self.shard
            .replicas
            .get()
            .map(|it| it.remote.stats())
            .unwrap_or_default()
    }

    /// Returns this shard's partitions whose readers wait for a failing store or object.
    pub fn remote_read_failures(self) -> Vec<RemoteReadFailure> {
        self.shard
            .replicas
            .get()
            .map(|it| it.remote.failures())
            .unwrap_or_default()
    }

    /// Returns whether a read on this broker can wait for an object store.
    pub fn has_stores(self) -> bool {
        self.state().stores.own.is_some() || !self.state().stores.sources.is_empty()
    }
}

impl RemoteStores for Weak<Shard> {
    fn bucket(&self, source: Option<&str>) -> Option<Rc<dyn Bucket>> {
        match source {
            Some(name) => self.upgrade()?.tiering().source_bucket(name),
            None => self.upgrade()?.tiering().bucket(),
        }
    }

    fn quota(&self, bytes: u64) -> Pin<Box<dyn Future<Output = ()>>> {
        let shard = self.upgrade();
        Box::pin(async move {
            if let Some(shard) = shard {
                shard.tiering().fetch_quota(bytes).await;
            }
        })
    }

    fn first_unstored(&self, log: LogId, offsets: Range<Offset>) -> PendingCheck {
        let shard = self.upgrade();
        Box::pin(async move {
            match shard {
                Some(shard) => shard.uploads().first_unstored(log, offsets).await,
                None => std::future::pending().await,
            }
        })
    }

    fn read_timeout(&self) -> Duration {
        self.upgrade()
            .map_or(Duration::ZERO, |it| it.tiering().settings().read_timeout)
    }

    fn poll_interval(&self) -> Duration {
        self.upgrade()
            .map_or(Duration::ZERO, |it| it.tiering().settings().poll_interval)
    }
}
