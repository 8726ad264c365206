//! The cluster of a sweep, and an operator's changes to it.

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use millrace_engine::simulated::ReplicaView;
use millrace_kafka::{
    AlterPartitionReassignmentsRequest, Call, ReassignablePartition, ReassignableTopic,
};
use millrace_runtime::simulated::counts::{self, Cost};
use millrace_runtime::simulated::{Outcome, ShardId, World};

use super::{Measurement, Shape};
use crate::brokers::client::{Client, Link};
use crate::brokers::context::TOPIC;
use crate::brokers::machine::Machine;
use crate::brokers::requests::{self, Resource};
use crate::brokers::scripted::{CLIENT, machines};
use crate::brokers::topics::{create, try_delete};

const SEED: u64 = 2;

/// The virtual time after which a wait fails.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);

/// The interval at which the brokers are inspected.
const STEP: Duration = Duration::from_millis(100);

/// The longest time in which the work of idle brokers is counted.
const IDLE_WINDOW: Duration = Duration::from_secs(2);

/// Leaders stay where they are.
const SETTINGS: &str = "auto.leader.rebalance.enable = false";

pub(super) struct Cluster {
    world: World,
    machines: Vec<Rc<Machine>>,
    pub(super) client: Client,
    pub(super) shape: Shape,
}

impl Cluster {
    /// Starts brokers with additional settings in TOML.
    pub(super) fn start(brokers: u32, shape: Shape, settings: &str) -> Self {
        let shards = u8::try_from(shape.shards).expect("the shard count is valid");
        let (journal, memory) = (shape.journal, shape.memory);
        let settings = format!(
            "journal = {journal:?}\nshard.memory.bytes = {memory:?}\n{SETTINGS}\n{settings}"
        );
        let machines = machines(SEED, brokers, shards, &settings);
        let client = Client::new("sweep", &machines, 1);
        let cluster = Self {
            world: World::new(SEED),
            machines,
            client,
            shape,
        };
        (cluster.machines.iter()).for_each(|it| it.start(&cluster.world));
        cluster.wait_until_in_sync(0);
        cluster.world.run_for(10 * STEP);
        cluster
    }

    /// Counts the brokers' work for `operation`, less what they do in as much idle time, and less
    /// the bytes that fill new journal files, which a broker writes once for all topics.
    pub(super) fn count(&self, units: usize, operation: impl FnOnce(&Self)) -> Measurement {
        self.wait_until_idle();
        let (started_at, journal_len) = (self.world.age(), self.journal_len());
        counts::start(CLIENT);
        operation(self);
        let (mut counts, duration) = (counts::stop(), self.world.age() - started_at);
        let has_journal = journal_len + self.journal_len() > 0;
        let written = &mut counts[Cost::WrittenByte as usize];
        *written = written.saturating_sub(self.journal_len().saturating_sub(journal_len));
        self.wait_until_idle();
        let idle_time = duration.clamp(STEP, IDLE_WINDOW);
        counts::start(CLIENT);
        self.world.run_for(idle_time);
        for (count, idle) in counts.iter_mut().zip(counts::stop()) {
            let idle = idle as f64 * duration.div_duration_f64(idle_time);
            *count = count.saturating_sub(idle as u64);
        }
        Measurement {
            counts,
            units,
            duration,
            has_journal,
        }
    }

    /// Returns the total length of the brokers' journal files.
    fn journal_len(&self) -> u64 {
        let files = |it: &Rc<Machine>| it.disk().files(Path::new("/data/journal"));
        self.machines.iter().flat_map(files).map(|it| it.1).sum()
    }

    pub(super) fn create_topic(&self, replicas: i16) {
        let (client, partitions) = (self.client.clone(), self.shape.partitions as i32);
        let settings = [("segment.bytes", "16777216")];
        self.finish(&[self.spawn(async move {
            create(&client, TOPIC, partitions, replicas, &settings).await;
        })]);
        let knows_topic = |it: &Rc<Machine>| it.replicas(TOPIC).len() == self.shape.partitions;
        self.wait_until("all brokers know the topic", || {
            self.machines.iter().all(knows_topic)
        });
    }

    pub(super) fn delete_topic(&self) {
        let client = self.client.clone();
        let deletion = async move { assert!(try_delete(&client, TOPIC).await.is_some()) };
        self.finish(&[self.spawn(deletion)]);
        let is_empty = |it: &Rc<Machine>| it.disk().files(Path::new("/data/logs")).is_empty();
        self.wait_until("the logs are removed", || {
            self.machines.iter().all(is_empty)
        });
    }

    /// Enables compaction, and waits until it has ended.
    pub(super) fn compact(&self) {
        let mut end = self.world.age();
        let settings = [("cleanup.policy", "compact"), ("segment.ms", "1000")];
        self.call(
            1,
            requests::alter_configs(Resource::Topic, TOPIC, &settings),
        );
        self.world.run_for(50 * STEP);
        self.wait_until_idle();
        // Each idle window has one retention check, which cancels out only in whole windows.
        while end < self.world.age() {
            end += IDLE_WINDOW;
        }
        self.world.run_for(end - self.world.age());
    }

    /// Moves the follower of each partition to the third broker.
    pub(super) fn move_followers(&self, end: usize) {
        let third = |it: &ReplicaView| 6 - it.state.replicas.iter().map(|it| it.0).sum::<u32>();
        let moved = |it: &ReplicaView| ReassignablePartition {
            partition_index: it.log.partition.0.cast_signed(),
            replicas: Some(vec![it.state.replicas[0].0 as i32, third(it) as i32]),
        };
        let before = self.partitions();
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: TOPIC.to_owned(),
                partitions: before.iter().map(moved).collect(),
            }],
            timeout_ms: 600_000,
            ..AlterPartitionReassignmentsRequest::default()
        };
        self.call(0, request);
        self.wait_until("the replicas have moved", || {
            let mut pairs = before.iter().zip(self.partitions());
            pairs.all(|(old, new)| !new.state.replicas.contains(&old.state.replicas[1]))
        });
        self.wait_until_in_sync(end);
    }

    /// Cuts the last broker off, and waits until it is in no ISR.
    pub(super) fn isolate_last(&self) {
        let (last, others) = self.machines.split_last().expect("there are brokers");
        for other in others {
            self.world.cut(last.process, other.process);
            self.world.cut(other.process, last.process);
        }
        let lacks_last = |it: &ReplicaView| !it.state.in_sync.contains(&last.id);
        self.wait_until("the ISR shrinks", || {
            (others.iter()).all(|it| it.replicas(TOPIC).iter().all(lacks_last))
        });
    }

    pub(super) fn reconnect(&self, end: usize) {
        self.world.heal_network();
        self.wait_until_in_sync(end);
    }

    pub(super) fn restart(&self, end: usize) {
        let (machines, mut random) = (&self.machines, fastrand::Rng::with_seed(SEED));
        machines
            .iter()
            .for_each(|it| it.begin_shutdown(&self.world));
        self.wait_until("the brokers stop", || {
            let stopped = |it: &&Rc<Machine>| it.has_stopped(&self.world, &mut random);
            machines.iter().filter(stopped).count() == machines.len()
        });
        machines.iter().for_each(|it| it.start(&self.world));
        self.wait_until_in_sync(end);
    }

    /// Waits until all replicas are in sync and end at `end`.
    fn wait_until_in_sync(&self, end: usize) {
        let is_ready = |machine: &Rc<Machine>| {
            let is_complete = |it: &ReplicaView| {
                // The only replica of a partition is opened on first use.
                let is_open = self.machines.len() > 1 && it.state.replicas.contains(&machine.id);
                it.state.in_sync.len() == it.state.replicas.len()
                    && (!is_open || it.high_watermark.0 == end as u64)
            };
            let views = machine.replicas(TOPIC);
            machine.is_serving().expect("the broker starts")
                && (end == 0 || views.len() == self.shape.partitions)
                && views.iter().all(is_complete)
        };
        self.wait_until("all replicas are in sync", || {
            self.machines.iter().all(is_ready)
        });
    }

    /// Returns the address of each partition's leader.
    pub(super) fn leaders(&self) -> Vec<SocketAddr> {
        let address = |it: ReplicaView| {
            let leader = it.state.leader.expect("the partition has a leader");
            self.machines[leader.0 as usize - 1].kafka()
        };
        self.partitions().into_iter().map(address).collect()
    }

    /// Sends a request to the first broker.
    pub(super) fn call<R: Call + 'static>(&self, version: i16, request: R) -> R::Response {
        let to = self.client.brokers[0];
        let outcome =
            self.spawn(async move { call(&mut connect(to).await, version, request).await });
        self.finish(std::slice::from_ref(&outcome));
        outcome.take().expect("the client has finished")
    }

    pub(super) fn spawn<T: 'static>(
        &self,
        client: impl Future<Output = T> + 'static,
    ) -> Outcome<T> {
        self.world.start(CLIENT, ShardId(0), client)
    }

    #[track_caller]
    pub(super) fn finish<T>(&self, clients: &[Outcome<T>]) {
        for client in clients {
            let is_done = self.world.run_until(TIMEOUT, || client.has_result());
            assert!(is_done, "a client does not finish");
        }
    }

    /// Returns the first broker's view of the partitions, in their order.
    fn partitions(&self) -> Vec<ReplicaView> {
        let mut views = self.machines[0].replicas(TOPIC);
        views.sort_by_key(|it| it.log.partition);
        views
    }

    /// Waits until the brokers write no more than the probes of their disks.
    fn wait_until_idle(&self) {
        const WINDOW: Duration = Duration::from_secs(3);
        const PROBES: u64 = 7;
        let writes = |it: &Rc<Machine>| it.pace.take_totals().writes;
        let max_writes = || self.machines.iter().map(writes).max();
        self.wait_until("the disks are idle", || {
            max_writes();
            self.world.run_for(WINDOW);
            max_writes() <= Some(PROBES)
        });
    }

    #[track_caller]
    fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let end = self.world.age() + TIMEOUT;
        while !condition() {
            assert!(
                self.world.age() < end,
                "timed out waiting until {description}"
            );
            self.world.run_for(STEP);
        }
    }
}

pub(super) async fn connect(to: SocketAddr) -> Link {
    Link::connect(to, "sweep").await.expect("the broker runs")
}

pub(super) async fn call<R: Call>(link: &mut Link, version: i16, request: R) -> R::Response {
    let response = link.call_within(version, request, TIMEOUT).await;
    response.expect("the broker responds")
}
