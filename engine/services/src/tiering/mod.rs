//! Tiered storage on a shard.

pub mod descriptor;
pub mod document;
mod leader_recovery;
mod local_starts;
pub mod ownership;
pub mod status;
pub mod stores;
mod uploads;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_model::{LogId, Timestamp, TopicId};
use millrace_replication::Rejection;
use millrace_shard::partition::{Partition, RemoteTier};
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_shard::shard::storage_services::{StoreHead, TieringService, WaitingLeader};

use crate::ShardServices;
use crate::remote::{RemoteReadFailure, RemoteReadStats, RemoteReads};
use ownership::Ownership;
use stores::Stores;
use uploads::UploadState;
pub use uploads::Uploads;

/// A shard's object stores, their ownership and the recovery of leaders from them, as
/// [`ShardServices::tiering`] returns them.
#[derive(Clone, Copy)]
pub struct Tiering<'a> {
    shard: &'a Shard,
}

impl<'a> Tiering<'a> {
    pub(super) fn new(shard: &'a Shard) -> Self {
        Self { shard }
    }

    /// Returns this shard's totals of reads from object stores.
    pub fn remote_read_stats(self) -> RemoteReadStats {
        self.state()
            .remote
            .get()
            .map(|it| it.stats())
            .unwrap_or_default()
    }

    /// Returns this shard's partitions whose readers wait for a failing store or object.
    pub fn remote_read_failures(self) -> Vec<RemoteReadFailure> {
        self.state()
            .remote
            .get()
            .map(|it| it.failures())
            .unwrap_or_default()
    }

    /// Returns whether a read on this broker can wait for an object store.
    pub fn has_stores(self) -> bool {
        let stores = &self.state().stores;
        stores.own.is_some() || !stores.sources.is_empty()
    }

    fn state(self) -> &'a TieringState {
        self.shard.storage_service()
    }
}

/// A shard's state for tiered storage.
pub(super) struct TieringState {
    ownership: Ownership,
    stores: Stores,
    /// Created for the first tiered partition.
    uploads: OnceCell<UploadState>,
    /// Created for the first partition.
    remote: OnceCell<Rc<RemoteReads>>,
    /// The tiered partitions whose leader recovery is running.
    recoveries: RefCell<BTreeSet<LogId>>,
    /// The time of the first failure and the last error of those that fail.
    failed_recoveries: RefCell<BTreeMap<LogId, (Timestamp, String)>>,
}

impl TieringState {
    pub(super) fn new(stores: Stores) -> Self {
        Self {
            ownership: Ownership::default(),
            stores,
            uploads: OnceCell::new(),
            remote: OnceCell::new(),
            recoveries: RefCell::default(),
            failed_recoveries: RefCell::default(),
        }
    }
}

impl TieringService for TieringState {
    fn start(&self, shard: &Shard) {
        shard.tiering().resume_leader_recoveries();
    }

    fn remote_tier(&self, shard: &Rc<Shard>) -> Rc<dyn RemoteTier> {
        let create = || Rc::new(RemoteReads::new(Rc::downgrade(shard)));
        Rc::clone(self.remote.get_or_init(create)) as _
    }

    fn has_bucket(&self) -> bool {
        self.stores.own.is_some()
    }

    fn head_for_opening<'a>(
        &self,
        shard: &'a Shard,
        log: LogId,
    ) -> ServiceFuture<'a, Option<StoreHead>> {
        Box::pin(async move { Some(shard.uploads().head_for_opening(log).await? as _) })
    }

    fn continue_from_store<'a>(
        &self,
        shard: &'a Shard,
        partition: &'a Rc<Partition>,
        head: Option<StoreHead>,
    ) -> ServiceFuture<'a, Result<(), Rejection>> {
        let head = head.map(|it| it.downcast().expect("this service has read the head"));
        Box::pin(shard.uploads().continue_from_store(partition, head))
    }

    fn start_uploads(&self, shard: &Shard, partition: &Rc<Partition>) {
        shard.uploads().start(partition);
    }

    fn start_verification(&self, shard: &Shard, partition: &Rc<Partition>) {
        shard.uploads().start_verification(partition);
    }

    fn next_due(&self, shard: &Shard, partition: &Partition) -> Option<Timestamp> {
        shard.uploads().next_due(partition)
    }

    fn evicts_early(&self, shard: &Shard, log: LogId) -> bool {
        shard.uploads().evicts_early(log)
    }

    fn must_recover(&self, shard: &Shard, log: LogId) -> bool {
        shard.tiering().must_recover(log)
    }

    fn recover_leader(&self, shard: &Shard, log: LogId) {
        shard.tiering().recover_leader(log);
    }

    fn waiting_leaders(&self) -> Vec<WaitingLeader> {
        let failures = self.failed_recoveries.borrow();
        let waiting = failures.iter().map(|(log, (since, error))| {
            let message = format!(
                "it is unavailable until its leader has read its state from the object store: {error}; repair the store or restore the object"
            );
            (*log, *since, message)
        });
        waiting.collect()
    }

    fn topic_configured(&self, shard: &Shard, topic: TopicId) {
        shard.tiering().recover_leaders(topic);
    }

    fn topic_deleted(&self, shard: &Shard, topic: TopicId) {
        shard.tiering().forget_descriptor(topic);
    }
}
