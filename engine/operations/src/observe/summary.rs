//! A summary of the cluster: unhealthy topics and the load on each broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_latency::SingleReplicas;
use millrace_macros::boxed;
use millrace_model::{BrokerId, PartitionId};
use millrace_replication::cluster::Cluster;
use millrace_shard::shard::Shard;
use millrace_wire::{PartitionCounts, Trouble};

use super::count_partition;

/// A topic with unhealthy partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnhealthyTopic {
    pub name: Arc<str>,
    /// The most severe problem.
    pub problem: Trouble,
    /// Number of partitions with that problem.
    pub count: u32,
    /// Total number of partitions.
    pub partitions: u32,
}

/// The unhealthy topics, per-broker replica counts and reassignments of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    pub unhealthy: Vec<UnhealthyTopic>,
    /// The number of leaders and of replicas on each broker.
    pub brokers: BTreeMap<BrokerId, (u32, u32)>,
    /// Number of partitions being reassigned. `moves` lists the first of them.
    pub reassigning: usize,
    pub moves: Vec<Move>,
    /// The partitions with one replica, if there are any and the cluster has several brokers.
    pub single_replicas: Option<SingleReplicas>,
}

/// Maximum number of reassignments listed.
const MAX_LISTED: usize = 50;

/// Maximum number of topics named in the warning about single replicas.
const MAX_EXAMPLES: usize = 3;

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub topic: Arc<str>,
    pub partition: PartitionId,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
}

/// Builds the summary from all partitions, yielding periodically.
#[boxed]
pub async fn cluster_summary(shard: &Shard, cluster: &Cluster) -> ClusterSummary {
    let (mut summary, mut pace) = (ClusterSummary::default(), shard.pace());
    let mut single = SingleReplicas {
        brokers: cluster.brokers().filter(|broker| !broker.cordoned).count(),
        ..SingleReplicas::default()
    };
    for topic in cluster.topics() {
        let single_before = single.partitions;
        let min = cluster.min_in_sync(topic);
        let mut counts = PartitionCounts::default();
        for (log, partition) in topic.logs() {
            count_partition(partition, min, &mut counts);
            let remaining = partition.replicas.len() - partition.removing.len();
            single.partitions += u64::from(remaining == 1);
            if !(partition.adding.is_empty() && partition.removing.is_empty()) {
                summary.reassigning += 1;
                if summary.moves.len() < MAX_LISTED {
                    summary.moves.push(Move {
                        topic: Arc::clone(&topic.name),
                        partition: log.partition,
                        adding: partition.adding.clone(),
                        removing: partition.removing.clone(),
                    });
                }
            }
            for replica in &partition.replicas {
                summary.brokers.entry(*replica).or_default().1 += 1;
            }
            if let Some(leader) = partition.leader {
                summary.brokers.entry(leader).or_default().0 += 1;
            }
            pace.step().await;
        }
        if single.partitions > single_before {
            single.topics += 1;
            if single.examples.len() < MAX_EXAMPLES {
                single.examples.push(topic.name.to_string());
            }
        }
        let worst = [
            (Trouble::Leaderless, counts.leaderless),
            (Trouble::UnderMinInSync, counts.under_min_in_sync),
            (Trouble::UnderReplicated, counts.under_replicated),
        ];
        if let Some((problem, count)) = worst.into_iter().find(|(_, count)| *count > 0) {
            summary.unhealthy.push(UnhealthyTopic {
                name: Arc::clone(&topic.name),
                problem,
                count,
                partitions: counts.total,
            });
        }
    }
    summary.single_replicas = (single.brokers > 1 && single.partitions > 0).then_some(single);
    summary
}
