//! A cluster without random faults, for scripted scenarios and measurements.

use std::rc::Rc;
use std::time::Duration;

use millrace_runtime::simulated::{Outcome, ProcessId, ShardId, World};

use super::client::Client;
use super::machine::Machine;

/// The process of a scenario's clients.
pub(super) const CLIENT: ProcessId = ProcessId(100);

/// The virtual time after which a wait fails.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// Little memory keeps the journal files small.
pub(super) const LITTLE_MEMORY: &str = "shard.memory.bytes = \"8MiB\"";

/// Running brokers and a client that knows all of them.
pub(super) struct ScriptedCluster {
    pub(super) client: Client,
    pub(super) machines: Vec<Rc<Machine>>,
    pub(super) world: World,
}

impl ScriptedCluster {
    /// Starts brokers that are all voters, with additional settings in TOML.
    pub(super) fn start(
        client_id: &str,
        seed: u64,
        brokers: u32,
        shards: u8,
        settings: &str,
    ) -> Self {
        Self::start_on(
            client_id,
            World::new(seed),
            machines(seed, brokers, shards, settings),
        )
    }

    /// Like [`Self::start`], for machines that the caller has prepared.
    pub(super) fn start_on(client_id: &str, world: World, machines: Vec<Rc<Machine>>) -> Self {
        machines.iter().for_each(|it| it.start(&world));
        Self {
            client: Client::new(client_id, &machines, machines.len()),
            machines,
            world,
        }
    }

    pub(super) fn spawn<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> Outcome<T> {
        self.world.start(CLIENT, ShardId(0), work)
    }

    /// Advances time until a client has done `work`.
    pub(super) fn complete<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> T {
        self.complete_within(TIMEOUT, work)
    }

    pub(super) fn complete_within<T: 'static>(
        &self,
        limit: Duration,
        work: impl Future<Output = T> + 'static,
    ) -> T {
        let outcome = self.spawn(work);
        self.world.run_until(limit, || outcome.has_result());
        outcome.take().expect("the client finishes")
    }
}

/// Returns machines that are all voters.
pub(super) fn machines(seed: u64, brokers: u32, shards: u8, settings: &str) -> Vec<Rc<Machine>> {
    let machine = |id| Machine::new(id, shards, brokers, settings.to_owned(), seed);
    (1..=brokers).map(machine).collect()
}
