//! What the broker installs on a shard beside its partitions: the servers of the protocols, the coordinators of groups.
//!
//! The shard keeps them, tells them what happens, and knows none of them. Who does know one finds it by its type.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use millrace_latency::{ClientEntry, ConnectionEntry};
use millrace_replication::cluster::Changed;

use super::Shard;

/// An answer that may give way to others before it is complete.
pub(crate) type Gathered<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Something that runs on each shard and has a state of its own there.
pub(crate) trait Service: Any {
    /// The cluster has changed so, and the shard's image with it.
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let _ = (shard, changes);
    }

    /// The broker's configuration has changed so far as it can while the broker runs.
    fn configured(&self, shard: &Rc<Shard>) {
        let _ = shard;
    }

    /// The broker's metadata has become outdated: its clients have to use other brokers.
    fn disconnect_clients(&self) {}

    /// The clock was turned, so that what was to come later may be due.
    fn clock_turned(&self) {}

    /// Whether somebody waits for memory that slow clients may hold, beside who waits for the shard's budget.
    fn awaits_memory(&self) -> bool {
        false
    }

    /// A minute is over in which something happened on the shard.
    fn minute_over(&self) -> Gathered<'_, ()> {
        Box::pin(async {})
    }

    /// The connections that it serves.
    fn connected<'a>(&'a self, shard: &'a Rc<Shard>) -> Gathered<'a, Vec<Connected>> {
        let _ = shard;
        Box::pin(async { Vec::new() })
    }

    /// What clients have told it of their own work.
    fn told_by_clients(&self) -> Vec<ClientEntry> {
        Vec::new()
    }
}

/// A connection as its shard knows it.
pub(crate) struct Connected {
    /// Tells apart those of one address.
    pub(crate) id: usize,
    pub(crate) entry: ConnectionEntry,
}

/// The services of a shard, one of each type.
pub(crate) struct Services(Vec<Box<dyn Service>>);

impl Services {
    /// Those that are looked up most come first.
    pub(crate) fn new(all: Vec<Box<dyn Service>>) -> Self {
        Self(all)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(dyn Service + 'static)> {
        self.0.iter().map(|service| &**service)
    }

    fn get<S: Service>(&self) -> &S {
        let mut found = self.iter().filter_map(|service| {
            let service: &dyn Any = service;
            service.downcast_ref()
        });
        found
            .next()
            .expect("the broker installs every service before the shard runs")
    }
}

impl Shard {
    /// The service of this type.
    pub(crate) fn service<S: Service>(&self) -> &S {
        self.services.get()
    }

    /// Every service.
    pub(crate) fn services(&self) -> &Services {
        &self.services
    }
}
