//! Counts the work of healthy brokers for one operation at one size. Comparing the sizes shows
//! whether a cost grows faster than the work that clients requested.

mod cluster;
mod groups;
mod native;
mod records;

use std::time::Duration;

use millrace_runtime::simulated::counts::Counts;

use self::cluster::Cluster;
use self::native::Traffic;
pub use super::native::StreamPer;

/// The batches that each partition, or each client if there are more, contributes to the work.
const ROUNDS: usize = 8;

/// A batch is one more unit of work for each multiple of this size.
const BLOCK_LEN: usize = 4096;

/// In a rebalance, this many partitions are as much work as a member.
const PARTITIONS_PER_MEMBER: usize = 64;

/// An operation, and the unit of its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Batches that producers write to three replicas.
    Produce,
    /// Batches that are written and delivered to waiting consumers.
    TailRead,
    /// Batches that consumers read from the disk.
    BacklogRead,
    /// Batches that a native client writes to a standalone broker, in rounds over all partitions.
    NativeProduce(StreamPer),
    /// Such batches, and their delivery to a waiting native consumer.
    NativeTailRead(StreamPer),
    /// Batches that a native consumer reads from the disk.
    NativeBacklogRead(StreamPer),
    /// Batches that a follower has missed.
    CatchUp,
    /// Batches that move to another broker.
    Reassign,
    /// Partitions of a cluster that is stopped and started. Each shard beyond two counts as eight.
    Restart,
    /// Batches with the same key.
    Compact,
    /// Partitions that are searched for a timestamp after a restart.
    LookupByTime,
    /// Committed offsets, with a group for each client.
    CommitOffsets,
    /// Members that join a KIP-848 group together, and its partitions.
    Rebalance,
    /// The same for a classic group.
    ClassicRebalance,
    /// Partitions with three replicas that are created and receive their first batch.
    CreateTopic,
    /// Such partitions, until their files are removed.
    DeleteTopic,
}

/// The size of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The partitions of the only topic.
    pub partitions: usize,
    /// The shards of each broker.
    pub shards: usize,
    /// The concurrent clients.
    pub clients: usize,
    /// The size of the only record of each batch.
    pub record_len: usize,
    /// The value of the setting `journal`.
    pub journal: &'static str,
    /// The value of the setting `shard.memory.bytes`, which also determines the size of the journal.
    pub memory: &'static str,
}

/// The cost of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Measurement {
    /// The work of all brokers.
    pub counts: Counts,
    /// The units of useful work.
    pub units: usize,
    /// The virtual time that the operation took.
    pub duration: Duration,
    /// Whether a broker had a journal before or after the operation.
    pub has_journal: bool,
}

impl Shape {
    /// Returns the batches of each partition.
    fn batches(&self) -> usize {
        ROUNDS * self.clients.div_ceil(self.partitions)
    }

    /// Returns the units of work for the records of this many partitions.
    fn units(&self, partitions: usize) -> usize {
        partitions * self.batches() * self.record_len.div_ceil(BLOCK_LEN)
    }
}

impl Operation {
    /// Runs the operation on a new cluster.
    ///
    /// # Panics
    /// If a request fails, or the operation does not have its effect.
    #[must_use]
    pub fn measure(self, shape: Shape) -> Measurement {
        let (partitions, batches) = (shape.partitions, shape.batches());
        let (units, readers) = (shape.units(partitions), partitions.max(shape.clients));
        let settings = match self {
            Self::Compact => "log.retention.check.interval.ms = 2000",
            _ => "",
        };
        let filled = |brokers, replicas, batches| {
            let cluster = Cluster::start(brokers, shape, settings);
            cluster.create_topic(replicas);
            cluster.produce(0..batches);
            cluster
        };
        let restarted = || {
            let cluster = filled(1, 1, batches);
            cluster.restart(batches);
            cluster.expect_offsets(None, batches);
            cluster
        };
        match self {
            Self::Produce => filled(3, 3, 1).count(units, |it| it.produce(1..1 + batches)),
            Self::TailRead => filled(1, 1, 1).count(units + shape.units(readers), |it| {
                let consumers = it.start_consumers(1..1 + batches);
                it.produce(1..1 + batches);
                it.finish(&consumers);
            }),
            Self::BacklogRead => restarted().count(shape.units(readers), |it| {
                it.finish(&it.start_consumers(0..batches));
            }),
            Self::NativeProduce(per) => filled(1, 1, 1).count(units, |it| {
                it.run_native(per, Traffic::Write, 1..1 + batches);
            }),
            Self::NativeTailRead(per) => filled(1, 1, 1).count(2 * units, |it| {
                it.run_native(per, Traffic::WriteAndRead, 1..1 + batches);
            }),
            Self::NativeBacklogRead(per) => {
                restarted().count(units, |it| it.run_native(per, Traffic::Read, 0..batches))
            }
            Self::CatchUp => {
                let cluster = filled(3, 3, 1);
                cluster.isolate_last();
                cluster.produce(1..1 + batches);
                cluster.count(units, |it| it.reconnect(1 + batches))
            }
            Self::Reassign => filled(3, 2, batches).count(units, |it| it.move_followers(batches)),
            Self::Restart => filled(3, 3, batches)
                .count(partitions + 8 * shape.shards.saturating_sub(2), |it| {
                    it.restart(batches)
                }),
            Self::Compact => {
                let cluster = filled(1, 1, batches);
                let measurement = cluster.count(units, Cluster::compact);
                cluster.expect_offsets(Some(0), batches - 1);
                measurement
            }
            Self::LookupByTime => restarted().count(partitions, |it| {
                it.expect_offsets(Some(batches / 2), batches / 2)
            }),
            Self::CommitOffsets => {
                let cluster = filled(1, 1, 1);
                cluster.commit_offsets(shape.clients, 0..1);
                let units = ROUNDS * partitions * shape.clients;
                cluster.count(units, |it| it.commit_offsets(shape.clients, 1..1 + ROUNDS))
            }
            Self::Rebalance | Self::ClassicRebalance => {
                let cluster = filled(1, 1, 1);
                cluster.commit_offsets(1, 0..1);
                let units = shape.clients + partitions / PARTITIONS_PER_MEMBER;
                cluster.count(units, |it| match self {
                    Self::Rebalance => it.rebalance(),
                    _ => it.rebalance_classic(),
                })
            }
            Self::CreateTopic => Cluster::start(3, shape, settings).count(partitions, |it| {
                it.create_topic(3);
                it.produce(0..1);
            }),
            Self::DeleteTopic => filled(3, 3, 1).count(partitions, Cluster::delete_topic),
        }
    }
}
