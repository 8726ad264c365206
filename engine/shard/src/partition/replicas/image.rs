//! Converts a partition's state in the cluster image to inputs for its replica.

use std::collections::BTreeMap;

use millrace_model::{BrokerId, LogId};
use millrace_replication::cluster::{BrokerState, Cluster, Partition};
use millrace_replication::partition::{Assignment, BrokerStatus};

/// Returns the partition's replica assignment and leader.
pub fn assignment(partition: &Partition) -> Assignment {
    Assignment {
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        replicas: partition.replicas.iter().copied().collect(),
        in_sync: partition.in_sync.iter().copied().collect(),
    }
}

/// Returns the state of each broker that holds a replica.
pub fn broker_statuses(
    cluster: &Cluster,
    log: LogId,
    partition: &Partition,
) -> BTreeMap<BrokerId, BrokerStatus> {
    let brokers = partition
        .replicas
        .iter()
        .filter_map(|id| cluster.broker(*id));
    let status_of = |broker: &millrace_replication::cluster::Broker| BrokerStatus {
        broker_epoch: broker.epoch,
        eligible: broker.state == BrokerState::Active && !cluster.is_offline(log, broker.id),
        has_disk_fault: cluster.has_disk_fault(log, broker.id),
    };
    brokers
        .map(|broker| (broker.id, status_of(broker)))
        .collect()
}
