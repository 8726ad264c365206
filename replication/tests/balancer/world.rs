//! A model of disks and traffic around the real metadata and planner. Every round checks that no
//! move costs a replica or a rack, and that no copy fills a disk.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use millrace_model::{BrokerId, ClusterId, IncarnationId, LogId, Timestamp, TopicId};
use millrace_replication::cluster::balancer::{
    Balancer, DirectoryLoad, LoadReport, LoadResponse, Move, Plan, Rebalance, ReplicaLoad, Sample,
};
use millrace_replication::cluster::{
    AlterPartition, Cluster, Command, ElectionKind, FEATURE_LEVELS, InSyncMember, LeaderRecovery,
    NewTopic, Partition, Registration,
};

pub(crate) const GIB: u64 = 1 << 30;
const CLUSTER: ClusterId = ClusterId([7; 16]);

#[derive(Default)]
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) balancer: Balancer,
    pub(crate) settings: Rebalance,
    pub(crate) random: Rng,
    pub(crate) seconds: u64,
    pub(crate) round_seconds: u64,
    pub(crate) sizes: BTreeMap<LogId, u64>,
    /// Produced bytes per second, which vary by the fraction `noise` in each round.
    pub(crate) rates: BTreeMap<LogId, f64>,
    pub(crate) noise: f64,
    pub(crate) capacities: BTreeMap<BrokerId, u64>,
    pub(crate) silent: BTreeSet<BrokerId>,
    pub(crate) older: BTreeSet<BrokerId>,
    pub(crate) started: Vec<Move>,
    produced: BTreeMap<(BrokerId, LogId), u64>,
}

impl World {
    pub(crate) fn new(seed: u64, cores: &[u8]) -> Self {
        let mut world = Self {
            random: Rng::with_seed(seed),
            round_seconds: 5,
            ..Self::default()
        };
        world.apply(&Command::CreateCluster {
            cluster: CLUSTER,
            level: FEATURE_LEVELS.most,
        });
        for shards in cores {
            world.join(*shards, None);
        }
        world
    }

    pub(crate) fn apply(&mut self, command: &Command) {
        self.cluster
            .apply(self.cluster.applied().next(), command)
            .unwrap();
    }

    pub(crate) fn join(&mut self, shards: u8, rack: Option<usize>) -> BrokerId {
        let id = BrokerId(self.cluster.brokers().len() as u32);
        self.apply(&Command::Register(Registration {
            cluster: CLUSTER,
            id,
            incarnation: IncarnationId([1; 16]),
            clean_from: None,
            rack: rack.map(|it| it.to_string()),
            endpoints: Vec::new(),
            shards,
            features: FEATURE_LEVELS,
        }));
        self.toggle(id);
        self.capacities.insert(id, GIB << 20);
        id
    }

    /// Fences an active broker, or unfences a fenced one.
    pub(crate) fn toggle(&mut self, broker: BrokerId) {
        let epoch = self.cluster.broker(broker).unwrap().epoch;
        self.apply(&match self.cluster.is_active(broker) {
            true => Command::Fence { broker, epoch },
            false => Command::Unfence { broker, epoch },
        });
    }

    /// Creates a topic whose partitions have 0.5 to 1.5 times this size.
    pub(crate) fn create(&mut self, partitions: u32, replicas: usize, bytes: u64) -> TopicId {
        let id = TopicId(self.random.u128(..).to_le_bytes());
        let assignments = self.cluster.place(id, partitions, replicas).unwrap();
        self.apply(&Command::CreateTopic(NewTopic {
            name: id.to_string(),
            id,
            overrides: Vec::new(),
            assignments,
        }));
        for (log, _) in self.cluster.topic(id).unwrap().logs() {
            self.sizes
                .insert(log, bytes / 2 + self.random.u64(..=bytes));
        }
        id
    }

    pub(crate) fn set_rates(&mut self, mut rate: impl FnMut(LogId, &Partition, &mut Rng) -> f64) {
        let logs = self.cluster.topics().flat_map(|it| it.logs());
        self.rates = logs
            .map(|(log, it)| (log, rate(log, it, &mut self.random)))
            .collect();
    }

    /// Advances the time. A replica that is out of sync has one byte.
    pub(crate) fn sample(&mut self) -> Sample {
        self.seconds += self.round_seconds;
        let mut replicas = BTreeMap::<BrokerId, Vec<ReplicaLoad>>::new();
        for (log, partition) in self.cluster.topics().flat_map(|it| it.logs()) {
            for broker in &partition.replicas {
                let produced = self.produced.entry((*broker, log)).or_default();
                if partition.leader == Some(*broker) {
                    let noise = 1.0 + self.noise * (2.0 * self.random.f64() - 1.0);
                    *produced +=
                        (self.rates.get(&log).unwrap_or(&0.0) * noise) as u64 * self.round_seconds;
                }
                let size = self
                    .sizes
                    .get(&log)
                    .filter(|_| partition.in_sync.contains(broker));
                let replica = ReplicaLoad {
                    log,
                    bytes: *size.unwrap_or(&1),
                    produced: *produced,
                    ..ReplicaLoad::default()
                };
                replicas.entry(*broker).or_default().push(replica);
            }
        }
        let responding = self
            .capacities
            .iter()
            .filter(|(it, _)| self.cluster.is_active(**it) && !self.silent.contains(it));
        let responses = responding.map(|(broker, &capacity)| {
            let replicas = replicas.remove(broker).unwrap_or_default();
            let directory = DirectoryLoad {
                index: 0,
                capacity,
                used: replicas.iter().map(|it| it.bytes).sum(),
            };
            match self.older.contains(broker) {
                true => (*broker, LoadResponse::Unsupported),
                false => (
                    *broker,
                    LoadResponse::Report(LoadReport::new(vec![directory], replicas)),
                ),
            }
        });
        Sample {
            at: Timestamp(self.seconds as i64 * 1000),
            cluster: self.cluster.clone(),
            responses: responses.collect(),
            settings: self.settings,
            internal_replicas: 3,
        }
    }

    pub(crate) fn plan(&mut self) -> Plan {
        let sample = self.sample();
        self.balancer.plan(sample)
    }

    /// Runs for this long, and returns the number of moves that were started.
    pub(crate) fn run(&mut self, seconds: u64) -> usize {
        let before = self.started.len();
        for _ in 0..seconds / self.round_seconds {
            self.catch_up();
            for next in self.plan().moves {
                if !next.adds_replica() || self.cluster.active_reassignments() < 4 {
                    self.start(next);
                }
            }
        }
        self.started.len() - before
    }

    /// Runs until nothing has moved for ten minutes.
    pub(crate) fn settle(&mut self) {
        self.round_seconds = 15;
        assert!(
            (0..20).any(|_| self.run(600) == 0),
            "{:?}",
            &self.started[self.started.len() - 6..]
        );
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = (LogId, &Partition)> {
        self.cluster.topics().flat_map(|it| it.logs())
    }

    pub(crate) fn replicas_on(&self, broker: BrokerId) -> impl Iterator<Item = LogId> {
        self.logs()
            .filter(move |(_, it)| it.replicas.contains(&broker))
            .map(|(log, _)| log)
    }

    pub(crate) fn used(&self, broker: BrokerId) -> u64 {
        self.replicas_on(broker).map(|it| self.sizes[&it]).sum()
    }

    pub(crate) fn racks(&self, replicas: &[BrokerId]) -> usize {
        BTreeSet::from_iter(
            replicas
                .iter()
                .map(|it| &self.cluster.broker(*it).unwrap().rack),
        )
        .len()
    }

    fn start(&mut self, next: Move) {
        assert!(next.is_valid(&self.cluster), "{next:?}");
        let before = self.cluster.partition(next.log).unwrap().clone();
        self.apply(&next.command());
        if !next.adds_replica() {
            self.apply(&Command::ElectLeaders {
                kind: ElectionKind::Preferred,
                partitions: vec![next.log],
            });
        }
        let after = self.cluster.partition(next.log).unwrap();
        assert_eq!(after.target().len(), before.target().len(), "{next:?}");
        assert_eq!(after.in_sync.len(), before.in_sync.len(), "{next:?}");
        let is_required = next.reason.is_required();
        assert!(
            is_required || self.racks(&next.to) >= self.racks(&next.from),
            "{next:?}"
        );
        for target in next.added() {
            let percent = if is_required { 90 } else { 80 };
            assert!(
                self.used(target) * 100 <= self.capacities[&target] * percent,
                "{next:?}"
            );
            assert!(
                !self.silent.contains(&target) && (is_required || !self.older.contains(&target))
            );
        }
        self.started.push(next);
    }

    /// Lets most of the running replicas that are behind join their ISR.
    fn catch_up(&mut self) {
        let cluster = self.cluster.clone();
        let member = |broker| InSyncMember {
            broker,
            epoch: cluster.broker(broker).unwrap().epoch,
        };
        for (log, partition) in cluster.topics().flat_map(|it| it.logs()) {
            let running = || {
                partition
                    .replicas
                    .iter()
                    .copied()
                    .filter(|it| cluster.is_active(*it))
            };
            if let Some(leader) = partition.leader
                && running().count() > partition.in_sync.len()
                && self.random.u8(..4) > 0
            {
                let partitions = vec![AlterPartition {
                    log,
                    leader_epoch: partition.leader_epoch,
                    partition_epoch: partition.partition_epoch,
                    in_sync: running().map(member).collect(),
                    recovery: LeaderRecovery::Recovered,
                }];
                self.apply(&Command::AlterPartitions {
                    broker: leader,
                    epoch: member(leader).epoch,
                    partitions,
                });
            }
        }
    }
}
