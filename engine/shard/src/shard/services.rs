//! The services that the broker installs on a shard: protocol servers and coordinators.
//!
//! The shard stores them and notifies them of events without knowing their types. Other code looks
//! up a service by its type.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use millrace_latency::attribution::ClientTraffic;
use millrace_latency::{ClientEntry, ConnectionEntry};
use millrace_model::{LeaderEpoch, LogId, Timestamp};
use millrace_replication::cluster::Changed;

use super::Shard;

/// A boxed future, so that a service can yield while it builds a result.
pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A component that runs on every shard and has its own state there.
pub trait Service: Any {
    /// Called after the shard's metadata image has changed.
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let _ = (shard, changes);
    }

    /// Called when the metadata makes this shard the leader of a companion log in a new `epoch`,
    /// and with `None` when that ends. The log may not be open yet.
    fn companion_leadership(&self, shard: &Rc<Shard>, log: LogId, epoch: Option<LeaderEpoch>) {
        let _ = (shard, log, epoch);
    }

    /// Called after a compaction pass that may have removed records from a log.
    fn compacted(&self, log: LogId) {
        let _ = log;
    }

    /// Called after the configuration has been reloaded.
    fn config_reloaded(&self, shard: &Rc<Shard>) {
        let _ = shard;
    }

    /// Called when the broker's metadata has become outdated, so that clients must use other
    /// brokers.
    fn disconnect_clients(&self) {}

    /// Sends the service's [outbox](super::mailbox), so that no later message can overtake it.
    fn send_outbox(&self) {}

    /// Handles the items in the service's mailbox, so that a mesh message cannot overtake them.
    fn receive_mailbox(&self, shard: &Rc<Shard>) {
        let _ = shard;
    }

    /// Returns the number of items in the service's mailbox.
    fn mailbox_len(&self, shard: &Shard) -> usize {
        let _ = shard;
        0
    }

    /// Called after the clock has been advanced or has stepped, which may make deadlines due.
    fn clock_advanced(&self) {}

    /// Returns whether a task waits for memory that slow clients may hold, outside the shard's
    /// budget.
    fn awaits_memory(&self) -> bool {
        false
    }

    /// Called at the end of each minute in which the shard was active.
    fn minute_ended(&self) -> ServiceFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Updates the shard's metrics whose values the service keeps.
    fn gather<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, ()> {
        let _ = shard;
        Box::pin(async {})
    }

    /// Called at the end of each history step in which the shard was active.
    fn step_ended(&self, shard: &Rc<Shard>, end_ms: u64) {
        let _ = (shard, end_ms);
    }

    /// Lists the partitions in which the service cannot serve its clients.
    fn blocked(&self) -> Vec<UnavailablePartition> {
        Vec::new()
    }

    /// Lists the service's connections.
    fn list_connections<'a>(
        &'a self,
        shard: &'a Rc<Shard>,
    ) -> ServiceFuture<'a, Vec<ListedConnection>> {
        let _ = shard;
        Box::pin(async { Vec::new() })
    }

    /// Returns the traffic of the service's clients since the previous call.
    fn client_traffic<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, Vec<ClientTraffic>> {
        let _ = shard;
        Box::pin(async { Vec::new() })
    }

    /// Returns the metrics that clients have pushed.
    fn pushed_client_metrics(&self) -> Vec<ClientEntry> {
        Vec::new()
    }
}

/// A partition whose leader cannot serve clients.
#[derive(Clone, Debug)]
pub struct UnavailablePartition {
    pub log: LogId,
    pub clients: BlockedClients,
    pub since: Timestamp,
    /// The cause and the remedy. It names no group or other topic, which need other permissions.
    pub message: String,
}

/// The clients that an [`UnavailablePartition`] does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedClients {
    All,
    /// Share groups, or producers of delayed records.
    Queues,
    /// Consumers of a mirror topic, who get no new records.
    Mirror,
}

/// An entry of a shard's connection listing.
pub struct ListedConnection {
    /// Distinguishes connections from the same address.
    pub id: usize,
    pub entry: ConnectionEntry,
}

/// The services of a shard, one of each type.
pub struct Services(Vec<Box<dyn Service>>);

impl Services {
    /// Creates the set. Lookup is linear, so put the most used services first.
    pub fn new(services: Vec<Box<dyn Service>>) -> Self {
        Self(services)
    }

    pub fn iter(&self) -> impl Iterator<Item = &(dyn Service + 'static)> {
        self.0.iter().map(|service| &**service)
    }

    fn get<S: Service>(&self) -> &S {
        let mut matching = self.iter().filter_map(|service| {
            let service: &dyn Any = service;
            service.downcast_ref()
        });
        matching
            .next()
            .expect("the broker installs every service before the shard runs")
    }
}

impl Shard {
    /// Returns the service of this type.
    pub fn service<S: Service>(&self) -> &S {
        self.services.get()
    }

    pub(super) fn send_outboxes(&self) {
        self.services.iter().for_each(|it| it.send_outbox());
    }

    pub(super) fn receive_mailboxes(self: &Rc<Self>) {
        self.services.iter().for_each(|it| it.receive_mailbox(self));
    }

    /// Returns all services.
    pub fn services(&self) -> &Services {
        &self.services
    }
}
