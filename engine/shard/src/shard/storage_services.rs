//! What the shard requires of the services that look after its logs.
//!
//! `millrace-services` implements these traits. Unlike a [`Service`](super::services::Service), which
//! only receives notifications, each of them takes part in opening, assigning or maintaining a log.
//!
//! **Invariant:** an append calls only the [`TopicRules`], and only for a topic that has any.

use std::any::Any;
use std::rc::Rc;

use millrace_model::{LogId, Timestamp, TopicId};
use millrace_replication::{Rejection, cluster};
use millrace_storage::OpenError;

use super::Shard;
use super::services::ServiceFuture;
use crate::partition::{
    DelayValidator, OtherReplicas, Partition, PartitionLog, RemoteTier, TopicRules,
};

/// The storage services of one shard.
pub struct StorageServices {
    pub tiering: Box<dyn TieringService>,
    pub recovery: Box<dyn RecoveryService>,
    pub directories: Box<dyn DirectoryService>,
    pub delays: &'static dyn DelayValidator,
    pub topic_rules: TopicRules,
}

/// What an object store has of a log. Only the [`TieringService`] knows the type.
pub type StoreHead = Box<dyn Any>;

/// A partition whose leader cannot serve it yet, with the start of the wait and its reason.
pub type WaitingLeader = (LogId, Timestamp, String);

/// Keeps the older records of tiered partitions in an object store.
pub trait TieringService: Any {
    /// Called once, when the shard starts its maintenance.
    fn start(&self, shard: &Shard);

    /// Returns the partitions' access to the stores.
    fn remote_tier(&self, shard: &Rc<Shard>) -> Rc<dyn RemoteTier>;

    /// Returns whether this broker has a store of its own.
    fn has_bucket(&self) -> bool;

    /// Reads what the store has of a log that is about to be opened, if they must be compared.
    fn head_for_opening<'a>(
        &self,
        shard: &'a Shard,
        log: LogId,
    ) -> ServiceFuture<'a, Option<StoreHead>>;

    /// Compares a newly opened log with that head. An error fails the opening.
    fn continue_from_store<'a>(
        &self,
        shard: &'a Shard,
        partition: &'a Rc<Partition>,
        head: Option<StoreHead>,
    ) -> ServiceFuture<'a, Result<(), Rejection>>;

    /// Starts the upload task of a partition that needs one.
    fn start_uploads(&self, shard: &Shard, partition: &Rc<Partition>);

    /// Starts the comparison with the store that an eviction waits for, if any.
    fn start_verification(&self, shard: &Shard, partition: &Rc<Partition>);

    /// Returns when an idle partition next needs its upload task.
    fn next_due(&self, shard: &Shard, partition: &Partition) -> Option<Timestamp>;

    /// Returns whether a tiered log has to evict all its uploaded segments.
    fn evicts_early(&self, shard: &Shard, log: LogId) -> bool;

    /// Returns whether this broker must recover a partition from the store before it leads it.
    fn must_recover(&self, shard: &Shard, log: LogId) -> bool;

    /// Starts that recovery if it is needed.
    fn recover_leader(&self, shard: &Shard, log: LogId);

    /// Lists the partitions whose recovery fails.
    fn waiting_leaders(&self) -> Vec<WaitingLeader>;

    /// Called after a topic's new settings have been applied to its partitions.
    fn topic_configured(&self, shard: &Shard, topic: TopicId);

    /// Called when the metadata deletes a topic.
    fn topic_deleted(&self, shard: &Shard, topic: TopicId);
}

/// Protects records against a disk that loses or changes data.
pub trait RecoveryService: Any {
    /// Called once, when the shard starts its maintenance.
    fn start(&self, shard: &Rc<Shard>);

    /// Returns the partitions' access to the other copies of their logs.
    fn other_replicas(&self, shard: &Rc<Shard>) -> Rc<dyn OtherReplicas>;

    /// Called when the broker has a new epoch, before its replicas are assigned.
    fn broker_registered(&self, shard: &Rc<Shard>);

    /// Repairs the damaged log of an only replica while it is opened. An error fails the opening.
    fn repair_only_replica<'a>(
        &self,
        shard: &'a Rc<Shard>,
        name: &'a str,
        log: &'a PartitionLog,
    ) -> ServiceFuture<'a, Result<(), Rejection>>;

    /// Called when a partition has been opened and assigned.
    fn partition_opened(&self, shard: &Rc<Shard>, partition: &Partition);

    /// Called before each assignment. Returns whether the replica may take its role.
    fn prepare_assignment(
        &self,
        shard: &Shard,
        partition: &Partition,
        state: &cluster::Partition,
    ) -> bool;

    /// Called after a change of a partition in the metadata has been applied.
    fn partition_changed(&self, shard: &Rc<Shard>, log: LogId);

    /// Lists the elected leaders that wait for another replica.
    fn waiting_leaders(&self) -> Vec<WaitingLeader>;
}

/// Watches the data directories, and reports the replicas that have a fault.
pub trait DirectoryService: Any {
    /// Called once, when the shard starts its maintenance.
    fn start(&self, shard: &Shard);

    /// Called with the result of each attempt to open a log.
    fn record_opening(&self, shard: &Shard, log: LogId, error: Option<&OpenError>);

    /// Called when a replica must give up its eligibility or cannot lead.
    fn withdraw(&self, shard: &Shard, log: LogId);
}

impl Shard {
    /// Returns the storage service of this type.
    pub fn storage_service<S: Any>(&self) -> &S {
        let services = &self.storage_services;
        let all: [&dyn Any; 3] = [
            &*services.tiering,
            &*services.recovery,
            &*services.directories,
        ];
        all.into_iter()
            .find_map(|service| service.downcast_ref())
            .expect("the broker installs every service before the shard runs")
    }
}
